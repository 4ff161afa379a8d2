//! The interface that every kind of command implements.
//!
//! The interface defines how a connector's commands are validated, how much they add to the state, what they rely on,
//! and what they do. The state machine treats all commands alike (`apply/connectors.rs` has the list).

use crate::base::fault::{Fault, Stop};
use crate::base::refusal::Refusal;
use crate::base::table::{Txn, View};

/// The session of a command, and facts about the state that the command is applied to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Context {
    /// The command's session; 0 if it has none.
    pub(crate) session: u64,
    /// The revision of the state before the command.
    pub(crate) revision: u64,
    /// The feature level of the state.
    pub(crate) level: u32,
}

/// The methods through which the state machine validates and applies a connector's command.
pub(crate) trait Operation {
    type Reply;

    /// Runs the checks that do not depend on the state: the bounds of names, values, ids and times.
    fn validate(&self) -> Result<(), Refusal>;

    /// The first feature level at which all nodes can read the command.
    fn level(&self) -> u32 {
        1
    }

    /// Whether the command needs a session to be exactly-once. A command that needs none must be idempotent.
    fn needs_session(&self) -> bool {
        true
    }

    /// An upper bound on the total size of the command's names and values, in bytes.
    fn text_bytes(&self) -> usize;

    /// Whether the command raises the revision when it changes rows. False for bookkeeping commands.
    fn raises_revision(&self) -> bool {
        true
    }

    /// Maximum number of bytes that the command adds to the state; 0 if the command must work when the quota is full.
    fn growth(&self, view: View<'_>) -> Result<u64, Fault>;

    /// Returns the keys of rows that the command may change. Includes only rows that the leader may read to answer
    /// another request without going through the Raft log.
    fn touches(&self, _session: u64) -> Vec<Vec<u8>> {
        Vec::new()
    }

    /// Returns the keys of the rows that the leader reads to answer this command without going through the Raft log.
    /// `None` if the command must always go through the log.
    fn relies_on(&self, _session: u64) -> Option<Vec<Vec<u8>>> {
        None
    }

    /// If this command is a compare-and-swap, the key of the row that it tries to replace.
    fn contends_for(&self) -> Option<Vec<u8>> {
        None
    }

    /// Returns the command's reply without applying it, if applying it would change nothing.
    fn known(&self, _view: View<'_>, _context: Context) -> Result<Option<Self::Reply>, Stop> {
        Ok(None)
    }

    /// If the command would touch a lapsed lease that has not been removed yet, returns that lease.
    fn lapsed_in_the_way(&self, _view: View<'_>) -> Result<Option<u64>, Fault> {
        Ok(None)
    }

    /// Whether the command would touch a resource that is free and has waiters.
    fn is_awaited(&self, _view: View<'_>) -> Result<bool, Fault> {
        Ok(false)
    }

    /// If the command would touch a free resource, grants that resource to its first waiter.
    fn serve(&self, _txn: &mut Txn<'_>) -> Result<(), Fault> {
        Ok(())
    }

    /// Applies the command.
    fn apply(&self, txn: &mut Txn<'_>, context: Context) -> Result<Self::Reply, Stop>;
}
