//! Records which nodes follow this leader, and the last time at which each node was known to follow it.
//!
//! A read is answered once a quorum has accepted an append that was sent after the read began. openraft's own record is
//! too inexact for reads, because [`heartbeats`](crate::raft::replication::heartbeats) passes late answers to openraft
//! as if they were new. This module matches each answer to its own append, and records its send time and term.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::Notify;

use super::standstill::Standstill;
use crate::raft::meter::Meter;
use crate::runtime::{self, Instant, locked};

/// Tracks how each other node has answered this node's appends, in the latest term in which this node was leader.
#[derive(Default)]
pub(crate) struct Followed {
    contacts: Mutex<BTreeMap<u64, Appended>>,
    meters: Mutex<BTreeMap<u64, Meter>>,
    changed: Notify,
}

/// What this leader knows about its appends to one node in one term.
#[derive(Clone, Debug)]
pub(crate) struct Appended {
    term: u64,
    /// The send time of the newest append that the node has accepted.
    sent: Option<Instant>,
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

impl Followed {
    /// Records that this node, as the leader of `term`, is sending appends to `node`.
    pub(crate) fn addressed(&self, node: u64, term: u64) {
        self.update(node, term, |_| {});
    }

    /// Notes that a node has accepted an append that was sent at `sent`.
    pub(crate) fn note(&self, node: u64, term: u64, sent: Instant) {
        self.update(node, term, |contact| {
            contact.sent = contact.sent.max(Some(sent));
            (contact.heard, contact.error) = (runtime::now(), None);
        });
        self.changed.notify_waiters();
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
    pub(crate) fn contact(&self, node: u64, term: u64) -> Option<Appended> {
        locked(&self.contacts).get(&node).filter(|contact| contact.term == term).cloned()
    }

    /// Waits until a majority of each voter set has accepted an append that this node sent in `term`, after `moment`.
    pub(crate) async fn after(
        &self,
        moment: Instant,
        term: u64,
        own: u64,
        voters: &[BTreeSet<u64>],
    ) {
        loop {
            let changed = self.changed.notified();
            if self.is_after(moment, term, own, voters) {
                return;
            }
            changed.await;
        }
    }

    fn is_after(&self, moment: Instant, term: u64, own: u64, voters: &[BTreeSet<u64>]) -> bool {
        let contacts = locked(&self.contacts);
        let is_after = |contact: &Appended| contact.term == term && contact.sent >= Some(moment);
        let follows = |id: &&u64| **id == own || contacts.get(id).is_some_and(is_after);
        voters.iter().all(|voters| voters.iter().filter(follows).count() > voters.len() / 2)
    }

    /// Applies `change` to the `Appended` of `node`, unless that `Appended` already belongs to a later term than `term`.
    fn update(&self, node: u64, term: u64, change: impl FnOnce(&mut Appended)) {
        let new = || Appended {
            term,
            sent: None,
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

    const OWN: u64 = 1;

    #[tokio::test]
    async fn an_answer_confirms_only_reads_of_its_term_that_began_before_its_append() {
        let (followed, read) = (Followed::default(), runtime::now());
        let voters = [BTreeSet::from([OWN, 2, 3])];
        let follows = |term| followed.is_after(read, term, OWN, &voters);
        followed.note(2, 7, read - Duration::from_millis(1));
        assert!(!follows(7), "it was sent before the read");
        followed.note(2, 7, read + Duration::from_millis(1));
        assert_eq!([6, 7, 8].map(follows), [false, true, false]);
        followed.after(read, 7, OWN, &voters).await;
    }

    // guarantee: one-health-verdict
    #[test]
    fn an_answered_heartbeat_does_not_hide_that_entries_fail() {
        let followed = Followed::default();
        let error = || followed.contact(2, 7).and_then(|contact| contact.entries_error);
        followed.entries(2, 7, Some("refused"));
        let (since, _) = error().expect("it failed");
        followed.note(2, 7, runtime::now());
        followed.entries(2, 7, Some("no answer"));
        assert_eq!(error(), Some((since, "no answer".to_owned())));
        followed.entries(2, 7, None);
        assert_eq!(error(), None);
    }

    #[tokio::test]
    async fn while_voters_change_both_majorities_count() {
        let followed = Followed::default();
        let voters = [BTreeSet::from([OWN, 2, 3]), BTreeSet::from([2, 3, 4])];
        let moment = runtime::now();
        followed.note(2, 7, runtime::now());
        assert!(!followed.is_after(moment, 7, OWN, &voters));
        followed.note(4, 7, runtime::now());
        assert!(followed.is_after(moment, 7, OWN, &voters));
        assert!(followed.is_after(moment, 7, OWN, &[BTreeSet::from([OWN])]), "a node alone");
    }
}
