//! Records whether the leader has lost its quorum.
//!
//! Heartbeats alone do not show that the cluster can write. So the leader counts its followers
//! (`tasks::members::quorum`), and sends the result with each append. So every node can count the leaders that
//! have failed in a row. Only liveness depends on this module.

use std::sync::Mutex;
use std::time::Duration;

use crate::runtime::{self, Instant, locked};

/// What this node knows about leaders that cannot commit. `applied` is always this node's applied index.
#[derive(Default)]
pub(crate) struct QuorumLoss(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// The latest term with a known leader.
    term: u64,
    /// When this node learned that this leader cannot commit.
    since: Option<Instant>,
    /// How many leaders in a row have ended without a quorum, and the applied index at the end of the last one.
    failures: (u32, u64),
    /// The applied index at which this node last led a cluster that its entries did not reach.
    starved_at: Option<u64>,
}

impl QuorumLoss {
    /// Records what the leader of `term` has found, unless a later leader is known.
    pub(crate) fn note(&self, term: u64, lacks_quorum: bool, applied: u64) {
        let mut known = locked(&self.0);
        known.enter(term, applied);
        if term == known.term {
            known.since = lacks_quorum.then(|| known.since.unwrap_or_else(runtime::now));
        }
    }

    /// How long the leader of `term` has been known to lack a quorum; `None` if it is not known to lack one.
    pub(crate) fn duration(&self, term: u64) -> Option<Duration> {
        let known = locked(&self.0);
        known.since.filter(|_| known.term == term).map(|since| since.elapsed())
    }

    /// The same for the latest known leader, even if this node has since learned of a later term.
    pub(crate) fn latest(&self) -> Option<Duration> {
        locked(&self.0).since.map(|since| since.elapsed())
    }

    /// How many leaders before that of `term` have failed since something was committed.
    pub(crate) fn failures(&self, term: u64, applied: u64) -> u32 {
        let mut known = locked(&self.0);
        known.enter(term, applied);
        known.failures(applied)
    }

    /// Records that this node gives way because its entries do not arrive.
    pub(crate) fn note_starved(&self, applied: u64) {
        locked(&self.0).starved_at = Some(applied);
    }

    /// Whether this node has given way, and nothing was committed since.
    pub(crate) fn has_starved(&self, applied: u64) -> bool {
        locked(&self.0).starved_at.is_some_and(|at| !has_committed(at, applied))
    }
}

impl Known {
    fn enter(&mut self, term: u64, applied: u64) {
        if term > self.term && self.since.take().is_some() {
            self.failures = (self.failures(applied).saturating_add(1), applied);
        }
        self.term = self.term.max(term);
    }

    fn failures(&self, applied: u64) -> u32 {
        if has_committed(self.failures.1, applied) { 0 } else { self.failures.0 }
    }
}

/// A leader's empty first entry does not count, because it passes links that no write passes.
fn has_committed(before: u64, applied: u64) -> bool {
    applied > before + 1
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_leader_counts() {
        let loss = QuorumLoss::default();
        let after = |term, lacks_quorum| {
            loss.note(term, lacks_quorum, 0);
            [7, 8].map(|term| loss.duration(term).is_some())
        };
        assert_eq!(after(7, true), [true, false]);
        assert_eq!(after(8, true), [false, true]);
        assert_eq!(after(7, false), [false, true]);
        assert_eq!(after(8, false), [false, false]);
    }

    #[test]
    fn failed_leaders_count_until_more_than_a_first_entry_commits() {
        let loss = QuorumLoss::default();
        let fail = |(term, applied)| {
            let failures = loss.failures(term, applied);
            loss.note(term, true, applied);
            failures
        };
        assert_eq!([(7, 50), (7, 50), (9, 50), (10, 51), (10, 53)].map(fail), [0, 0, 1, 2, 0]);
    }
}
