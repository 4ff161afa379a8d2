//! The quick tier: every call of the interface, and the smallest case of each main promise.
//!
//! It needs no root, no system package and no released program. A test that leaves its nodes alone, and looks only at
//! its own namespace, uses `Cluster::shared`.

pub(crate) mod commands;
mod consensus;
mod grpc;
pub(crate) mod http_api;
mod leases;
pub(crate) mod locks;
mod objects;
mod repository;
pub(crate) mod state;
mod stm;
pub(crate) mod trust;
