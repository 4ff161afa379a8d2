//! The rows of the state on disk: all of them as of one applied index, and what has changed since.
//!
//! ```text
//! base       one checkpoint, with all rows
//! changes    the checkpoints since then, or in their place one with the newest value of each changed row
//! ```
//!
//! All rows are in memory as well, so that these files are read at a start only. A thread writes a new base from
//! there while checkpoints go on.
//!
//! Invariants:
//! - `changes` has rows as they are. So it may begin before the base does: what it says of a row is what the base
//!   says, or is newer.
//! - What `changes` leaves out is as the base says. A row that came after the one base and went after the next one
//!   began is in that one, so nothing is left out while a base is being written.
//! - A file is replaced as a whole: written aside, synced, renamed.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use super::bodies::{Action, Hash};
use super::checkpoints::{self, ChangedRows, Checkpoints, Content};
use super::{StoreError, record};

const BASE: &str = "base";
const CHANGES: &str = "changes";
const BASE_ASIDE: &str = "base.new";
const CHANGES_ASIDE: &str = "changes.new";
/// How much of `changes` may be older values of its rows, beside as much as the newest ones take.
const OLD_BYTES_MAX: u64 = 16 << 20;
/// How much of a base is written at a time.
const STEP_BYTES: usize = 1 << 20;
/// What a row takes in a file beside its bytes.
const ROW_BYTES: u64 = checkpoints::CHANGE_BYTES as u64;

