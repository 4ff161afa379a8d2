//! The cluster's recent events: elections, failovers, and nodes that appear or disappear.
//!
//! Every node records the events that it sees in applied entries ([`masters`]) and in its view of the other nodes
//! (`health/timeline`). Whenever a node's [`list`] changes, the node merges that list with the lists of the other
//! nodes. The node also keeps a copy in a file. Events are for display only, so they are not in the replicated state.
//!
//! Invariants:
//! - An event that is recorded twice, by two nodes or by a log replay, is listed once.
//! - For a log entry that affects no master, event detection only looks at each changed key, and takes no mutex.

mod list;
mod loss;
mod masters;

use std::sync::{Mutex, MutexGuard};

use holdfast_machine::{Applied, Fault, Payload, State};
use holdfast_proto::peer::event::What;
use holdfast_proto::peer::{Event, Presence};

use crate::runtime::locked;
pub(crate) use loss::Cause;
pub(crate) use masters::has_granted;

/// The events that one node knows.
#[derive(Default)]
pub(crate) struct Events {
    known: Mutex<Known>,
    /// This mutex is separate from that of `known`, so that merging event lists does not delay applying log entries.
    moves: Mutex<masters::Moves>,
}

#[derive(Default)]
struct Known {
    /// The events, newest first.
    list: Vec<Event>,
    version: u64,
}

impl Events {
    /// Returns all events, newest first, and a counter that increases whenever the list changes.
    pub(crate) fn all(&self) -> (Vec<Event>, u64) {
        let known = self.current();
        (known.list.clone(), known.version)
    }

    /// A counter that increases whenever the events change.
    pub(crate) fn version(&self) -> u64 {
        self.current().version
    }

    pub(crate) fn merge(&self, events: Vec<Event>) {
        locked(&self.known).merge(events);
    }

    /// Records that a node has stopped or resumed answering, unless the latest event about that node already says so.
    pub(crate) fn note_presence(&self, at_unix_ms: u64, mut presence: Presence, is_silent: bool) {
        let mut known = locked(&self.known);
        let last = known.list.iter().find_map(|event| {
            let (last, was_silent) = list::presence(event)?;
            (last.node_id == presence.node_id).then_some((
                event.at_unix_ms,
                was_silent,
                last.seen_by,
            ))
        });
        let (last_ms, was_silent, seen_by) = last.unwrap_or_default();
        if was_silent == is_silent {
            return;
        }
        // The previous event may have been stamped by a node whose clock is ahead. Make this event sort after it.
        let at_unix_ms = at_unix_ms.max(last_ms.saturating_add(1));
        let what = if is_silent {
            What::Silent(presence)
        } else {
            presence.seen_by = seen_by;
            presence.silent_ms = at_unix_ms - last_ms;
            What::Back(presence)
        };
        known.merge(vec![Event { at_unix_ms, namespace: String::new(), what: Some(what) }]);
    }

    /// Records an entry's effect on masters. `state` is the state after the entry.
    pub(crate) fn note_entry(
        &self,
        applied: &Applied,
        state: &State,
        payload: Payload<'_>,
    ) -> Result<(), Fault> {
        let Payload::Batch(entry) = payload else { return Ok(()) };
        if applied.changes.iter().any(masters::is_of_source) {
            locked(&self.moves).note(applied, state, entry)?;
        }
        for change in applied.changes.iter().filter(|change| masters::may_be_status(change)) {
            if let Some(event) = masters::take_over(change, state, entry.wall_ms)? {
                locked(&self.moves).add(event);
            }
        }
        Ok(())
    }

    /// Records the change sources that have had no owner for some seconds. Only a leader with a quorum may call this,
    /// because another node may lack their grants.
    pub(crate) fn note_unowned(&self, unix_ms: u64) {
        locked(&self.moves).note_unowned(unix_ms);
    }

    /// Forgets the freed change sources after a snapshot is installed, as the skipped entries may have granted them.
    pub(crate) fn note_gap(&self) {
        locked(&self.moves).forget_freed();
    }

    fn current(&self) -> MutexGuard<'_, Known> {
        let news = locked(&self.moves).news();
        let mut known = locked(&self.known);
        known.merge(news);
        known
    }
}

impl Known {
    fn merge(&mut self, events: Vec<Event>) {
        if events.is_empty() {
            return;
        }
        let merged = list::merged(&self.list, events);
        if merged != self.list {
            self.list = merged;
            self.version += 1;
        }
    }
}

#[cfg(test)]
mod tests;
