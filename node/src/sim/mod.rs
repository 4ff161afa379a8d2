//! Runs whole clusters in one process, driven by a random seed. This module needs the cargo feature `sim`, and no
//! program is built with that feature.
//!
//! The real node runs here: consensus, the peer protocol with its identity checks, the proposer, leadership, expiry,
//! reads, watches, the verdict, the watch for stalled disks, and the state machine. Three layers below it are replaced:
//! - `runtime` replaces tokio;
//! - `transport` replaces sockets and HTTP/2;
//! - `disk` replaces `store`.
//!
//! TLS and the client port do not run. `clients` and `join` call the node directly.
//!
//! Invariant: the same seed and the same operations give the same [`World::trace`].

mod addresses;
mod clients;
pub(crate) mod disk;
mod disks;
mod join;
mod links;
mod machines;
mod network;
pub(crate) mod runtime;
pub(crate) mod stubs;
pub(crate) mod transport;
mod world;

pub use clients::{CallFailed, Seen, Watching};
pub use disks::Disk;
pub use holdfast_machine::plant::{self, Plant};
pub use world::{Away, Lead, World};

use std::time::Duration;

use openraft::AsyncRuntime as _;

/// Runs a simulation to completion on this thread. All randomness comes from the seed.
///
/// # Panics
/// If `main` panics, or if the simulation deadlocks.
pub fn run<F: Future>(seed: u64, main: F) -> F::Output {
    runtime::Base::with_seed(seed).block_on(main)
}

/// Spawns a task that belongs to no node.
pub fn spawn(future: impl Future<Output = ()> + Send + 'static) {
    drop(runtime::spawn_outside(future));
}

/// Sleeps in simulation time.
pub async fn sleep(duration: Duration) {
    runtime::sleep(duration).await;
}

/// How long the simulation has run.
#[must_use]
pub fn now() -> Duration {
    runtime::since_start()
}
