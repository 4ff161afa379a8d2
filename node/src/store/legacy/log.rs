//! Migrates the log of the first release (0.1.0), a sled database in `log/`.
//!
//! ```text
//! 00 name                 vote, committed, purged
//! 01 index:u64 part:u16   an entry; part 0 is its head (see `rows`)
//!                         or, if it is in a file: 02 crc:u32 length:u64 number:u64
//! large/<index>-<number>  a large entry (see `large`); both numbers in hex
//! ```

use std::ops::Range;
use std::path::PathBuf;

use bytes::Bytes;

use super::pages;
use crate::store::log::{Kind, Record, Tip};
use crate::store::state::db::{Db, Sizes};
use crate::store::state::files::Files;
use crate::store::state::rows::{self, Head, ReadError, RowError};
use crate::store::{DataDir, StoreError};

const SIZES: Sizes = Sizes { segment: 2 << 20, cache: 2 << 20 };
const ENTRIES: u8 = 0x01;
const VOTE: &[u8] = b"\x00vote";
const COMMITTED: &[u8] = b"\x00committed";
const PURGED: &[u8] = b"\x00purged";
/// How many bytes are copied per batch.
const BATCH_BYTES: usize = 1 << 20;

/// Durably copies the old log of `dir` to a new log.
///
/// `applied_index` is the last entry applied to the state on disk. If the log ends before it, the log has lost entries.
pub(super) fn take_over(dir: &DataDir, applied_index: u64) -> Result<(), StoreError> {
    let path = &dir.log_path();
    let old = OldLog::open(dir)?;
    let purged = old.purged()?;
    let from = purged.as_ref().map_or(0, |(index, _)| index + 1);
    let log = old.range(from)?;
    if purged.is_some() && log.start != from {
        return Err(old.incomplete(&format!("log entry {from} is missing")));
    }
    // After a crash, a state that came from a snapshot may be ahead of the log. That does not mean that entries were
    // lost.
    let came_in_snapshot = dir.layout().generation > 1;
    if applied_index >= log.end.max(1) && !came_in_snapshot {
        let end = log.end;
        return Err(old.incomplete(&format!(
            "it ends before entry {end}, and the state has entry {applied_index}"
        )));
    }
    tracing::info!(entries = log.end - log.start, "taking over the log of the previous release");
    let mut tip = Tip::create(path, dir.fault().clone())?;
    let marks = [(Kind::Vote, old.meta(VOTE)?), (Kind::Committed, old.meta(COMMITTED)?)];
    let marks = marks.into_iter().filter_map(|(kind, mark)| Some((kind, 0, mark?)));
    let marks = marks.chain(purged.map(|(index, mark)| (Kind::Purged, index, mark)));
    let mut batch: Vec<Record> =
        marks.map(|(kind, index, mark)| Record { kind, index, payload: mark.into() }).collect();
    let mut bytes = 0;
    let written = StoreError::io("write", path);
    let mut write = |batch: &mut Vec<Record>| tip.write(&std::mem::take(batch));
    for index in log {
        let payload = old.entry(index)?;
        bytes += payload.len();
        batch.push(Record { kind: Kind::Entry, index, payload });
        if bytes >= BATCH_BYTES {
            write(&mut batch).map_err(StoreError::io("write", path))?;
            bytes = 0;
        }
    }
    write(&mut batch).and_then(|()| tip.sync()).map_err(written)
}

struct OldLog {
    db: Db,
    files: Files,
    path: PathBuf,
}

impl OldLog {
    fn open(dir: &DataDir) -> Result<Self, StoreError> {
        let (path, fault) = (dir.old_log_path(), dir.fault().clone());
        StoreError::require_dir(&path)?;
        let file = path.join("db");
        pages::check(&file, SIZES.segment)?;
        let db = Db::open(&path, SIZES, fault.clone())?;
        let files = Files::open(&path, fault)?;
        Ok(Self { db, files, path })
    }

    fn meta(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let row = self.db.get(key).map_err(StoreError::read(&self.path))?;
        let Some(row) = row else { return Ok(None) };
        let value = Head::parse(&row).and_then(|head| head.join(|_| Ok(None)));
        value.map(Some).map_err(|error| error.at(&self.path))
    }

    /// Reads the index of the last purged entry, and that entry's encoded Raft log id.
    fn purged(&self) -> Result<Option<(u64, Vec<u8>)>, StoreError> {
        let Some(mark) = self.meta(PURGED)? else { return Ok(None) };
        let (index, position) =
            mark.split_first_chunk::<8>().ok_or_else(|| StoreError::Corrupt {
                path: self.path.clone(),
                cause: "the purge mark is too short".to_owned(),
            })?;
        Ok(Some((u64::from_be_bytes(*index), position.to_vec())))
    }

