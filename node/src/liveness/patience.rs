//! Timeouts that grow with the time that their work needs.
//!
//! A fixed timeout that restarts work stops that work for good once the work takes longer. These timeouts grow up to
//! [`PATIENCE_MAX`], and return to their usual length when the work is quick again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::timers::{ELECTION_WAIT_GUESS_MAX, ELECTION_WAIT_MIN, PATIENCE_MAX};
use crate::runtime::Instant;

/// The longest recent duration of some work. Each shorter one lowers it by a quarter. Clones share the value.
#[derive(Clone, Debug, Default)]
pub(crate) struct Peak(Arc<AtomicU64>);

impl Peak {
    /// Records how long the work took, or how long it had run when it was given up.
    pub(crate) fn note(&self, took: Duration) {
        let peak = took.max(self.get() * 3 / 4);
        self.0.store(u64::try_from(peak.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> Duration {
        Duration::from_micros(self.0.load(Ordering::Relaxed))
    }

    /// The timeout for the next attempt: twice the peak, but at least `usual`.
    pub(crate) fn patience(&self, usual: Duration) -> Duration {
        grown(self.get() * 2).max(usual)
    }
}

/// Keeps a node from asking for pre-votes, and from granting them, while the last election may still succeed.
///
/// After a node has saved a vote, the others must save theirs. So it waits twice as long as its own saving took, and
/// the least wait doubles with each term that commits nothing. A node that waits still votes.
///
/// Pre-votes save nothing, so an outage or a partition adds no wait. openraft's timer picks a random moment after the
/// wait, so the wait itself needs no randomness.
#[derive(Default)]
pub(crate) struct ElectionWait {
    term: u64,
    /// How long saving the last vote took.
    took: Duration,
    /// The least wait in `term`; zero once that term has committed an entry.
    least: Duration,
    /// When the wait began, and its length.
    wait: Option<(Instant, Duration)>,
}

impl ElectionWait {
    /// Records that saving a vote of `term` has ended `now`.
    pub(crate) fn saved_vote(&mut self, term: u64, took: Duration, now: Instant) {
        if term > self.term {
            self.least = (self.least * 2).clamp(ELECTION_WAIT_MIN, ELECTION_WAIT_GUESS_MAX);
        }
        // One long sync may be a stall that is over, so it counts in full only after another.
        let measured = (took * 2).min(ELECTION_WAIT_GUESS_MAX.max(self.took * 2));
        (self.term, self.took) = (term, took);
        self.wait = Some((now, grown(measured.max(self.least))));
    }

    /// Starts the wait again, because a voter has just saved its vote, perhaps for a rival.
    pub(crate) fn got_answer(&mut self, now: Instant) {
        self.wait = self.wait.map(|(_, length)| (now, length));
    }

    /// Records that an entry of `term` is committed.
    pub(crate) fn committed(&mut self, term: u64) {
        if term >= self.term {
            (self.least, self.wait) = (Duration::ZERO, None);
        }
    }

    pub(crate) fn is_over(&self, now: Instant) -> bool {
        self.wait.is_none_or(|(began, length)| now >= began + length)
    }
}

fn grown(wanted: Duration) -> Duration {
    #[cfg(feature = "sim")]
    if holdfast_machine::plant::is(holdfast_machine::plant::Plant::TimeoutsFixed) {
        return Duration::ZERO;
    }
    wanted.min(PATIENCE_MAX)
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;
    use crate::runtime;

    const USUAL: Duration = Duration::from_secs(3);

    // guarantee: connected-majority-serves
    #[test]
    fn a_timeout_doubles_up_to_its_cap_and_quick_work_resets_it() {
        let peak = Peak::default();
        let time_out = |()| {
            peak.note(peak.patience(USUAL));
            peak.patience(USUAL).as_secs()
        };
        assert_eq!([(); 6].map(time_out), [6, 12, 24, 48, 60, 60]);
        peak.note(Duration::ZERO);
        assert!(peak.patience(USUAL) > USUAL, "one sync may answer several appends");
        (0..12).for_each(|_| peak.note(Duration::ZERO));
        assert_eq!(peak.patience(USUAL), USUAL);
    }

    /// The wait after each `(term, milliseconds of saving)`, in milliseconds.
    fn waits<const N: usize>(wait: &mut ElectionWait, votes: [(u64, u64); N]) -> [u128; N] {
        votes.map(|(term, took_ms)| {
            wait.saved_vote(term, Duration::from_millis(took_ms), runtime::now());
            wait.wait.expect("a vote starts a wait").1.as_millis()
        })
    }

    #[test]
    fn the_wait_doubles_with_each_term_until_one_commits() {
        let wait = &mut ElectionWait::default();
        let terms = [1, 1, 2, 3, 4, 5, 6, 7, 8].map(|term| (term, 1));
        assert_eq!(waits(wait, terms), [100, 100, 200, 400, 800, 1600, 3200, 4000, 4000]);
        wait.committed(7);
        assert!(wait.wait.is_some(), "that entry is of an earlier leader");
        wait.committed(8);
        assert!(wait.is_over(runtime::now()));
        assert_eq!(waits(wait, [(9, 1)]), [100]);
    }

    #[test]
    fn the_wait_follows_slow_syncs_but_not_a_single_stall() {
        let votes = [(1, 700), (1, 9000), (2, 9000), (2, 90_000), (3, 90_000), (3, 1)];
        let expected = [1400, 4000, 18_000, 18_000, 60_000, 400];
        assert_eq!(waits(&mut ElectionWait::default(), votes), expected);
    }
}
