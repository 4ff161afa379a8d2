//! Reads the reason that a node's report gives for not being ready.
//!
//! A report has that reason only as a sentence, which nodes and commands of other releases also read.

use super::words::MOVED;
use crate::liveness::commit_wait::OVERDUE;

/// The reasons that change a verdict or its description. Each has the rest of its sentence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unready<'a> {
    /// An entry has waited too long for its commit.
    Overdue(&'a str),
    /// The node's directory was moved, and it waits for the other voters.
    Moved(&'a str),
}

impl Unready<'_> {
    /// Returns `None` for any other reason, and for the empty text of a ready node.
    pub(crate) fn parse(text: &str) -> Option<Unready<'_>> {
        let overdue = text.strip_prefix(OVERDUE).map(Unready::Overdue);
        overdue.or_else(|| text.strip_prefix(MOVED).map(Unready::Moved))
    }
}
