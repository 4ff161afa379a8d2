//! The layout of an object directory, and how concurrent processes change it safely.
//!
//! ```text
//! lock                    locked with flock: shared by readers, exclusive for writers
//! next-id                 the first id that has not been issued
//! 1000000000000000        an object
//! aside/<random>/<id>     staged objects; the writing process locks the directory
//! commit/<id>             committed objects that have not been moved into place yet
//! ```
//!
//! # Invariants
//! - New objects are first written and synced in a staging directory under `aside/`. A single object is then renamed
//!   into place. Several objects are committed atomically by renaming their staging directory to `commit`.
//! - If a process takes the lock and finds a leftover `commit` directory, it first moves the objects in that directory
//!   into place. As a result, no process reads a half-finished commit.
//! - If no process has locked a staging directory, its writer has abandoned it, and a later sweep deletes it.
//! - Acknowledged writes survive a power cut: files are synced before the rename, and the directory is synced
//!   afterwards.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};

use super::format::{self, Head, ReadError};
use crate::persistence::error::Error;
use crate::persistence::id::Id;
use crate::persistence::record::Record;

const LOCK: &str = "lock";
const ASIDE: &str = "aside";
const COMMIT: &str = "commit";
/// Maximum number of files that a save syncs one by one. A larger save syncs the whole file system once.
const SYNCED_ONE_BY_ONE: usize = 16;

/// A directory of objects, which may not exist yet.
#[derive(Debug, Clone)]
pub(super) struct Dir {
    pub(super) path: PathBuf,
}

/// A read or write lock on a directory, held until dropped. A stalled holder blocks other processes.
#[derive(Debug)]
pub(super) struct Locked<'a> {
    dir: &'a Dir,
    _lock: File,
}

/// Objects that are synced to a staging directory but not yet committed. Dropping this value deletes their files.
#[derive(Debug)]
pub(super) struct Staged {
    path: PathBuf,
    /// The id of the staged object if exactly one was staged; otherwise `None`.
    only: Option<Id>,
    _lock: File,
}

impl Drop for Staged {
    fn drop(&mut self) {
        // A commit of several objects has already moved the directory. If the removal fails, a later sweep deletes it.
        let _left = fs::remove_dir_all(&self.path);
    }
}

impl Dir {
    /// Takes the read lock. Returns `None` if the directory does not exist.
    pub(super) fn read(&self) -> Result<Option<Locked<'_>>, Error> {
        if !self.path.try_exists().map_err(|e| failed("look for", &self.path, e))? {
            return Ok(None);
        }
        let locked = self.lock(FlockOperation::LockShared)?;
        if !self.has_commit()? {
            return Ok(Some(locked));
        }
        // A process died during a commit, and finishing that commit needs the write lock. `flock` cannot upgrade a lock
        // atomically, so release the read lock first.
        drop(locked);
        self.write().map(Some)
    }

    /// Takes the write lock, creating the directory if needed.
    pub(super) fn write(&self) -> Result<Locked<'_>, Error> {
        make_dirs(&self.path)?;
        let locked = self.lock(FlockOperation::LockExclusive)?;
        if self.has_commit()? {
            locked.settle()?;
        }
        Ok(locked)
    }

    /// Writes objects to a new staging directory and syncs them. Does not take the store's lock.
    pub(super) fn stage(&self, records: &[(Id, Record)]) -> Result<Staged, Error> {
        let aside = self.path.join(ASIDE);
        make_dirs(&aside)?;
        let (path, lock) = reserve(&aside)?;
        let only = match records {
            [(id, _)] => Some(*id),
            _ => None,
        };
        let staged = Staged { path, only, _lock: lock };
        let one_by_one = records.len() <= SYNCED_ONE_BY_ONE;
        for (id, record) in records {
            let path = staged.path.join(id.to_string());
            write_file(&path, &[&format::encode_head(*id, record), &record.body], one_by_one)
                .map_err(|e| failed("write", &path, e))?;
        }
        let synced = if one_by_one { Ok(()) } else { sync_all_of(&staged.path) };
        synced
            .and_then(|()| sync_dir(&staged.path))
            .map_err(|e| failed("sync", &staged.path, e))?;
        Ok(staged)
    }

    fn lock(&self, how: FlockOperation) -> Result<Locked<'_>, Error> {
        let path = self.path.join(LOCK);
        let io = |e| failed("lock", &path, e);
        let file = match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => OpenOptions::new()
                .create(true)
                .truncate(false)
                .write(true)
                .mode(0o666)
                .open(&path)
                .map_err(io)?,
            opened => opened.map_err(io)?,
        };
        rustix::io::retry_on_intr(|| flock(&file, how)).map_err(|errno| io(errno.into()))?;
        Ok(Locked { dir: self, _lock: file })
    }

    fn has_commit(&self) -> Result<bool, Error> {
        let path = self.path.join(COMMIT);
        path.try_exists().map_err(|e| failed("look for", &path, e))
    }
}

