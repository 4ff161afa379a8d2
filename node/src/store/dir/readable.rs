//! Checks at the start that this user may read the log and the state.
//!
//! Bodies are read only when a client or a snapshot needs them, so a missing permission would otherwise show much later.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use super::error::{DirError, unreadable, unwritable};
use super::layout::{is_database, names};

pub(super) fn check(root: &Path) -> Result<(), DirError> {
    let names = names(root).map_err(unwritable(root, "list the directory"))?;
    names
        .iter()
        .filter(|name| is_database(name))
        .try_for_each(|name| check_below(root, &root.join(name)))
}

fn check_below(root: &Path, dir: &Path) -> Result<(), DirError> {
    for entry in allowed(root, dir, fs::read_dir(dir))?.into_iter().flatten().flatten() {
        let path = entry.path();
        match allowed(root, &path, entry.file_type())? {
            // A database may be a mount point, and `lost+found` then belongs to root.
            Some(kind) if kind.is_dir() && entry.file_name() != "lost+found" => {
                check_below(root, &path)?
            }
            Some(kind) if kind.is_file() => drop(allowed(root, &path, File::open(&path))?),
            Some(_) | None => {}
        }
    }
    Ok(())
}

/// Fails only for a missing permission. Other errors are left to the stores, which can repair some of them.
fn allowed<T>(root: &Path, path: &Path, outcome: io::Result<T>) -> Result<Option<T>, DirError> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            Err(unreadable(root, path, &error))
        }
        outcome => Ok(outcome.ok()),
    }
}
