//! The on-disk format of one log record.
//!
//! ```text
//! crc:u32 payload_crc:u32 bytes:u32 before:u32 synced:u32 kind:u8 0:[u8; 3] index:u64 payload
//! ```
//!
//! Numbers are little-endian, and a record is padded with zeros to a multiple of 8 bytes.
//!
//! - `crc` covers the rest of the header and the record's position, so a record at the wrong position fails the check.
//! - `before` is the `crc` of the previous record. This chain shows that no record is missing.
//! - `synced` is an offset in the same file. Everything before that offset was on disk when this record was written. So
//!   if data before that offset is unreadable, the cause is damage, not an interrupted write.

use bytes::Bytes;

/// Size in bytes of the header that precedes the payload.
pub(super) const HEADER_BYTES: usize = 32;
/// Records begin at multiples of this many bytes.
pub(super) const ALIGNED_TO: usize = 8;
/// Maximum entry size: 60 MiB, far above any limit of the upper layers.
pub(super) const ENTRY_BYTES_MAX: usize = 60 << 20;

/// What a record means; see [`Record`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(in crate::store) enum Kind {
    Start = 1,
    Vote = 2,
    Committed = 3,
    Purged = 4,
    Truncated = 5,
    Entry = 6,
}

impl Kind {
    fn of(byte: u8) -> Option<Self> {
        use Kind::{Committed, Entry, Purged, Start, Truncated, Vote};
        [Start, Vote, Committed, Purged, Truncated, Entry].into_iter().find(|k| *k as u8 == byte)
    }
}

/// A record to write to the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::store) struct Record {
    pub(in crate::store) kind: Kind,
    /// The log index of the entry, or the index at which the log is purged or truncated. In the first record of a file,
    /// this field holds the end offset of the previous file instead.
    pub(in crate::store) index: u64,
    pub(in crate::store) payload: Bytes,
}

/// A position in the log's files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Spot {
    /// The number of the file.
    pub(super) file: u64,
    pub(super) offset: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    /// The checksum of the header.
    pub(super) crc: u32,
    payload_crc: u32,
    /// The length of the payload.
    bytes: u32,
    pub(super) before: u32,
    pub(super) synced: u32,
    pub(super) kind: Kind,
    pub(super) index: u64,
}

/// The size on disk of a record with `payload` bytes of payload.
pub(super) fn frame_bytes(payload: usize) -> u32 {
    let bytes = (HEADER_BYTES + payload).next_multiple_of(ALIGNED_TO);
    u32::try_from(bytes).expect("callers bound payloads")
}

impl Header {
    pub(super) fn new(record: &Record, spot: Spot, before: u32, synced: u32) -> Self {
        let mut header = Self {
            crc: 0,
            payload_crc: crc32fast::hash(&record.payload),
            bytes: u32::try_from(record.payload.len()).expect("callers bound payloads"),
            before,
            synced,
            kind: record.kind,
            index: record.index,
        };
        header.crc = checksum(&header.to_bytes(), spot);
        header
    }

    pub(super) fn to_bytes(self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        for (field, at) in [self.crc, self.payload_crc, self.bytes, self.before, self.synced]
            .into_iter()
            .zip((0..).step_by(4))
        {
            bytes[at..at + 4].copy_from_slice(&field.to_le_bytes());
        }
        bytes[20] = self.kind as u8;
        bytes[24..].copy_from_slice(&self.index.to_le_bytes());
        bytes
    }

    /// Parses the header at the start of `bytes`; `None` unless it is intact and was written at file position `spot`.
    pub(super) fn parse(bytes: &[u8], spot: Spot) -> Option<Self> {
        let bytes = bytes.first_chunk::<HEADER_BYTES>()?;
        let kind = Kind::of(bytes[20])?;
        let field = |at: usize| {
            u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
        };
        let (_, index) = bytes.split_last_chunk::<8>()?;
        let header = Self {
            crc: field(0),
            payload_crc: field(4),
            bytes: field(8),
            before: field(12),
            synced: field(16),
            kind,
            index: u64::from_le_bytes(*index),
        };
        (header.is_possible() && header.crc == checksum(bytes, spot)).then_some(header)
    }

