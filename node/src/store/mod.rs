//! What a node keeps on disk: its identity, its raft log and its replicated state.
//!
//! The model is one *data directory*, locked by one process:
//!
//! ```text
//! LOCK            held by flock while a process uses the directory; names its pid
//! IDENTITY        which node of which cluster this is
//! CURRENT         whether the log was made, and which state generation is in use
//! LIFE            how often this directory was started, how the last start ended, what was forgotten
//! HEARD           the latest start of each other node
//! TRUST           the private key of this node, and whether its cluster is secured
//! EVENTS          the last events, for the status page; never synced
//! ballast/        disk space that a start on a full disk frees
//! raft-log/       vote and log entries, in files that are written once
//! state-<n>/      the replicated state, generation n: a sled database of its rows and small bodies, and in
//!                 large/ the other bodies
//! ```
//!
//! This module is plain threads and bytes: it knows indexes, rows and bodies, not what they mean.
//! Only `legacy`, which migrates the formats of older releases, looks into the rows.
//!
//! Invariants:
//! - Nothing is acknowledged before a real sync covers it (see [`sync`]); a power cut of the machine
//!   at any point loses no acknowledged write.
//! - Each store has one thread that writes it, in order; after a crash it holds a prefix of what
//!   that thread wrote, which contains everything that was acknowledged.
//! - The first failed write or sync is final ([`Fault`]): every later call fails, and nothing is
//!   acknowledged again by any store of this data directory.
//! - A store that CURRENT names and that is missing or damaged is never replaced by an empty one:
//!   a node that forgot its vote or its log must join again as a new node.
//!
//! Left out: what the bytes mean, snapshots on the wire, free-space policy (only
//! [`DataDir::free_bytes`] is here).

pub mod backup;
pub(crate) mod boot_count;
mod dir;
mod error;
mod fault;
mod legacy;
mod log;
pub(crate) mod pins;
mod queue;
mod state;
pub mod sync;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};

pub use boot_count::HeardOf;
pub use dir::data_dir::DataDir;
pub use dir::error::DirError;
pub use dir::identity::Identity;
pub use dir::place::Place;
pub(crate) use dir::private::is_of_node;
pub(crate) use dir::trust::{Network, TrustFile};
pub use error::StoreError;
pub use fault::{Fault, OnFault};
pub use log::counters::GroupCommits;
pub use log::{LogStart, LogStore};
pub use pins::{Pin, Pins};
pub use state::StateStore;
pub use state::bodies::{BodyChange, Hash};
pub use state::building::Building;
pub use state::damage::is_panic_expected;
pub use state::pending::RowChange;
pub use state::rewrite::{Contents, EachRow};
pub use state::table::Row;

/// Called once, from a thread of the store, with the outcome of a durable write.
///
/// It must be short and must not block: the next group of writes waits for it.
pub type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Starts a write, and blocks until it is durable.
pub(crate) fn durable(start: impl FnOnce(Done)) -> io::Result<()> {
    let (done, outcome) = mpsc::channel();
    // The receiver waits below.
    start(Box::new(move |result| drop(done.send(result))));
    outcome.recv().map_err(io::Error::other)?
}

/// Locks for a short section.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Values under the store's locks change in single steps, so a panic elsewhere leaves them whole.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
