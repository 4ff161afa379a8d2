//! Stores each large value in its own file, next to the database that refers to it.
//!
//! Large values would cost memory in sled, which retains the last page in each of its 256 cache shards, and the
//! segments that wait for the disk. With 64 MiB of large values in two databases, sled used 40 MiB of extra memory. A
//! separate file leaves nothing in memory, and is written only once.
//!
//! Invariants:
//! - A file that exists under its final name is complete on disk, because it is first written under a temporary name
//!   and synced.
//! - After [`Files::sync`], a power cut neither brings back a deleted file nor loses a new file.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::store::{Fault, StoreError, sync};

/// The subdirectory of the database that holds the files.
const NAME: &str = "large";
/// The suffix of a file that is still being written.
const UNFINISHED: &str = ".new";

/// The directory that holds the large values of one database, one file per value.
pub(crate) struct Files {
    path: PathBuf,
    /// A handle for syncing the directory.
    dir: File,
    fault: Fault,
    /// Whether a file name was added or removed since the last sync.
    is_changed: AtomicBool,
}

impl Files {
    /// Opens the files of the database in `path`, and removes any that a crash left unfinished.
    pub(crate) fn open(path: &Path, fault: Fault) -> Result<Self, StoreError> {
        let path = path.join(NAME);
        if !path.is_dir() {
            fs::create_dir(&path).map_err(StoreError::io("create directory", &path))?;
            sync::parent(&path).map_err(StoreError::io("sync the directory above", &path))?;
        }
        let dir = File::open(&path).map_err(StoreError::io("open", &path))?;
        let files = Self { path, dir, fault, is_changed: AtomicBool::new(true) };
        let names = files.names().map_err(StoreError::io("read", &files.path))?;
        for name in names.iter().filter(|name| name.ends_with(UNFINISHED)) {
            let path = files.path.join(name);
            fs::remove_file(&path).map_err(StoreError::io("remove", &path))?;
        }
        // Sync the directory: a process killed with `kill -9` may have left changes only in the page cache.
        files.sync().map_err(StoreError::io("sync", &files.path))?;
        Ok(files)
    }

    /// Writes a file, unless the file already has these bytes. The file's name is durable after [`Files::sync`]. Blocks
    /// on the disk.
    pub(crate) fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let path = self.path_of(name);
        // Compare the contents instead of only checking that the file exists, so that a damaged file is rewritten.
        if fs::read(&path).is_ok_and(|found| found == bytes) {
            return Ok(());
        }
        let write = || {
            let aside = self.path.join(format!("{name}{UNFINISHED}"));
            let mut file = File::create(&aside)?;
            file.write_all(bytes)?;
            sync::data(&file)?;
            fs::rename(&aside, &path)
        };
        self.fault.check()?;
        write().map_err(|error| self.fail("write", name, &error))?;
        self.is_changed.store(true, Ordering::Release);
        Ok(())
    }

    /// Reads a file; `None` if it does not exist.
    pub(crate) fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.try_read(name).map_err(|error| self.fail("read", name, &error))
    }

    /// Like [`Files::read`], but an error is only returned, and does not stop the whole store.
    pub(crate) fn try_read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        match fs::read(self.path_of(name)) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Hard-links a file into another directory. Returns false if the file is missing or the file system refuses.
    pub(crate) fn share(&self, name: &str, to: &Self) -> bool {
        let is_shared = fs::hard_link(self.path_of(name), to.path_of(name)).is_ok();
        to.is_changed.fetch_or(is_shared, Ordering::Release);
        is_shared
    }

    pub(crate) fn path_of(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Removes a file if it exists.
    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        match fs::remove_file(self.path_of(name)) {
            Ok(()) => {
                self.is_changed.store(true, Ordering::Release);
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(self.fail("remove", name, &error)),
        }
    }

    /// Syncs the directory, so that all earlier file creations and deletions are durable. Blocks for disk IO.
    pub(crate) fn sync(&self) -> io::Result<()> {
        if self.is_changed.swap(false, Ordering::AcqRel) {
            sync::all(&self.dir).map_err(|error| self.fail("sync", "", &error))?;
        }
        Ok(())
    }

    /// The names of all files.
    pub(crate) fn names(&self) -> io::Result<Vec<String>> {
        let entries = fs::read_dir(&self.path)?;
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    fn fail(&self, action: &str, name: &str, error: &io::Error) -> io::Error {
        self.fault.fail(&format!("{action} {}", self.path_of(name).display()), error)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn open(temp: &tempfile::TempDir) -> Files {
        let fault = Fault::new(Arc::new(|_| {}));
        Files::open(temp.path(), fault).expect("open")
    }

    #[test]
    fn a_file_comes_back_until_it_is_removed() {
        let temp = tempfile::tempdir().expect("a directory");
        let files = open(&temp);
        for _ in 0..2 {
            files.write("one", b"bytes").expect("write");
            files.sync().expect("sync");
        }
        assert_eq!(open(&temp).read("one").expect("read").as_deref(), Some(&b"bytes"[..]));
        for _ in 0..2 {
            files.remove("one").expect("remove");
            assert_eq!(files.read("one").expect("read"), None);
        }
    }

    #[test]
    fn a_damaged_file_is_written_anew() {
        let temp = tempfile::tempdir().expect("a directory");
        let files = open(&temp);
        files.write("one", b"bytes").expect("write");
        for damaged in [&b"bytez"[..], b"byte", b""] {
            fs::write(files.path_of("one"), damaged).expect("damage");
            files.write("one", b"bytes").expect("write");
            assert_eq!(files.read("one").expect("read").as_deref(), Some(&b"bytes"[..]));
        }
    }

    #[test]
    fn what_a_crash_left_unfinished_is_no_file() {
        let temp = tempfile::tempdir().expect("a directory");
        let files = open(&temp);
        fs::write(files.path.join("one.new"), b"torn").expect("write");
        let files = open(&temp);
        assert_eq!(files.names().expect("names"), Vec::<String>::new());
        files.write("one", b"whole").expect("write");
        assert_eq!(files.read("one").expect("read").as_deref(), Some(&b"whole"[..]));
    }

    #[test]
    fn a_directory_that_cannot_be_written_is_a_fault() {
        let temp = tempfile::tempdir().expect("a directory");
        let files = open(&temp);
        fs::remove_dir(&files.path).expect("remove");
        let error = files.write("one", b"bytes").expect_err("no directory");
        assert!(error.to_string().starts_with("write "), "{error}");
        assert!(files.fault.text().is_some());
    }

    #[test]
    fn nothing_is_written_after_a_fault() {
        let temp = tempfile::tempdir().expect("a directory");
        let files = open(&temp);
        files.fault.raise("the disk is gone");
        files.write("one", b"bytes").expect_err("after a fault");
        assert_eq!(files.read("one").expect("read"), None);
    }
}
