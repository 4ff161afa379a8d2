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
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};

use holdfast_machine::grouped;

pub use dir::data_dir::DataDir;
pub use dir::error::DirError;
pub use dir::identity::Identity;
pub use dir::place::Place;
pub(crate) use dir::private::is_of_node;
pub(crate) use dir::trust::{Network, TrustFile};
pub use fault::{Fault, OnFault};
pub use log::counters::GroupCommits;
pub use log::{LogStart, LogStore};
pub use state::bodies::{BodyChange, Hash};
pub use state::building::Building;
pub use state::damage::is_panic_expected;
pub use state::rewrite::{Contents, EachRow};
pub use state::{Row, RowChange, StateStore};

pub use boot_count::HeardOf;
pub use pins::{Pin, Pins};
use state::damage;

/// Called once, from a thread of the store, with the outcome of a durable write.
///
/// It must be short and must not block: the next group of writes waits for it.
pub type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Why a store could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The operating system refused something.
    #[error("{action} {}: {source}", path.display())]
    Io {
        /// Verb and object, such as `create directory`.
        action: &'static str,
        /// What it was done to.
        path: PathBuf,
        /// The system's answer.
        source: io::Error,
    },
    /// A database that this node has used before is gone.
    #[error("{} is missing, although this node has used it before", path.display())]
    Missing {
        /// Where it should be.
        path: PathBuf,
    },
    /// A database cannot be read, or contradicts itself.
    #[error("{} is damaged: {cause}", path.display())]
    Corrupt {
        /// The database.
        path: PathBuf,
        /// What is wrong.
        cause: String,
    },
    /// The log of the first release is not whole, in a way that a crash of that release may explain.
    #[error("{} is damaged, or a crash has interrupted a write: {cause}", path.display())]
    DamagedOrTorn {
        /// The log.
        path: PathBuf,
        /// What is wrong.
        cause: String,
    },
    /// A row was written by a newer release.
    #[error("{} has rows of format {found}; this release reads up to {supported}", path.display())]
    NewerFormat {
        /// The database.
        path: PathBuf,
        /// The version found.
        found: u8,
        /// The newest version this release knows.
        supported: u8,
    },
    /// The disk has no room to migrate a directory of an older release.
    #[error(
        "migrating {} to format 3 needs {} bytes of free disk space, and {} are free",
        path.display(), grouped(*needed_bytes), grouped(*free_bytes)
    )]
    NoRoom {
        /// The data directory.
        path: PathBuf,
        /// How much the copy may take.
        needed_bytes: u64,
        /// How much is free.
        free_bytes: u64,
    },
    /// This binary does not turn the engine's flush into a real sync.
    #[error("sync-not-real: flushing a database in {} did not sync it to the disk", path.display())]
    SyncNotReal {
        /// Where the scratch database was.
        path: PathBuf,
    },
    /// An earlier write or sync failed; nothing is written again by this process.
    #[error("{0}")]
    Fault(String),
}

impl StoreError {
    /// The runbook section about this error; stable.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Io { .. } => "data-dir-unwritable",
            Self::Corrupt { .. } | Self::DamagedOrTorn { .. } => "store-damaged",
            Self::Missing { .. } => "store-missing",
            Self::NewerFormat { .. } => "newer-format",
            Self::NoRoom { .. } => "no-room-to-migrate",
            Self::SyncNotReal { .. } => "sync-not-real",
            Self::Fault(_) => "disk-failed",
        }
    }

    /// What the operator can do about it.
    pub fn help(&self) -> &'static str {
        match self {
            Self::Io { .. } => "check that the data directory is writable and its disk healthy",
            Self::Corrupt { .. } | Self::Missing { .. } => {
                "do not start this node again from this directory: remove the node from the \
                 cluster, then join a new one with an empty data directory. If it is the only node, run \
                 holdfast recover on this directory"
            }
            Self::DamagedOrTorn { .. } => {
                "if the previous release was killed here or lost power, start it once more, stop it \
                 with SIGTERM, then upgrade. Otherwise remove the node from the cluster, then join a \
                 new one with an empty data directory"
            }
            Self::NewerFormat { .. } => {
                "start the release that wrote this directory. If no newer release has run here, the file \
                 is damaged: remove the node from the cluster, then join a new one"
            }
            Self::NoRoom { .. } => {
                "make room on this disk, then start the node again; until then, the previous release can \
                 still use the directory"
            }
            Self::SyncNotReal { .. } => {
                "this binary is broken: its `sync_file_range` is not Holdfast's own; install a \
                 released build"
            }
            Self::Fault(_) => "check the disk (dmesg, free space), then start the node again",
        }
    }

    /// The same as an error of a write.
    fn into_io(self) -> io::Error {
        if let Self::Io { source, .. } = self { source } else { io::Error::other(self.to_string()) }
    }

    /// For an error of a read, which may have found damage.
    fn read(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |error| match error.downcast::<damage::Damaged>() {
            Ok(damage::Damaged { path, cause }) => Self::Corrupt { path, cause },
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                Self::Corrupt { path: path.to_owned(), cause: error.to_string() }
            }
            Err(error) => Self::io("read", path)(error),
        }
    }

    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { action, path, source }
    }
}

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
