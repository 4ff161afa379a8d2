//! How a command finds a cluster, calls it, and judges its health.
//!
//! `args` has the flags that these commands share. `endpoints`, `credential` and `local` find the cluster, and
//! `connect` makes calls to it. `probe` asks single nodes, and `status` turns their answers into a verdict. `plugin`
//! reads the records of Buildbot's masters.

mod args;
pub(crate) mod connect;
pub(crate) mod credential;
pub(crate) mod endpoints;
pub(crate) mod local;
pub(crate) mod plugin;
pub(crate) mod probe;
mod reach;
pub(crate) mod status;
#[cfg(test)]
pub(crate) mod testing;

pub(crate) use args::{CallArgs, ClusterArgs, ReadArgs};
pub(crate) use connect::Connection;
pub(crate) use probe::Probe;
