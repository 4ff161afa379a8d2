//! What the Buildbot plug-in tells operators, for `status`, `master` and `changesource list`.
//!
//! `read` fetches the plug-in's records, `holdfast_node::plugin` parses them and decides what is still true, and
//! `text` and `json` show them.
//!
//! Invariants: no stored value fails a command; text output is unchanged for a namespace without such records.

pub(crate) mod json;
pub(crate) mod read;
#[cfg(test)]
mod tests;
pub(crate) mod text;

pub(crate) use holdfast_node::plugin::{MasterReport, SourceReport};

/// The masters and change sources of a namespace, as `status` shows them.
#[derive(Debug)]
pub(crate) struct Report {
    /// All masters, with or without the plug-in.
    pub(crate) masters: Vec<MasterReport>,
    sources: Vec<SourceReport>,
    /// False if some polls could not be read in time.
    has_all_polls: bool,
}
