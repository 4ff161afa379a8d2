//! One sled database, with the safeguards that it needs to be durable.
//!
//! The safeguards:
//! - *Opening.* A crash while sled writes its snapshot leaves `snap.*.generating`, after which sled reports corruption
//!   forever. So these files are deleted first. If sled still reports corruption, all `snap.*` files are deleted, since
//!   they are only a cache. If that does not help, the database is refused.
//! - *Syncing.* [`Db::sync`] flushes sled, and the flush syncs through [`sync`]. A second sync then goes through our
//!   own file handle, which also sees the write-back errors that sled only logs.
//! - *Creating.* sled syncs neither its `conf` nor any directory, so [`Db::create`] syncs them.
//! - *Reading back.* After a failed sync, the page cache may hold rows that will never reach the disk. So opening a
//!   database first drops the cached pages. After `kill -9`, rows may not be synced yet. So opening ends with a sync.
//! - *Closing.* sled panics if its last sync fails. [`sync::Sled`] turns that into a fault.
//! - *Hanging.* If a write fails on one of sled's own threads, a flush may wait forever. A watch thread checks for such
//!   errors.
//!
//! sled's periodic flusher is disabled, because it syncs even when nothing was written. Without the flusher, sled still
//! reuses space as part of its writes.
//!
//! Invariant: if a row or batch survives a crash, so does everything that the same thread wrote before it. (sled's
//! recovery stops at the first hole in its log, and both sync safeguards preserve that behaviour.)

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use super::rows;
use crate::store::dir::private;
use crate::store::error::Damaged;
use crate::store::{Fault, StoreError, blocks, sync};

/// How long a database may still hold its file lock after this process has closed the database.
const LOCK_WAIT: Duration = Duration::from_secs(5);
const LOCK_RETRY: Duration = Duration::from_millis(10);
/// The key of the row that holds the format version. It is written when the database is created.
const MARK: &[u8] = b"\x00holdfast";
/// The format version of the database's rows, introduced in November 2026.
const MARKED: u8 = 1;
/// How often the watchdog thread checks for a failed write in sled, which could make a flush hang.
const WATCH_EVERY: Duration = Duration::from_millis(250);

/// A database's segment and cache sizes, in bytes.
///
/// Both sizes determine the database's memory use. sled writes any number of segments in the background, so several
/// segments may wait for the disk at once. Each waiting segment holds a buffer of the segment size.
#[derive(Clone, Copy)]
pub(crate) struct Sizes {
    /// The segment size: a power of two, fixed when the database is created. A tree node of 17 rows or 257 keys must
    /// fit in a quarter of a segment (see [`rows`]).
    pub(crate) segment: usize,
    /// The configured size of sled's page cache. In practice sled uses more memory than this; see [`rows`].
    pub(crate) cache: u64,
}

/// Rows to write and to remove, in order.
#[derive(Default)]
pub(crate) struct Changes(Vec<(Vec<u8>, Option<sled::IVec>)>);

impl Changes {
    pub(crate) fn put(&mut self, key: Vec<u8>, row: &[u8]) {
        debug_assert!(row.len() <= rows::ROW_BYTES_MAX, "a row of {} bytes", row.len());
        self.0.push((key, Some(row.into())));
    }

    pub(crate) fn remove(&mut self, key: Vec<u8>) {
        self.0.push((key, None));
    }
}

/// An open database: its default tree, and the handles needed to sync it.
pub(crate) struct Db {
    tree: sync::Sled,
    /// Our own handle to the data file. The handle stays open, because the kernel reports a failed write-back once to
    /// each open handle.
    file: File,
    path: PathBuf,
    fault: Fault,
    /// Dropping this value ends the watch thread.
    _alive: Arc<()>,
}

impl Db {
    /// Durably creates a new database in the directory `path`. If `path` already exists, removes it first.
    pub(crate) fn create(path: &Path, sizes: Sizes, fault: Fault) -> Result<Self, StoreError> {
        if path.exists() {
            fs::remove_dir_all(path).map_err(StoreError::io("remove", path))?;
        }
        private::create_dir(path).map_err(StoreError::io("create directory", path))?;
        let db = Self::open_unmarked(path, sizes, fault)?;
        db.insert(MARK, &[MARKED])
            .and_then(|()| db.sync())
            .map_err(StoreError::io("write", path))?;
        let conf = path.join("conf");
        File::open(&conf).and_then(|f| f.sync_all()).map_err(StoreError::io("sync", &conf))?;
        let blobs = path.join("blobs");
        sync::dir(&blobs).map_err(StoreError::io("sync", &blobs))?;
        sync::dir(path).map_err(StoreError::io("sync", path))?;
        sync::parent(path).map_err(StoreError::io("sync the directory above", path))?;
        Ok(db)
    }

