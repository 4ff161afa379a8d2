//! The Buildbot plug-in's reports for operators, shown by `status`, `master` and `changesource list`.
//!
//! `read` fetches the plug-in's records. `holdfast_node::plugin` parses them and decides which are current. `text` and
//! `json` format them.
//!
//! Invariants: a malformed record never makes a command fail. If a namespace has no plug-in records, this module adds
//! nothing to the text output.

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
    /// False if the poll records of some change sources could not be read before the timeout.
    has_all_polls: bool,
}
