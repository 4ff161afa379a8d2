//! Confirms a read by accepted appends, because nodes of 0.13.0 answer no [questions](super::answers).
//! This module goes when the floor rises to level 8.
//!
//! Invariant: a read is confirmed only once a quorum has accepted appends of the read's term that were *sent* after the
//! read began. No member of that quorum had voted in a later term by then, so no later leader had committed anything.
//! No clock is compared with another node's, and no timeout is involved.
//!
//! openraft's own confirmation is not enough, because [`heartbeats`](crate::raft::replication::heartbeats) passes late
//! answers to it as if they were new. Here each answer counts with the send time of the append that it really answers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use tokio::sync::Notify;

use crate::liveness::majority;
use crate::runtime::{Instant, locked};

/// The newest append that each follower has accepted from this node.
#[derive(Default)]
pub(crate) struct Accepted {
    /// The term and the send time of that append, by follower.
    accepted: Mutex<BTreeMap<u64, (u64, Instant)>>,
    changed: Notify,
}

impl Accepted {
    /// Notes that `node` has accepted an append of `term` that was sent at `sent`.
    pub(crate) fn note(&self, node: u64, term: u64, sent: Instant) {
        locked(&self.accepted)
            .entry(node)
            .and_modify(|newest| *newest = (term, sent).max(*newest))
            .or_insert((term, sent));
        self.changed.notify_waiters();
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
        let accepted = locked(&self.accepted);
        let is_after = |&(led, sent): &(u64, Instant)| led == term && sent >= moment;
        majority::is_quorum(voters, |id| id == own || accepted.get(&id).is_some_and(is_after))
    }
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::runtime;

    const OWN: u64 = 1;

    #[tokio::test]
    async fn an_answer_confirms_only_reads_of_its_term_that_began_before_its_append() {
        let (reads, read) = (Accepted::default(), runtime::now());
        let voters = [BTreeSet::from([OWN, 2, 3])];
        let follows = |term| reads.is_after(read, term, OWN, &voters);
        reads.note(2, 7, read - Duration::from_millis(1));
        assert!(!follows(7), "it was sent before the read");
        reads.note(2, 7, read + Duration::from_millis(1));
        assert_eq!([6, 7, 8].map(follows), [false, true, false]);
        reads.note(2, 6, read + Duration::from_millis(2));
        reads.note(2, 7, read - Duration::from_millis(1));
        assert_eq!([6, 7].map(follows), [false, true], "late answers change nothing");
        reads.after(read, 7, OWN, &voters).await;
    }

    #[tokio::test]
    async fn while_voters_change_both_majorities_count() {
        let reads = Accepted::default();
        let voters = [BTreeSet::from([OWN, 2, 3]), BTreeSet::from([2, 3, 4])];
        let moment = runtime::now();
        reads.note(2, 7, runtime::now());
        assert!(!reads.is_after(moment, 7, OWN, &voters));
        reads.note(4, 7, runtime::now());
        assert!(reads.is_after(moment, 7, OWN, &voters));
        assert!(reads.is_after(moment, 7, OWN, &[BTreeSet::from([OWN])]), "a node alone");
    }
}
