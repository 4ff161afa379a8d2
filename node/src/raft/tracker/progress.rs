//! The leader's record of each follower: when it last answered, what fails, and whether its entries advance.
//!
//! `liveness::quorum` decides from these records whether the leader can commit, and `status` shows them. Commits and
//! reads do not depend on them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use super::meter::Meter;
use super::standstill::Standstill;

use crate::runtime::{self, Instant, locked};

/// Tracks how each other node has answered this node's appends, in the latest term in which this node was leader.
#[derive(Default)]
pub(crate) struct ProgressTracker {
    contacts: Mutex<BTreeMap<u64, Progress>>,
    meters: Mutex<BTreeMap<u64, Meter>>,
}

/// What this leader knows about its appends to one node in one term.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    term: u64,
    /// When the last answer arrived. Before the first answer, this is when the first append was sent.
    pub(crate) heard: Instant,
    /// Why heartbeats have failed since `heard`.
    pub(crate) error: Option<String>,
    /// When sending entries began to fail, and why. Heartbeats may still succeed, because entries use a separate
    /// connection.
    pub(crate) entries_error: Option<(Instant, String)>,
    /// Whether the node gets no heartbeats, so that it can vote for another leader.
    pub(crate) is_paused: bool,
    /// `None` while the node has all entries.
    pub(crate) standstill: Option<Standstill>,
}

impl ProgressTracker {
    /// Records that this node, as the leader of `term`, is sending appends to `node`.
    pub(crate) fn addressed(&self, node: u64, term: u64) {
        self.update(node, term, |_| {});
    }

    /// Notes that a node has accepted an append.
    pub(crate) fn note(&self, node: u64, term: u64) {
        self.update(node, term, |contact| {
            (contact.heard, contact.error) = (runtime::now(), None);
        });
    }

    /// Notes that heartbeats to a node have failed.
    pub(crate) fn failed(&self, node: u64, term: u64, cause: &str) {
        self.update(node, term, |contact| {
            (contact.error, contact.entries_error) = (Some(cause.to_owned()), None);
        });
    }

    /// Records why entries did not reach a node. `None` means that the entries arrived.
    pub(crate) fn entries(&self, node: u64, term: u64, error: Option<&str>) {
        self.update(node, term, |contact| {
            let since = || contact.entries_error.as_ref().map_or_else(runtime::now, |(at, _)| *at);
            contact.entries_error = error.map(|cause| (since(), cause.to_owned()));
        });
        if let Some(cause) = error {
            self.transfer_failed(node, term, cause);
        }
    }

    /// Records that entries or a snapshot must be sent again.
    pub(crate) fn transfer_failed(&self, node: u64, term: u64, cause: &str) {
        let position = self.meter(node).bytes();
        self.update(node, term, |contact| {
            if let Some(standstill) = &mut contact.standstill {
                standstill.failed(cause, position);
            }
        });
    }

    /// The meter of all entries and snapshots for a node.
    pub(crate) fn meter(&self, node: u64) -> Meter {
        locked(&self.meters).entry(node).or_default().clone()
    }

    /// Records that a node's log matches up to index `matched`, while this leader's log ends at `last`. The node has had
    /// the time `passed` since the last call.
    pub(crate) fn stored(
        &self,
        node: u64,
        term: u64,
        (matched, last): (Option<u64>, Option<u64>),
        passed: Duration,
    ) {
        let position = self.meter(node).bytes();
        self.update(node, term, |contact| match &mut contact.standstill {
            Some(standstill) if standstill.matched == matched => standstill.note(passed, position),
            other => *other = (matched < last).then(|| Standstill::new(matched, position)),
        });
    }

    /// How long the entries of `term` have made no progress towards `node`, be it for the disk or the network.
    pub(crate) fn standstill(&self, node: u64, term: u64) -> Duration {
        self.contact(node, term).and_then(|it| it.standstill).map_or(Duration::ZERO, |it| it.lasted)
    }

    /// Pauses the heartbeats of `term` to these nodes, and resumes all others. Returns the newly paused nodes.
    pub(crate) fn set_paused(&self, term: u64, nodes: &BTreeSet<u64>) -> Vec<u64> {
        let mut new = Vec::new();
        for (node, contact) in locked(&self.contacts).iter_mut().filter(|(_, it)| it.term == term) {
            let was_paused = std::mem::replace(&mut contact.is_paused, nodes.contains(node));
            if contact.is_paused && !was_paused {
                new.push(*node);
            }
        }
        new
    }

    /// Whether the heartbeats of `term` to `node` are paused.
    pub(crate) fn is_paused(&self, node: u64, term: u64) -> bool {
        locked(&self.contacts).get(&node).is_some_and(|it| it.term == term && it.is_paused)
    }

    /// Returns how `node` has answered this node's appends in `term`; `None` if nothing was sent to it in that term.
    pub(crate) fn contact(&self, node: u64, term: u64) -> Option<Progress> {
        locked(&self.contacts).get(&node).filter(|contact| contact.term == term).cloned()
    }

    /// Applies `change` to the `Progress` of `node`, unless that `Progress` already belongs to a later term than `term`.
    fn update(&self, node: u64, term: u64, change: impl FnOnce(&mut Progress)) {
        let new = || Progress {
            term,
            heard: runtime::now(),
            error: None,
            entries_error: None,
            is_paused: false,
            standstill: None,
        };
        let mut contacts = locked(&self.contacts);
        let contact = contacts.entry(node).or_insert_with(new);
        if contact.term < term {
            *contact = new();
        }
        if contact.term == term {
            change(contact);
        }
    }
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;

    // guarantee: one-health-verdict
    #[test]
    fn an_answered_heartbeat_does_not_hide_that_entries_fail() {
        let progress = ProgressTracker::default();
        let error = || progress.contact(2, 7).and_then(|contact| contact.entries_error);
        progress.entries(2, 7, Some("refused"));
        let (since, _) = error().expect("it failed");
        progress.note(2, 7);
        progress.entries(2, 7, Some("no answer"));
        assert_eq!(error(), Some((since, "no answer".to_owned())));
        progress.entries(2, 7, None);
        assert_eq!(error(), None);
    }
}