    /// Opens the database in `path`, which must have been created by [`Db::create`].
    ///
    /// Fails if the format version row is missing, which means that sled found nothing readable and started empty.
    pub(crate) fn open(path: &Path, sizes: Sizes, fault: Fault) -> Result<Self, StoreError> {
        reload(&path.join("db")).map_err(StoreError::io("read", path))?;
        let db = Self::open_unmarked(path, sizes, fault)?;
        match db.get(MARK).map_err(StoreError::read(path))?.as_deref() {
            Some(&[MARKED]) => Ok(db),
            Some(mark) => {
                let found = mark.first().copied().unwrap_or(0);
                Err(StoreError::NewerFormat { path: path.to_owned(), found, supported: MARKED })
            }
            None => Err(StoreError::read(path)(db.damaged("its first row is missing"))),
        }
    }

    fn open_unmarked(path: &Path, sizes: Sizes, fault: Fault) -> Result<Self, StoreError> {
        StoreError::require_dir(path)?;
        let config = sled::Config::new()
            .path(path)
            .segment_size(sizes.segment)
            .flush_every_ms(None)
            .cache_capacity(sizes.cache);
        let tree = sync::Sled::new(open_recovering(path, &config)?);
        let data = path.join("db");
        let file =
            File::options().write(true).open(&data).map_err(StoreError::io("open", &data))?;
        let alive = Arc::new(());
        watch(config, fault.clone(), Arc::downgrade(&alive));
        let db = Self { tree, file, path: path.to_owned(), fault, _alive: alive };
        db.sync().map_err(StoreError::io("sync", path))?;
        sync::dir(path).map_err(StoreError::io("sync", path))?;
        Ok(db)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Reads a row. Damage gives an `InvalidData` error but does not stop the store: other rows may be intact.
    pub(crate) fn get(&self, key: &[u8]) -> io::Result<Option<sled::IVec>> {
        self.tree.get(key).map_err(|error| self.read_error(&error))
    }

    pub(crate) fn damaged(&self, cause: impl std::fmt::Display) -> io::Error {
        Damaged { path: self.path.clone(), cause: cause.to_string() }.into()
    }

    fn read_error(&self, error: &sled::Error) -> io::Error {
        if is_damage(error) { self.damaged(error) } else { self.fail("read", error) }
    }

    /// The disk space that the database uses, in bytes.
    pub(crate) fn disk_bytes(&self) -> io::Result<u64> {
        let about = self.file.metadata().map_err(|error| self.fail("look at", &error))?;
        Ok(blocks::used_bytes(&about))
    }

    /// Iterates over rows in key order. As in [`Db::get`], damage gives an error but does not stop the store.
    pub(crate) fn range(
        &self,
        from: &[u8],
        to: &[u8],
    ) -> impl DoubleEndedIterator<Item = io::Result<(sled::IVec, sled::IVec)>> + '_ {
        self.tree.range(from..to).map(|row| row.map_err(|error| self.read_error(&error)))
    }

    /// Writes a row without syncing. If it survives a crash, so do all earlier writes of the same thread.
    pub(crate) fn insert(&self, key: &[u8], row: &[u8]) -> io::Result<()> {
        debug_assert!(row.len() <= rows::ROW_BYTES_MAX, "a row of {} bytes", row.len());
        self.tree.insert(key, row).map(drop).map_err(|error| self.fail("write", &error))
    }

    pub(crate) fn remove(&self, key: &[u8]) -> io::Result<()> {
        self.tree.remove(key).map(drop).map_err(|error| self.fail("write", &error))
    }

    /// Writes the changes one by one, not atomically. A crash may keep those up to some point and lose the rest.
    pub(crate) fn write(&self, changes: Changes) -> io::Result<()> {
        changes.0.into_iter().try_for_each(|(key, row)| match row {
            Some(row) => {
                self.tree.insert(key, row).map(drop).map_err(|error| self.fail("write", &error))
            }
            None => self.remove(&key),
        })
    }

    /// Writes changes atomically and durably. Reads of all databases in the process wait while sled applies the
    /// changes, but not during the sync.
    pub(crate) fn commit(&self, changes: Changes) -> io::Result<()> {
        let (mut batch, count) = (sled::Batch::default(), changes.0.len());
        for (key, row) in changes.0 {
            match row {
                Some(row) => batch.insert(key, row),
                None => batch.remove(key),
            }
        }
        self.fault.check()?;
        self.tree.apply_batch(batch).map_err(|error| self.fail("write", &error))?;
        self.sync()?;
        self.free_memory(count)
    }

    /// Lets sled free the pages that a batch has replaced. `changes` is the size of the batch.
    ///
    /// sled frees memory through crossbeam-epoch, which collects up to 512 objects on every 128th call into sled. An
    /// object is freed two collections after its release. A whole batch is only one call, so this method makes dummy
    /// reads to trigger collections. Without them, every row ever written would retain about 3 KiB.
    fn free_memory(&self, changes: usize) -> io::Result<()> {
        (0..changes + 4 * 128).try_for_each(|_| self.get(MARK).map(drop))
    }

