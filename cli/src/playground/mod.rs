//! Clusters on this machine: to try and break (`local`), to measure (`bench`) and to show (`demo`).

pub(crate) mod bench;
pub(crate) mod demo;
pub(crate) mod local;