impl Locked<'_> {
    /// Reads an object, or returns `None` if it does not exist.
    pub(super) fn object(&self, id: Id) -> Result<Option<Record>, Error> {
        self.open(id, |file| {
            let head = format::read_head(file, id)?;
            format::read_body(file, head)
        })
    }

    /// Reads only the header of an object's file. Returns `None` if the object does not exist.
    pub(super) fn head(&self, id: Id) -> Result<Option<Head>, Error> {
        self.open(id, |file| format::read_head(file, id))
    }

    fn open<T>(
        &self,
        id: Id,
        read: impl FnOnce(&mut File) -> Result<T, ReadError>,
    ) -> Result<Option<T>, Error> {
        let path = self.dir.path.join(id.to_string());
        let mut file = match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(|e| failed("open", &path, e))?,
        };
        match read(&mut file) {
            Ok(found) => Ok(Some(found)),
            Err(ReadError::Io(error)) => Err(failed("read", &path, error)),
            Err(ReadError::Damaged(reason)) => {
                Err(Error::Damaged { what: path.display().to_string(), reason })
            }
        }
    }

    /// Returns the ids of all objects, in order. Skips files whose names are not ids.
    pub(super) fn ids(&self) -> Result<Vec<Id>, Error> {
        ids_in(&self.dir.path)
    }

    /// Moves staged objects into place. The move is atomic even if this process dies midway.
    pub(super) fn commit(&self, staged: Staged) -> Result<(), Error> {
        let root = &self.dir.path;
        if let Some(id) = staged.only {
            let name = id.to_string();
            let place = root.join(&name);
            fs::rename(staged.path.join(name), &place).map_err(|e| failed("write", &place, e))?;
            return self.sync();
        }
        let commit = root.join(COMMIT);
        fs::rename(&staged.path, &commit).map_err(|e| failed("write", &commit, e))?;
        // This is the commit point.
        self.sync()?;
        self.settle()
    }

    /// Removes an object, and returns whether it existed.
    pub(super) fn remove(&self, id: Id) -> Result<bool, Error> {
        let path = self.dir.path.join(id.to_string());
        match fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
            removed => removed.map_err(|e| failed("remove", &path, e))?,
        }
        self.sync().map(|()| true)
    }

    /// Deletes abandoned staging directories. A directory that cannot be deleted is left for the next sweep.
    pub(super) fn sweep(&self) -> Result<(), Error> {
        let aside = self.dir.path.join(ASIDE);
        let entries = match fs::read_dir(&aside) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            entries => entries.map_err(|e| failed("list", &aside, e))?,
        };
        for entry in entries {
            let path = entry.map_err(|e| failed("list", &aside, e))?.path();
            let Ok(dir) = File::open(&path) else { continue };
            if flock(&dir, FlockOperation::NonBlockingLockExclusive).is_ok() {
                let _left = fs::remove_dir_all(&path);
            }
        }
        Ok(())
    }

    /// Replaces a small metadata file, and syncs it.
    pub(super) fn replace_file(&self, name: &str, bytes: &[u8]) -> Result<(), Error> {
        let path = self.dir.path.join(name);
        // The lock is held, so no other process writes this file.
        let aside = self.dir.path.join(format!("{name}.new"));
        let written = write_file(&aside, &[bytes], true).and_then(|()| fs::rename(&aside, &path));
        written.map_err(|e| failed("write", &path, e))?;
        self.sync()
    }

    /// Reads a small metadata file, or returns `None` if it does not exist.
    pub(super) fn file(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        let path = self.dir.path.join(name);
        match fs::read(&path) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed("read", &path, error)),
        }
    }

    /// The path of a metadata file, for messages.
    pub(super) fn path_of(&self, name: &str) -> PathBuf {
        self.dir.path.join(name)
    }

    /// Moves the object files from the `commit` directory into the store's main directory.
    fn settle(&self) -> Result<(), Error> {
        let root = &self.dir.path;
        let commit = root.join(COMMIT);
        for id in ids_in(&commit)? {
            let name = id.to_string();
            let place = root.join(&name);
            fs::rename(commit.join(name), &place).map_err(|e| failed("write", &place, e))?;
        }
        self.sync()?;
        fs::remove_dir(&commit).map_err(|e| failed("remove", &commit, e))
    }

    fn sync(&self) -> Result<(), Error> {
        sync_dir(&self.dir.path).map_err(|e| failed("sync", &self.dir.path, e))
    }
}

