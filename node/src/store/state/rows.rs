//! Splits a value of any size into rows of at most 16 KiB, and reassembles it.
//!
//! A large value is split into rows of 1 KiB, because sled's cache enforces its size limit poorly. The cache keeps the
//! last page in each of its 256 shards regardless of size, and checks sizes only after 64 accesses to a shard. With
//! large rows, a database used as much memory as was written to it.
//!
//! A node of sled's B-tree holds 17 rows and their keys before it splits. With rows above 16 KiB, a node could exceed a
//! quarter of the smallest segment. sled stores such large nodes in separate files that it never syncs.
//!
//! The first row of a value, its *head*, holds a version, the CRC-32 of the whole value, the number of rows, the
//! value's length, and the first bytes. The remaining rows, its *parts*, hold only bytes.
//!
//! Invariant: a head records the number of parts, and is written after them or in the same batch. So if a head exists,
//! the value is complete.

use std::io;
use std::path::Path;

use holdfast_machine::disk_space;

use crate::store::StoreError;

/// Maximum row size. A row of this size, plus the counter that sled puts in front, exactly fills an allocator size
/// class. One more byte would take a fifth more memory.
pub(crate) const ROW_BYTES_MAX: usize = (16 << 10) - 8;
/// Maximum value size: 60 MiB, far above any limit of the upper layers.
pub(crate) const VALUE_BYTES_MAX: usize = 60 << 20;
/// A value above this size is either split into 1 KiB rows (not 16 KiB) or stored in a file. A file costs two syncs.
pub(crate) const LARGE_BYTES: usize = disk_space::LARGE_BODY_BYTES;
/// The row size for large values, also chosen to fill an allocator size class.
const SMALL_ROW_BYTES: usize = (1 << 10) - 8;
/// The only format version so far, introduced in November 2026.
const VERSION: u8 = 1;
/// The size of a head's fixed fields: version, CRC-32, number of rows and length.
const HEAD_BYTES: usize = 1 + 4 + 2 + 4;

/// A value split into rows.
pub(crate) struct Cut<'a> {
    pub(crate) head: Vec<u8>,
    /// The rows that follow the head row. Their part numbers start at 1.
    pub(crate) parts: std::slice::Chunks<'a, u8>,
}

/// The parsed first row of a value: its checksum, row count, length and first bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Head<'a> {
    crc: u32,
    /// How many rows follow the head.
    pub(crate) parts: u16,
    bytes: usize,
    data: &'a [u8],
}

/// Why rows do not form a valid value.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub(crate) enum RowError {
    #[error("a row of {0} bytes is too short")]
    Short(usize),
    #[error("a row has format {0}, newer than {VERSION}")]
    Newer(u8),
    #[error("part {0} of a value is missing")]
    Missing(u16),
    #[error("file {0} of a value is missing")]
    NoFile(u64),
    #[error("a value has {found} bytes instead of {expected}")]
    Length { expected: usize, found: usize },
    #[error("a value has checksum {found:08x} instead of {expected:08x}")]
    Checksum { expected: u32, found: u32 },
}

impl RowError {
    /// Converts this error to a store error for the database in `path`.
    pub(crate) fn at(&self, path: &Path) -> StoreError {
        let path = path.to_owned();
        match self {
            Self::Newer(found) => {
                StoreError::NewerFormat { path, found: *found, supported: VERSION }
            }
            Self::Short(_)
            | Self::Missing(_)
            | Self::NoFile(_)
            | Self::Length { .. }
            | Self::Checksum { .. } => StoreError::Corrupt { path, cause: self.to_string() },
        }
    }
}

/// Why a value could not be read from a database.
pub(crate) enum ReadError {
    Io(io::Error),
    Row(RowError),
}

impl ReadError {
    /// Converts this error to a store error for the database in `path`.
    pub(crate) fn at(self, path: &Path) -> StoreError {
        match self {
            Self::Io(error) => StoreError::read(path)(error),
            Self::Row(error) => error.at(path),
        }
    }
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<RowError> for ReadError {
    fn from(error: RowError) -> Self {
        Self::Row(error)
    }
}

/// Splits `value` into rows.
///
/// # Panics
/// Panics if `value` is larger than [`VALUE_BYTES_MAX`]. Callers must check the size first.
pub(crate) fn cut(value: &[u8]) -> Cut<'_> {
    assert!(value.len() <= VALUE_BYTES_MAX, "a value of {} bytes", value.len());
    let row_bytes = if value.len() > LARGE_BYTES { SMALL_ROW_BYTES } else { ROW_BYTES_MAX };
    let (first, rest) = value.split_at(value.len().min(row_bytes - HEAD_BYTES));
    let parts = u16::try_from(rest.len().div_ceil(row_bytes)).expect("bounded by the assert");
    let bytes = u32::try_from(value.len()).expect("bounded by the assert");
    let mut head = Vec::with_capacity(HEAD_BYTES + first.len());
    head.push(VERSION);
    head.extend_from_slice(&crc32fast::hash(value).to_le_bytes());
    head.extend_from_slice(&parts.to_le_bytes());
    head.extend_from_slice(&bytes.to_le_bytes());
    head.extend_from_slice(first);
    Cut { head, parts: rest.chunks(row_bytes) }
}

