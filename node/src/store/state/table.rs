//! Packs the state's rows into pages of their database.
//!
//! All rows are in memory, and are read from here only at a start. So they need no keys of their own in sled, which
//! would cost far more than the rows themselves. The changes of rows form one stream, which is cut into pages. A change
//! may span pages. At a start the stream is replayed, so the newest change of each row wins.
//!
//! ```text
//! 05 number:u64    a page: CRC-32 of its key and of the rest, then the next bytes of the stream
//! 06               the last checkpoint: applied index:u64, number of pages:u64
//!
//! change           shared, rest, size (LEB128), the rest of the key, the value
//! ```
//!
//! A key begins with `shared` bytes of the key before it. `size` is 0 for a removal, and otherwise the value's length
//! plus 1. Fixed-size numbers are big-endian.
//!
//! Invariants:
//! - A page is written once. Only a new generation drops old changes; see `rewrite`.
//! - Pages are numbered from 0 without a gap, and each checkpoint counts them in the batch that adds its own. So a lost
//!   or damaged page fails the whole read, and never uncovers an older value.

#[cfg(feature = "fuzz")]
pub(crate) mod fuzz;

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fmt::Display;
use std::io;
use std::sync::Arc;

use super::db::{Changes, Db};

/// Key and value of a row.
pub type Row = (Arc<[u8]>, Arc<[u8]>);

/// Maximum key length in bytes, far above the length of any name.
pub(super) const KEY_BYTES_MAX: usize = 8 << 10;
const PAGES: u8 = 0x05;
const CHECKPOINT: &[u8] = &[0x06];
/// The bytes of the stream in a full page. With its checksum and sled's counter, it fills an allocator size class.
/// Larger pages cost memory, because sled's cache keeps at least 256 B-tree nodes of nine pages each.
const PAGE_BYTES: usize = (4 << 10) - 8 - 4;
/// sled splits a B-tree node that has more keys than this.
const NODE_KEYS_MAX: u64 = 16;
/// sled enforces the size of its cache only after 64 accesses to a shard. This many reads of each page reach that
/// number within one B-tree node. With a single read, the cache would keep 64 MiB.
const READS_OF_A_PAGE: usize = 8;

/// The end of a generation's stream of changes.
#[derive(Default)]
pub(super) struct Table {
    /// The number of pages that are written or staged.
    pages: u64,
    /// All pages below this number have a key in the database; see [`Table::stage`].
    prepared: u64,
    /// The bytes of the next pages. Each is freed as it is staged, so a checkpoint needs its memory only once.
    unstaged: Vec<Vec<u8>>,
    last_key: Vec<u8>,
}

impl Table {
    /// Reads the last checkpoint: its applied index, and its rows in key order. Keeps no replaced value in memory.
    pub(super) fn read(db: &impl Source) -> io::Result<(Self, u64, Vec<Row>)> {
        let (applied_index, pages) = match db.get(CHECKPOINT)?.as_deref().map(<[u8]>::as_chunks) {
            None => (0, 0),
            Some((&[index, pages], [])) => (u64::from_be_bytes(index), u64::from_be_bytes(pages)),
            Some(_) => return Err(db.damaged("the record of its last checkpoint is not 16 bytes")),
        };
        if db.get(&page_key(pages))?.is_some_and(|page| !page.is_empty()) {
            return Err(db.damaged(format_args!("page {pages} belongs to no checkpoint")));
        }
        let table = Self { pages, prepared: pages, ..Self::default() };
        let mut newest = Newest::default();
        table.replay(db, |key, value| {
            newest.change(key, value);
            Ok(())
        })?;
        Ok((table, applied_index, newest.into_rows()))
    }

    /// Calls `each` with the key and the value of every change in the pages, oldest first.
    pub(super) fn replay(
        &self,
        db: &impl Source,
        mut each: impl FnMut(&[u8], Option<&[u8]>) -> io::Result<()>,
    ) -> io::Result<()> {
        let (mut stream, mut key) = (Vec::new(), Vec::new());
        for number in 0..self.pages {
            read_page(db, number, &mut stream)?;
            let mut unread = stream.as_slice();
            while let Some(Change { shared, rest, value }) = Change::take(&mut unread) {
                // Without the limit, keys that extend each other would take memory quadratic in the stream's size.
                if shared > key.len() || shared + rest.len() > KEY_BYTES_MAX {
                    return Err(db.damaged(format_args!("page {number} has a malformed row")));
                }
                key.truncate(shared);
                key.extend_from_slice(rest);
                each(&key, value)?;
            }
            stream.drain(..stream.len() - unread.len());
        }
        if stream.is_empty() { Ok(()) } else { Err(db.damaged("its last row is incomplete")) }
    }