    /// Makes all earlier writes durable. Blocks for disk IO.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.fault.check()?;
        self.tree.flush().map_err(|error| self.fail("flush", &error))?;
        // Each time, because sled may have truncated the file.
        if let Err(error) = blocks::keep_tight(&self.file) {
            tracing::debug!(%error, "the file system may allocate ahead of the state");
        }
        // Use fdatasync: syncing the file's timestamps too would cost a commit of the file system's journal.
        sync::data(&self.file).map_err(|error| self.fail("sync", &error))?;
        // A sync may have failed on one of sled's own threads. The calls above would not report that, but this does.
        self.fault.check()
    }

    fn fail(&self, action: &str, error: &dyn std::fmt::Display) -> io::Error {
        self.fault.fail(&format!("{action} {}", self.path.display()), error)
    }
}

impl Drop for Db {
    fn drop(&mut self) {
        if self.fault.text().is_some() {
            // After a fault, leak the database: closing it would make sled write again, with an unknown result on disk.
            std::mem::forget(sled::Db::clone(&self.tree));
        }
    }
}

/// Drops a file's pages from the page cache, and reads the file from the disk again.
///
/// After a failed sync, the kernel may keep unwritten pages and treat them as written (see [`sync::rewrite`]). The file
/// is read here because one sequential read refills the cache faster than sled's scattered reads would.
fn reload(path: &Path) -> io::Result<()> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => file?,
    };
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    io::copy(&mut io::BufReader::with_capacity(1 << 20, file), &mut io::sink()).map(drop)
}

/// Opens the sled database in `path`, deleting its snapshot files (only a cache) if a crash corrupted them.
fn open_recovering(path: &Path, config: &sled::Config) -> Result<sled::Db, StoreError> {
    remove_snapshots(path, true).map_err(StoreError::io("remove stale snapshots in", path))?;
    let error = match open_unlocked(config) {
        Err(error) if is_damage(&error) => error,
        outcome => return outcome.map_err(|error| refused(path, error)),
    };
    tracing::warn!(path = %path.display(), %error, "opening again without the engine's snapshot");
    remove_snapshots(path, false).map_err(StoreError::io("remove snapshots in", path))?;
    open_unlocked(config).map_err(|error| refused(path, error))
}

/// Opens the database. If an earlier sled instance in this process still holds the file lock, waits for it.
///
/// The data directory's lock keeps other processes out.
fn open_unlocked(config: &sled::Config) -> sled::Result<sled::Db> {
    let give_up = Instant::now() + LOCK_WAIT;
    loop {
        match config.open() {
            Err(sled::Error::Io(error))
                if error.to_string().contains("could not acquire lock")
                    && Instant::now() < give_up =>
            {
                thread::sleep(LOCK_RETRY);
            }
            outcome => return outcome,
        }
    }
}

fn is_damage(error: &sled::Error) -> bool {
    matches!(error, sled::Error::Corruption { .. } | sled::Error::ReportableBug(_))
        || matches!(error, sled::Error::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof)
}

fn refused(path: &Path, error: sled::Error) -> StoreError {
    match error {
        sled::Error::Io(source) => {
            StoreError::Io { action: "open database", path: path.to_owned(), source }
        }
        error @ (sled::Error::Unsupported(_)
        | sled::Error::CollectionNotFound(_)
        | sled::Error::ReportableBug(_)
        | sled::Error::Corruption { .. }) => {
            StoreError::Corrupt { path: path.to_owned(), cause: error.to_string() }
        }
    }
}

/// Deletes sled's page table snapshots: all of them, or only the unfinished ones.
fn remove_snapshots(path: &Path, only_unfinished: bool) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name.starts_with("snap.") && (!only_unfinished || name.ends_with(".generating")) {
            fs::remove_file(entry.path())?;
        }
    }
    sync::dir(path)
}

