//! Reads the rows of a state as release 0.1.0 stored them: in a sled database, plus a file with the last checkpoint.
//!
//! ```text
//! 00 applied                        the index of the last entry whose changes are included
//! 01 key                            the head of a row's value (see `rows`)
//! 02 len:u16 key part:u16           the parts of a large value, from part 1 on
//! ```
//!
//! That file is named `redo`. It has `"hfredo" version:u16 crc:u32 applied:u64 bytes:u64`, then changes as in
//! `row_files`. After a crash, the database may hold only half of a checkpoint. An intact `redo` holds all of it.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use super::Old;
use super::keyed_rows::applied_index;
use crate::store::state::db::{Db, Sizes};
use crate::store::state::rows::{Head, ReadError};
use crate::store::{Fault, StoreError};

const SIZES: Sizes = Sizes { segment: 8 << 20, cache: 4 << 20 };
const HEADS: u8 = 0x01;
const PARTS: u8 = 0x02;
const REDO: &str = "redo";
const REDO_MAGIC: [u8; 8] = *b"hfredo\x00\x02";
/// Size of the redo file's header: the magic, the CRC-32 of the rest, the applied index, and the length of the changes.
const REDO_HEAD_BYTES: usize = 8 + 4 + 8 + 8;

/// Whether the directory of a state has a sled database of rows.
pub(super) fn are_in(path: &Path) -> bool {
    path.join("db").exists()
}

/// Reads the last complete checkpoint.
pub(super) fn read(path: &Path, fault: Fault) -> Result<Old, StoreError> {
    let (db, redo) = (Db::open(path, SIZES, fault)?, path.join(REDO));
    let applied_index = applied_index(&db).map_err(StoreError::read(path))?;
    let mut old = Old { applied_index, ..Old::default() };
    let last = read_redo(&redo).map_err(StoreError::read(&redo))?;
    if let Some((index, changes)) = last.filter(|(index, _)| *index >= applied_index) {
        old.applied_index = index;
        old.add(&changes).map_err(StoreError::read(&redo))?;
    }
    for row in db.range(&[HEADS], &[HEADS + 1]) {
        let (key, head) = row.map_err(StoreError::read(path))?;
        // If the redo file has this row, skip the database's copy, which may be half replaced and thus unreadable.
        if !old.rows.contains_key(&key[1..]) {
            let value = join(&db, &key[1..], &head).map_err(|error| error.at(path))?;
            old.rows.insert(Arc::from(&key[1..]), Some(value));
        }
    }
    Ok(old)
}

fn join(db: &Db, key: &[u8], head: &[u8]) -> Result<Arc<[u8]>, ReadError> {
    let part = |part| -> Result<_, ReadError> { Ok(db.get(&part_key(key, part))?) };
    Ok(Head::parse(head)?.join(part)?.into())
}

fn part_key(key: &[u8], part: u16) -> Vec<u8> {
    let length = u16::try_from(key.len()).expect("it was checked when it was written");
    [&[PARTS], &length.to_be_bytes()[..], key, &part.to_be_bytes()].concat()
}

/// Reads the applied index and the changes from the redo file; `None` unless the file is intact.
fn read_redo(path: &Path) -> io::Result<Option<(u64, Vec<u8>)>> {
    let mut bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    let Some(head) = bytes.first_chunk::<REDO_HEAD_BYTES>() else { return Ok(None) };
    let (crc, applied_index, length) = (&head[8..12], number(&head[12..20]), number(&head[20..]));
    let length = usize::try_from(length).map_err(io::Error::other)?;
    if head[..8] != REDO_MAGIC || length > bytes.len() - REDO_HEAD_BYTES {
        return Ok(None);
    }
    if crc32fast::hash(&bytes[12..REDO_HEAD_BYTES + length]).to_le_bytes() != *crc {
        return Ok(None);
    }
    bytes.truncate(REDO_HEAD_BYTES + length);
    bytes.drain(..REDO_HEAD_BYTES);
    Ok(Some((applied_index, bytes)))
}

fn number(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::super::row_files::tests::change;
    use super::*;
    use crate::store::state::db::tests::fault;
    use crate::store::state::rows;

    type Rows<'a> = &'a [(u8, Option<Vec<u8>>)];

    /// Writes rows as release 0.1.0 did.
    fn put(db: &Db, rows: Rows<'_>) {
        for (key, value) in rows {
            let head = [HEADS, *key];
            for part in db.range(&part_key(&[*key], 0), &part_key(&[*key], u16::MAX)) {
                db.remove(&part.expect("read").0).expect("remove");
            }
            let Some(value) = value else {
                db.remove(&head).expect("remove");
                continue;
            };
            let cut = rows::cut(value);
            for (number, part) in (1..).zip(cut.parts) {
                db.insert(&part_key(&[*key], number), part).expect("insert");
            }
            db.insert(&head, &cut.head).expect("insert");
        }
    }

    /// A redo file with one checkpoint, in the format of release 0.1.0.
    fn redo(applied_index: u64, rows: Rows<'_>) -> Vec<u8> {
        let rows = rows.iter().flat_map(|(key, value)| change(0, &[*key], value.as_deref()));
        let changes: Vec<u8> = rows.chain(change(1, &[7; 32], Some(b"a body"))).collect();
        let length = changes.len() as u64;
        let rest = [&applied_index.to_le_bytes()[..], &length.to_le_bytes(), &changes].concat();
        [&REDO_MAGIC[..], &crc32fast::hash(&rest).to_le_bytes(), &rest].concat()
    }

    fn assert_read(path: &Path, expected: Rows<'_>, applied_index: u64, bodies: usize) {
        let old = read(path, fault()).expect("read");
        assert_eq!((old.applied_index, old.bodies.len()), (applied_index, bodies));
        let found = old.rows.iter().map(|(key, value)| (key[0], value.as_deref().map(Vec::from)));
        assert!(found.eq(expected.iter().cloned()));
    }

    #[test]
    fn a_checkpoint_that_was_interrupted_anywhere_is_read_as_a_whole() {
        const LARGE: usize = 3 * rows::ROW_BYTES_MAX;
        let first = [(0, Some(vec![1; LARGE])), (1, Some(vec![1; 9])), (2, Some(vec![1; 200_000]))];
        let next = [(0, Some(vec![2; 5])), (1, None), (2, Some(vec![2; LARGE])), (3, Some(vec![]))];
        for changed in 0..=next.len() {
            let temp = tempfile::tempdir().expect("a directory");
            let path = temp.path().join("state-1");
            let db = Db::create(&path, SIZES, fault()).expect("create");
            put(&db, &first);
            db.insert(b"\x00applied", &7_u64.to_be_bytes()).expect("insert");
            drop(db);
            let file = redo(8, &next);
            // A torn redo file means that nothing of the next checkpoint reached the database.
            fs::write(path.join(REDO), &file[..file.len() - 1]).expect("write");
            assert_read(&path, &first, 7, 0);
            fs::write(path.join(REDO), &file).expect("write");
            let db = Db::open(&path, SIZES, fault()).expect("open");
            put(&db, &next[..changed]);
            // The simulated crash also leaves row 2 with only one of its parts rewritten.
            db.insert(&part_key(&[2], 1), b"new").expect("insert");
            drop(db);
            assert_read(&path, &next, 8, 1);
        }
    }
}
