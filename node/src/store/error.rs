//! Why a store cannot be opened or read.

use std::io;
use std::path::{Path, PathBuf};

use holdfast_machine::grouped;

/// The remedy for a missing permission.
pub(crate) const DENIED_HELP: &str = "run this as the node's user, and give that user the data directory with all \
    its files: chown -R USER: DIR && chmod -R u+rwX DIR";

/// Why a store could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// An operating system call failed.
    #[error("{action} {}: {source}", path.display())]
    Io {
        /// The operation that failed, as a verb and an object, such as `create directory`.
        action: &'static str,
        /// The path that the action was applied to.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A database that this node has used before is gone.
    #[error("{} is missing, although this node has used it before", path.display())]
    Missing {
        /// Where the database should be.
        path: PathBuf,
    },
    /// A database is unreadable or inconsistent.
    #[error("{} is damaged: {cause}", path.display())]
    Corrupt {
        /// The path of the damaged database.
        path: PathBuf,
        /// What is wrong.
        cause: String,
    },
    /// A Raft log written by Holdfast's first release is incomplete, possibly because the node crashed during a write.
    #[error("{} is damaged, or a crash has interrupted a write: {cause}", path.display())]
    DamagedOrTorn {
        /// The path of the incomplete log.
        path: PathBuf,
        /// What is wrong.
        cause: String,
    },
    /// A row was written by a newer release.
    #[error("{} has rows of format {found}; this release reads up to {supported}", path.display())]
    NewerFormat {
        /// The path of the database that contains the row.
        path: PathBuf,
        /// The format version of the row.
        found: u8,
        /// The newest version this release knows.
        supported: u8,
    },
    /// There is not enough disk space to migrate a directory from an older release.
    #[error(
        "migrating {} to format 4 needs {} bytes of free disk space, and {} are free",
        path.display(), grouped(*needed_bytes), grouped(*free_bytes)
    )]
    NoRoom {
        /// The data directory.
        path: PathBuf,
        /// How much disk space the migrated copy of the data may need.
        needed_bytes: u64,
        /// How much disk space is free.
        free_bytes: u64,
    },
    /// The startup self-test found that, in this binary, flushing a sled database makes no real sync call.
    #[error("sync-not-real: flushing a database in {} did not sync it to the disk", path.display())]
    SyncNotReal {
        /// The directory in which the self-test created its temporary database.
        path: PathBuf,
    },
    /// An earlier write or sync failed, so this process writes nothing more.
    #[error("{0}")]
    Fault(String),
}

impl StoreError {
    /// The stable name of the runbook section for this error.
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

    /// What the operator can do about the error.
    pub fn help(&self) -> &'static str {
        match self {
            Self::Io { source, .. } if source.kind() == io::ErrorKind::PermissionDenied => {
                DENIED_HELP
            }
            Self::Io { .. } => {
                "check the data directory's permissions, its free space (df -h) and its disk (dmesg)"
            }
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

    /// Converts this error to the I/O error that a write returns.
    pub(super) fn into_io(self) -> io::Error {
        if let Self::Io { source, .. } = self { source } else { io::Error::other(self.to_string()) }
    }

    /// Returns a function that converts an I/O error from reading `path`. Errors about damaged data become `Corrupt`.
    pub(super) fn read(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |error| match error.downcast::<Damaged>() {
            Ok(Damaged { path, cause }) => Self::Corrupt { path, cause },
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                Self::Corrupt { path: path.to_owned(), cause: error.to_string() }
            }
            Err(error) => Self::io("read", path)(error),
        }
    }

    /// Checks that the directory of a database exists. One that cannot be inspected does not count as missing.
    pub(super) fn require_dir(path: &Path) -> Result<(), Self> {
        match path.metadata() {
            Ok(found) if found.is_dir() => Ok(()),
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(Self::io("read", path)(error))
            }
            Ok(_) | Err(_) => Err(Self::Missing { path: path.to_owned() }),
        }
    }

    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { action, path, source }
    }
}

/// Damage that makes an object's body unreadable on this node. Wrapped in an [`io::Error`] of the kind `InvalidData`.
#[derive(Debug, thiserror::Error)]
#[error("{} is damaged: {cause}", path.display())]
pub(crate) struct Damaged {
    /// The damaged file, or the directory of the damaged database.
    pub(crate) path: PathBuf,
    pub(crate) cause: String,
}

impl From<Damaged> for io::Error {
    fn from(damaged: Damaged) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, damaged)
    }
}
