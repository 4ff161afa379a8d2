//! Records the time of the last backup, so that every node can report the backup's age.
//!
//! Invariant: recording the time is only bookkeeping. It does not raise the revision, and nothing depends on the time.

use serde::{Deserialize, Serialize};

use crate::base::fault::{Fault, Stop};
use crate::base::level;
use crate::base::operation::{Context, Operation};
use crate::base::refusal::Refusal;
use crate::base::rows::State;
use crate::base::table::{Counter, Txn, View};

/// The command that records a backup. It needs no session, because applying it twice is harmless.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Records that a backup has just been stored.
    Note,
}

/// The result of recording a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The time was recorded.
    Noted,
}

impl Operation for Command {
    type Reply = Reply;

    fn validate(&self) -> Result<(), Refusal> {
        Ok(())
    }

    fn level(&self) -> u32 {
        level::BACKUPS
    }

    fn needs_session(&self) -> bool {
        false
    }

    fn text_bytes(&self) -> usize {
        0
    }

    fn raises_revision(&self) -> bool {
        false
    }

    fn growth(&self, _: View<'_>) -> Result<u64, Fault> {
        Ok(0)
    }

    fn apply(&self, txn: &mut Txn<'_>, _: Context) -> Result<Reply, Stop> {
        Counter::BackupWallMs.set(txn, txn.wall_ms)?;
        Ok(Reply::Noted)
    }
}

/// When the last backup was stored, by the leader's wall clock, in milliseconds since 1970; 0 if never.
pub fn last_wall_ms(state: &State) -> Result<u64, Fault> {
    Counter::BackupWallMs.get(state.view())
}
