//! The names of the objects in a watch, whose events have only ids.
//!
//! The values of a large removed object are deleted over many revisions, while a new object may already have its name.
//!
//! Invariant: the last event that is shown for a name and a key is true.

use std::collections::{HashMap, HashSet};

use holdfast_client::{Error, Event, Object, Reason};

use crate::cluster::Connection;
use crate::output::Outcome;
use crate::words::ObjectName;

#[derive(Default)]
pub(super) struct Names {
    by_id: HashMap<i64, ObjectName>,
    known: HashSet<ObjectName>,
    /// For each name that several objects have had: the object that has a key now.
    reused: HashMap<ObjectName, HashMap<(Part, String), i64>>,
}

/// What an object can have under a key.
#[derive(PartialEq, Eq, Hash)]
enum Part {
    Value,
    Creator,
}

impl Names {
    /// Reads the names for a watch. The watch must be open already, or an object created in between would be missed.
    pub(super) async fn read(connection: &Connection, from_revision: u64) -> Outcome<Names> {
        let (state, removal) = (connection.client.state(), connection.client.removal());
        let present = connection.call(state.list_objects()).await?;
        let removed = connection.ok(removal.list_removed_objects(from_revision).await).await?;
        let mut names = Names::default();
        for Object { id, name, class_name } in present.iter().chain(&removed) {
            names.add(*id, name, class_name);
        }
        for Object { id, name, class_name } in present {
            if let Some(keys) = names.reused.get_mut(&ObjectName { class: class_name, name }) {
                let values = connection.ok(empty_if_removed(state.list(id).await)).await?;
                let unseen = values.into_iter().filter(|it| it.mod_revision < from_revision);
                keys.extend(unseen.map(|it| ((Part::Value, it.name), id)));
            }
        }
        Ok(names)
    }

    pub(super) fn get(&self, object: i64) -> Option<&ObjectName> {
        self.by_id.get(&object)
    }

    /// Notes the next event. Returns false if it ends something that a newer object of the same name has by now.
    pub(super) fn take_in(&mut self, event: &Event) -> bool {
        let (object, part, key, exists) = match event {
            Event::StatePut { object, name, .. } => (object, Part::Value, name, true),
            Event::StateDeleted { object, name } => (object, Part::Value, name, false),
            Event::CreatorChanged { object, name, token } => {
                (object, Part::Creator, name, token.is_some())
            }
            Event::ObjectCreated { object, name, class_name } => {
                self.add(*object, name, class_name);
                return true;
            }
            Event::Master { .. }
            | Event::ChangeSource { .. }
            | Event::StoredObject { .. }
            | Event::Variable { .. } => return true,
        };
        let Some(keys) = self.by_id.get(object).and_then(|name| self.reused.get_mut(name)) else {
            return true;
        };
        let key = (part, key.clone());
        if exists {
            keys.insert(key, *object);
        } else if keys.get(&key).is_some_and(|owner| owner != object) {
            return false;
        } else {
            keys.remove(&key);
        }
        true
    }

    fn add(&mut self, id: i64, name: &str, class: &str) {
        let name = ObjectName { class: class.to_owned(), name: name.to_owned() };
        let is_new = self.by_id.insert(id, name.clone()).as_ref() != Some(&name);
        if is_new && !self.known.insert(name.clone()) {
            self.reused.entry(name).or_default();
        }
    }
}

fn empty_if_removed<T>(listed: Result<Vec<T>, Error>) -> Result<Vec<T>, Error> {
    match listed {
        Err(error) if error.known_reason() == Some(Reason::UnknownObject) => Ok(Vec::new()),
        listed => listed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // guarantee: safe-removal
    #[test]
    fn a_late_delete_of_a_removed_object_does_not_hide_a_new_value() {
        let created =
            |object| Event::ObjectCreated { object, name: "job".into(), class_name: "cli".into() };
        let put = |object, key: &str| Event::StatePut { object, name: key.into(), value: vec![] };
        let deleted = |object, key: &str| Event::StateDeleted { object, name: key.into() };
        let creator = |object, token| Event::CreatorChanged { object, name: "b".into(), token };
        let mut names = Names::default();
        for (event, is_shown) in [
            (created(1), true),
            (put(1, "a"), true),
            (created(2), true),
            (put(2, "a"), true),
            (creator(2, Some(9)), true),
            (creator(1, None), false),
            (deleted(1, "a"), false),
            (deleted(1, "b"), true),
            (deleted(2, "a"), true),
            (creator(2, None), true),
        ] {
            assert_eq!(names.take_in(&event), is_shown, "{event:?}");
        }
    }
}
