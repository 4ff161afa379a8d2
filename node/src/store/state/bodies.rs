//! Stores the contents (bodies) of objects by BLAKE3 hash: small ones in the state database, large ones in files.
//!
//! ```text
//! 03 hash part:u16                  a small body, split as in `rows`: part 0 is its head
//! 04 hash                           marks a body that no row refers to, but that may still have readers
//! large/<hash in hex>               a large body (see `files`), or a small one whose place in the database is damaged
//! ```
//!
//! Bodies are read on demand, never all at once. An unreferenced body that cannot be deleted yet gets a removal mark, a
//! row that is not replicated. A marked body is deleted when the database is next opened, if not before.
//!
//! Invariants:
//! - A body is complete if its file or head row exists. Its other rows are written before the head and removed after.
//! - A read either returns bytes that match the requested hash, or fails (see [`Damaged`]).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_machine::disk_space;
use rustix::io::Errno;

use super::db::{Changes, Db, Sizes};
use super::files::Files;
use super::rows::{self, Head, LARGE_BYTES, ReadError};
use crate::store::error::Damaged;
use crate::store::{Fault, StoreError};

/// The hash that identifies a body.
pub type Hash = [u8; 32];
/// A body to add (with its bytes) or to remove (`None`).
pub type BodyChange = (Hash, Option<Arc<[u8]>>);

/// The database's segment and cache sizes. The node reads state rows from its in-memory map, so sled's cache serves
/// only the writes and reads of small bodies.
pub(crate) const SIZES: Sizes = Sizes { segment: 2 << 20, cache: 8 << 20 };
const BODIES: u8 = 0x03;
const MARKS: u8 = 0x04;

/// What a checkpoint does with a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action<'a> {
    /// Write the body.
    Put(&'a [u8]),
    /// Keep the body, and clear any removal mark. Its file was written before the checkpoint.
    Keep,
    /// Remove a body that is stored in the database, not in a file.
    Remove,
    /// Mark the body for removal. The body is removed once it has no readers, or when the store is next opened.
    Mark,
}

/// Storage for object bodies: the state database for small bodies, and separate files for large ones.
pub(crate) struct Bodies {
    db: Db,
    files: Files,
}

impl Bodies {
    /// Durably creates an empty store in the directory `path`. If `path` already exists, removes it first.
    pub(crate) fn create(path: &Path, fault: Fault) -> Result<Self, StoreError> {
        let db = Db::create(path, SIZES, fault.clone())?;
        Ok(Self { db, files: Files::open(path, fault)? })
    }

    pub(crate) fn open(path: &Path, fault: Fault) -> Result<Self, StoreError> {
        let db = Db::open(path, SIZES, fault.clone())?;
        Ok(Self { db, files: Files::open(path, fault)? })
    }

    /// Whether a body is large enough to get its own file. That file is written before the checkpoint that needs it.
    pub(crate) fn is_for_file(bytes: &[u8]) -> bool {
        bytes.len() > LARGE_BYTES
    }

    pub(crate) fn db(&self) -> &Db {
        &self.db
    }

    /// Whether the body is stored in its own file. A database batch cannot remove such a body.
    pub(crate) fn is_in_file(&self, hash: &Hash) -> bool {
        self.files.path_of(&name(hash)).exists()
    }

    /// Translates `action` on body `hash` into row writes, and adds those writes to the checkpoint's batch `changes`.
    pub(crate) fn stage(
        &self,
        changes: &mut Changes,
        hash: &Hash,
        action: Action<'_>,
    ) -> io::Result<()> {
        match action {
            Action::Put(bytes) => self.stage_put(changes, hash, bytes)?,
            Action::Keep => {}
            Action::Remove => self.stage_removal(changes, hash)?,
            Action::Mark => changes.put(mark_key(hash), &[]),
        }
        if action != Action::Mark {
            changes.remove(mark_key(hash));
        }
        Ok(())
    }

    /// Writes a body. Blocks for disk IO if the body goes into a file.
    pub(crate) fn put(&self, hash: &Hash, bytes: &[u8]) -> io::Result<()> {
        let mut changes = Changes::default();
        self.stage_put(&mut changes, hash, bytes)?;
        self.db.write(changes)
    }