    /// Returns the index range of the log's entries, starting at `from`. Each entry is stored as one head row, plus
    /// rows for its further parts. If the head row is missing, a crash interrupted the write of that entry.
    fn range(&self, from: u64) -> Result<Range<u64>, StoreError> {
        let rows = self.db.range(&entry_key(from, 0), &[ENTRIES + 1]);
        let mut heads = rows.filter_map(|row| match row {
            Ok((key, _)) => match entry_of(&key) {
                Some((index, 0)) => Some(Ok(index)),
                Some(_) | None => None,
            },
            Err(error) => Some(Err(StoreError::read(&self.path)(error))),
        });
        let Some(first) = heads.next().transpose()? else { return Ok(from..from) };
        let last = heads.next_back().transpose()?.unwrap_or(first);
        Ok(first..last + 1)
    }

    fn entry(&self, index: u64) -> Result<Bytes, StoreError> {
        match self.read(index) {
            Ok(Some(entry)) => Ok(entry),
            Ok(None) => Err(self.incomplete(&format!("log entry {index} is missing"))),
            Err(error) => Err(error.at(&self.path)),
        }
    }

    fn read(&self, index: u64) -> Result<Option<Bytes>, ReadError> {
        let Some(row) = self.db.get(&entry_key(index, 0))? else { return Ok(None) };
        let value = if let Some(head) = InFile::parse(&row) {
            let value = self.files.read(&format!("{index:016x}-{:016x}", head.number))?;
            let value = value.ok_or(RowError::NoFile(head.number))?;
            rows::check(&value, usize::try_from(head.bytes).unwrap_or(usize::MAX), head.crc)?;
            value
        } else {
            let part = |part| -> Result<_, ReadError> { Ok(self.db.get(&entry_key(index, part))?) };
            Head::parse(&row)?.join(part)?
        };
        Ok(Some(value.into()))
    }

    fn incomplete(&self, cause: &str) -> StoreError {
        StoreError::DamagedOrTorn { path: self.path.clone(), cause: cause.to_owned() }
    }
}

fn entry_key(index: u64, part: u16) -> [u8; 11] {
    let mut key = [ENTRIES; 11];
    key[1..9].copy_from_slice(&index.to_be_bytes());
    key[9..].copy_from_slice(&part.to_be_bytes());
    key
}

fn entry_of(key: &[u8]) -> Option<(u64, u16)> {
    let (index, part) = key.strip_prefix(&[ENTRIES])?.split_first_chunk::<8>()?;
    Some((u64::from_be_bytes(*index), u16::from_be_bytes(part.try_into().ok()?)))
}

/// The database row that points to a large entry stored in a separate file.
struct InFile {
    crc: u32,
    bytes: u64,
    number: u64,
}

impl InFile {
    /// The first byte of an `InFile` row. A row that holds the entry itself starts with the entry's format version.
    const VERSION: u8 = 2;
    const BYTES: usize = 1 + 4 + 8 + 8;

