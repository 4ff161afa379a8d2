//! A private temporary directory for unfinished files. A later command removes the directory if its creator is killed.
//!
//! The owning process holds a lock on a file in the directory. If that file is not locked, the directory is abandoned.
//! Creating a scratch directory removes all abandoned scratch directories under the same parent.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use tempfile::TempDir;

use crate::output::{Failure, Outcome};

const PREFIX: &str = ".holdfast-scratch-";
const OWNER: &str = "owner";

pub(crate) struct Scratch {
    // Declared before `dir` so that it is closed first: NFS cannot remove a directory that has an open file.
    _owner: File,
    dir: TempDir,
}

impl Scratch {
    pub(crate) fn in_dir(parent: &Path) -> Outcome<Scratch> {
        Scratch::create(parent).map_err(|error| Failure::file("write in", parent, &error))
    }

    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn create(parent: &Path) -> io::Result<Scratch> {
        // Ignore errors, because a directory that cannot be listed may still be writable.
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            let owner = || File::options().write(true).open(entry.path().join(OWNER));
            if entry.file_name().to_string_lossy().starts_with(PREFIX)
                && owner().is_ok_and(|owner| owner.try_lock().is_ok())
            {
                // Ignore errors, because another process may be removing this directory too.
                let _ = fs::remove_dir_all(entry.path());
            }
        }
        let private = Permissions::from_mode(0o700);
        let dir =
            tempfile::Builder::new().prefix(PREFIX).permissions(private).tempdir_in(parent)?;
        // Give the lock file its final name only if locking it succeeds. On a file system without locks, the file thus
        // never gets that name, and other processes never take the directory for abandoned.
        let unnamed = dir.path().join("unlocked");
        let owner = File::create(&unnamed)?;
        if owner.try_lock().is_ok() {
            fs::rename(unnamed, dir.path().join(OWNER))?;
        }
        Ok(Scratch { _owner: owner, dir })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_abandoned_directories_are_removed() -> io::Result<()> {
        let parent = tempfile::tempdir()?;
        let used = Scratch::create(parent.path())?;
        let abandoned = Scratch::create(parent.path())?.dir.keep();
        Scratch::create(parent.path())?;
        assert!(used.path().exists() && !abandoned.exists());
        Ok(())
    }
}
