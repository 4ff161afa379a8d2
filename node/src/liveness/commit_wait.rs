//! Measures how long a leader's oldest entry has waited to be committed and applied, whatever the cause.
//!
//! Invariant: the figure decides only readiness and the verdict. It ends no watch, transfer or leadership.

use std::collections::VecDeque;
use std::time::Duration;

use crate::runtime::Instant;

/// The term and index at which the log ended, and when that was first seen, oldest first. The proposer's limit on the
/// entries in flight keeps this list short.
#[derive(Default)]
pub(crate) struct CommitWait(VecDeque<(u64, u64, Instant)>);

impl CommitWait {
    /// Records that the log of the leader of `term` ends at `last`. Returns the wait, which is zero if all is applied.
    pub(crate) fn note(&mut self, term: u64, last: u64, applied: u64, now: Instant) -> Duration {
        #[cfg(feature = "sim")]
        if holdfast_machine::plant::is(holdfast_machine::plant::Plant::CommitWaitIgnored) {
            return Duration::ZERO;
        }
        #[cfg(feature = "sim")]
        let applied =
            match holdfast_machine::plant::is(holdfast_machine::plant::Plant::CommitWaitAddsUp) {
                true if applied < last => 0,
                _ => applied,
            };
        self.0.retain(|(led, index, _)| *led == term && *index > applied);
        if last > self.0.back().map_or(applied, |(_, index, _)| *index) {
            self.0.push_back((term, last, now));
        }
        self.0.front().map_or(Duration::ZERO, |(_, _, seen)| now.saturating_duration_since(*seen))
    }
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;

    // guarantee: one-health-verdict
    #[test]
    fn the_oldest_waiting_entry_counts_and_idle_time_does_not() {
        let (mut wait, start) = (CommitWait::default(), crate::runtime::now());
        let mut at = |seconds, term, last, applied| {
            wait.note(term, last, applied, start + Duration::from_secs(seconds)).as_secs()
        };
        assert_eq!([at(0, 7, 5, 5), at(60, 7, 6, 5), at(64, 7, 8, 5)], [0, 0, 4]);
        assert_eq!(at(70, 7, 8, 6), 6, "the next entry has waited meanwhile");
        assert_eq!(at(80, 9, 9, 6), 0, "a later term");
        assert_eq!(at(99, 9, 9, 9), 0);
    }
}