    fn parse(row: &[u8]) -> Option<Self> {
        let row: &[u8; Self::BYTES] = row.try_into().ok()?;
        let (version, row) = row.split_first()?;
        let (crc, row) = row.split_first_chunk::<4>()?;
        let (bytes, number) = row.split_first_chunk::<8>()?;
        let (crc, bytes) = (u32::from_le_bytes(*crc), u64::from_le_bytes(*bytes));
        let number = u64::from_le_bytes(number.try_into().ok()?);
        (*version == Self::VERSION).then_some(Self { crc, bytes, number })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;
    use std::sync::Arc;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::store::LogStore;
    use crate::store::dir::layout::{Layout, LogFormat};
    use crate::store::state::rows::LARGE_BYTES;
    use crate::store::tier::by_tier;

    fn open(path: &Path) -> DataDir {
        DataDir::open(path, Arc::new(|fault| panic!("{fault}"))).expect("open")
    }

    fn entry(index: u64) -> Bytes {
        let bytes = if index % 50 == 7 { 40_000 } else { 300 };
        vec![u8::try_from(index % 251).expect("small"); bytes].into()
    }

    fn put(db: &Db, index: u64, entry: &[u8]) {
        let cut = rows::cut(entry);
        for (part, row) in (1..).zip(cut.parts) {
            db.insert(&entry_key(index, part), row).expect("insert");
        }
        db.insert(&entry_key(index, 0), &cut.head).expect("insert");
    }

    /// Creates a log in the first release's format, purged up to entry 99 and ending with entry 999.
    fn make(path: &Path) {
        let dir = open(path);
        let db = Db::create(&dir.old_log_path(), SIZES, dir.fault().clone()).expect("create");
        for index in 0..1000 {
            put(&db, index, &entry(index));
        }
        let mark = [&99_u64.to_be_bytes()[..], b"position 99"].concat();
        for (key, value) in [(VOTE, &b"term 3"[..]), (COMMITTED, b"position 9"), (PURGED, &mark)] {
            db.insert(key, &rows::cut(value).head).expect("insert");
        }
        (0..100).for_each(|index| db.remove(&entry_key(index, 0)).expect("remove"));
        // Simulate a crash while entry 1000 was being written: one of its parts exists, but its head row does not.
        db.insert(&entry_key(1000, 1), b"a part").expect("insert");
        db.sync().expect("sync");
        let layout = Layout { log: LogFormat::Sled, generation: 0, format: 1 };
        dir.set_layout(|present| *present = layout).expect("write");
    }

    fn assert_whole(path: &Path) {
        let dir = open(path);
        let (log, start) = LogStore::open(&dir).expect("open");
        assert_eq!(
            (start.vote.as_deref(), start.committed.as_deref()),
            (Some(&b"term 3"[..]), Some(&b"position 9"[..]))
        );
        assert_eq!(
            (start.purged_index, start.purged.as_deref()),
            (Some(99), Some(&b"position 99"[..]))
        );
        assert_eq!(start.last_entry, Some(entry(999)));
        let found = log.read(0..u64::MAX, u64::MAX).expect("read");
        assert!(found == (100..1000).map(|index| (index, entry(index))).collect::<Vec<_>>());
        assert!(!dir.old_log_path().exists());
    }

    // guarantee: old-data-opens
    #[test]
    fn a_log_of_the_first_release_is_taken_over_whatever_crash_comes_between() {
        let temp = tempfile::tempdir().expect("a directory");
        make(temp.path());
        // Simulate a crash during migration: the new log is half written, and the file CURRENT does not name it yet.
        drop(
            Tip::create(&temp.path().join("raft-log"), open(temp.path()).fault().clone())
                .expect("create"),
        );
        assert_whole(temp.path());
        // Simulate a crash after the migration, but before the old log was removed.
        fs::create_dir(temp.path().join("log")).expect("create");
        assert_whole(temp.path());
    }

    #[test]
    fn a_large_entry_in_a_file_of_its_own_is_taken_over() {
        let temp = tempfile::tempdir().expect("a directory");
        make(temp.path());
        let large = vec![7; LARGE_BYTES + 1];
        {
            let dir = open(temp.path());
            let old = OldLog::open(&dir).expect("open");
            let mut head = vec![InFile::VERSION];
            head.extend_from_slice(&crc32fast::hash(&large).to_le_bytes());
            head.extend_from_slice(&(large.len() as u64).to_le_bytes());
            head.extend_from_slice(&5_u64.to_le_bytes());
            old.db.insert(&entry_key(1000, 0), &head).expect("insert");
            old.files.write(&format!("{:016x}-{:016x}", 1000, 5), &large).expect("write");
        }
        let (_log, start) = LogStore::open(&open(temp.path())).expect("open");
        assert!(start.last_entry.is_some_and(|entry| entry == large));
    }

    #[test]
    fn a_log_that_ends_before_the_state_is_refused_and_stays() {
        let temp = tempfile::tempdir().expect("a directory");
        make(temp.path());
        let error = take_over(&open(temp.path()), 1000).expect_err("refused");
        assert_eq!(error.code(), "store-damaged");
        assert!(error.to_string().contains("ends before entry 1000"), "{error}");
        assert_whole(temp.path());
    }

    // sled silently truncates a damaged log, so the migration must detect the damage itself.
    #[test]
    fn a_damaged_log_is_taken_over_whole_or_refused() {
        let temp = tempfile::tempdir().expect("a directory");
        make(temp.path());
        let file = temp.path().join("log/db");
        let whole = fs::read(&file).expect("read");
        let used = whole.iter().rposition(|byte| *byte != 0).expect("it is used");
        let mut random = StdRng::seed_from_u64(7);
        let (tries, mut refused) = (by_tier(100, 8), 0);
        for _ in 0..tries {
            let mut damaged = whole.clone();
            let at = random.random_range(0..=used);
            damaged[at] ^= 1 << random.random_range(0..8);
            fs::write(&file, damaged).expect("write");
            let is_refused = pages::check(&file, SIZES.segment).is_err();
            refused += u32::from(is_refused);
            if is_refused && refused == 1 {
                let error = LogStore::open(&open(temp.path())).err().expect("refused");
                assert!(error.to_string().contains("log/db is damaged"), "{error}");
            }
        }
        assert!(refused >= tries - 1, "{refused} of {tries} were refused");
        fs::write(&file, whole).expect("write");
        assert_whole(temp.path());
    }
}
