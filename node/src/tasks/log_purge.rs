//! Decides how much of the log this node keeps.
//!
//! A snapshot is due after a number of entries (openraft's own policy) or a number of bytes. The log also keeps some
//! entries from before the snapshot, for nodes that were briefly offline. These entries are limited by count and by
//! bytes, and the stricter limit applies. While a node is receiving a snapshot, the entries that it will need
//! afterwards are kept longer; see [`Transfers`].
//!
//! Sizes are measured from the log's files, so they include entries from before a restart. The byte limit falls as the
//! disk fills up. But a leader does not apply the lower limit to entries that a follower still needs. That follower
//! would otherwise need a snapshot, which takes more of its disk space than the entries do.
//!
//! openraft's own purging is disabled, because it ignores sizes and cannot keep entries for a node that is receiving a
//! snapshot. It could also purge entries whose effects are not on disk yet: a starting node replays the log before
//! openraft asks for a snapshot, so that snapshot may be ahead of the state on disk.
//!
//! Invariant: an entry is purged only after its effects are durable in the state store.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use holdfast_machine::disk_space::{LOG_BYTES_MAX, STATE_LEAVES};
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver as _;

use crate::raft::Raft;
use crate::raft::replication::transfers::{SILENCE_MAX, Transfers};
use crate::raft::types::LogId;
use crate::request::quota::{Quota, Space};
use crate::runtime;
use crate::store::{LogStore, StateStore};

/// How often the log is checked.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// The interval between checks when disk space is low. It is short, because log growth then uses up the reserve.
const LOOK_EVERY_LOW: Duration = Duration::from_millis(100);
/// The byte limit for each of the log's two parts when disk space is low. Together, the parts fill one log file.
const LOG_BYTES_MIN: u64 = 4 << 20;

/// Periodically triggers snapshots and purges old log entries, until the node stops.
pub(crate) async fn watch(
    raft: Raft,
    log: LogStore,
    state: StateStore,
    transfers: Transfers,
    quota: Arc<Quota>,
    keep_entries: u64,
) {
    let metrics = raft.metrics();
    let limits = Limits { keep_entries, bytes_in: |range| log.bytes_in(range) };
    let mut asked = 0;
    loop {
        let is_low = quota.space().is_some_and(|disk| disk.is_low);
        runtime::next_period(if is_low { LOOK_EVERY_LOW } else { LOOK_EVERY }).await;
        let metrics = metrics.borrow_watched().clone();
        let index = |id: Option<LogId>| id.map(|id| id.index);
        let snapshot = index(metrics.snapshot);
        let bytes_max = quota.space().map_or(LOG_BYTES_MAX, |disk| limits.bytes_max(disk));
        if limits.is_snapshot_due(snapshot, bytes_max) && raft.trigger().snapshot().await.is_err() {
            return;
        }
        let Some(durable) = durable(snapshot, state.synced_index()) else { continue };
        let matched: Option<BTreeMap<u64, Option<u64>>> = (metrics.replication)
            .map(|matched| matched.into_iter().map(|(node, id)| (node, index(id))).collect());
        // The lowest match index among the followers that answer or may be restarting.
        let mut slowest = u64::MAX;
        for (node, answered) in metrics.heartbeat.into_iter().flatten() {
            let silence = answered.map_or(Duration::ZERO, |at| at.elapsed());
            transfers.note_silence(node, silence);
            let has = matched.as_ref().and_then(|matched| *matched.get(&node)?);
            slowest = slowest.min(has.filter(|_| silence <= SILENCE_MAX).unwrap_or(u64::MAX));
        }
        // A follower may be stuck on a full disk. Keeping its entries must not stop this node too.
        if quota.space().is_some_and(|disk| disk.needed_bytes > 0 || disk.free_bytes < STATE_LEAVES)
        {
            slowest = u64::MAX;
        }
        let Some(purgeable) = limits.purgeable(durable, bytes_max, slowest) else { continue };
        let hold = if let Some(matched) = matched {
            transfers.hold(runtime::now(), &matched, purgeable)
        } else {
            // This node is not the leader.
            transfers.clear();
            None
        };
        let purged = index(metrics.purged);
        // openraft delays a purge while the affected entries are being replicated. Keep the purge target fixed until
        // the purge is done, because a slow follower would never reach a moving target.
        if purged.unwrap_or(0) >= asked {
            asked = hold.map_or(purgeable, |hold| hold.min(purgeable));
        }
        // An error means that Raft has stopped.
        if purged < Some(asked) && raft.trigger().purge_log(asked).await.is_err() {
            return;
        }
    }
}

/// The snapshot index, capped at the last index that the state has on disk; `None` if nothing is on disk.
fn durable(snapshot: Option<u64>, synced: u64) -> Option<u64> {
    snapshot.filter(|_| synced > 0).map(|snapshot| snapshot.min(synced))
}

/// Computes when a snapshot is due and how far the log may be purged, from entry counts and sizes.
struct Limits<F> {
    keep_entries: u64,
    /// Returns the total size in bytes of the entries in a range.
    bytes_in: F,
}

