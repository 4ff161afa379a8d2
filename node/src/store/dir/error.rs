//! Errors of a data directory, with explanations for the operator.

use std::io;
use std::path::{Path, PathBuf};

use super::file_id::FileId;
use super::ownership::with_ownership;
use super::record::RecordError;
use crate::store::error::DENIED_HELP;

/// Why a data directory cannot be used. The runbook has a section for each variant.
#[derive(Debug, thiserror::Error)]
pub enum DirError {
    /// Another process holds the lock.
    #[error("data directory {} is in use by {}", path.display(), holder(*pid))]
    InUse {
        /// The data directory.
        path: PathBuf,
        /// The pid of the process that holds the directory's lock, if that pid was recorded.
        pid: Option<u32>,
    },
    /// The directory cannot be created, read or written.
    #[error("cannot use data directory {}: {action}: {source}", path.display())]
    Unwritable {
        /// The data directory.
        path: PathBuf,
        /// The failed action, as a verb and an object.
        action: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
    /// The directory is a copy: its IDENTITY was written in a different directory.
    #[error(
        "data directory {} is a copy: node {node_id} was set up in {written}, but this is {found}",
        path.display()
    )]
    Copied {
        /// The data directory.
        path: PathBuf,
        /// The node that owns the original directory.
        node_id: u64,
        /// The directory's identity in the file system, as recorded in IDENTITY.
        written: FileId,
        /// The directory's actual identity in the file system.
        found: FileId,
    },
    /// The directory itself is the original, but its files were copied into it.
    #[error(
        "data directory {} of node {node_id} was restored from a copy: its {name} is not the file \
         that the node wrote",
        path.display()
    )]
    Restored {
        /// The data directory.
        path: PathBuf,
        /// The node that owns the directory.
        node_id: u64,
        /// The file that reveals the copy.
        name: &'static str,
    },
    /// IDENTITY, CURRENT or another small file is damaged or missing.
    #[error("{} cannot be trusted: {cause}", file.display())]
    BadIdentity {
        /// The file.
        file: PathBuf,
        /// What is wrong with the file.
        cause: String,
    },
    /// A node has used this directory, but its identity is missing.
    #[error("data directory {} has lost its IDENTITY, but contains `{name}` of a node", path.display())]
    NoIdentity {
        /// The data directory.
        path: PathBuf,
        /// The file or subdirectory that a node left behind.
        name: String,
    },
    /// The directory was written by a newer release.
    #[error("{} has format {found}; this release reads up to {supported}", file.display())]
    NewerFormat {
        /// The file.
        file: PathBuf,
        /// The format found.
        found: u32,
        /// The newest format this release knows.
        supported: u32,
    },
    /// Holdfast needs a name in the directory, but a file or subdirectory that Holdfast did not create has that name.
    #[error("{} is not a data directory, but contains `{name}`", path.display())]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// The reserved name.
        name: String,
    },
}

impl DirError {
    /// The stable name of the runbook section for this error.
    pub fn code(&self) -> &'static str {
        match self {
            Self::InUse { .. } => "data-dir-in-use",
            Self::Unwritable { .. } => "data-dir-unwritable",
            Self::Copied { .. } | Self::Restored { .. } => "copied-directory",
            Self::BadIdentity { .. } | Self::NoIdentity { .. } => "bad-identity",
            Self::NewerFormat { .. } => "newer-format",
            Self::Foreign { .. } => "foreign-directory",
        }
    }

    /// Whether this user lacks a permission.
    pub(crate) fn is_denied(&self) -> bool {
        matches!(self, Self::Unwritable { source, .. } if source.kind() == io::ErrorKind::PermissionDenied)
    }

    /// A sentence that explains the error to the operator.
    pub fn cause(&self) -> String {
        match self {
            Self::InUse { .. } => "only one process at a time can use a data directory".to_owned(),
            Self::Unwritable { path, source, .. } => with_ownership(path, source),
            Self::Copied { .. } => {
                "two nodes with one identity could both vote, and lose acknowledged writes"
                    .to_owned()
            }
            Self::Restored { .. } => {
                "an older copy lacks votes and writes that this node has acknowledged".to_owned()
            }
            Self::BadIdentity { cause, .. } => cause.clone(),
            Self::NoIdentity { .. } => {
                "a node that starts from scratch here would lose its votes and acknowledged writes"
                    .to_owned()
            }
            Self::NewerFormat { .. } => "a newer release wrote it".to_owned(),
            Self::Foreign { .. } => "Holdfast would overwrite it".to_owned(),
        }
    }

    /// What the operator can do about the error.
    pub fn help(&self) -> &'static str {
        match self {
            Self::InUse { .. } => "stop that process, or give this node another --data-dir",
            Self::Unwritable { .. } if self.is_denied() => DENIED_HELP,
            Self::Unwritable { .. } => {
                "check the path in --data-dir, its owner, its free space and its disk (dmesg)"
            }
            Self::Copied { .. } => {
                "if you copied it on purpose and the original is stopped, start with --moved (for an \
                 old copy of the only voter, use holdfast recover); otherwise use an empty --data-dir \
                 and --join"
            }
            Self::Restored { .. } => {
                "if the node never ran after the copy was made, start once with --moved; \
                 otherwise remove the node from the cluster, then use an empty --data-dir and --join \
                 (for the only voter, use holdfast recover)"
            }
            Self::BadIdentity { .. } => {
                "remove the node from the cluster, and join a new one with an empty --data-dir"
            }
            Self::NoIdentity { .. } => {
                "restore IDENTITY from a backup of this directory, then start once with \
                 --moved; or remove the node from the cluster and join a new one with an empty \
                 --data-dir"
            }
            Self::NewerFormat { .. } => "start the release that wrote it, or a newer one",
            Self::Foreign { .. } => "use an empty directory, or one that belongs to a node",
        }
    }
}

pub(crate) fn unwritable(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> DirError {
    let path = path.to_owned();
    move |source| DirError::Unwritable { path, action, source }
}

pub(crate) fn bad(file: &Path) -> impl FnOnce(RecordError) -> DirError {
    let file = file.to_owned();
    move |error| {
        if let RecordError::Io(error) = error {
            return unreadable(file.parent().unwrap_or(&file), &file, &error);
        }
        DirError::BadIdentity { file, cause: error.to_string() }
    }
}

/// The error for a file of the directory `path` that cannot be read. It says nothing about the file's content.
pub(super) fn unreadable(path: &Path, file: &Path, error: &io::Error) -> DirError {
    let name = file.strip_prefix(path).unwrap_or(file).display();
    unwritable(path, "read a file")(io::Error::new(error.kind(), format!("{name}: {error}")))
}

fn holder(pid: Option<u32>) -> String {
    pid.map_or_else(|| "another process".to_owned(), |pid| format!("process {pid}"))
}