/// Creates a directory with a random name and locks it.
fn reserve(aside: &Path) -> Result<(PathBuf, File), Error> {
    loop {
        let path = aside.join(format!("{:016x}", rand::random::<u64>()));
        let io = |e| failed("make", &path, e);
        fs::create_dir(&path).map_err(io)?;
        // Until we lock the new directory, it looks abandoned, and a sweep may delete it. If so, try again.
        let dir = match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            opened => opened.map_err(io)?,
        };
        if flock(&dir, FlockOperation::NonBlockingLockExclusive).is_err() {
            continue;
        }
        let ours = dir.metadata().map_err(io)?.ino();
        if fs::metadata(&path).is_ok_and(|present| present.ino() == ours) {
            return Ok((path, dir));
        }
    }
}

fn ids_in(path: &Path) -> Result<Vec<Id>, Error> {
    let io = |e| failed("list", path, e);
    let mut ids = Vec::new();
    for entry in fs::read_dir(path).map_err(io)? {
        let name = entry.map_err(io)?.file_name();
        ids.extend(name.to_str().and_then(|name| name.parse::<Id>().ok()));
    }
    ids.sort_unstable();
    Ok(ids)
}

/// Creates a directory and any missing parents. The new directories survive a power cut.
fn make_dirs(path: &Path) -> Result<(), Error> {
    let missing: Vec<&Path> =
        path.ancestors().take_while(|dir| *dir != Path::new("") && !dir.exists()).collect();
    for dir in missing.into_iter().rev() {
        let made = DirBuilder::new().mode(0o777).create(dir);
        match made {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => continue,
            made => made.map_err(|e| failed("make", dir, e))?,
        }
        let above = dir.parent().filter(|above| *above != Path::new("")).unwrap_or(Path::new("."));
        sync_dir(above).map_err(|e| failed("sync", above, e))?;
    }
    Ok(())
}

fn write_file(path: &Path, parts: &[&[u8]], sync: bool) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).open(path)?;
    for part in parts {
        file.write_all(part)?;
    }
    if sync { file.sync_all() } else { Ok(()) }
}

fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Syncs all files in a directory. On Linux, one `syncfs(2)` for the whole file system is much cheaper than syncing
/// thousands of files. Since Linux 5.8, `syncfs(2)` also reports write errors.
fn sync_all_of(path: &Path) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    return Ok(rustix::fs::syncfs(File::open(path)?)?);
    #[cfg(not(target_os = "linux"))]
    fs::read_dir(path)?.try_for_each(|entry| File::open(entry?.path())?.sync_all())
}

pub(super) fn failed(act: &'static str, path: &Path, source: io::Error) -> Error {
    Error::Io { act, path: path.to_owned(), source }
}

#[cfg(test)]
mod tests {
    //! Tests of saves that are interrupted at each step.