impl<F: Fn(Range<u64>) -> u64> Limits<F> {
    /// Returns the byte limit for each of the log's two parts, before and after the snapshot. Together they take at
    /// most half of the free space above the required minimum, so the log shrinks before disk space is low.
    fn bytes_max(&self, disk: Space) -> u64 {
        if disk.needed_bytes > 0 {
            return LOG_BYTES_MIN;
        }
        let without_log = disk.free_bytes.saturating_add((self.bytes_in)(0..u64::MAX));
        (without_log.saturating_sub(disk.floor_bytes) / 4).clamp(LOG_BYTES_MIN, LOG_BYTES_MAX)
    }

    /// Whether the log has grown enough since this snapshot to need another.
    fn is_snapshot_due(&self, snapshot: Option<u64>, bytes_max: u64) -> bool {
        (self.bytes_in)(snapshot.map_or(0, |snapshot| snapshot + 1)..u64::MAX) >= bytes_max
    }

    /// Returns the index up to which the log can be purged; `None` if everything is kept. `slowest` is the lowest match
    /// index of the live followers. Low disk space reduces `bytes_max`, but that alone purges no entry after `slowest`.
    fn purgeable(&self, snapshot: u64, bytes_max: u64, slowest: u64) -> Option<u64> {
        let beyond_entries = snapshot.checked_sub(self.keep_entries);
        let for_room = self.beyond(snapshot, bytes_max).map(|upto| upto.min(slowest));
        beyond_entries.max(self.beyond(snapshot, LOG_BYTES_MAX)).max(for_room)
    }

    /// The index to purge up to, so that the remaining entries up to the snapshot take at most `bytes_max`.
    fn beyond(&self, snapshot: u64, bytes_max: u64) -> Option<u64> {
        let is_too_much = |first| (self.bytes_in)(first..snapshot + 1) > bytes_max;
        if !is_too_much(0) {
            return None;
        }
        let (mut goes, mut stays) = (0, snapshot + 1);
        while stays - goes > 1 {
            let middle = goes.midpoint(stays);
            if is_too_much(middle) { goes = middle } else { stays = middle }
        }
        Some(goes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A log of `entries` equally sized entries, of which 10,000 are to be kept.
    fn log(entries: u64, entry_bytes: u64) -> Limits<impl Fn(Range<u64>) -> u64> {
        let bytes_in = move |range: Range<u64>| {
            range.end.min(entries).saturating_sub(range.start) * entry_bytes
        };
        Limits { keep_entries: 10_000, bytes_in }
    }

    // guarantee: bounded-resources
    #[test]
    fn small_entries_are_kept_by_number() {
        let limits = log(100_000, 100);
        assert!(!limits.is_snapshot_due(None, LOG_BYTES_MAX));
        for (snapshot, upto) in [(50_000, Some(40_000)), (10_000, Some(0)), (9_999, None)] {
            assert_eq!(limits.purgeable(snapshot, LOG_BYTES_MAX, 0), upto);
        }
    }

    // guarantee: bounded-resources
    #[test]
    fn large_entries_are_kept_by_bytes() {
        let limits = log(1000, MIB);
        assert!(limits.is_snapshot_due(Some(999 - 128), LOG_BYTES_MAX));
        assert!(!limits.is_snapshot_due(Some(1000 - 128), LOG_BYTES_MAX));
        for (snapshot, upto) in [(900, Some(900 - 128)), (128, Some(0)), (127, None)] {
            assert_eq!(limits.purgeable(snapshot, LOG_BYTES_MAX, 0), upto);
        }
    }

    // guarantee: bounded-resources
    #[test]
    fn the_limit_falls_as_the_disk_fills_up() {
        let (floor_bytes, free_inodes, floor_inodes) = (256 * MIB, u64::MAX, 0);
        for (free, bytes_max) in [(u64::MAX / MIB, 128), (668, 128), (256, 25), (172, 4), (0, 4)] {
            let (free_bytes, is_low) = (free * MIB, free < 256);
            let disk = Space {
                node: 1,
                free_bytes,
                floor_bytes,
                free_inodes,
                floor_inodes,
                is_low,
                needed_bytes: 0,
            };
            assert_eq!(log(100, MIB).bytes_max(disk), bytes_max * MIB, "{free} MiB are free");
        }
    }

    // guarantee: bounded-resources, nodes-catch-up
    #[test]
    fn on_a_low_disk_the_log_is_kept_for_followers_up_to_the_usual_limit() {
        for (slowest, upto) in [(u64::MAX, 900 - 4), (850, 850), (10, 900 - 128)] {
            assert_eq!(log(1000, MIB).purgeable(900, LOG_BYTES_MIN, slowest), Some(upto));
        }
    }

    // A node that purged all the entries that it replayed at startup could not start again after a crash.
    #[test]
    fn nothing_counts_as_a_snapshot_that_is_not_on_disk() {
        assert_eq!(durable(None, 900), None);
        assert_eq!(durable(Some(800), 900), Some(800));
        assert_eq!(durable(Some(900), 800), Some(800));
        assert_eq!(durable(Some(900), 0), None);
    }
}
