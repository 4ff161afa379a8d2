//! The object store, on a cluster and in a directory.

mod commands;
mod file_power_cut;
mod listing;
mod savers;
mod service;
pub(crate) mod store;
