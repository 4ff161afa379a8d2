//! The model of disk space. Admission, checkpoints, rewrites, snapshots, migrations and `doctor` all use it.
//!
//! Rows are appended to pages: an overwrite takes the space of a new row, and a delete that of its key. Small bodies have
//! keys of their own, and sled writes their neighbours again whenever they come or go. The file shrinks only when the
//! node writes the state into a new generation.
//!
//! As a disk fills up, work stops in this order:
//!
//! | free space | what stops |
//! |---|---|
//! | the configured floor | new data |
//! | half of the floor | overwrites |
//! | a quarter of the floor | locks, and the values that coordination needs |
//! | [`STATE_LEAVES`] | checkpoints and new generations; the log keeps their entries |
//! | [`LARGE_REQUEST_LEAVES`] | large requests that store nothing, such as a transaction of many deletes |
//! | [`LOG_LEAVES`] | all other entries |

use crate::base::limits;
use crate::base::rows::State;

const MIB: u64 = 1 << 20;
/// The log and sled allocate their files in steps of these sizes.
const LOG_FILE_BYTES: u64 = 8 * MIB;
const SEGMENT_BYTES: u64 = 2 * MIB;
/// A body above this size is a file of its own, which generations share.
pub const LARGE_BODY_BYTES: usize = limits::SMALL_CHUNK_BYTES_MAX;
/// The space that a node sets aside for a full disk.
pub const BALLAST_BYTES: u64 = 64 * MIB;
/// The limit for each of the log's two parts, before and after the newest snapshot.
pub const LOG_BYTES_MAX: u64 = 128 * MIB;
/// The limit for the changes that wait for the state's writer.
pub const QUEUE_BYTES_MAX: usize = 32 << 20;
/// Room for the log's next file, and for the entries that are already on their way.
pub const LOG_LEAVES: u64 = LOG_FILE_BYTES + 4 * MIB;
/// The same for a large request that stores nothing.
pub const LARGE_REQUEST_LEAVES: u64 = LOG_LEAVES + 4 * MIB;
/// One more log file, for the deletes that end the shortage.
pub const STATE_LEAVES: u64 = LOG_LEAVES + LOG_FILE_BYTES;
/// The most space that a new generation takes between two looks at the disk.
pub const STEP_ROOM_BYTES: u64 = 8 * MIB;

/// The most bytes that a page needs for the lengths of a small row.
const ROW_BYTES: u64 = 4;
/// sled grows by up to this multiple of the bodies that it is given at once. A checkpoint counts its rows alike, because
/// sled may move bodies on that occasion.
pub const WRITTEN_TIMES: u64 = 3;
/// It also grows by up to this multiple of the bodies that it removes.
const REMOVED_TIMES: u64 = 2;
/// Over several checkpoints it grows only by this multiple, because it reuses space in between.
pub const SETTLED_TIMES: u64 = 2;
/// The least waste that justifies a new generation.
const WASTE_MIN: u64 = 32 * MIB;

/// The space for a checkpoint that writes some bytes, and removes some bytes of bodies.
pub fn checkpoint(written: u64, removed: u64) -> u64 {
    WRITTEN_TIMES * written + REMOVED_TIMES * removed + SEGMENT_BYTES
}

/// The space that counts as used while changes of this size wait for the state's writer.
pub fn queued(bytes: u64) -> u64 {
    SETTLED_TIMES * bytes
}

/// The space that `count` rows of `bytes` in all take in a new generation.
pub fn rows(bytes: u64, count: usize) -> u64 {
    let packed = bytes + count as u64 * ROW_BYTES;
    packed + packed / 4
}

/// The space that one body takes in a new generation.
pub fn body(bytes: u64) -> u64 {
    if bytes > LARGE_BODY_BYTES as u64 { bytes } else { WRITTEN_TIMES * bytes }
}

/// The space for a new database of these rows and small bodies.
pub fn generation(row_bytes: u64, count: usize, body_bytes: u64) -> u64 {
    rows(row_bytes, count) + WRITTEN_TIMES * body_bytes + SEGMENT_BYTES
}

/// The size above which a database is written anew, given the space for its new generation.
pub fn wasteful(generation: u64) -> u64 {
    generation + generation / 3 + WASTE_MIN
}

/// The size above which a database is written anew, given the space for its new generation and the free space above the
/// floor. Only a new generation frees replaced rows, so on a small disk it must come while it still fits.
pub fn rewrite_above(generation: u64, room: u64) -> u64 {
    let is_tight = room < wasteful(generation);
    if is_tight { generation + generation / 8 + WASTE_MIN / 4 } else { wasteful(generation) }
}

/// The space that a node needs for a quota of which `body_bytes` are bodies: a wasteful database, its new generation,
/// the rows that are overwritten during that copy, the writer's queue, the log with its spare file, the ballast and the
/// floor.
pub fn for_quota(quota_bytes: u64, body_bytes: u64, floor_bytes: u64) -> u64 {
    // No disk is that large, and the sums below cannot overflow.
    let quota_bytes = quota_bytes.min(u64::MAX >> 4);
    let body_bytes = body_bytes.min(quota_bytes);
    let row_bytes = quota_bytes - body_bytes;
    let new = generation(row_bytes, 0, body_bytes);
    let state = wasteful(new) + new + row_bytes + queued(QUEUE_BYTES_MAX as u64);
    let log = 2 * (LOG_BYTES_MAX + LOG_FILE_BYTES) + LOG_FILE_BYTES;
    (state + log + BALLAST_BYTES).saturating_add(floor_bytes.max(STATE_LEAVES))
}

/// The space for a new generation of a state, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Footprint {
    /// The rows and the small bodies.
    pub database: u64,
    /// The large bodies. A rewrite links them, but a snapshot's receiver must store them.
    pub files: u64,
}

impl Footprint {
    /// The footprint of a state.
    pub fn of(state: &State) -> Footprint {
        let (bodies, files) = (state.body_bytes(), state.large_body_bytes());
        Footprint {
            database: generation(state.bytes() - bodies, state.len(), bodies - files),
            files,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::thousands::grouped;

    // guarantee: reserved-disk-space
    #[test]
    fn the_manual_gives_the_sizes_of_the_model() {
        let page = include_str!("../../../docs/operating/sizing.md");
        for quota in [128, 512, 2048] {
            let [rows, bodies] = [0, quota * MIB]
                .map(|bodies| grouped(for_quota(quota * MIB, bodies, 256 * MIB).div_ceil(MIB)));
            let row = format!("| {} MiB | {rows} MiB | {bodies} MiB |", grouped(quota));
            assert!(page.contains(&row), "docs/operating/sizing.md lacks {row}");
        }
        assert_eq!(for_quota(u64::MAX, u64::MAX, u64::MAX), u64::MAX);
    }

    // guarantee: reserved-disk-space
    #[test]
    fn endless_overwrites_meet_a_rewrite_while_it_fits() {
        for state in [MIB, 100 * MIB, 2048 * MIB] {
            let new = generation(state, 0, 0);
            for disk in [3 * state + 16 * MIB, 4 * state + 40 * MIB, 100 * state] {
                let mut sizes = (state..).step_by(1 << 20);
                let used = sizes.find(|used| *used > rewrite_above(new, disk - used)).unwrap();
                assert!(used + new <= disk && used <= wasteful(new) + MIB, "{state} on {disk}");
            }
        }
    }
}
