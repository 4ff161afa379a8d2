//! Checks on commits of several values.

use holdfast_machine::commits::{Action, Failed, Object, Step};
use holdfast_machine::fences::Data;
use holdfast_machine::{Reply, Request, Response, State, values};

use super::{Item, Model, NAMESPACES};

impl Model {
    /// A commit is written if and only if all its expectations hold, and its reply names those that do not.
    // guarantee: state-commits
    pub(super) fn check_commit(&mut self, request: &Request, response: &Response, state: &State) {
        let (Some(Data::Commit(commit)), Ok(Reply::Commit(reply))) =
            (request.command.data(), response.outcome.clone().map(Reply::unfenced))
        else {
            return;
        };
        let namespace = &commit.namespace;
        let failed = (0..).zip(&commit.steps).filter_map(|(nth, step)| {
            let Action::Expect(expected) = step.action else { return None };
            let mod_revision = self.mod_revision(&item(state, namespace, step).1);
            (mod_revision != expected).then_some(Failed { nth, mod_revision })
        });
        assert_eq!(reply.failed, Vec::from_iter(failed), "{commit:?}");
        let write = (request.origin.expect("writes have a session").session, response.revision);
        for step in commit.steps.iter().filter(|_| reply.failed.is_empty()) {
            let (object, item) = item(state, namespace, step);
            match &step.action {
                Action::Put { value, expire_ms } => {
                    self.check_id(object, item.1);
                    self.write(&item, value, values::Lifetime::Replace(*expire_ms), write);
                }
                Action::Delete => _ = self.delete(&item),
                Action::Expect(_) => {}
            }
        }
    }

    /// No object exists that no write has created, as it would after a failed commit that was not undone.
    // guarantee: state-commits
    pub(super) fn check_objects(&self, state: &State) {
        for namespace in NAMESPACES {
            for object in values::list_objects(state, namespace, 0, 0).expect("no fault").items {
                let name = format!("object {namespace}/{}/{}", object.name, object.class_name);
                assert_eq!(self.ids.get(&name), Some(&object.id), "{name}");
            }
        }
    }
}

/// The model's name of a step's object, and the step's item. An object that does not exist has the id 0.
fn item(state: &State, namespace: &str, step: &Step) -> (String, Item) {
    let Object::Named { name, class_name } = &step.object else { panic!("{step:?} is not drawn") };
    let id = values::object_id(state, namespace, name, class_name).expect("no fault").unwrap_or(0);
    (
        format!("object {namespace}/{name}/{class_name}"),
        (namespace.to_owned(), id, step.name.clone()),
    )
}
