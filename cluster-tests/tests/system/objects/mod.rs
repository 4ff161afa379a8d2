//! The object store, on a cluster and in a directory.

mod commands;
mod file_power_cut;
mod listing;
pub(crate) mod savers;
mod service;
pub(crate) mod store;