    /// Whether a log can have written these numbers. Readers compute the record's end and the next index from them.
    fn is_possible(&self) -> bool {
        self.payload_bytes() <= ENTRY_BYTES_MAX
            && (self.index < u64::MAX || self.kind == Kind::Truncated)
    }

    pub(super) fn payload_bytes(&self) -> usize {
        self.bytes as usize
    }

    /// Whether `payload` has the length and checksum that this header records.
    pub(super) fn has(&self, payload: &[u8]) -> bool {
        payload.len() == self.payload_bytes() && crc32fast::hash(payload) == self.payload_crc
    }
}

/// The record at `spot` in a file, if it is intact.
pub(super) fn read(file: &[u8], spot: Spot) -> Option<(Header, &[u8])> {
    let bytes = file.get(spot.offset as usize..)?;
    let header = Header::parse(bytes, spot)?;
    let payload = bytes[HEADER_BYTES..].get(..header.payload_bytes())?;
    header.has(payload).then_some((header, payload))
}

fn checksum(header: &[u8; HEADER_BYTES], spot: Spot) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&spot.file.to_le_bytes());
    hasher.update(&spot.offset.to_le_bytes());
    hasher.update(&header[4..]);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPOT: Spot = Spot { file: 3, offset: 0 };

    fn frame() -> Vec<u8> {
        let record = Record { kind: Kind::Entry, index: 9, payload: "one".into() };
        let mut bytes = Header::new(&record, SPOT, 7, 1).to_bytes().to_vec();
        bytes.extend_from_slice(&record.payload);
        bytes.resize(frame_bytes(record.payload.len()) as usize, 0);
        bytes
    }

    // This encoding must never change, because existing data directories contain it.
    // guarantee: old-data-opens
    #[test]
    fn a_record_has_these_bytes() {
        let hex: String = frame().iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(
            hex,
            "88cd6046f1866c7a0300000007000000010000000600000009000000000000006f6e650000000000"
        );
    }

    #[test]
    fn a_record_counts_only_where_it_was_written() {
        let bytes = frame();
        let (header, payload) = read(&bytes, SPOT).expect("it is whole");
        assert_eq!((header.kind, header.index, payload), (Kind::Entry, 9, &b"one"[..]));
        assert!(read(&bytes, Spot { file: 4, ..SPOT }).is_none());
        let moved = [&[0; 8], &bytes[..]].concat();
        assert!(read(&moved, Spot { offset: 8, ..SPOT }).is_none());
    }

    #[test]
    fn impossible_numbers_are_damage_even_with_the_right_checksum() {
        let is_read = |kind, index, bytes| {
            let record = Record { kind, index, payload: Bytes::new() };
            let mut header = Header { bytes, ..Header::new(&record, SPOT, 0, 0) };
            header.crc = checksum(&header.to_bytes(), SPOT);
            Header::parse(&header.to_bytes(), SPOT).is_some()
        };
        let lengths = [60 << 20, (60 << 20) + 1, u32::MAX];
        assert_eq!(lengths.map(|bytes| is_read(Kind::Entry, 1, bytes)), [true, false, false]);
        for kind in [Kind::Entry, Kind::Purged] {
            assert!(is_read(kind, u64::MAX - 1, 0) && !is_read(kind, u64::MAX, 0));
        }
        assert!(is_read(Kind::Truncated, u64::MAX, 0));
    }

    #[test]
    fn no_flipped_bit_and_no_missing_byte_goes_unnoticed() {
        let bytes = frame();
        let used = HEADER_BYTES + 3;
        for bit in 0..used * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(read(&damaged, SPOT).is_none(), "bit {bit}");
        }
        for length in 0..used {
            assert!(read(&bytes[..length], SPOT).is_none(), "{length} bytes");
        }
    }
}
