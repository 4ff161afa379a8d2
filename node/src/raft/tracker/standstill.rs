//! Measures how long a leader's entries have made no progress towards one member.
//!
//! It is progress if the member stores an entry, or if a transfer gets further than all earlier attempts. So heartbeats
//! and resent entries are no progress.

use std::fmt;
use std::time::Duration;

use super::meter::STEP_BYTES;

/// How much further than the last attempt a new one must get. This node's own buffers take almost as much.
const BUFFERED_BYTES: u64 = 256 << 10;

/// The wait of a member that lacks entries. Positions are readings of the [`Meter`](super::meter::Meter) of its
/// transfers.
#[derive(Clone, Debug)]
pub(crate) struct Standstill {
    /// The last index that the member is known to have.
    pub(super) matched: Option<u64>,
    /// The time since the last progress.
    pub(crate) lasted: Duration,
    /// Why an attempt has failed in that time. `None` if the member has the bytes, and has not answered yet.
    pub(crate) error: Option<String>,
    /// The position at which the present attempt began.
    began_at: u64,
    /// The most bytes that an attempt has moved.
    furthest: u64,
}

impl Standstill {
    pub(crate) fn new(matched: Option<u64>, position: u64) -> Standstill {
        Standstill { matched, lasted: Duration::ZERO, error: None, began_at: position, furthest: 0 }
    }

    pub(super) fn note(&mut self, passed: Duration, position: u64) {
        let moved = position.saturating_sub(self.began_at);
        let step = if self.error.is_some() { BUFFERED_BYTES } else { STEP_BYTES };
        self.lasted += passed;
        if moved >= self.furthest + step {
            (self.furthest, self.lasted, self.error) = (moved, Duration::ZERO, None);
        }
    }

    pub(super) fn failed(&mut self, cause: &str, position: u64) {
        self.furthest = self.furthest.max(position.saturating_sub(self.began_at));
        (self.began_at, self.error) = (position, Some(cause.to_owned()));
    }
}

impl fmt::Display for Standstill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = self.error.as_deref().unwrap_or("no answer");
        write!(f, "it has taken no entries for {} s: {cause}", self.lasted.as_secs())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::liveness::timers::STANDSTILL_MAX;

    const SECOND: Duration = Duration::from_secs(1);

    // guarantee: connected-majority-serves
    #[test]
    fn only_bytes_beyond_all_earlier_attempts_are_progress() {
        let (mut still, first) = (Standstill::new(Some(7), 0), 100 * STEP_BYTES);
        (1..=100).for_each(|step| still.note(SECOND, step * STEP_BYTES));
        assert_eq!(still.lasted, Duration::ZERO);
        still.failed("reset", first);
        still.note(STANDSTILL_MAX - SECOND, 2 * first);
        still.note(SECOND, 2 * first + BUFFERED_BYTES - 1);
        assert_eq!(still.to_string(), "it has taken no entries for 10 s: reset");
        still.note(SECOND, 2 * first + BUFFERED_BYTES);
        assert_eq!((still.lasted, still.error), (Duration::ZERO, None));
    }
}