    /// Writes a body of any size to a file. Reads prefer that file to a copy in the database. Blocks for disk IO.
    pub(crate) fn put_file(&self, hash: &Hash, bytes: &[u8]) -> io::Result<()> {
        self.files.write(&name(hash), bytes)
    }

    fn stage_put(&self, changes: &mut Changes, hash: &Hash, bytes: &[u8]) -> io::Result<()> {
        // A small body also goes into a file if its sled page is damaged. A write to that page would stop the node, and
        // would stop it again after each restart.
        if Self::is_for_file(bytes) || self.keys_of(hash)?.is_none() {
            return self.put_file(hash, bytes);
        }
        let cut = rows::cut(bytes);
        (1..).zip(cut.parts).for_each(|(part, row)| changes.put(body_key(hash, part), row));
        changes.put(body_key(hash, 0), &cut.head);
        Ok(())
    }

    /// Adds the removal of a body's rows to `changes`. Rows in a damaged page stay until the database is rebuilt.
    fn stage_removal(&self, changes: &mut Changes, hash: &Hash) -> io::Result<()> {
        self.keys_of(hash)?.into_iter().flatten().for_each(|key| changes.remove(key));
        Ok(())
    }

    /// The keys of a body's rows; `None` if that part of the database is damaged.
    fn keys_of(&self, hash: &Hash) -> io::Result<Option<Vec<Vec<u8>>>> {
        let rows = self.db.range(&body_key(hash, 0), &body_key(hash, u16::MAX));
        match rows.map(|row| row.map(|(key, _)| key.to_vec())).collect() {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(None),
            keys => keys.map(Some),
        }
    }

    /// The bytes that the database has of a body. Damaged rows do not count, because no checkpoint touches them.
    pub(crate) fn stored_bytes(&self, hash: &Hash) -> io::Result<usize> {
        let rows = self.db.range(&body_key(hash, 0), &body_key(hash, u16::MAX));
        match rows.map(|row| row.map(|(_, part)| part.len())).sum::<io::Result<usize>>() {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(0),
            bytes => bytes,
        }
    }

    /// How many bodies can be removed if the database may grow by `room_bytes`.
    pub(crate) fn removable(room_bytes: u64) -> usize {
        let fixed = disk_space::checkpoint(0, 0);
        let each = disk_space::checkpoint(0, LARGE_BYTES as u64) - fixed;
        usize::try_from(room_bytes.saturating_sub(fixed) / each).unwrap_or(usize::MAX)
    }

    /// Hard-links a body's file into the store `to`. Returns false if that is not possible.
    pub(crate) fn share_file(&self, hash: &Hash, to: &Self) -> bool {
        self.files.share(&name(hash), &to.files)
    }

    /// Makes the body files durable. Call this before writing a checkpoint that refers to them.
    pub(crate) fn sync_files(&self) -> io::Result<()> {
        self.files.sync()
    }

