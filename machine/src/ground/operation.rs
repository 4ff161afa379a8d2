//! What the machine asks of every kind of command.
//!
//! A connector says here what its commands are refused for, what they add, what they rely on, and what they do.
//! The machine calls them all alike (`apply/connectors.rs` has the list).

use crate::ground::fault::{Fault, Stop};
use crate::ground::refusal::Refusal;
use crate::ground::table::{Txn, View};

/// Where a command comes from, and what state it comes to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Context {
    /// The session that it was made in; 0 without one.
    pub(crate) session: u64,
    /// The revision of the state before it.
    pub(crate) revision: u64,
    /// The feature level of the state.
    pub(crate) level: u32,
}

/// A command.
pub(crate) trait Operation {
    /// What it is answered with.
    type Reply;

    /// Refuses what would be refused in any state: names, values, ids and times out of bounds.
    fn validate(&self) -> Result<(), Refusal>;

    /// The feature level from which on all nodes can read it.
    fn level(&self) -> u32 {
        1
    }

    /// Whether it has to come in a session, which makes it exactly-once. Without, repeating it changes nothing.
    fn needs_session(&self) -> bool {
        true
    }

    /// About how many bytes its names and values take; never less.
    fn text_bytes(&self) -> usize;

    /// Whether it counts as a change of the state, and not only of its bookkeeping.
    fn raises_revision(&self) -> bool {
        true
    }

    /// At most how many bytes it adds; 0 for what has to go on when there is no room left.
    fn growth(&self, view: View<'_>) -> Result<u64, Fault>;

    /// The rows it may change that an answer without a log entry can rely on.
    fn touches(&self, _session: u64) -> Vec<Vec<u8>> {
        Vec::new()
    }

    /// The rows that an answer without a log entry relies on; `None` if there is no such answer.
    fn relies_on(&self, _session: u64) -> Option<Vec<Vec<u8>>> {
        None
    }

    /// The row that it replaces only if that is as its caller has read it.
    fn contends_for(&self) -> Option<Vec<u8>> {
        None
    }

    /// The answer, if the command would change nothing.
    fn known(&self, _view: View<'_>, _context: Context) -> Result<Option<Self::Reply>, Stop> {
        Ok(None)
    }

    /// Whether an answer stays true in all later states: ids are never given again, and never go.
    fn is_final(_reply: &Self::Reply) -> bool {
        false
    }

    /// A lapsed lease that still has its rows, and that the command would come upon.
    fn lapsed_in_the_way(&self, _view: View<'_>) -> Result<Option<u64>, Fault> {
        Ok(None)
    }

    /// Whether it would come upon something that is free and that others wait for.
    fn is_awaited(&self, _view: View<'_>) -> Result<bool, Fault> {
        Ok(false)
    }

    /// Grants that to the first of them.
    fn serve(&self, _txn: &mut Txn<'_>) -> Result<(), Fault> {
        Ok(())
    }

    /// Carries it out.
    fn apply(&self, txn: &mut Txn<'_>, context: Context) -> Result<Self::Reply, Stop>;
}
