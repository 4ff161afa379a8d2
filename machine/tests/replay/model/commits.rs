//! Checks on writes to several values: commits, and deletes by prefix.

use holdfast_machine::commits::{Action, Failed, Object, Step};
use holdfast_machine::fences::Data;
use holdfast_machine::values::prefix;
use holdfast_machine::{Edit, Reply, Request, Response, State, values};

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
        let mut sums = reply.sums.iter().copied();
        for step in commit.steps.iter().filter(|_| reply.failed.is_empty()) {
            let (object, item) = item(state, namespace, step);
            match &step.action {
                Action::Put { value, expire_ms } => {
                    self.check_id(object, item.1);
                    self.write(&item, value, values::Lifetime::Replace(*expire_ms), write);
                }
                Action::PutKeeping { value, expire_ms } => {
                    self.check_id(object, item.1);
                    self.write(&item, value, values::Lifetime::Keep(*expire_ms), write);
                }
                Action::Add { number, expire_ms } => {
                    self.check_id(object, item.1);
                    let value = self.edited(&item, &Edit::Add(*number), sums.next());
                    self.write(&item, &value.into(), values::Lifetime::Keep(*expire_ms), write);
                }
                Action::Delete => _ = self.delete(&item),
                Action::Expect(_) => {}
            }
        }
        assert_eq!(sums.next(), None, "{commit:?}");
    }

    /// A step of a delete by prefix takes the values up to its revision, and no others. Histories need one step only.
    pub(super) fn check_prefix(
        &mut self,
        (namespace, object): (&str, i64),
        step: &prefix::Step,
        found: &prefix::Progress,
        revision: u64,
    ) {
        let before = revision - u64::from(found.deleted > 0);
        let up_to_revision =
            if step.up_to_revision == 0 { before } else { before.min(step.up_to_revision) };
        let items = self.items.keys().filter(|it| (it.0.as_str(), it.1) == (namespace, object));
        let items = items.filter(|it| it.2.starts_with(&step.prefix) && it.2 > step.after_name);
        let (old, mut spared): (Vec<_>, Vec<_>) =
            items.cloned().partition(|item| self.mod_revision(item) <= up_to_revision);
        let after_name = spared.pop().map_or_else(|| step.after_name.clone(), |item| item.2);
        let deleted = old.len() as u64;
        assert_eq!(*found, prefix::Progress { deleted, more: false, up_to_revision, after_name });
        for item in &old {
            self.delete(item);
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
