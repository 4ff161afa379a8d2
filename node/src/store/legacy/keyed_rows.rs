//! Reads the rows of a state in format 3, where each row has its own key in the database of the bodies.
//!
//! ```text
//! 00 applied          the index of the last entry whose changes are included (u64, big-endian)
//! 01 key              the value of a row
//! 02 hash part:u16    a large row in parts: length of the key (u32), key, value; the hash is BLAKE3 of the key
//! ```

use std::io;
use std::sync::Arc;

use crate::store::Row;
use crate::store::state::db::Db;

const APPLIED: &[u8] = b"\x00applied";
const WHOLE: u8 = 0x01;
const PARTS: u8 = 0x02;

/// Reads the rows in key order.
pub(super) fn read(db: &Db) -> io::Result<Vec<Row>> {
    let mut rows: Vec<Row> = Vec::new();
    for row in db.range(&[WHOLE], &[PARTS]) {
        let (key, value) = row?;
        rows.push((Arc::from(&key[1..]), Arc::from(&*value)));
    }
    let mut parts = db.range(&[PARTS], &[PARTS + 1]).peekable();
    while let Some(first) = parts.next() {
        let mut joined = first?.1.to_vec();
        while let Some(part) =
            parts.next_if(|row| !row.as_ref().is_ok_and(|(key, _)| key.ends_with(&[0, 0])))
        {
            joined.extend_from_slice(&part?.1);
        }
        let (key, value) = joined
            .split_first_chunk()
            .and_then(|(length, rest)| rest.split_at_checked(u32::from_le_bytes(*length) as usize))
            .ok_or_else(|| db.damaged("a part of a row is missing"))?;
        rows.push((Arc::from(key), Arc::from(value)));
    }
    rows.sort_by(|(one, _), (other, _)| one.cmp(other));
    Ok(rows)
}

/// Reads the applied index, which format 1 stores in the same way; 0 before the first checkpoint.
pub(super) fn applied_index(db: &Db) -> io::Result<u64> {
    let Some(bytes) = db.get(APPLIED)? else { return Ok(0) };
    let bytes =
        bytes.as_ref().try_into().map_err(|_| db.damaged("the applied index is not 8 bytes"));
    Ok(u64::from_be_bytes(bytes?))
}