/// Starts a watchdog that reports errors of sled's own threads through `fault`, until the database is dropped.
///
/// The watchdog reads sled's last error through `config`, because holding `config` does not keep the database open.
fn watch(config: sled::Config, fault: Fault, alive: Weak<()>) {
    let look = move || {
        while alive.strong_count() > 0 {
            if let Err(error) = config.global_error() {
                fault.fail("write in the background", &error);
            }
            // If a sync has failed but no fault was raised yet, this check raises the fault.
            if fault.text().is_some() {
                return;
            }
            thread::sleep(WATCH_EVERY);
        }
    };
    let spawned = thread::Builder::new().name("store-watch".to_owned()).spawn(look);
    if let Err(error) = spawned {
        tracing::warn!(%error, "cannot start the thread that watches the store; a failed disk may hang this node");
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeSet;

    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::store::state::bodies::SIZES;

    pub(in crate::store) fn fault() -> Fault {
        Fault::new(Arc::new(|_| {}))
    }

    /// A new database in the subdirectory `db`.
    pub(in crate::store) fn made() -> (tempfile::TempDir, Db) {
        let dir = tempfile::tempdir().expect("a directory");
        let db = Db::create(&dir.path().join("db"), SIZES, fault()).expect("create");
        (dir, db)
    }

    /// A closed database with one row.
    fn closed() -> (tempfile::TempDir, PathBuf) {
        let (dir, db) = made();
        db.insert(b"key", b"row").expect("insert");
        db.sync().expect("sync");
        (dir, db.path.clone())
    }

    fn assert_whole(path: &Path) {
        let db = Db::open(path, SIZES, fault()).expect("open");
        assert_eq!(db.get(b"key").expect("get").as_deref(), Some(&b"row"[..]));
    }

    #[test]
    fn an_unfinished_snapshot_is_deleted_before_opening() {
        let (_dir, path) = closed();
        let stale = path.join("snap.7FFFFFFFFFFFFFFF.generating");
        fs::write(&stale, b"half a snapshot").expect("write");
        assert_whole(&path);
        assert!(!stale.exists());
    }

    #[test]
    fn a_damaged_snapshot_is_dropped() {
        let (_dir, path) = closed();
        fs::write(path.join("snap.7FFFFFFFFFFFFFFF"), b"not a snapshot at all").expect("write");
        assert_whole(&path);
    }

    #[test]
    fn a_damaged_database_is_refused_and_never_replaced() {
        let (_dir, path) = closed();
        for entry in fs::read_dir(&path).expect("list") {
            let file = entry.expect("entry").path();
            if file.is_file() && !file.ends_with("conf") {
                fs::write(&file, vec![0xA5; 1 << 16]).expect("overwrite");
            }
        }
        for _ in 0..2 {
            let error = Db::open(&path, SIZES, fault()).err().expect("refused");
            assert_eq!(error.code(), "store-damaged");
        }
    }

    #[test]
    fn each_sync_is_a_real_one() {
        let (_dir, path) = closed();
        let db = Db::open(&path, SIZES, fault()).expect("open");
        let real = sync::count();
        db.insert(b"key", b"another row").expect("insert");
        db.sync().expect("sync");
        assert!(sync::count() > real);
    }

    /// sled writes the buffers of a batch in any order, so any of the batch's blocks may survive a crash.
    #[test]
    fn a_torn_batch_is_recovered_whole_or_not_at_all() {
        const ROWS: u32 = 3_000;
        const BLOCK: usize = 4096;
        let (dir, db) = made();
        let commit = |value: u8| {
            let mut changes = Changes::default();
            (0..ROWS)
                .for_each(|row| changes.put((1 << 24 | row).to_be_bytes().into(), &[value; 400]));
            db.commit(changes).expect("commit");
            fs::read(db.path.join("db")).expect("read")
        };
        // Commit enough batches that sled starts to overwrite old segments of its file.
        let mut before = (0..8).map(commit).reduce(|_, last| last).expect("eight");
        let after = commit(8);
        before.resize(before.len().max(after.len()), 0);
        let blocks = after.chunks(BLOCK).zip(before.chunks(BLOCK)).enumerate();
        let changed: Vec<usize> =
            blocks.filter(|(_, (new, old))| new != old).map(|(at, _)| at).collect();
        assert!(changed.len() * BLOCK > SIZES.segment, "the batch spans segments");
        let mut random = StdRng::seed_from_u64(1);
        let mut outcomes = BTreeSet::new();
        for case in 0..24 {
            let from = random.random_range(0..changed.len());
            let lost = match case % 4 {
                _ if case == 0 => &[],
                0 => &changed[from..],
                1 => &changed[..=from],
                _ => &changed[from..=from],
            };
            let mut left = after.clone();
            for block in lost {
                let bytes = block * BLOCK..after.len().min((block + 1) * BLOCK);
                left[bytes.clone()].copy_from_slice(&before[bytes]);
            }
            let copy = dir.path().join(format!("crash-{case}"));
            fs::create_dir_all(copy.join("blobs")).expect("create");
            fs::copy(db.path.join("conf"), copy.join("conf")).expect("copy");
            fs::write(copy.join("db"), left).expect("write");
            let found = Db::open(&copy, SIZES, fault()).expect("open");
            let values: Vec<u8> =
                found.range(&[1], &[2]).map(|row| row.expect("read").1[0]).collect();
            assert!(values == [values[0]; ROWS as usize], "case {case}: a part of the batch");
            outcomes.insert(values[0]);
        }
        assert_eq!(outcomes, [7, 8].into());
    }
}