    /// Makes all earlier changes durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.files.sync()?;
        self.db.sync()
    }

    /// Removes bodies that are marked for removal, and then removes the marks.
    pub(crate) fn remove(&self, hashes: &[Hash]) -> io::Result<()> {
        for hash in hashes {
            self.remove_value(hash)?;
        }
        // Sync first. Otherwise, a file could reappear after a crash without its removal mark, and stay forever.
        self.files.sync()?;
        hashes.iter().try_for_each(|hash| self.db.remove(&mark_key(hash)))
    }

    /// Removes the bodies that are marked for removal, as far as the database may grow by `room_bytes`. The others stay
    /// until the next call, or until the state is rewritten.
    pub(crate) fn remove_marked(&self, room_bytes: u64) -> io::Result<()> {
        let hash_of =
            |key: &[u8]| key[1..].try_into().map_err(|_| io::Error::other("a mark has no hash"));
        let marks = self.db.range(&[MARKS], &[MARKS + 1]).take(Self::removable(room_bytes));
        let marked = marks.map(|row| hash_of(&row?.0)).collect::<io::Result<Vec<Hash>>>()?;
        self.remove(&marked)
    }

    /// Reads a body and verifies its hash; `None` if it does not exist.
    ///
    /// An `InvalidData` error means that this body is damaged. The rest of the store stays usable; see [`Damaged`].
    pub(crate) fn read(&self, hash: &Hash) -> io::Result<Option<Vec<u8>>> {
        let (mut path, mut found) = self.read_file(&name(hash))?;
        if found.is_none()
            && let Some(head) = self.db.get(&body_key(hash, 0))?
        {
            (path, found) = (self.db.path().to_owned(), Some(self.join(hash, &head)?));
        }
        if found.as_ref().is_some_and(|bytes| blake3::hash(bytes).as_bytes() != hash) {
            let cause = "its content does not match its hash".to_owned();
            return Err(Damaged { path, cause }.into());
        }
        Ok(found)
    }

    /// Reassembles a small body from its rows.
    fn join(&self, hash: &Hash, head: &[u8]) -> io::Result<Vec<u8>> {
        let part = |part| -> Result<_, ReadError> { Ok(self.db.get(&body_key(hash, part))?) };
        let joined = Head::parse(head).map_err(ReadError::Row).and_then(|head| head.join(part));
        joined.map_err(|error| match error {
            ReadError::Io(error) => error,
            ReadError::Row(error) => self.db.damaged(error),
        })
    }

    /// The path of a large body's file, and its content if it exists.
    fn read_file(&self, name: &str) -> io::Result<(PathBuf, Option<Vec<u8>>)> {
        let path = self.files.path_of(name);
        match self.files.try_read(name) {
            Ok(found) => Ok((path, found)),
            Err(error) if !is_lost(&error) => {
                Err(io::Error::new(error.kind(), format!("read {}: {error}", path.display())))
            }
            Err(error) => Err(Damaged { path, cause: error.to_string() }.into()),
        }
    }

    /// Removes a body, but keeps its removal mark.
    pub(crate) fn remove_value(&self, hash: &Hash) -> io::Result<()> {
        let mut changes = Changes::default();
        self.stage_removal(&mut changes, hash)?;
        self.db.write(changes)?;
        self.files.remove(&name(hash))
    }
}

/// Whether the disk or the file system says that it has lost a file's content, which only another copy can bring back.
/// Any other error, such as a missing permission, leaves the content intact.
fn is_lost(error: &io::Error) -> bool {
    let lost = [Errno::IO, Errno::BADMSG, Errno::UCLEAN];
    Errno::from_io_error(error).is_some_and(|errno| lost.contains(&errno))
}

fn body_key(hash: &Hash, part: u16) -> Vec<u8> {
    [&[BODIES][..], hash, &part.to_be_bytes()].concat()
}

fn mark_key(hash: &Hash) -> Vec<u8> {
    [&[MARKS][..], hash].concat()
}

