//! The bodies of stored objects, as deduplicated chunks that are identified by their hashes.
//!
//! # Model
//!
//! A body is split into chunks. A chunk's row holds the chunk's length and reference count. Each occurrence of the
//! chunk's hash in an object's row counts as one reference. Each upload that has staged the chunk also counts as one
//! reference. References are counted across all namespaces.
//!
//! A chunk's bytes arrive in a request, and are not kept in any row. When the chunk gets its first reference,
//! `State::apply` returns the bytes alongside the changed rows, and the node stores both together. When the last
//! reference is dropped, `State::apply` removes the chunk's row and tells the node to remove the bytes.
//!
//! # Invariants
//!
//! - A chunk's hash is the BLAKE3 hash of its bytes. It is computed here, so a request cannot supply a false one.
//! - Every chunk that a row refers to exists, and each chunk's reference count is exact.
//! - The node receives a chunk's bytes together with the change that creates the chunk's row. It is told to remove the
//!   bytes together with the change that removes the row.

use serde::{Deserialize, Serialize};

use crate::base::Bytes;
use crate::base::encoding::{self, CodecError, DecodeKey, EncodeKey, KeyBytes};
use crate::base::fault::{Fault, spell_key};
use crate::base::limits::OBJECT_BYTES_MAX;
use crate::base::table::{Described, Table, Touched, Txn, Value, View};

/// Chunks by hash.
const CHUNKS: Table<Hash, Chunk> = Table::new(0x64, "chunk");

/// The BLAKE3 hash of a chunk's bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Hash(pub [u8; 32]);

impl Hash {
    /// The hash of these bytes.
    pub fn of(bytes: &[u8]) -> Hash {
        Hash(*blake3::hash(bytes).as_bytes())
    }
}

impl std::fmt::Display for Hash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl std::fmt::Debug for Hash {
    /// Shows only the first four bytes of the hash, which are enough to tell a few hashes apart.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.iter().take(4).try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl EncodeKey for Hash {
    type Owned = Hash;
    fn encode_key(&self, out: &mut KeyBytes) {
        out.extend_from_slice_copy(&self.0);
    }
}

impl DecodeKey for Hash {
    fn decode_key(input: &mut &[u8]) -> Result<Self, CodecError> {
        encoding::take(input).map(Hash)
    }
}

/// A chunk's metadata.
#[derive(Debug, Serialize, Deserialize)]
struct Chunk {
    /// The chunk's length in bytes. Never changes.
    bytes: u64,
    /// The chunk's reference count. The bytes are kept as long as there are references.
    names: u64,
}

impl Value for Chunk {
    const VERSION: u8 = 1;
    type At<'a> = Chunk;
}

/// A chunk to store, or a chunk to remove if `bytes` is `None`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BodyChange {
    /// The chunk's hash.
    pub hash: Hash,
    /// The chunk's bytes.
    pub bytes: Option<Bytes>,
}

/// Adds a reference to a chunk, creating the chunk if needed, and returns its hash.
pub(crate) fn keep(txn: &mut Txn<'_>, bytes: &Bytes) -> Result<Hash, Fault> {
    let hash = Hash::of(bytes);
    let names = CHUNKS.get(txn.view(), hash)?.map_or(0, |chunk| chunk.names);
    CHUNKS.put(txn, hash, &Chunk { bytes: bytes.len() as u64, names: names + 1 })?;
    txn.keep_body(hash, bytes);
    Ok(hash)
}

/// Adds a reference to an existing chunk.
pub(crate) fn name(txn: &mut Txn<'_>, hash: Hash) -> Result<(), Fault> {
    let chunk = named(txn.view(), hash)?;
    CHUNKS.put(txn, hash, &Chunk { names: chunk.names + 1, ..chunk })
}

/// Drops a reference to a chunk. Removes the chunk if that was the last reference.
pub(crate) fn release(txn: &mut Txn<'_>, hash: Hash) -> Result<(), Fault> {
    let chunk = named(txn.view(), hash)?;
    match chunk.names.saturating_sub(1) {
        0 => {
            CHUNKS.delete(txn, hash);
            Ok(())
        }
        names => CHUNKS.put(txn, hash, &Chunk { names, ..chunk }),
    }
}

fn named(view: View<'_>, hash: Hash) -> Result<Chunk, Fault> {
    let [a, b, c, d, e, f, g, h, ..] = hash.0;
    let id = u64::from_be_bytes([a, b, c, d, e, f, g, h]);
    let missing = Fault::Contradiction { what: "an object names missing chunk", id };
    CHUNKS.get(view, hash)?.ok_or(missing)
}

/// Number of bytes stored outside the row itself: the chunk's length for a chunk row, and 0 for any other row.
pub(crate) fn body_bytes(key: &[u8], value: &[u8]) -> Result<u64, Fault> {
    let Some(row) = CHUNKS.row(key, Some(value)) else { return Ok(0) };
    checked_bytes(key, row?.1.map_or(0, |chunk| chunk.bytes))
}

/// Checks the size that the row `key` gives for a body, so that the sum of all such sizes cannot overflow.
pub(crate) fn checked_bytes(key: &[u8], bytes: u64) -> Result<u64, Fault> {
    if bytes > OBJECT_BYTES_MAX {
        let source = CodecError::Malformed(format!("no body has {bytes} bytes"));
        return Err(Fault::CorruptRow { key: spell_key(key), source });
    }
    Ok(bytes)
}

/// Returns `(hash, true)` if a changed row adds a chunk, `(hash, false)` if it removes one, and otherwise `None`.
pub(crate) fn comes_or_goes(key: &[u8], row: &Touched) -> Result<Option<(Hash, bool)>, Fault> {
    let Some(parts) = CHUNKS.row(key, None) else { return Ok(None) };
    let (hash, _) = parts?;
    Ok(match (&row.before, &row.after) {
        (None, Some(_)) => Some((hash, true)),
        (Some(_), None) => Some((hash, false)),
        (Some(_), Some(_)) | (None, None) => None,
    })
}

/// Returns whether the chunk exists, which means that an object or an upload refers to it.
pub(crate) fn has(view: View<'_>, hash: Hash) -> Result<bool, Fault> {
    Ok(CHUNKS.get(view, hash)?.is_some())
}

/// All chunks sorted by hash, with their sizes in bytes.
pub(crate) fn all(view: View<'_>) -> impl Iterator<Item = Result<(Hash, u64), Fault>> {
    CHUNKS.scan_all(view).map(|row| row.map(|(hash, chunk)| (hash, chunk.bytes)))
}

/// Returns the hash and the stored reference count of every chunk.
pub(crate) fn names(view: View<'_>) -> impl Iterator<Item = Result<(Hash, u64), Fault>> {
    CHUNKS.scan_all(view).map(|row| row.map(|(hash, chunk)| (hash, chunk.names)))
}

/// Describes a row of this file's table.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    CHUNKS.describe(key, value)
}
