//! The Buildbot plug-in's reports for operators, shown by `status`, `master` and `changesource list`.
//!
//! `read` fetches the plug-in's records. `holdfast_node::plugin` parses them and decides which are current. `text` and
//! `json` format them.
//!
//! Invariants: no stored value can make a command fail, and text output is unchanged for a namespace without such
//! records.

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
