//! Measures a state against the quota, and estimates the memory of its rows.
//!
//! The memory of a row depends little on its size, so a limit in bytes would either refuse large values that fit, or
//! admit small ones that do not. docs/operating/sizing.md has the measurements behind the estimate.

use holdfast_machine::State;

/// The memory of a row besides its key and value, in bytes: its place in the tree, and the heads of its allocations.
const ROW_MEMORY_BYTES: u64 = 176;

/// What a state takes of its limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Used {
    /// The bytes that count towards the quota.
    pub(crate) bytes: u64,
    /// The estimated memory of the rows, in bytes. The contents of stored objects are on disk, and take none.
    pub(crate) memory_bytes: u64,
}

impl Used {
    pub(crate) fn of(state: &State) -> Used {
        let counted = state.towards_quota();
        let row_bytes = counted.bytes - state.body_bytes();
        // The allocator rounds a size up by as much as a quarter.
        let memory_bytes = row_bytes + row_bytes / 4 + counted.count * ROW_MEMORY_BYTES;
        Used { bytes: counted.bytes, memory_bytes }
    }
}
