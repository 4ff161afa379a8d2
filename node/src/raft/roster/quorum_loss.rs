//! Records whether the leader has lost its quorum.
//!
//! Heartbeats alone do not show that the cluster can write. So the leader counts its followers
//! (`tasks::members::quorum`), and sends the result with each append. Only readiness and watches depend on it.

use std::sync::Mutex;
use std::time::Duration;

use crate::runtime::{self, Instant, locked};

/// The latest term with a known leader, and when this node learned that this leader cannot commit.
#[derive(Default)]
pub(crate) struct QuorumLoss(Mutex<(u64, Option<Instant>)>);

impl QuorumLoss {
    /// Records what the leader of `term` has found, unless a later leader is known.
    pub(crate) fn note(&self, term: u64, lacks_quorum: bool) {
        let mut known = locked(&self.0);
        if term >= known.0 {
            let since = known.1.filter(|_| term == known.0);
            *known = (term, lacks_quorum.then(|| since.unwrap_or_else(runtime::now)));
        }
    }

    /// How long the leader of `term` has been known to lack a quorum; `None` if it is not known to lack one.
    pub(crate) fn duration(&self, term: u64) -> Option<Duration> {
        let (known, since) = *locked(&self.0);
        since.filter(|_| known == term).map(|since| since.elapsed())
    }

    /// The same for the latest known leader, even if this node has since learned of a later term.
    pub(crate) fn latest(&self) -> Option<Duration> {
        locked(&self.0).1.map(|since| since.elapsed())
    }
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_leader_counts() {
        let loss = QuorumLoss::default();
        let after = |term, lacks_quorum| {
            loss.note(term, lacks_quorum);
            [7, 8].map(|term| loss.duration(term).is_some())
        };
        assert_eq!(after(7, true), [true, false]);
        assert_eq!(after(8, true), [false, true]);
        assert_eq!(after(7, false), [false, true]);
        assert_eq!(after(8, false), [false, false]);
    }
}