pub(super) fn name(hash: &Hash) -> String {
    blake3::Hash::from_bytes(*hash).to_hex().to_string()
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::rows::ROW_BYTES_MAX;
    use super::*;

    pub(crate) fn made(temp: &tempfile::TempDir) -> Bodies {
        let fault = Fault::new(Arc::new(|_| {}));
        Bodies::create(&temp.path().join("bodies"), fault).expect("create")
    }

    pub(crate) fn body(bytes: usize) -> (Hash, Vec<u8>) {
        let body: Vec<u8> = (0..bytes).map(|at| u8::try_from(at % 251).expect("small")).collect();
        (*blake3::hash(&body).as_bytes(), body)
    }

    fn carry_out(bodies: &Bodies, hash: &Hash, action: Action<'_>) {
        let mut changes = Changes::default();
        bodies.stage(&mut changes, hash, action).expect("stage");
        bodies.db.commit(changes).expect("commit");
    }

    /// The number of rows and files.
    fn count(bodies: &Bodies) -> (usize, usize) {
        let rows = bodies.db.range(&[BODIES], &[MARKS + 1]).count();
        (rows, bodies.files.names().expect("names").len())
    }

    #[test]
    fn bodies_of_every_critical_size_come_back_and_go_without_a_rest() {
        let temp = tempfile::tempdir().expect("a directory");
        let bodies = made(&temp);
        let in_rows = [0, 1, ROW_BYTES_MAX - 12, ROW_BYTES_MAX + 1, LARGE_BYTES];
        for bytes in in_rows.into_iter().chain([LARGE_BYTES + 1, 512 << 10]) {
            let (hash, body) = body(bytes);
            for _ in 0..2 {
                carry_out(&bodies, &hash, Action::Mark);
                carry_out(&bodies, &hash, Action::Put(&body));
            }
            let rows = 1 + rows::cut(&body).parts.count();
            let expected = if bytes > LARGE_BYTES { (0, 1) } else { (rows, 0) };
            assert_eq!(count(&bodies), expected, "{bytes} bytes");
            assert!(bodies.read(&hash).expect("read") == Some(body));
            carry_out(&bodies, &hash, Action::Mark);
            bodies.remove_marked(u64::MAX).expect("remove");
            assert_eq!((bodies.read(&hash).expect("read"), count(&bodies)), (None, (0, 0)));
        }
    }

    #[test]
    fn a_body_that_is_in_use_again_is_no_longer_marked() {
        let temp = tempfile::tempdir().expect("a directory");
        let bodies = made(&temp);
        let (hash, body) = body(LARGE_BYTES + 1);
        bodies.put(&hash, &body).expect("put");
        carry_out(&bodies, &hash, Action::Mark);
        carry_out(&bodies, &hash, Action::Keep);
        bodies.remove_marked(u64::MAX).expect("remove");
        assert!(bodies.read(&hash).expect("read") == Some(body));
    }

    #[test]
    fn damage_is_about_one_body() {
        for bytes in [100, LARGE_BYTES + 1] {
            let temp = tempfile::tempdir().expect("a directory");
            let bodies = made(&temp);
            let (hash, mut damaged) = body(bytes);
            damaged[7] ^= 1;
            bodies.put(&hash, &damaged).expect("put");
            let (whole_hash, whole) = body(bytes + 1);
            bodies.put(&whole_hash, &whole).expect("put");
            let error = bodies.read(&hash).expect_err("damaged");
            assert_eq!(error.kind(), io::ErrorKind::InvalidData);
            let path = temp.path().join("bodies");
            assert!(error.to_string().starts_with(&path.display().to_string()), "{error}");
            assert!(bodies.read(&whole_hash).expect("read") == Some(whole));
            bodies.sync().expect("it is no fault of the whole store");
        }
    }

    #[test]
    fn damage_in_the_database_is_about_one_body() {
        let temp = tempfile::tempdir().expect("a directory");
        let path = temp.path().join("bodies");
        let small = [0xA5; ROW_BYTES_MAX / 2];
        let hash = *blake3::hash(&small).as_bytes();
        let bodies = made(&temp);
        bodies.put(&hash, &small).expect("put");
        // sled mistakes damage in its newest segments for the end of its log, so write more data after the body.
        for number in 1..800 {
            let (hash, more) = body(ROW_BYTES_MAX / 2 + number);
            bodies.put(&hash, &more).expect("put");
        }
        bodies.sync().expect("sync");
        drop(bodies);
        let open = || Bodies::open(&path, Fault::new(Arc::new(|_| {}))).expect("open");
        // After the database is reopened once, sled knows the body's location without reading the body.
        drop(open());
        let file = path.join("db");
        let mut database = std::fs::read(&file).expect("read");
        // sled may have written the body more than once.
        for chunk in database.chunks_mut(1024).filter(|chunk| chunk.iter().all(|b| *b == 0xA5)) {
            chunk[0] ^= 1;
        }
        std::fs::write(&file, database).expect("write");

        let bodies = open();
        let error = bodies.read(&hash).map(|found| found.is_some()).expect_err("damaged");
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{error}");
        carry_out(&bodies, &hash, Action::Remove);
        carry_out(&bodies, &hash, Action::Put(&small));
        assert!(
            bodies.read(&hash).expect("it is in a file now").is_some_and(|found| found == small)
        );
        bodies.sync().expect("it is no fault of the whole store");
    }
}
