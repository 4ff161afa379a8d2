//! Tracks outgoing snapshot transfers, and the part of the log that they still need.
//!
//! After installing a snapshot, a node needs the log entries that follow it. Meanwhile the cluster keeps writing,
//! taking snapshots and purging. A *hold* keeps the leader from purging those entries. Without the hold, the node would
//! need another snapshot. If writes are fast enough, the node would never catch up.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::runtime::{self, Instant, locked};

/// How long log purging may be delayed for a snapshot's receiver, counted from the start of the transfer. This is
/// enough to transfer the largest state. Without a limit, the log kept for a slower node could fill the disk.
const HOLD_MAX: Duration = Duration::from_secs(600);
/// How long the leader delays log purging after a snapshot's receiver falls silent. Enough for the receiver to restart.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(15);

/// Snapshot counters for status and metrics, and the transfers in progress.
#[derive(Default)]
pub(crate) struct SnapshotCounters {
    pub(crate) sent: AtomicU64,
    pub(crate) installed: AtomicU64,
    pub(crate) transfers: Transfers,
}

/// The snapshot transfers from this node to other nodes, keyed by the receiver's id.
#[derive(Clone, Default)]
pub(crate) struct Transfers {
    holds: Arc<Mutex<BTreeMap<u64, Transfer>>>,
    /// For each node that still needs a snapshot: the term, and the furthest stage reached in that term.
    attempts: Arc<Mutex<BTreeMap<u64, (u64, Stage)>>>,
}

/// How far an attempt to send a snapshot has got.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    Asking,
    /// The receiver has answered, and the snapshot is being sent.
    Sending,
    /// The snapshot was refused, or its transfer broke off.
    Failed,
}

#[derive(Clone, Copy)]
struct Transfer {
    /// The last index that the snapshot covers.
    index: u64,
    began: Instant,
    under_way: bool,
}

/// A transfer in progress. Dropping this value ends the transfer, successful or not. The hold on the log remains.
pub(crate) struct UnderWay {
    transfers: Transfers,
    node: u64,
}

impl Transfers {
    /// Records the start of a snapshot transfer to `node` that covers the log up to `index`.
    pub(crate) fn begin(&self, node: u64, index: u64) -> UnderWay {
        let transfer = Transfer { index, began: runtime::now(), under_way: true };
        locked(&self.holds).insert(node, transfer);
        UnderWay { transfers: self.clone(), node }
    }

    /// Records the stage of a transfer attempt, and returns whether the attempt got further than all earlier ones.
    /// Attempts are frequent: a node that is down is retried ten times a second.
    pub(crate) fn advance(&self, node: u64, term: u64, stage: Stage) -> bool {
        let mut attempts = locked(&self.attempts);
        let is_further = attempts.get(&node).is_none_or(|before| *before < (term, stage));
        if is_further {
            attempts.insert(node, (term, stage));
        }
        is_further
    }

    /// Records that a node has installed its snapshot, so that the next snapshot counts as a new transfer.
    pub(crate) fn installed(&self, node: u64) {
        locked(&self.attempts).remove(&node);
    }

    /// Returns the highest index that may be purged, given what snapshot receivers still need; `None` for no limit.
    ///
    /// `matched` holds the match index of each other node. `purgeable` is how far the log could be purged without
    /// holds. A node that has reached `purgeable` no longer needs a hold.
    pub(crate) fn hold(
        &self,
        now: Instant,
        matched: &BTreeMap<u64, Option<u64>>,
        purgeable: u64,
    ) -> Option<u64> {
        let mut transfers = locked(&self.holds);
        transfers.retain(|node, transfer| {
            let Some(matched) = matched.get(node) else { return false };
            let has_ended = now.saturating_duration_since(transfer.began) > HOLD_MAX;
            if has_ended {
                tracing::warn!("n{node} has not caught up within {HOLD_MAX:?}; the log is no longer kept for it");
            }
            let has_caught_up = matched.is_some_and(|index| index >= purgeable);
            !has_ended && (transfer.under_way || !has_caught_up)
        });
        let needed = |(node, transfer): (&u64, &Transfer)| {
            transfer.index.max(matched.get(node).copied().flatten().unwrap_or(0))
        };
        transfers.iter().map(needed).min()
    }

