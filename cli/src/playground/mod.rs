//! Commands that run a cluster on this machine: `local` for experiments, `bench` for measurements, and `demo`.

pub(crate) mod bench;
pub(crate) mod demo;
pub(crate) mod local;
