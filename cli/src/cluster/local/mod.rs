//! The record of a cluster on this machine, which `holdfast up` writes and all other commands read.

mod name;
mod places;
mod process;
mod state_file;

pub(crate) use name::{LocalName, LocalNameArgs};
pub(crate) use places::Places;
pub(crate) use process::{ProcessId, ProcessState};
pub(crate) use state_file::{Links, LocalCluster, LocalNode, Lock};