    /// Sets row `key` to `value`, or removes it if `None`. Keys in ascending order take the least space.
    pub(super) fn add(&mut self, key: &[u8], value: Option<&[u8]>) {
        let shared = key.iter().zip(&self.last_key).take_while(|(new, old)| new == old).count();
        let rest = &key[shared..];
        for number in [shared, rest.len(), value.map_or(0, |value| value.len() + 1)] {
            put_number(|byte| self.append(&[byte]), number);
        }
        self.append(rest);
        self.append(value.unwrap_or_default());
        self.last_key.truncate(shared);
        self.last_key.extend_from_slice(rest);
    }

    fn append(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            match self.unstaged.last_mut().filter(|page| page.len() < PAGE_BYTES) {
                Some(page) => {
                    let (fitting, rest) = bytes.split_at(bytes.len().min(PAGE_BYTES - page.len()));
                    page.extend_from_slice(fitting);
                    bytes = rest;
                }
                None => self.unstaged.push(Vec::with_capacity(PAGE_BYTES)),
            }
        }
    }

    /// Moves the added changes into pages. The caller must write `changes` to `db`.
    pub(super) fn stage(&mut self, db: &Db, changes: &mut Changes) -> io::Result<()> {
        for bytes in std::mem::take(&mut self.unstaged) {
            let key = page_key(self.pages);
            changes.put(key.to_vec(), &[&checksum(&key, &bytes), bytes.as_slice()].concat());
            self.pages += 1;
        }
        // sled writes a B-tree node anew when it splits, which would write each page three times. So the keys go in
        // first, with empty values, and their nodes split while they are small.
        while self.prepared < self.pages + NODE_KEYS_MAX {
            db.insert(&page_key(self.prepared), &[])?;
            self.prepared += 1;
        }
        Ok(())
    }

    /// Like [`Table::stage`], and ends a checkpoint. The caller must write `changes` as one batch.
    pub(super) fn stage_checkpoint(
        &mut self,
        db: &Db,
        changes: &mut Changes,
        applied_index: u64,
    ) -> io::Result<()> {
        self.stage(db, changes)?;
        let record = [applied_index, self.pages].map(u64::to_be_bytes);
        changes.put(CHECKPOINT.to_vec(), record.as_flattened());
        Ok(())
    }
}

/// Where pages are read from: a database, or the memory of a fuzz target.
pub(super) trait Source {
    fn get(&self, key: &[u8]) -> io::Result<Option<sled::IVec>>;
    fn damaged(&self, cause: impl Display) -> io::Error;
}

impl Source for Db {
    fn get(&self, key: &[u8]) -> io::Result<Option<sled::IVec>> {
        Db::get(self, key)
    }

    fn damaged(&self, cause: impl Display) -> io::Error {
        Db::damaged(self, cause)
    }
}

/// One change in the stream.
struct Change<'a> {
    shared: usize,
    rest: &'a [u8],
    value: Option<&'a [u8]>,
}

impl<'a> Change<'a> {
    /// Takes the first change from `stream`, unless its end is missing.
    fn take(stream: &mut &'a [u8]) -> Option<Self> {
        let mut unread = *stream;
        let mut number = || take_number(&mut unread);
        let (shared, rest, size) = (number()?, number()?, number()?);
        let rest = unread.split_off(..rest)?;
        let value = if size == 0 { None } else { Some(unread.split_off(..size - 1)?) };
        *stream = unread;
        Some(Self { shared, rest, value })
    }
}

/// The rows after some changes.
#[derive(Default)]
struct Newest {
    /// The rows in the order of their arrival, which leaves sorted runs. `None` is the place of a removed row.
    rows: Vec<Option<Row>>,
    places: HashMap<Arc<[u8]>, usize>,
}