impl<'a> Head<'a> {
    pub(crate) fn parse(row: &'a [u8]) -> Result<Self, RowError> {
        let (fixed, data) =
            row.split_first_chunk::<HEAD_BYTES>().ok_or(RowError::Short(row.len()))?;
        let [version, c0, c1, c2, c3, p0, p1, b0, b1, b2, b3] = *fixed;
        if version != VERSION {
            return Err(RowError::Newer(version));
        }
        let crc = u32::from_le_bytes([c0, c1, c2, c3]);
        let parts = u16::from_le_bytes([p0, p1]);
        let bytes = u32::from_le_bytes([b0, b1, b2, b3]) as usize;
        Ok(Self { crc, parts, bytes, data })
    }

    /// Reassembles the value from this head and its parts. Calls `part` with each part number to fetch that row.
    pub(crate) fn join<E: From<RowError>>(
        self,
        mut part: impl FnMut(u16) -> Result<Option<sled::IVec>, E>,
    ) -> Result<Vec<u8>, E> {
        let mut value = Vec::with_capacity(self.data.len().max(self.bytes.min(VALUE_BYTES_MAX)));
        value.extend_from_slice(self.data);
        for number in 1..=self.parts {
            value.extend_from_slice(&part(number)?.ok_or(RowError::Missing(number))?);
        }
        check(&value, self.bytes, self.crc)?;
        Ok(value)
    }
}

/// Verifies a value's length and checksum.
pub(crate) fn check(value: &[u8], bytes: usize, crc: u32) -> Result<(), RowError> {
    if value.len() != bytes {
        return Err(RowError::Length { expected: bytes, found: value.len() });
    }
    let found = crc32fast::hash(value);
    if found != crc {
        return Err(RowError::Checksum { expected: crc, found });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn value(bytes: usize) -> Vec<u8> {
        (0..bytes).map(|at| u8::try_from(at % 251).expect("small")).collect()
    }

    fn join(head: &[u8], parts: &[&[u8]]) -> Result<Vec<u8>, RowError> {
        Head::parse(head)?.join(|number| {
            Ok(parts.get(usize::from(number) - 1).map(|part| sled::IVec::from(*part)))
        })
    }

    #[test]
    fn values_of_every_critical_size_come_back_in_rows_that_are_small_enough() {
        let full = ROW_BYTES_MAX - HEAD_BYTES;
        let sizes = [0, 1, full - 1, full, full + 1, full + ROW_BYTES_MAX]
            .into_iter()
            .chain([ROW_BYTES_MAX - 1, ROW_BYTES_MAX, ROW_BYTES_MAX + 1])
            .chain([LARGE_BYTES, LARGE_BYTES + 1, 1 << 20, 9 << 20, VALUE_BYTES_MAX]);
        for bytes in sizes {
            let value = value(bytes);
            let cut = cut(&value);
            let parts: Vec<&[u8]> = cut.parts.collect();
            let most = if bytes > LARGE_BYTES { SMALL_ROW_BYTES } else { ROW_BYTES_MAX };
            assert!(cut.head.len() <= most);
            assert!(parts.iter().all(|part| part.len() <= most && !part.is_empty()));
            assert_eq!(parts.len(), bytes.saturating_sub(most - HEAD_BYTES).div_ceil(most));
            assert_eq!(join(&cut.head, &parts), Ok(value));
        }
    }

    #[test]
    fn what_is_missing_or_changed_is_noticed() {
        let value = value(LARGE_BYTES + 1);
        let cut = cut(&value);
        let parts: Vec<&[u8]> = cut.parts.collect();
        assert_eq!(join(&cut.head, &parts[..2]), Err(RowError::Missing(3)));
        let mut swapped = parts.clone();
        swapped.swap(0, 1);
        assert_matches!(join(&cut.head, &swapped), Err(RowError::Checksum { .. }));
        let mut short = parts.clone();
        short[0] = &parts[0][1..];
        assert_matches!(join(&cut.head, &short), Err(RowError::Length { .. }));
        let newer = [&[VERSION + 1], &cut.head[1..]].concat();
        assert_eq!(join(&newer, &parts), Err(RowError::Newer(VERSION + 1)));
        assert_eq!(join(&cut.head[..5], &parts), Err(RowError::Short(5)));
    }
}
