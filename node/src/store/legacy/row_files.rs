//! Reads the rows of a state in the format of release 0.2.0. The file `base` holds one checkpoint with all rows,
//! and the file `changes` holds the later checkpoints.
//!
//! ```text
//! "hfrows" version:u16, then records: crc:u32 bytes:u32 applied:u64, changes
//! change: kind:u8 key:u32 value:u32 (ffffffff: removed), key, value
//! ```
//!
//! Only the last record of a checkpoint has the applied index. Anything after the last complete checkpoint is torn or
//! damaged, and is ignored. The caller checks whether the log continues from that checkpoint.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;
use std::sync::Arc;

use super::Old;
use crate::store::StoreError;

const START: [u8; 8] = *b"hfrows\x00\x01";
/// The size of a record's header: a CRC-32 of the remaining record, the length of the changes, and the applied index.
const HEAD_BYTES: usize = 4 + 4 + 8;
/// Marker in the applied index field, meaning that the checkpoint continues in the next record.
const GOES_ON: u64 = u64::MAX;
const REMOVED: u32 = u32::MAX;
const ROW: u8 = 0;
const BODY: u8 = 1;
/// The highest valid tag of a change. Tags above `BODY` mark an object body as removable or as stored in a file. The
/// reader skips those changes, because the rows contain the same information.
const KIND_MAX: u8 = 3;

/// Whether the state directory `path` stores its rows in the files `base` and `changes`.
pub(super) fn are_in(path: &Path) -> bool {
    path.join("base").exists()
}

/// Reads the last complete checkpoint.
pub(super) fn read(path: &Path) -> Result<Old, StoreError> {
    let (Some(mut old), true) = read_file(&path.join("base"))? else {
        let cause = "not all of it can be read".to_owned();
        return Err(StoreError::Corrupt { path: path.join("base"), cause });
    };
    // After a crash, `changes` may begin before `base`. If also damaged, it may end before `base`, and is then ignored.
    if let (Some(mut newer), _) = read_file(&path.join("changes"))?
        && newer.applied_index >= old.applied_index
    {
        old.rows.append(&mut newer.rows);
        old = Old { rows: old.rows, ..newer };
    }
    Ok(old)
}

/// Merges the complete checkpoints in a file, if any. Also returns whether the file ends right after those checkpoints.
fn read_file(path: &Path) -> Result<(Option<Old>, bool), StoreError> {
    if !path.try_exists().map_err(StoreError::io("read", path))? {
        return Err(StoreError::Missing { path: path.to_owned() });
    }
    let read = || {
        let file = File::open(path)?;
        let length = file.metadata()?.len();
        let (mut reader, mut start) = (BufReader::new(file).take(length), [0; START.len()]);
        if length < START.len() as u64 || reader.read_exact(&mut start).map(|()| start)? != START {
            return Err(unknown("it does not begin as a file of checkpoints does"));
        }
        let (mut sum, mut next, mut is_whole) = (None::<Old>, Old::default(), true);
        while let Some((applied_index, changes)) = read_record(&mut reader)? {
            next.add(&changes)?;
            is_whole = applied_index != GOES_ON && reader.limit() == 0;
            if applied_index != GOES_ON {
                let Old { rows: changed, bodies, .. } = std::mem::take(&mut next);
                let mut rows = sum.map(|sum| sum.rows).unwrap_or_default();
                rows.extend(changed);
                sum = Some(Old { rows, applied_index, bodies });
            }
        }
        Ok((sum, is_whole))
    };
    read().map_err(StoreError::read(path))
}

/// The applied index and the changes of the next record; `None` if the record is incomplete.
fn read_record(reader: &mut io::Take<impl Read>) -> io::Result<Option<(u64, Vec<u8>)>> {
    if reader.limit() < HEAD_BYTES as u64 {
        return Ok(None);
    }
    let mut head = [0; HEAD_BYTES];
    reader.read_exact(&mut head)?;
    let [c0, c1, c2, c3, b0, b1, b2, b3, applied_index @ ..] = head;
    let bytes = u32::from_le_bytes([b0, b1, b2, b3]);
    if u64::from(bytes) > reader.limit() {
        return Ok(None);
    }
    let mut changes = vec![0; bytes as usize];
    reader.read_exact(&mut changes)?;
    let mut crc = crc32fast::Hasher::new();
    crc.update(&head[4..]);
    crc.update(&changes);
    let is_whole = crc.finalize() == u32::from_le_bytes([c0, c1, c2, c3]);
    Ok(is_whole.then(|| (u64::from_le_bytes(applied_index), changes)))
}