impl Newest {
    fn change(&mut self, key: &[u8], value: Option<&[u8]>) {
        let Some(value) = value else {
            if let Some(place) = self.places.remove(key) {
                self.rows[place] = None;
            }
            return;
        };
        match self.places.entry(Arc::from(key)) {
            Entry::Occupied(entry) => {
                self.rows[*entry.get()] = Some((entry.key().clone(), Arc::from(value)));
            }
            Entry::Vacant(entry) => {
                self.rows.push(Some((entry.key().clone(), Arc::from(value))));
                entry.insert(self.rows.len() - 1);
            }
        }
    }

    fn into_rows(self) -> Vec<Row> {
        drop(self.places);
        #[expect(clippy::filter_map_identity, reason = "unlike `flatten`, it reuses the vector")]
        let mut rows: Vec<Row> = self.rows.into_iter().filter_map(|row| row).collect();
        rows.sort_by(|(one, _), (other, _)| one.cmp(other));
        rows
    }
}

/// Verifies a page, and appends its bytes to `stream`.
fn read_page(db: &impl Source, number: u64, stream: &mut Vec<u8>) -> io::Result<()> {
    let key = page_key(number);
    (1..READS_OF_A_PAGE).try_for_each(|_| db.get(&key).map(drop))?;
    match db.get(&key)?.as_deref().and_then(<[u8]>::split_first_chunk) {
        Some((sum, bytes)) if *sum == checksum(&key, bytes) => {
            stream.extend_from_slice(bytes);
            Ok(())
        }
        Some(_) => Err(db.damaged(format_args!("page {number} does not match its checksum"))),
        None => Err(db.damaged(format_args!("page {number} is missing"))),
    }
}

fn page_key(number: u64) -> [u8; 9] {
    let mut key = [PAGES; 9];
    key[1..].copy_from_slice(&number.to_be_bytes());
    key
}

fn checksum(key: &[u8], bytes: &[u8]) -> [u8; 4] {
    let mut crc = crc32fast::Hasher::new();
    crc.update(key);
    crc.update(bytes);
    crc.finalize().to_be_bytes()
}