    use std::collections::BTreeMap;

    use super::*;

    type TestResult = Result<(), Box<dyn std::error::Error>>;

    fn id(nth: u64) -> Id {
        Id::new(Id::LOWEST.get() + nth).unwrap()
    }

    fn record(body: &str) -> Record {
        Record { class_name: "Task".to_owned(), metadata: BTreeMap::new(), body: body.into() }
    }

    fn records(body: &str, count: u64) -> Vec<(Id, Record)> {
        (0..count).map(|nth| (id(nth), record(body))).collect()
    }

    fn bodies(dir: &Dir) -> Result<Vec<String>, Error> {
        let Some(locked) = dir.read()? else { return Ok(Vec::new()) };
        let ids = locked.ids()?;
        let body = |id: &Id| {
            let found = locked.object(*id)?.expect("it is listed");
            Ok(String::from_utf8_lossy_owned(found.body))
        };
        ids.iter().map(body).collect()
    }

    fn dir(temp: &tempfile::TempDir) -> Dir {
        Dir { path: temp.path().join("a/b") }
    }

    #[test]
    fn all_or_none_of_several_objects_are_in() -> TestResult {
        let temp = tempfile::tempdir()?;
        let dir = dir(&temp);
        assert_eq!(bodies(&dir)?, [""; 0], "it is not made by looking");
        assert!(!dir.path.exists());
        for (count, body) in [(3, "one"), (20, "many"), (1, "alone")] {
            let staged = dir.stage(&records(body, count))?;
            dir.write()?.commit(staged)?;
            let found = bodies(&dir)?;
            let new = found.iter().filter(|found| *found == body).count();
            assert_eq!(new, usize::try_from(count)?, "{found:?}");
        }
        // Simulate a process that dies after staging, before the commit.
        let staged = dir.stage(&records("lost", 3))?;
        std::mem::forget(staged);
        assert!(!bodies(&dir)?.contains(&"lost".to_owned()));
        Ok(())
    }

    #[test]
    fn the_next_caller_finishes_a_committed_save() -> TestResult {
        let temp = tempfile::tempdir()?;
        let dir = dir(&temp);
        let old = dir.stage(&records("old", 3))?;
        dir.write()?.commit(old)?;
        for moved in 0..=3 {
            let body = format!("new {moved}");
            let staged = dir.stage(&records(&body, 3))?;
            let commit = dir.path.join(COMMIT);
            fs::rename(&staged.path, &commit)?;
            for nth in 0..moved {
                let name = id(nth).to_string();
                fs::rename(commit.join(&name), dir.path.join(&name))?;
            }
            // The saving process dies here.
            assert_eq!(bodies(&dir)?, [body.as_str(); 3]);
            assert!(!commit.exists());
        }
        Ok(())
    }

    #[test]
    fn only_what_belongs_to_nobody_is_swept_away() -> TestResult {
        let temp = tempfile::tempdir()?;
        let dir = dir(&temp);
        let alive = dir.stage(&records("alive", 2))?;
        let dead = dir.path.join(ASIDE).join("dead");
        fs::create_dir(&dead)?;
        fs::write(dead.join(id(7).to_string()), "half")?;
        dir.write()?.sweep()?;
        assert!(!dead.exists());
        dir.write()?.commit(alive)?;
        assert_eq!(bodies(&dir)?, ["alive"; 2]);
        assert_eq!(fs::read_dir(dir.path.join(ASIDE))?.count(), 0, "nothing is left aside");
        Ok(())
    }

    #[test]
    fn damaged_file_is_named() -> TestResult {
        let temp = tempfile::tempdir()?;
        let dir = dir(&temp);
        let staged = dir.stage(&records("sound", 1))?;
        dir.write()?.commit(staged)?;
        let path = dir.path.join(id(0).to_string());
        let mut bytes = fs::read(&path)?;
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        fs::write(&path, bytes)?;
        let error = bodies(&dir).expect_err("it is damaged");
        let expected = format!("{} is damaged: the checksum of its body is wrong", path.display());
        assert_eq!(error.to_string(), expected);
        Ok(())
    }
}