    /// Stops keeping log entries for a node that has been silent for too long, unless it is still being sent a
    /// snapshot.
    pub(crate) fn note_silence(&self, node: u64, silence: Duration) {
        if silence > SILENCE_MAX {
            locked(&self.holds).retain(|other, transfer| *other != node || transfer.under_way);
        }
    }

    /// Whether a snapshot is being sent to a node.
    pub(crate) fn is_under_way(&self, node: u64) -> bool {
        locked(&self.holds).get(&node).is_some_and(|transfer| transfer.under_way)
    }

    /// Stops keeping log entries for snapshot receivers. Called when this node is no longer the leader.
    pub(crate) fn clear(&self) {
        locked(&self.holds).clear();
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        if let Some(transfer) = locked(&self.transfers.holds).get_mut(&self.node) {
            transfer.under_way = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: u64 = 4;

    fn matched(index: Option<u64>) -> BTreeMap<u64, Option<u64>> {
        BTreeMap::from([(2, Some(900)), (NEW, index)])
    }

    // guarantee: nodes-catch-up
    #[test]
    fn the_log_is_held_from_the_snapshot_on_until_its_receiver_has_caught_up() {
        let (transfers, now) = (Transfers::default(), runtime::now());
        let hold = |index| transfers.hold(now, &matched(index), 500);
        assert_eq!(hold(None), None);
        let transfer = transfers.begin(NEW, 100);
        assert_eq!(hold(None), Some(100));
        // The snapshot is installed, and the node now fetches the later entries.
        drop(transfer);
        assert_eq!(hold(None), Some(100));
        assert_eq!(hold(Some(300)), Some(300));
        assert_eq!(hold(Some(499)), Some(499));
        assert_eq!(hold(Some(500)), None);
        assert_eq!(hold(None), None, "and it stays forgotten");
    }

    // guarantee: nodes-catch-up
    #[test]
    fn the_slowest_of_several_counts_and_who_has_left_does_not() {
        let (transfers, now) = (Transfers::default(), runtime::now());
        let (_first, _second) = (transfers.begin(2, 200), transfers.begin(NEW, 100));
        assert_eq!(transfers.hold(now, &matched(Some(150)), 500), Some(150));
        assert_eq!(transfers.hold(now, &BTreeMap::from([(2, None)]), 500), Some(200));
        transfers.clear();
        assert_eq!(transfers.hold(now, &matched(None), 500), None);
    }

    // A node that dies right after joining must not keep the leader from purging.
    #[test]
    fn the_log_is_not_held_for_a_dead_node() {
        let transfers = Transfers::default();
        let hold_after = |node, silence| {
            transfers.note_silence(node, silence);
            transfers.hold(runtime::now(), &matched(Some(150)), 500)
        };
        let beyond = SILENCE_MAX + Duration::from_millis(1);
        let transfer = transfers.begin(NEW, 100);
        assert_eq!(hold_after(NEW, beyond), Some(150));
        drop(transfer);
        assert_eq!(hold_after(NEW, SILENCE_MAX), Some(150));
        assert_eq!(hold_after(2, beyond), Some(150));
        assert_eq!(hold_after(NEW, beyond), None);
    }

    // guarantee: nodes-catch-up, bounded-resources
    #[test]
    fn a_hold_has_an_end() {
        let transfers = Transfers::default();
        let _transfer = transfers.begin(NEW, 100);
        let begun = locked(&transfers.holds)[&NEW].began;
        assert_eq!(transfers.hold(begun + HOLD_MAX, &matched(None), 500), Some(100));
        let beyond = begun + HOLD_MAX + Duration::from_millis(1);
        assert_eq!(transfers.hold(beyond, &matched(None), 500), None);
    }
}
