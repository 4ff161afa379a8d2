//! Keeps other users out of a data directory, because the log and the state contain all data and the CA's key.
//!
//! The node cannot chmod the data directory if it is the root of another user's volume. So the node makes each file and
//! directory inside it private. The files that sled creates are private because of the program's umask.
//!
//! Invariant: permissions change only on files that a node has written, and symlinks are not followed.
//! `admin.credential` is left alone: it was always created private, and the operator may have shared it on purpose.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use super::layout::is_database;

/// The permission bits for group and others.
const OTHERS: u32 = 0o077;
/// The files that a node writes besides the log and the state.
const FILES: [&str; 9] =
    ["CURRENT", "EVENTS", "HEARD", "IDENTITY", "INIT", "LIFE", "LOCK", "TRUST", "ballast"];

/// Whether `name` is one of a node's own files or directories, including a temporary `.new` file left by a crash.
pub(crate) fn is_of_node(name: &OsStr) -> bool {
    let name = name.to_str().unwrap_or_default();
    FILES.contains(&name.strip_suffix(".new").unwrap_or(name)) || is_database(name)
}

/// Creates a directory that only this user can enter, even if a default ACL overrides the umask.
pub(crate) fn create_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(path)
}

pub(super) fn tighten_node(root: &Path) -> io::Result<()> {
    let (mut is_shared, mut tightened) = (false, Ok(()));
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        if is_of_node(&entry.file_name()) {
            tightened = tightened.and(tighten_tree(&entry.path()));
        } else {
            is_shared = true;
        }
    }
    let about = root.metadata()?;
    if !is_shared && about.uid() == rustix::process::geteuid().as_raw() {
        tighten(root, &about)?;
    }
    tightened
}

/// Restricts the permissions of a directory tree. Continues after errors, and returns the first error.
fn tighten_tree(path: &Path) -> io::Result<()> {
    let about = path.symlink_metadata()?;
    let mut tightened = tighten(path, &about);
    if about.is_dir() {
        for entry in fs::read_dir(path)? {
            tightened = tightened.and(tighten_tree(&entry?.path()));
        }
    }
    tightened
}

fn tighten(path: &Path, about: &fs::Metadata) -> io::Result<()> {
    if about.is_symlink() || about.mode() & OTHERS == 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(about.mode() & !OTHERS))
        .map_err(|error| io::Error::new(error.kind(), format!("chmod {}: {error}", path.display())))
}
