//! Shares the disk between a rewrite and the checkpoints that go on meanwhile.
//!
//! What those checkpoints write takes space twice: in the old generation and in the new one. The copy pauses for other
//! work, so fast writers could fill any disk before it ends. When they get ahead, the copy first stops pausing. If that
//! is not enough, the checkpoints wait for it.

use std::sync::atomic::{AtomicU64, Ordering};

/// Checkpoints may write one byte for this many that the copy writes or reads back: a quarter of the state in all.
const COPIED_PER_WRITTEN: u64 = 8;
/// They may be ahead by a few checkpoints, and by one part in `LEAD_SHARE` of the copy.
const LEAD_BYTES_MIN: u64 = 8 << 20;
const LEAD_SHARE: u64 = 16;

/// The progress of both sides, in bytes since the rewrite began.
pub(super) struct Pace {
    copied: AtomicU64,
    written: AtomicU64,
    lead_max: u64,
}

impl Pace {
    pub(super) fn new(copy_bytes: u64) -> Pace {
        let lead_max = LEAD_BYTES_MIN + copy_bytes / LEAD_SHARE;
        Pace { copied: AtomicU64::new(0), written: AtomicU64::new(0), lead_max }
    }

    pub(super) fn note_copied(&self, bytes: usize) {
        self.copied.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn note_written(&self, bytes: usize) {
        self.written.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn copy_may_pause(&self) -> bool {
        self.lead() <= self.lead_max / 2
    }

    pub(super) fn checkpoints_must_wait(&self) -> bool {
        self.lead() > self.lead_max
    }

    fn lead(&self) -> u64 {
        let earned = self.copied.load(Ordering::Relaxed) / COPIED_PER_WRITTEN;
        self.written.load(Ordering::Relaxed).saturating_sub(earned)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // guarantee: reserved-disk-space
    #[test]
    fn the_fastest_writer_adds_less_than_half_the_state_during_its_copy() {
        const MIB: usize = 1 << 20;
        for state in [64 * MIB, 2048 * MIB] {
            let (pace, mut written) = (Pace::new(state as u64 / 4 * 5), 0);
            assert!(pace.copy_may_pause());
            for _ in 0..2 * state / MIB {
                while !pace.checkpoints_must_wait() {
                    pace.note_written(MIB);
                    written += MIB;
                }
                assert!(!pace.copy_may_pause());
                pace.note_copied(MIB);
            }
            assert!((state / 4..state / 2).contains(&written), "{written} beside {state}");
        }
    }
}
