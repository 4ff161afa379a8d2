//! The digest of a state: 32 bytes that are equal on two nodes if and only if the nodes' rows are equal.
//!
//! # Model
//!
//! Each row is hashed with BLAKE3. The digest is the sum of all hashes, computed as four independently wrapping 64-bit
//! lanes. When a row changes, its old hash is subtracted and its new hash added, so the cost does not grow with the
//! state. The digest detects diverged nodes. It is no defence against an attacker who forges colliding rows.
//!
//! # Invariants
//!
//! - The header row is excluded, because it contains the digest.
//! - Adding a row and removing it again restores the previous digest.

use serde::{Deserialize, Serialize};

/// The version of the digest algorithm. Digests of different versions cannot be compared.
pub const VERSION: u32 = 1;

/// Rows up to this many bytes are hashed from one buffer, in one call.
const SMALL_ROW_BYTES: usize = 1024;

/// The digest of a set of rows. The default is the digest of the empty set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest([u64; 4]);

impl Digest {
    /// Adds a row.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        for (lane, hash) in self.0.iter_mut().zip(row_hash(key, value)) {
            *lane = lane.wrapping_add(hash);
        }
    }

    /// Removes a row.
    pub fn remove(&mut self, key: &[u8], value: &[u8]) {
        for (lane, hash) in self.0.iter_mut().zip(row_hash(key, value)) {
            *lane = lane.wrapping_sub(hash);
        }
    }

    /// The digest as bytes, to be compared with that of another node.
    pub fn to_bytes(self) -> [u8; 32] {
        let mut bytes = [0; 32];
        bytes.copy_from_slice(self.0.map(u64::to_le_bytes).as_flattened());
        bytes
    }
}

impl std::fmt::Display for Digest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.to_bytes().iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// Hashes one row. The input starts with the key's length, so the boundary between key and value is unambiguous.
fn row_hash(key: &[u8], value: &[u8]) -> [u64; 4] {
    let key_len = (key.len() as u64).to_le_bytes();
    let (key_end, end) = (8 + key.len(), 8 + key.len() + value.len());
    let hash = if end <= SMALL_ROW_BYTES {
        let mut row = [0; SMALL_ROW_BYTES];
        row[..8].copy_from_slice(&key_len);
        row[8..key_end].copy_from_slice(key);
        row[key_end..end].copy_from_slice(value);
        blake3::hash(&row[..end])
    } else {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&key_len).update(key).update(value);
        hasher.finalize()
    };
    let (lanes, _) = hash.as_bytes().as_chunks();
    std::array::from_fn(|at| u64::from_le_bytes(lanes[at]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_undoes_adding_in_any_order() {
        let mut digest = Digest::default();
        digest.add(b"a", b"1");
        let one = digest;
        digest.add(b"b", b"2");
        digest.add(b"c", &[7; 5000]);
        digest.remove(b"b", b"2");
        digest.remove(b"c", &[7; 5000]);
        assert_eq!(digest, one);
    }

    #[test]
    fn a_byte_that_moves_from_key_to_value_changes_it() {
        let (mut left, mut right) = (Digest::default(), Digest::default());
        left.add(b"ab", b"c");
        right.add(b"a", b"bc");
        assert_ne!(left, right);
    }

    #[test]
    fn small_and_large_rows_hash_alike() {
        // Small and large rows are hashed by different code, which must give the same result. Otherwise changing
        // `SMALL_ROW_BYTES` would make nodes' digests differ.
        for value_len in [SMALL_ROW_BYTES - 10, SMALL_ROW_BYTES - 9, SMALL_ROW_BYTES - 8] {
            let value = vec![5; value_len];
            let mut hasher = blake3::Hasher::new();
            hasher.update(&1u64.to_le_bytes()).update(b"k").update(&value);
            let mut digest = Digest::default();
            digest.add(b"k", &value);
            assert_eq!(digest.to_bytes(), *hasher.finalize().as_bytes());
        }
    }

    #[test]
    fn golden() {
        let mut digest = Digest::default();
        digest.add(b"key", b"value");
        digest.add(b"", b"");
        assert_eq!(
            digest.to_string(),
            "b8c7047aa217710050c3098a34ef1f454e6425270a5b6cc11f58cecc56341153"
        );
    }
}
