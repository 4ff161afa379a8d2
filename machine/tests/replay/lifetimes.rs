//! The reference model of lifetimes. Histories have few values, so each entry expires all that are due.
// guarantee: value-lifetimes

use std::collections::{BTreeMap, BTreeSet};

use holdfast_machine::values::{self, Command, Lifetime, Write};
use holdfast_machine::{Applied, Event};

use crate::replay::model::Item;

#[derive(Default)]
pub(crate) struct Model {
    clock_ms: u64,
    deadlines: BTreeMap<Item, u64>,
    /// The values that the current entry expires, in order.
    expired: Vec<Item>,
    /// The revisions at which the current entry changes a value.
    changed: BTreeSet<u64>,
}

impl Model {
    /// Begins an entry, and returns the values that are due.
    pub(crate) fn advance(&mut self, clock_ms: u64) -> Vec<Item> {
        let due = self.deadlines.extract_if(.., |_, deadline_ms| *deadline_ms <= clock_ms);
        let due: BTreeSet<_> = due.map(|(item, deadline_ms)| (deadline_ms, item)).collect();
        self.expired = due.into_iter().map(|(_, item)| item).collect();
        (self.clock_ms, self.changed) = (clock_ms, BTreeSet::new());
        self.expired.clone()
    }

    pub(crate) fn write(&mut self, item: &Item, lifetime: Lifetime, exists: bool) {
        match lifetime {
            Lifetime::Keep(_) if exists => {}
            Lifetime::Keep(None) | Lifetime::Replace(None) => self.delete(item),
            Lifetime::Keep(Some(ms)) | Lifetime::Replace(Some(ms)) => {
                self.deadlines.insert(item.clone(), self.clock_ms + ms);
            }
        }
    }

    pub(crate) fn delete(&mut self, item: &Item) {
        self.deadlines.remove(item);
    }

    pub(crate) fn note_change(&mut self, revision: u64) {
        self.changed.insert(revision);
    }

    pub(crate) fn remaining_ms(&self, item: &Item) -> Option<u64> {
        self.deadlines.get(item).map(|deadline_ms| deadline_ms - self.clock_ms)
    }

    /// Watchers see each expiry as a delete, before the requests. They see each changed value, and no renewal.
    pub(crate) fn check_events(&self, applied: &Applied) {
        let (mut deleted, mut put) = (Vec::new(), BTreeSet::new());
        for change in &applied.changes {
            let Some(Event::State(event)) = change.event().expect("no fault") else { continue };
            if let values::Event::Deleted { namespace, object, name } = event {
                deleted.push((namespace, object, name));
            } else if let values::Event::Put { .. } = event {
                put.insert(change.revision);
            }
        }
        assert!(deleted.starts_with(&self.expired), "{deleted:?} for {:?}", self.expired);
        assert_eq!(put, self.changed);
    }
}

/// Splits a command into the same command without a lifetime, and what it does to the lifetime.
pub(crate) fn apart(command: &Command) -> (Command, Lifetime) {
    let Command::Expiring { namespace, object, name, fence, lifetime, write } = command.clone()
    else {
        let is_set = matches!(command, Command::Set { .. });
        return (
            command.clone(),
            if is_set { Lifetime::Replace(None) } else { Lifetime::Keep(None) },
        );
    };
    let plain = match write {
        Write::Set { value, if_revision, noted_revision } => {
            Command::Set { namespace, object, name, value, if_revision, fence, noted_revision }
        }
        Write::Create { value, token } => {
            Command::Create { namespace, object, name, value, fence, token }
        }
        Write::Edit(edit) => Command::Edit { namespace, object, name, edit, fence },
    };
    (plain, lifetime)
}
