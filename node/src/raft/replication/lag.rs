//! Decides whether a follower has caught up with its leader.
//!
//! As in the Raft dissertation, section 4.2.1, a node catches up in rounds. A round ends when the node has applied
//! everything that was committed when the round began. The node has caught up once a round takes at most `CATCH_UP_MAX`,
//! plus the time that its disk needs. That time is read when the round is judged, because the round's own sync may be
//! the first slow one.

use std::sync::Mutex;
use std::time::Duration;

use crate::liveness::patience::Peak;
use crate::liveness::timers::{CATCH_UP_MAX, COMMIT_WAIT_MAX};
use crate::runtime::{self, Instant, locked};

/// If the leader is silent for this long, the measurement of whether this node has caught up starts over.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// What this node knows about the leader's commit index.
#[derive(Default)]
pub(crate) struct Lag {
    rounds: Mutex<Option<Rounds>>,
    syncs: Peak,
}

#[derive(Clone, Copy)]
struct Rounds {
    /// The highest commit index received from the leader. `heard` is the time at which a commit index last arrived.
    committed: u64,
    heard: Instant,
    /// The index that this node must apply to finish the current catch-up round, and when that round began.
    goal: u64,
    began: Instant,
    /// Whether the last catch-up round ended in time.
    kept_up: bool,
    /// Since when each append has found this node behind. A silence of the leader does not reset it.
    behind_since: Option<Instant>,
}

impl Lag {
    /// `syncs` is the time that this node's log needs for a sync.
    pub(crate) fn new(syncs: Peak) -> Lag {
        Lag { rounds: Mutex::default(), syncs }
    }

    /// Records the commit index that the leader sent in an append, and this node's applied index.
    pub(crate) fn heard(&self, committed: u64, applied: u64) {
        self.heard_at(runtime::now(), committed, applied);
    }

    /// Records that this node is receiving a snapshot that covers the log up to `index`.
    pub(crate) fn awaits_snapshot(&self, index: u64) {
        let mut rounds = locked(&self.rounds);
        let committed = rounds.map_or(index, |rounds| rounds.committed.max(index));
        let behind_since = rounds.and_then(|rounds| rounds.behind_since);
        *rounds = Some(Rounds { behind_since, ..Rounds::first(runtime::now(), committed) });
    }

    /// Returns the leader's commit index if this node is behind, and `None` if this node has caught up.
    pub(crate) fn behind(&self, applied: u64) -> Option<u64> {
        self.behind_at(runtime::now(), applied)
    }

    /// How long this node has been behind; `None` if it has caught up.
    pub(crate) fn behind_for(&self, applied: u64) -> Option<Duration> {
        let rounds =
            (*locked(&self.rounds)).filter(|it| self.is_behind(it, runtime::now(), applied))?;
        Some(rounds.behind_since?.elapsed())
    }

    fn heard_at(&self, now: Instant, committed: u64, applied: u64) {
        let mut rounds = locked(&self.rounds);
        let committed = rounds.map_or(committed, |rounds| rounds.committed.max(committed));
        let next = match *rounds {
            Some(last) if now > last.heard + SILENCE_MAX => Rounds::first(now, committed),
            Some(last) if applied < last.goal => Rounds { committed, heard: now, ..last },
            Some(last) => {
                Rounds { kept_up: self.is_short(&last, now), ..Rounds::first(now, committed) }
            }
            None => Rounds::first(now, committed),
        };
        let since = rounds.and_then(|last| last.behind_since).unwrap_or(now);
        *rounds = Some(Rounds {
            behind_since: self.is_behind(&next, now, applied).then_some(since),
            ..next
        });
    }

    fn behind_at(&self, now: Instant, applied: u64) -> Option<u64> {
        let rounds = (*locked(&self.rounds))?;
        self.is_behind(&rounds, now, applied).then_some(rounds.committed)
    }

    fn is_behind(&self, rounds: &Rounds, now: Instant, applied: u64) -> bool {
        let keeps_up = self.is_short(rounds, now) && (rounds.kept_up || applied >= rounds.goal);
        applied < rounds.committed && !keeps_up
    }

    fn is_short(&self, rounds: &Rounds, now: Instant) -> bool {
        let round_max = CATCH_UP_MAX + self.syncs.patience(Duration::ZERO);
        now <= rounds.began + round_max.min(COMMIT_WAIT_MAX)
    }
}

impl Rounds {
    fn first(now: Instant, committed: u64) -> Rounds {
        Rounds {
            committed,
            heard: now,
            goal: committed,
            began: now,
            kept_up: false,
            behind_since: None,
        }
    }
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;

    /// Feeds in each `(milliseconds, committed, applied)`, and returns whether the node is behind after each step.
    fn behind(steps: &[(u64, u64, u64)]) -> Vec<bool> {
        let (lag, start) = (Lag::default(), runtime::now());
        let step = |&(ms, committed, applied): &(u64, u64, u64)| {
            let now = start + Duration::from_millis(ms);
            lag.heard_at(now, committed, applied);
            lag.behind_at(now, applied).is_some()
        };
        steps.iter().map(step).collect()
    }

    // guarantee: one-health-verdict
    #[test]
    fn a_node_that_starts_or_was_cut_off_is_behind_at_once() {
        assert_eq!(behind(&[(0, 500, 10), (50, 510, 500), (100, 520, 510)]), [true, false, false]);
        assert_eq!(behind(&[(0, 10, 10), (50, 10, 10), (5000, 500, 10)]), [false, false, true]);
    }

    // guarantee: one-health-verdict
    #[test]
    fn a_long_round_must_be_followed_by_a_short_one() {
        let slow = [(0, 1, 1), (1, 9, 1), (1000, 20, 2), (2000, 30, 3), (2002, 40, 4)];
        assert_eq!(behind(&slow), [false, false, false, false, true]);
        let later = [(2500, 50, 9), (2600, 60, 50)];
        assert_eq!(behind(&[&slow[..], &later].concat())[5..], [true, false]);
    }

    // guarantee: one-health-verdict
    #[test]
    fn the_first_slow_sync_counts_for_its_own_round() {
        let is_behind_after_a_sync_of = |seconds| {
            let (lag, start) = (Lag::default(), runtime::now());
            let at = |second| start + Duration::from_secs(second);
            lag.heard_at(start, 1, 1);
            (0..seconds).for_each(|second| lag.heard_at(at(second), 10 + second, 1));
            lag.syncs.note(Duration::from_secs(seconds));
            lag.heard_at(at(seconds), 50, 10);
            lag.behind_at(at(seconds), 10).is_some()
        };
        assert_eq!([4, 10, 11].map(is_behind_after_a_sync_of), [false, false, true]);
    }

    // guarantee: one-health-verdict
    #[test]
    fn a_node_that_receives_a_snapshot_is_behind() {
        let lag = Lag::default();
        lag.heard(10, 10);
        lag.heard(10, 10);
        lag.awaits_snapshot(500);
        assert_eq!([10, 500].map(|applied| lag.behind(applied)), [Some(500), None]);
    }

    #[test]
    fn only_catching_up_resets_the_time_behind() {
        let lag = Lag::default();
        lag.heard_at(runtime::now() - 2 * SILENCE_MAX, 500, 10);
        lag.heard(500, 10);
        lag.awaits_snapshot(500);
        assert!(lag.behind_for(10) >= Some(2 * SILENCE_MAX));
        assert_eq!(lag.behind_for(500), None);
    }
}
