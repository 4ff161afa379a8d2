//! The rows in a backup or a snapshot: keys and values, each behind a length of four bytes.
//!
//! An input has a mark after each in place of the length, so that mutations can resize it. The bytes after the last
//! mark stay as they are. `order` is `u32::to_le` or `u32::to_be`, for the lengths.

use anyhow::Result;
use bincode::config::standard;
use holdfast_machine::digest::Digest;
use holdfast_machine::{Bytes, Header, State, inspect};

/// The key of the header row.
const HEADER: &[u8] = &[0];
const MARK: &[u8] = b"\xf6;~;";

/// Turns a stream of rows into an input.
pub fn marked(mut stream: &[u8], order: fn(u32) -> u32) -> Vec<u8> {
    let mut input = Vec::new();
    while let Some((length, rest)) = stream.split_first_chunk() {
        let part;
        (part, stream) = rest.split_at(order(u32::from_ne_bytes(*length)) as usize);
        input.extend([part, MARK].concat());
    }
    input
}

/// Turns an input into a stream, with the right digest in its header row. Returns the rows.
pub fn repair(stream: &mut Vec<u8>, order: fn(u32) -> u32) -> Vec<(Bytes, Bytes)> {
    let mut parts = crate::split(stream, MARK);
    let rest = parts.pop().unwrap_or_default();
    let (mut rows, mut digest) = (Vec::<(Bytes, Bytes)>::new(), Digest::default());
    for &[key, value] in parts.as_chunks().0 {
        if key != HEADER {
            digest.add(key, value);
        }
        rows.push((key.into(), value.into()));
    }
    let mut repaired = Vec::new();
    for (key, value) in &mut rows {
        if **key == *HEADER
            && let Some(header) = with_digest(value, digest)
        {
            *value = header;
        }
        for part in [key, value] {
            let length = u32::try_from(part.len()).expect("inputs are short");
            repaired.extend_from_slice(&order(length).to_ne_bytes());
            repaired.extend_from_slice(part);
        }
    }
    *stream = [&repaired, rest].concat();
    rows
}

/// Decodes every row as the type of its table.
pub fn decode(state: &State) -> Result<()> {
    Ok(state.rows().try_for_each(|(key, value)| inspect::describe(key, Some(value)).map(drop))?)
}

fn with_digest(row: &[u8], digest: Digest) -> Option<Bytes> {
    let ((version, header), read): ((u8, Header), _) =
        bincode::serde::decode_from_slice(row, standard()).ok()?;
    let repaired =
        bincode::serde::encode_to_vec((version, Header { digest, ..header }), standard());
    Some([&repaired.ok()?, &row[read..]].concat().into())
}