/// Takes rows, one by one.
pub type EachRow<'a> = dyn FnMut(&[u8], &[u8]) -> io::Result<()> + 'a;
/// Hands over all rows of a state.
pub type AllRows = Box<dyn FnOnce(&mut EachRow<'_>) -> io::Result<()> + Send>;

/// What becomes of rows, by their keys.
pub(super) type NewRows = BTreeMap<Arc<[u8]>, NewRow>;

/// What becomes of a row.
pub(super) struct NewRow {
    /// None if it is removed.
    pub(super) value: Option<Arc<[u8]>>,
    /// Whether the table does not have it.
    pub(super) is_new: bool,
}

/// The open files.
pub(super) struct Table {
    path: PathBuf,
    applied_index: u64,
    base_bytes: u64,
    changes: Checkpoints,
    since: Since,
    new_base: Option<NewBase>,
}

/// The rows that have changed since a base.
#[derive(Default)]
struct Since {
    rows: BTreeMap<Arc<[u8]>, ChangedRow>,
    /// What they take in a file.
    bytes: u64,
}

/// The newest value of a row; none if it was removed.
struct ChangedRow {
    value: Option<Arc<[u8]>>,
    is_in_base: bool,
}

/// A base that is being written.
struct NewBase {
    thread: JoinHandle<io::Result<u64>>,
    is_given_up: Arc<AtomicBool>,
    since: Since,
}

impl Table {
    /// Whether there is one in this directory.
    pub(super) fn is_in(path: &Path) -> bool {
        path.join(BASE).exists()
    }

    /// Removes what a crash left of a file that was being written.
    pub(super) fn remove_unfinished(path: &Path) -> io::Result<()> {
        for name in [BASE_ASIDE, CHANGES_ASIDE] {
            match fs::remove_file(path.join(name)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }

    /// Makes one of these rows, durably.
    pub(super) fn create(
        path: &Path,
        applied_index: u64,
        rows: impl FnOnce(&mut EachRow<'_>) -> io::Result<()>,
    ) -> io::Result<Self> {
        let changes = Checkpoints::create(&path.join(CHANGES))?;
        let base_bytes = write_base(path, applied_index, rows, || Ok(()))?;
        put_in_place(path, BASE_ASIDE, BASE)?;
        let (path, since) = (path.to_owned(), Since::default());
        Ok(Self { path, applied_index, base_bytes, changes, since, new_base: None })
    }

    /// Opens one and reads it; also returns what the last checkpoint says of bodies.
    pub(super) fn open(path: &Path) -> Result<(Self, ChangedRows, Content), StoreError> {
        let base_path = path.join(BASE);
        // After a crash of the process alone, the files may have names that the disk does not know yet.
        record::sync_dir(path).map_err(StoreError::io("sync", path))?;
        let (base, Content { mut rows, applied_index, is_whole, .. }) =
            Checkpoints::open(&base_path)?;
        let Some(base_index) = applied_index.filter(|_| is_whole) else {
            let cause = "not all of it can be read".to_owned();
            return Err(StoreError::Corrupt { path: base_path, cause });
        };
        let changes_path = path.join(CHANGES);
        let (changes, mut newer) = Checkpoints::open(&changes_path)?;
        // The log may go as soon as this is read.
        changes.make_durable(&newer).map_err(StoreError::io("write", &changes_path))?;
        // They begin before the base after a crash, and end there if they are damaged as well.
        let is_older = newer.applied_index.is_some_and(|index| index < base_index);
        if is_older {
            newer = Content::default();
        }
        let since = Since::between(&rows, &newer.rows);
        rows.append(&mut newer.rows);
        rows.retain(|_, value| value.is_some());
        let mut table = Self {
            path: path.to_owned(),
            applied_index: newer.applied_index.unwrap_or(base_index),
            base_bytes: base.bytes(),
            changes,
            since,
            new_base: None,
        };
        if is_older {
            table.shorten().map_err(StoreError::io("write", &changes_path))?;
        }
        Ok((table, rows, newer))
    }

    /// Reads the rows of the base, one by one.
    pub(super) fn each_row_of_base(&self, each: impl FnMut(&[u8], &[u8])) -> io::Result<()> {
        checkpoints::each_row(&self.path.join(BASE), each)
    }

    /// The applied index of the last checkpoint.
    pub(super) fn applied_index(&self) -> u64 {
        self.applied_index
    }

    /// How long the files are, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.base_bytes + self.changes.bytes()
    }

    /// Adds a checkpoint, durably.  What the last one said of bodies has been carried out.
    pub(super) fn checkpoint(
        &mut self,
        bodies: &[(&Hash, Action<'_>)],
        rows: &NewRows,
        applied_index: u64,
    ) -> io::Result<()> {
        let is_long = self.changes.bytes() > 2 * self.since.bytes + OLD_BYTES_MAX;
        if is_long && self.new_base.is_none() {
            self.shorten()?;
        }
        let mut checkpoint = self.changes.begin()?;
        for (hash, action) in bodies {
            checkpoint.add_body(hash, *action)?;
        }
        for (key, row) in rows {
            checkpoint.add(key, row.value.as_deref())?;
        }
        checkpoint.finish(applied_index)?;
        let newer = self.new_base.as_mut().map(|base| &mut base.since);
        for since in [Some(&mut self.since), newer].into_iter().flatten() {
            for (key, row) in rows {
                since.note(key, row.value.as_ref(), row.is_new);
            }
        }
        self.applied_index = applied_index;
        Ok(())
    }

    /// Writes `changes` anew, without older values.
    fn shorten(&mut self) -> io::Result<()> {
        let mut changes = Checkpoints::create(&self.path.join(CHANGES_ASIDE))?;
        let mut checkpoint = changes.begin()?;
        for (key, row) in &self.since.rows {
            checkpoint.add(key, row.value.as_deref())?;
        }
        checkpoint.finish(self.applied_index)?;
        put_in_place(&self.path, CHANGES_ASIDE, CHANGES)?;
        self.changes = changes;
        Ok(())
    }

    /// Begins to write a new base of all rows, which are those of the last checkpoint.
    pub(super) fn begin_base(&mut self, rows: AllRows) -> io::Result<()> {
        let is_given_up = Arc::new(AtomicBool::new(false));
        let (path, applied_index) = (self.path.clone(), self.applied_index);
        let told = Arc::clone(&is_given_up);
        let write = move || {
            let mut began = Instant::now();
            write_base(&path, applied_index, rows, || {
                // Half of the time belongs to others.
                thread::sleep(began.elapsed());
                began = Instant::now();
                let is_given_up = told.load(Ordering::Relaxed);
                if is_given_up { Err(io::ErrorKind::Interrupted.into()) } else { Ok(()) }
            })
        };
        let thread = thread::Builder::new().name("store-base".to_owned()).spawn(write)?;
        self.new_base = Some(NewBase { thread, is_given_up, since: Since::default() });
        Ok(())
    }

    /// Whether a new base is being written, or waits for [`Table::use_new_base`].
    pub(super) fn has_new_base(&self) -> bool {
        self.new_base.is_some()
    }

    /// Uses the new base once it is written; whether it does so now.
    pub(super) fn use_new_base(&mut self) -> io::Result<bool> {
        let Some(base) = self.new_base.take_if(|base| base.thread.is_finished()) else {
            return Ok(false);
        };
        match base.thread.join() {
            Ok(Ok(bytes)) => {
                put_in_place(&self.path, BASE_ASIDE, BASE)?;
                self.base_bytes = bytes;
                self.since = base.since;
                self.shorten()?;
                Ok(true)
            }
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot write the state anew, which would make it smaller on the disk");
                Self::remove_unfinished(&self.path)?;
                Ok(false)
            }
            Err(_) => Err(io::Error::other("the thread that writes the state anew has panicked")),
        }
    }

    /// Gives the files a second name in another directory, durably, and uses them there.
    pub(super) fn move_to(&mut self, path: &Path) -> io::Result<()> {
        for name in [BASE, CHANGES] {
            fs::hard_link(self.path.join(name), path.join(name))?;
        }
        record::sync_dir(path)?;
        path.clone_into(&mut self.path);
        Ok(())
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        if let Some(base) = self.new_base.take() {
            base.is_given_up.store(true, Ordering::Relaxed);
            // What it has written goes with the directory, or at the next start.
            let _ = base.thread.join();
        }
    }
}

/// Writes all rows aside; returns how long the file is.  Calls `pause` from time to time.
fn write_base(
    path: &Path,
    applied_index: u64,
    rows: impl FnOnce(&mut EachRow<'_>) -> io::Result<()>,
    mut pause: impl FnMut() -> io::Result<()>,
) -> io::Result<u64> {
    let mut file = Checkpoints::create(&path.join(BASE_ASIDE))?;
    let mut checkpoint = file.begin()?;
    let mut bytes = 0;
    rows(&mut |key, value| {
        checkpoint.add(key, Some(value))?;
        bytes += key.len() + value.len();
        if bytes >= STEP_BYTES {
            bytes = 0;
            pause()?;
        }
        Ok(())
    })?;
    checkpoint.finish(applied_index)?;
    Ok(file.bytes())
}

fn put_in_place(path: &Path, aside: &str, name: &str) -> io::Result<()> {
    fs::rename(path.join(aside), path.join(name))?;
    record::sync_dir(path)
}

/// What a changed row takes in a file.
fn weight(key: &[u8], value: Option<&Arc<[u8]>>) -> u64 {
    ROW_BYTES + (key.len() + value.map_or(0, |value| value.len())) as u64
}

impl Since {
    /// As [`Since::note`] for each changed row, in one pass over both maps: a search for each slows a start.
    fn between(base: &ChangedRows, changed: &ChangedRows) -> Since {
        let mut base = base.keys().peekable();
        let rows = changed.iter().filter_map(|(key, value)| {
            while base.next_if(|earlier| *earlier < key).is_some() {}
            let is_in_base = base.peek() == Some(&key);
            (value.is_some() || is_in_base)
                .then(|| (Arc::clone(key), ChangedRow { value: value.clone(), is_in_base }))
        });
        let rows: BTreeMap<_, _> = rows.collect();
        Since { bytes: rows.iter().map(|(key, row)| weight(key, row.value.as_ref())).sum(), rows }
    }

    /// Notes a changed row; `is_new` says whether there was none before this change.
    fn note(&mut self, key: &Arc<[u8]>, value: Option<&Arc<[u8]>>, is_new: bool) {
        let is_in_base = match self.rows.entry(Arc::clone(key)) {
            Entry::Vacant(_) => !is_new,
            Entry::Occupied(entry) => {
                let before = entry.remove();
                self.bytes -= weight(key, before.value.as_ref());
                before.is_in_base
            }
        };
        if value.is_some() || is_in_base {
            self.bytes += weight(key, value);
            let row = ChangedRow { value: value.cloned(), is_in_base };
            self.rows.insert(Arc::clone(key), row);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn key(number: u32) -> Arc<[u8]> {
        Arc::from(number.to_be_bytes())
    }

    fn value(time: u64) -> Arc<[u8]> {
        Arc::from(vec![time.to_le_bytes()[0]; 2_000])
    }

    /// What the table is to have, beside it.
    struct Model {
        table: Table,
        rows: BTreeMap<Arc<[u8]>, Arc<[u8]>>,
    }

    impl Model {
        fn create(path: &Path) -> Self {
            let table = Table::create(path, 0, |_| Ok(())).expect("create");
            Self { table, rows: BTreeMap::new() }
        }

        /// A checkpoint in which each row gets the index as its value, or goes.
        fn checkpoint(&mut self, index: u64, rows: impl Iterator<Item = (u32, bool)>) {
            let mut new = NewRows::new();
            for (number, stays) in rows {
                let key = key(number);
                let is_new = !self.rows.contains_key(&key);
                if stays {
                    self.rows.insert(key.clone(), value(index));
                } else {
                    self.rows.remove(&key);
                }
                new.insert(key, NewRow { value: stays.then(|| value(index)), is_new });
            }
            self.table.checkpoint(&[], &new, index).expect("checkpoint");
        }

        fn begin_base(&mut self) {
            let rows = self.rows.clone();
            let all = move |each: &mut EachRow<'_>| rows.iter().try_for_each(|(k, v)| each(k, v));
            self.table.begin_base(Box::new(all)).expect("begin");
        }

        fn finish_base(&mut self) {
            let give_up = Instant::now() + Duration::from_secs(60);
            while !self.table.use_new_base().expect("use") {
                assert!(Instant::now() < give_up && self.table.has_new_base(), "it is not written");
                thread::sleep(Duration::from_millis(1));
            }
        }

        fn assert_found(&self, path: &Path, at: &str) {
            let (table, found, _) = Table::open(path).expect(at);
            assert_eq!(table.applied_index(), self.table.applied_index(), "{at}");
            let expected = self.rows.iter().map(|(key, value)| (key.clone(), Some(value.clone())));
            assert!(found.into_iter().eq(expected), "{at}");
        }
    }

    fn copy(from: &Path, to: &Path, names: &[&str]) {
        fs::create_dir_all(to).expect("create");
        for name in names {
            fs::copy(from.join(name), to.join(name)).expect("copy");
        }
    }

    #[test]
    fn a_base_is_written_while_rows_come_and_go() {
        let temp = tempfile::tempdir().expect("a directory");
        let path = temp.path().join("state");
        fs::create_dir(&path).expect("create");
        let mut model = Model::create(&path);
        model.checkpoint(1, (0..500).map(|number| (number, true)));
        model.assert_found(&path, "after the first checkpoint");
        model.begin_base();
        // Some that the new base has, some that it has not; of both, some go again.
        model.checkpoint(2, (400..600).map(|number: u32| (number, !number.is_multiple_of(3))));
        model.checkpoint(3, (450..700).map(|number: u32| (number, !number.is_multiple_of(2))));
        model.assert_found(&path, "before the new base");
        let before = temp.path().join("before");
        copy(&path, &before, &[CHANGES]);
        model.finish_base();
        model.assert_found(&path, "on the new base");
        // A crash between the two renames.
        copy(&path, &before, &[BASE]);
        model.assert_found(&before, "newer base and older changes");
        model.checkpoint(4, (0..700).map(|number| (number, number < 10)));
        model.assert_found(&path, "after another checkpoint");
        model.begin_base();
        model.finish_base();
        assert!(model.table.bytes() < 30_000, "{} bytes for ten rows", model.table.bytes());
        model.assert_found(&path, "ten rows");
    }

    /// The new base has them, so what was written before it is used has to say that they went.
    #[test]
    fn rows_that_go_while_a_base_is_written_do_not_come_back() {
        let temp = tempfile::tempdir().expect("a directory");
        let path = temp.path().join("state");
        fs::create_dir(&path).expect("create");
        let mut model = Model::create(&path);
        model.checkpoint(1, (0..100).map(|number| (number, true)));
        model.begin_base();
        model.checkpoint(2, (0..50).map(|number| (number, false)));
        // So many older values that the changes are written anew as soon as they may be.
        for index in 3..200 {
            model.checkpoint(index, (50..100).map(|number| (number, true)));
        }
        let crashed = temp.path().join("crashed");
        copy(&path, &crashed, &[CHANGES]);
        model.finish_base();
        copy(&path, &crashed, &[BASE]);
        model.assert_found(&crashed, "after a crash between the two renames");
        model.checkpoint(200, (50..100).map(|number| (number, true)));
        model.assert_found(&path, "at the end");
        assert!(model.table.bytes() < OLD_BYTES_MAX, "{}", model.table.bytes());
    }

    #[test]
    fn rows_that_change_often_take_little_space() {
        let temp = tempfile::tempdir().expect("a directory");
        let mut model = Model::create(temp.path());
        for index in 1..200 {
            // And some that come and go, each with a key of its own.
            let once = u32::try_from(index).expect("small") + 1_000;
            let rows = (0..100).map(|number| (number, true));
            model.checkpoint(index, rows.chain([(once, true), (once - 1, false)]));
            assert!(model.table.bytes() < OLD_BYTES_MAX + (1 << 20), "{}", model.table.bytes());
        }
        assert_eq!(model.table.since.rows.len(), 101);
        model.assert_found(temp.path(), "at the end");
    }

    #[test]
    fn damage_is_refused_or_leaves_an_earlier_state() {
        let temp = tempfile::tempdir().expect("a directory");
        let mut model = Model::create(temp.path());
        model.checkpoint(1, (0..50).map(|number| (number, true)));
        model.begin_base();
        model.finish_base();
        let at_1 = model.rows.clone();
        model.checkpoint(2, (0..50).map(|number| (number, number < 20)));
        drop(model);
        for (name, expected) in [(BASE, None), (CHANGES, Some(at_1))] {
            let path = temp.path().join(name);
            let whole = fs::read(&path).expect("read");
            for at in (0..whole.len()).step_by(997).chain([whole.len() - 1]) {
                let mut damaged = whole.clone();
                damaged[at] ^= 1;
                fs::write(&path, damaged).expect("write");
                match (Table::open(temp.path()), &expected) {
                    (Ok((table, rows, _)), Some(expected)) => {
                        assert_eq!(table.applied_index(), 1, "{name}, byte {at}");
                        let expected = expected.iter().map(|(k, v)| (k.clone(), Some(v.clone())));
                        assert!(rows.into_iter().eq(expected), "{name}, byte {at}");
                    }
                    (Ok(_), None) => panic!("{name}, byte {at}: not noticed"),
                    (Err(error), _) => {
                        assert!(error.to_string().contains(name), "{error}");
                        assert!(expected.is_none() || at < 8, "{name}, byte {at}: {error}");
                    }
                }
            }
            fs::write(&path, whole).expect("write");
        }
    }
}