fn put_number(mut put: impl FnMut(u8), mut number: usize) {
    while number >= 0x80 {
        put(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    put(number.to_le_bytes()[0]);
}

/// Takes a number of up to four bytes, which is enough for the longest value.
fn take_number(stream: &mut &[u8]) -> Option<usize> {
    let last = stream.iter().take(4).position(|byte| byte & 0x80 == 0)?;
    let bytes = stream.split_off(..=last)?;
    Some(bytes.iter().rev().fold(0, |number, byte| number << 7 | usize::from(byte & 0x7F)))
}

#[cfg(test)]
mod tests {
    use super::super::db::tests::made;
    use super::super::rows::VALUE_BYTES_MAX;
    use super::*;

    fn commit(db: &Db, table: &mut Table, applied_index: u64) {
        let mut changes = Changes::default();
        table.stage_checkpoint(db, &mut changes, applied_index).expect("stage");
        db.commit(changes).expect("commit");
    }

    fn row(key: &[u8], value: &[u8]) -> Row {
        (Arc::from(key), Arc::from(value))
    }

    // guarantee: old-data-opens
    #[test]
    fn the_bytes_of_format_4_stay() {
        let (_temp, db) = made();
        let mut table = Table::default();
        table.add(b"key", Some(&[7; 127]));
        table.add(b"keys", Some(b""));
        table.add(b"kez", None);
        commit(&db, &mut table, 9);
        let page =
            [b"\x13\xdb\x20\xc4\x00\x03\x80\x01key", &[7; 127][..], b"\x03\x01\x01s\x02\x01\x00z"];
        let found = |key: &[u8]| db.get(key).expect("get").expect("it exists").to_vec();
        assert_eq!(found(b"\x05\0\0\0\0\0\0\0\0"), page.concat());
        assert_eq!(found(b"\x06"), b"\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x01");
        let (_, applied_index, rows) = Table::read(&db).expect("read");
        assert_eq!((applied_index, rows), (9, vec![row(b"key", &[7; 127]), row(b"keys", b"")]));
    }

    // guarantee: state-in-sled
    #[test]
    fn the_newest_change_wins_wherever_a_page_ends() {
        let (_temp, db) = made();
        let sizes = (PAGE_BYTES - 12..=PAGE_BYTES).chain([0, 100_000]).map(Some);
        for key in [vec![1], vec![7; 8 << 10]] {
            for bytes in sizes.clone().chain([None, Some(1), None]) {
                let (mut table, index, _) = Table::read(&db).expect("read");
                let value = bytes.map(|bytes| vec![index.to_le_bytes()[0]; bytes]);
                table.add(&key, value.as_deref());
                table.add(b"", Some(&[8; 200]));
                commit(&db, &mut table, index + 1);
                let expected = [Some(row(b"", &[8; 200])), value.map(|value| row(&key, &value))];
                let (_, _, rows) = Table::read(&db).expect("read");
                assert!(rows.into_iter().eq(expected.into_iter().flatten()), "{bytes:?}");
            }
        }
        let mut longest = Vec::new();
        put_number(|byte| longest.push(byte), VALUE_BYTES_MAX + 1);
        assert_eq!(take_number(&mut longest.as_slice()), Some(VALUE_BYTES_MAX + 1));
    }

    #[test]
    fn a_key_cannot_grow_beyond_its_limit() {
        let (_temp, db) = made();
        let mut table = Table::default();
        for (bytes, is_read) in [(KEY_BYTES_MAX, true), (KEY_BYTES_MAX + 1, false)] {
            table.add(&vec![7; bytes], Some(b""));
            commit(&db, &mut table, 1);
            assert_eq!(Table::read(&db).is_ok(), is_read);
        }
    }

    /// sled may skip a damaged write, which leaves the key absent or with its earlier value.
    // guarantee: disk-faults-are-contained
    #[test]
    fn no_lost_or_damaged_page_uncovers_an_older_value() {
        let (_temp, db) = made();
        let (mut table, mut earlier) = (Table::default(), None);
        for (index, bytes) in (1..).zip([Some(1), Some(2 * PAGE_BYTES), Some(2), None]) {
            earlier = db.get(CHECKPOINT).expect("get");
            table.add(b"key", bytes.map(|bytes| vec![7; bytes]).as_deref());
            commit(&db, &mut table, index);
        }
        let stored = |key: &[u8]| db.get(key).expect("get").expect("it exists").to_vec();
        let assert_refused = |key: &[u8], damaged: Option<&[u8]>| {
            let whole = stored(key);
            damaged.map_or_else(|| db.remove(key), |bytes| db.insert(key, bytes)).expect("damage");
            let error = Table::read(&db).err().expect("refused");
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{error}");
            db.insert(key, &whole).expect("mend");
        };
        for number in 0..table.pages {
            let (key, other) = (page_key(number), stored(&page_key((number + 1) % table.pages)));
            let mut flipped = stored(&key);
            flipped[4] ^= 1;
            for damaged in [None, Some(&[][..]), Some(&flipped), Some(&other)] {
                assert_refused(&key, damaged);
            }
        }
        let within_a_row = [2_u64, 2].map(u64::to_be_bytes).concat();
        for damaged in [None, earlier.as_deref(), Some(&within_a_row), Some(&[0; 17])] {
            assert_refused(CHECKPOINT, damaged);
        }
        assert_eq!(Table::read(&db).expect("read").2, []);
    }

    /// sled puts large B-tree nodes into separate files that it never syncs, so a power cut would lose those nodes.
    #[test]
    fn sled_writes_each_page_once_and_none_into_a_file() {
        let (temp, db) = made();
        let (mut table, mut bytes) = (Table::default(), 0);
        for (index, size) in (1..).zip([100, 5_000, 60_000, 1 << 20, 300_000].repeat(12)) {
            table.add(b"key", Some(&vec![7; size]));
            commit(&db, &mut table, index);
            bytes += size as u64;
        }
        let used = db.disk_bytes().expect("a size");
        assert!(used < bytes + bytes / 8, "{used} for {bytes}");
        assert_eq!(std::fs::read_dir(temp.path().join("db/blobs")).expect("list").count(), 0);
    }
}