impl Old {
    /// Decodes `changes` and applies them to this state. The caller has verified their checksum.
    pub(super) fn add(&mut self, mut changes: &[u8]) -> io::Result<()> {
        while !changes.is_empty() {
            changes = self
                .add_first(changes)
                .ok_or_else(|| unknown("a checkpoint has an unknown change"))?;
        }
        Ok(())
    }

    /// Applies the first change in `changes`, and returns the remaining bytes; `None` if the change is malformed.
    fn add_first<'a>(&mut self, changes: &'a [u8]) -> Option<&'a [u8]> {
        let (&[kind, k0, k1, k2, k3, v0, v1, v2, v3], rest) = changes.split_first_chunk()?;
        let (key, rest) = rest.split_at_checked(u32::from_le_bytes([k0, k1, k2, k3]) as usize)?;
        let (value, rest) = match u32::from_le_bytes([v0, v1, v2, v3]) {
            REMOVED => (None, rest),
            bytes => {
                rest.split_at_checked(bytes as usize).map(|(value, rest)| (Some(value), rest))?
            }
        };
        match (kind, value.map(Arc::from)) {
            (ROW, value) => drop(self.rows.insert(Arc::from(key), value)),
            (BODY, Some(bytes)) => drop(self.bodies.insert(key.try_into().ok()?, bytes)),
            (kind, _) => return (kind <= KIND_MAX).then_some(rest),
        }
        Some(rest)
    }
}

fn unknown(cause: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Encodes a change the way both older releases did.
    pub(in super::super) fn change(kind: u8, key: &[u8], value: Option<&[u8]>) -> Vec<u8> {
        let length = |bytes: &[u8]| u32::try_from(bytes.len()).expect("small");
        let lengths = [length(key), value.map_or(REMOVED, length)].map(u32::to_le_bytes);
        [&[kind], lengths.as_flattened(), key, value.unwrap_or_default()].concat()
    }

    fn record(applied_index: u64, changes: &[Vec<u8>]) -> Vec<u8> {
        let changes = changes.concat();
        let bytes = u32::try_from(changes.len()).expect("small").to_le_bytes();
        let rest = [&bytes[..], &applied_index.to_le_bytes(), &changes].concat();
        [&crc32fast::hash(&rest).to_le_bytes()[..], &rest].concat()
    }

    /// Writes both files and reads them back. Returns the applied index, the values in key order, and the body count.
    fn found(base: &[u8], changes: &[u8]) -> Result<(u64, Vec<u8>, usize), StoreError> {
        let temp = tempfile::tempdir().expect("a directory");
        std::fs::write(temp.path().join("base"), base).expect("write");
        std::fs::write(temp.path().join("changes"), changes).expect("write");
        let old = read(temp.path())?;
        let values = old.rows.into_values().flatten().flat_map(|value| value.to_vec());
        Ok((old.applied_index, values.collect(), old.bodies.len()))
    }

    #[test]
    fn damage_is_refused_or_leaves_an_earlier_checkpoint() {
        // Written by release 0.2.0: at index 7, row 1 is "ab" and row 2 is removed.
        let base = b"hfrows\x00\x01\xca\x82\x7f\xe7\x16\x00\x00\x00\x07\x00\x00\x00\x00\x00\x00\x00\
                     \x00\x01\x00\x00\x00\x02\x00\x00\x00\x01ab\x00\x01\x00\x00\x00\xff\xff\xff\xff\x02";
        let older = [&START[..], &record(5, &[change(ROW, &[1], Some(b"old"))])].concat();
        assert_eq!(found(base, &older).expect("read"), (7, b"ab".to_vec(), 0));
        let first = record(8, &[change(ROW, &[3], Some(b"c"))]);
        let bodies = [change(BODY, &[1; 32], Some(b"body")), change(2, &[2; 32], None)];
        let last = [record(GOES_ON, &bodies), record(9, &[change(ROW, &[1], None)])].concat();
        let changes = [&START[..], &first, &last].concat();
        assert_eq!(found(base, &changes).expect("read"), (9, b"c".to_vec(), 1));
        let damaged = |whole: &[u8], at: usize| {
            let mut flipped = whole.to_vec();
            flipped[at] ^= 1;
            [flipped, whole[..at].to_vec()]
        };
        for changes in
            (changes.len() - last.len()..changes.len()).flat_map(|at| damaged(&changes, at))
        {
            assert_eq!(found(base, &changes).expect("read"), (8, b"abc".to_vec(), 0));
        }
        for base in (0..base.len()).flat_map(|at| damaged(base, at)) {
            assert_eq!(found(&base, &changes).expect_err("refused").code(), "store-damaged");
        }
    }
}
