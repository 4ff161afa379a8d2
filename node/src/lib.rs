//! One node of a Holdfast cluster.
//!
//! ARCHITECTURE.md has the layers, and `scripts/check-imports` proves that each imports only those below it.
//!
//! sled appears only under `store`, openraft's traits only under `raft`, tonic only under `grpc`,
//! `serve` and `raft::network`; nothing but `runtime` names the async runtime.

#![cfg_attr(
    feature = "sim",
    allow(
        dead_code,
        unreachable_pub,
        unused_imports,
        reason = "much of a node is for sockets, which are left out"
    )
)]

mod admission;
mod alarm;
mod assemble;
#[cfg(not(feature = "sim"))]
mod audit;
#[cfg(not(feature = "sim"))]
pub mod backup;
pub mod config;
#[cfg(not(feature = "sim"))]
pub mod diagnosis;
mod digests;
#[cfg(not(feature = "sim"))]
mod disk_watch;
#[cfg(not(feature = "sim"))]
mod events;
mod expire;
mod forward;
#[cfg(not(feature = "sim"))]
mod grpc;
mod health;
mod leadership;
mod level;
mod lives;
mod measures;
mod members;
#[cfg(not(feature = "sim"))]
mod metrics;
mod node;
mod pins;
pub mod plugin;
pub mod process;
mod propose;
mod quota;
mod raft;
mod read;
mod readiness;
#[cfg(not(feature = "sim"))]
pub mod rescue;
mod runtime;
#[cfg(not(feature = "sim"))]
mod security;
#[cfg(not(feature = "sim"))]
mod serve;
#[cfg(feature = "sim")]
pub mod sim;
mod standing;
#[cfg(not(feature = "sim"))]
pub mod store;
mod trim;
mod turns;
mod watch;
#[cfg(not(feature = "sim"))]
mod web;
mod whereabouts;
pub mod words;

#[cfg(not(feature = "sim"))]
pub use security::certificates::new_authority;
#[cfg(not(feature = "sim"))]
pub use serve::{Access, Boxed, Formed, Protection, ServeError, form, own_ip, serve, serve_with};
#[cfg(feature = "sim")]
use sim::store;
#[cfg(not(feature = "sim"))]
pub use web::guard;
