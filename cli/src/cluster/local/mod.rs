//! The files that describe a cluster on this machine. `holdfast up` creates them, and the other commands read them.

pub(crate) mod chosen;
mod masters_file;
mod name;
mod places;
mod process;
mod state_file;
pub(crate) mod users_file;

pub(crate) use masters_file::LocalMaster;
pub(crate) use name::{LocalName, LocalNameArgs};
pub(crate) use places::Places;
pub(crate) use process::{ProcessId, ProcessState};
pub(crate) use state_file::{Links, LocalCluster, LocalNode, Lock};
