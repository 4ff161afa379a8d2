//! Stores the state's rows in their database.
//!
//! ```text
//! 01 key              the value of a row
//! 02 hash part:u16    a large row in parts: length of the key (u32), key, value; the hash is BLAKE3 of the key
//! ```
//!
//! If a B-tree node exceeds a quarter of a segment, sled writes it to a file that it never syncs. A node can hold up to
//! 20 rows or 320 keys. To keep nodes small enough, a row with a long key or a large value is split into parts.
//!
//! All rows are also in memory. They are read from here only at startup, when the digest is checked.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use super::db::{Changes, Db};

/// Key and value of a row.
pub type Row = (Arc<[u8]>, Arc<[u8]>);

const WHOLE: u8 = 0x01;
const PARTS: u8 = 0x02;
/// Maximum key length of a row that is not split into parts.
const KEY_BYTES_MAX: usize = 1 << 10;
/// Maximum size of a value that is not split, and also the size of a part. Larger parts cost memory, because sled's
/// cache keeps at least 256 nodes. Smaller parts cost CPU time.
const PART_BYTES: usize = (4 << 10) - 8;

/// Remembers which rows are split into parts, so that a write can remove old parts without reading the database.
#[derive(Default)]
pub(super) struct Table {
    /// Maps the key of each split row to its number of parts.
    parts: HashMap<Arc<[u8]>, u16>,
}

impl Table {
    /// Calls `each` with every row. The split rows come last.
    pub(super) fn read(db: &Db, mut each: impl FnMut(Row) -> io::Result<()>) -> io::Result<Self> {
        for row in db.range(&[WHOLE], &[PARTS]) {
            let (key, value) = row?;
            each((Arc::from(&key[1..]), Arc::from(&*value)))?;
        }
        let mut table = Self::default();
        let mut rows = db.range(&[PARTS], &[PARTS + 1]).peekable();
        while let Some(first) = rows.next() {
            let (mut joined, mut parts) = (first?.1.to_vec(), 1);
            while let Some(part) =
                rows.next_if(|row| !row.as_ref().is_ok_and(|(key, _)| key.ends_with(&[0, 0])))
            {
                joined.extend_from_slice(&part?.1);
                parts += 1;
            }
            let (key, value) = joined
                .split_first_chunk()
                .and_then(|(length, rest)| {
                    rest.split_at_checked(u32::from_le_bytes(*length) as usize)
                })
                .ok_or_else(|| db.damaged("a part of a row is missing"))?;
            let key: Arc<[u8]> = Arc::from(key);
            table.parts.insert(key.clone(), parts);
            each((key, Arc::from(value)))?;
        }
        Ok(table)
    }

    /// Estimates the bytes in the stored parts of row `key`. Removing them costs as much as writing them, because sled
    /// rewrites their B-tree nodes.
    pub(super) fn parts_bytes(&self, key: &[u8]) -> usize {
        self.parts.get(key).map_or(0, |parts| usize::from(*parts) * PART_BYTES)
    }

    /// An upper limit for [`Table::stored_bytes`] that needs no read.
    pub(super) fn stored_bytes_max(&self, key: &[u8]) -> usize {
        self.parts_bytes(key).max(PART_BYTES)
    }

    /// The size of the value that `db` has for row `key`.
    pub(super) fn stored_bytes(&self, db: &Db, key: &[u8]) -> io::Result<usize> {
        match self.parts_bytes(key) {
            0 => Ok(db.get(&[&[WHOLE], key].concat())?.map_or(0, |value| value.len())),
            bytes => Ok(bytes),
        }
    }

    /// Adds to `changes` the writes that set row `key` to `value`, or remove it if `None`. The caller must apply them.
    pub(super) fn stage(&mut self, changes: &mut Changes, key: &[u8], value: Option<&[u8]>) {
        let had = if self.parts.is_empty() { 0 } else { self.parts.remove(key).unwrap_or(0) };
        let whole_key = || [&[WHOLE], key].concat();
        let mut has = 0;
        match value {
            Some(value) if key.len() > KEY_BYTES_MAX || value.len() > PART_BYTES => {
                let length = u32::try_from(key.len()).expect("the store limits keys");
                for part in [&length.to_le_bytes(), key, value].concat().chunks(PART_BYTES) {
                    changes.put(part_key(key, has), part);
                    has += 1;
                }
                self.parts.insert(Arc::from(key), has);
                if had == 0 {
                    changes.remove(whole_key());
                }
            }
            Some(value) => changes.put(whole_key(), value),
            None => changes.remove(whole_key()),
        }
        (has..had).for_each(|part| changes.remove(part_key(key, part)));
    }
}

fn part_key(key: &[u8], part: u16) -> Vec<u8> {
    [&[PARTS][..], blake3::hash(key).as_bytes(), &part.to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::super::db::tests::made;
    use super::*;

    // N13
    #[test]
    fn a_row_changes_between_all_critical_sizes_and_leaves_nothing() {
        let (_temp, db) = made();
        let sizes = [0, PART_BYTES, PART_BYTES + 1, 1 << 20, 2 * PART_BYTES, 1].map(Some);
        for key in [vec![], vec![7; KEY_BYTES_MAX], vec![7; KEY_BYTES_MAX + 1], vec![7; 8 << 10]] {
            for bytes in sizes.into_iter().chain([None, Some(PART_BYTES + 1), None]) {
                let mut table = Table::read(&db, |_| Ok(())).expect("read");
                let (value, mut changes) = (bytes.map(|bytes| vec![9; bytes]), Changes::default());
                table.stage(&mut changes, &key, value.as_deref());
                db.commit(changes).expect("commit");
                let mut found = Vec::new();
                let each = |(key, value): Row| {
                    found.push((key.to_vec(), value.to_vec()));
                    Ok(())
                };
                Table::read(&db, each).expect("read");
                assert!(
                    found == Vec::from_iter(value.map(|value| (key.clone(), value))),
                    "{bytes:?}"
                );
            }
        }
    }

    /// sled puts large B-tree nodes into separate files that it never syncs, so a power cut would lose those nodes.
    #[test]
    fn the_largest_rows_make_no_node_that_sled_puts_into_a_file() {
        let (temp, db) = made();
        let mut table = Table::default();
        for number in 0..6_000_u32 {
            // Neighbouring keys differ only at the end, so that sled's index must store the whole keys.
            let mut key = vec![(number % 3) as u8; KEY_BYTES_MAX - 4];
            key.extend(number.to_be_bytes());
            let mut changes = Changes::default();
            table.stage(&mut changes, &key, Some(&[1; PART_BYTES]));
            db.write(changes).expect("write");
        }
        db.sync().expect("sync");
        assert_eq!(std::fs::read_dir(temp.path().join("db/blobs")).expect("list").count(), 0);
    }
}
