//! The rows of planned moves (`moves.rs`). They are removed with their lease or their change source.

use serde::{Deserialize, Serialize};

use crate::base::table::{Table, Value};

/// For each lease that answers moves, the token of the last claim that it confirmed, or 0.
pub(crate) const CONFIRMED: Table<u64, u64> = Table::new(0x47, "confirmed claim");
/// The last move, by namespace and change source. It outlasts the claim, so that the mover can read how it ended.
pub(crate) const MOVES: Table<(String, i64), Move> = Table::new(0x48, "move");

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Move {
    /// The token of the claim that the move ends.
    pub(crate) token: u64,
    /// The lease that was last put first in the queue.
    pub(crate) target: u64,
    /// When the owner must have released its claim, by the cluster clock.
    pub(crate) deadline_ms: u64,
    /// Set when the owner reports that its work did not stop in time. For display only.
    pub(crate) has_killed: bool,
    /// Set when the target confirms its claim.
    pub(crate) new_token: Option<u64>,
}

impl Value for Move {
    const VERSION: u8 = 1;
    type At<'a> = Move;
}
