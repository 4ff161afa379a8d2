//! Checks the file of a sled 0.34.7 database for damage, by reading each record (a "message" in sled's terms).
//!
//! sled stops at the first unreadable message and assumes that a crash happened there. So one flipped bit silently
//! discards all later writes. This check refuses the file if there is evidence that the unreadable message had reached
//! the disk.
//!
//! sled's threads write its buffers in any order, so a crash may also leave a gap followed by intact messages. No write
//! after such a gap was acknowledged. But this check cannot tell a gap from damage, so it refuses both.
//!
//! ```text
//! segment   crc:u32 lsn:i64 stable:i64, then messages; the numbers are stored inverted
//! message   crc:u32 kind:u8 length segment_number page, as sled's varints, then `length` bytes
//! ```
//! `lsn` (log sequence number) counts all bytes ever written. Segments are ordered by `lsn`, not by their position in
//! the file. `stable` is how much of sled's log was on disk when the segment was started.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use crate::store::StoreError;

const SEGMENT_HEADER_BYTES: usize = 20;
/// No message begins within this many bytes of a segment's end.
const RED_ZONE_BYTES: usize = 32;
/// The message kind that marks the rest of a segment as unused.
const CAP: u8 = 2;
/// The highest message kind.
const KIND_MAX: u8 = 11;

/// Fails if sled would stop at damage in this file and silently discard the later writes.
pub(super) fn check(path: &Path, segment_bytes: usize) -> Result<(), StoreError> {
    let found = damage(path, segment_bytes).map_err(StoreError::io("read", path))?;
    let Some(Damage { at, what, was_on_disk }) = found else { return Ok(()) };
    let (path, cause) = (path.to_owned(), format!("{what} (byte {at})"));
    Err(if was_on_disk {
        StoreError::Corrupt { path, cause }
    } else {
        StoreError::DamagedOrTorn { path, cause }
    })
}

/// Finds damage in the file. If there are several findings, prefers one that a crash cannot explain.
fn damage(path: &Path, segment_bytes: usize) -> io::Result<Option<Damage>> {
    let file = File::open(path)?;
    let size = usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX);
    let starts = || (0..size).step_by(segment_bytes);
    let mut stable = -1;
    for at in starts() {
        let mut header = [0; SEGMENT_HEADER_BYTES];
        if size - at >= header.len() {
            file.read_exact_at(&mut header, at as u64)?;
            stable = stable.max(Segment::parse(&header).map_or(-1, |segment| segment.stable));
        }
    }
    let mut gap = None;
    for at in starts() {
        let mut bytes = vec![0; segment_bytes.min(size - at)];
        file.read_exact_at(&mut bytes, at as u64)?;
        let found = match Segment::parse(&bytes) {
            Some(segment) => segment.damage(&bytes, segment_bytes, stable),
            None => headless(&bytes, segment_bytes, stable),
        };
        match found.map(|found| Damage { at: at + found.at, ..found }) {
            Some(found) if found.was_on_disk => return Ok(Some(found)),
            found => gap = gap.or(found),
        }
    }
    Ok(gap)
}

struct Damage {
    at: usize,
    what: &'static str,
    /// Whether a segment header proves that the damaged bytes had been synced, which rules out a torn write.
    was_on_disk: bool,
}

struct Segment {
    lsn: i64,
    stable: i64,
}

impl Segment {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let (crc, rest) = bytes.split_first_chunk::<4>()?;
        let (lsn, rest) = rest.split_first_chunk::<8>()?;
        let stable = rest.first_chunk::<8>()?;
        let number = |bytes: &[u8; 8]| i64::from_le_bytes(*bytes) ^ i64::MAX;
        let is_whole =
            crc32fast::hash(&bytes[4..SEGMENT_HEADER_BYTES]) == !u32::from_le_bytes(*crc);
        is_whole.then(|| Self { lsn: number(lsn), stable: number(stable) })
    }

    fn damage(&self, bytes: &[u8], segment_bytes: usize, stable: i64) -> Option<Damage> {
        let number = u64::try_from(self.lsn).ok()? / segment_bytes as u64;
        let mut at = SEGMENT_HEADER_BYTES;
        while at + RED_ZONE_BYTES <= segment_bytes {
            match Message::read(bytes, at) {
                Some(message) if message.segment == number && message.kind == CAP => return None,
                Some(message) if message.segment == number => at += message.bytes,
                Some(_) | None => {
                    let mut later = (at..bytes.len()).filter_map(|at| Message::read(bytes, at));
                    // The segment was being reused, and a crash happened before its new header was written.
                    if later.any(|message| message.segment > number) {
                        return None;
                    }
                    let mut later = (at..bytes.len()).filter_map(|at| Message::read(bytes, at));
                    let was_on_disk = self.lsn + i64::try_from(at).ok()? <= stable;
                    return (was_on_disk || later.any(|message| message.segment == number))
                        .then_some(Damage { at, what: "a message cannot be read", was_on_disk });
                }
            }
        }
        None
    }
}

/// Checks a segment that has no header. Such a segment was either never used or cut off by a crash.
fn headless(bytes: &[u8], segment_bytes: usize, stable: i64) -> Option<Damage> {
    let segment = i64::try_from(segment_bytes).ok()?;
    let mut messages = (0..bytes.len()).filter_map(|at| Message::read(bytes, at));
    let was_on_disk = |message: Message| {
        i64::try_from(message.segment).is_ok_and(|number| number * segment <= stable)
    };
    let what = "the head of a segment cannot be read";
    messages.any(was_on_disk).then_some(Damage { at: 0, what, was_on_disk: true })
}

struct Message {
    kind: u8,
    segment: u64,
    /// The size including the message header.
    bytes: usize,
}

impl Message {
    fn read(file: &[u8], at: usize) -> Option<Self> {
        let bytes = &file[at..];
        let (crc, rest) = bytes.split_first_chunk::<4>()?;
        let (kind, mut rest) = rest.split_first()?;
        if *kind == 0 || *kind > KIND_MAX {
            return None;
        }
        let length = varint(&mut rest)?;
        let segment = varint(&mut rest)?;
        let _page = varint(&mut rest)?;
        let body = rest.get(..usize::try_from(length).ok()?)?;
        let head = &bytes[4..bytes.len() - rest.len()];
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(body);
        hasher.update(head);
        let is_whole = hasher.finalize() == !u32::from_le_bytes(*crc);
        is_whole.then(|| Self { kind: *kind, segment, bytes: 4 + head.len() + body.len() })
    }
}

/// Reads a sled varint. A value up to 240 takes one byte. For larger values, the first byte says how many follow.
fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let (first, rest) = bytes.split_first()?;
    let (number, length) = match *first {
        small @ 0..=240 => (u64::from(small), 0),
        high @ 241..=248 => (240 + 256 * u64::from(high - 241) + u64::from(*rest.first()?), 1),
        249 => (2288 + 256 * u64::from(*rest.first()?) + u64::from(*rest.get(1)?), 2),
        more => {
            let length = usize::from(more - 247);
            let mut number = [0; 8];
            number[..length].copy_from_slice(rest.get(..length)?);
            (u64::from_le_bytes(number), length)
        }
    };
    *bytes = &rest[length..];
    Some(number)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::ops::Range;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use tempfile::TempDir;

    use super::*;
    use crate::store::tier::by_tier;

    const SEGMENT: usize = 1 << 17;
    /// The page size. If a process is killed during a write, the kernel ends that write at a page boundary.
    const PAGE: usize = 4096;

    /// A database that keeps its last 500 rows. It has no periodic flush, so its file does not change between writes.
    struct Log {
        db: sled::Db,
        dir: TempDir,
    }

    impl Log {
        fn open(dir: TempDir) -> Self {
            let config = sled::Config::new().path(&dir).segment_size(SEGMENT).flush_every_ms(None);
            Self { db: config.open().expect("open"), dir }
        }

        fn new() -> Self {
            Self::open(tempfile::tempdir().expect("a directory"))
        }

        /// Writes and syncs rows, and returns the file's contents.
        fn write(&self, rows: Range<u64>) -> Vec<u8> {
            for row in rows {
                self.db.insert(row.to_be_bytes(), &[7; 300][..]).expect("insert");
                if let Some(old) = row.checked_sub(500) {
                    self.db.remove(old.to_be_bytes()).expect("remove");
                }
            }
            self.db.flush().expect("flush");
            // sled cuts free segments off the file in the background, so the file may shrink while we read it.
            let mut file = fs::read(self.dir.path().join("db")).expect("read");
            let length = fs::metadata(self.dir.path().join("db")).expect("look").len();
            file.truncate(usize::try_from(length).expect("small"));
            file
        }
    }

    fn checked(file: &[u8]) -> Result<(), StoreError> {
        let copy = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&copy, file).expect("write");
        check(copy.path(), SEGMENT)
    }

    /// Simulates a torn write. Each segment has the new file's bytes up to some page, and the old file's bytes after
    /// it.
    fn torn(before: &[u8], after: &[u8], random: &mut StdRng) -> Vec<u8> {
        let mut file = before.to_vec();
        file.resize(after.len(), 0);
        let segments = file.chunks_mut(SEGMENT).zip(after.chunks(SEGMENT));
        for (old, new) in segments.filter(|(old, new)| old != new) {
            let changed: Vec<usize> = (0..new.len()).filter(|at| old[*at] != new[*at]).collect();
            if let [first, .., last] = changed[..] {
                let end = new.len().min(random.random_range(first / PAGE..=last / PAGE + 1) * PAGE);
                old[..end].copy_from_slice(&new[..end]);
            }
        }
        file
    }

    // guarantee: old-data-opens
    #[test]
    fn a_write_that_was_cut_short_is_no_damage_also_in_a_segment_that_is_used_again() {
        let log = Log::new();
        let mut random = StdRng::seed_from_u64(7);
        let mut before = log.write(0..0);
        for row in (0..6000).step_by(20) {
            let after = log.write(row..row + 20);
            if row % by_tier(20, 300) == 0 {
                checked(&after).unwrap_or_else(|error| panic!("after row {row}: {error}"));
                checked(&torn(&before, &after, &mut random))
                    .unwrap_or_else(|error| panic!("at row {row}: {error}"));
            }
            before = after;
        }
        let newest = before.chunks(SEGMENT).filter_map(Segment::parse).map(|head| head.lsn).max();
        let length = i64::try_from(before.len()).expect("small");
        assert!(newest > Some(2 * length), "segments were not used again: {newest:?} in {length}");
    }

    // The first release was killed after it had written two buffers out of order, which left a gap.
    // guarantee: old-data-opens
    #[test]
    fn a_gap_is_refused_with_a_way_out_that_keeps_what_was_synced() {
        let log = Log::new();
        let synced = log.write(0..10).len();
        let overtaken = log.write(10..11).len();
        let mut file = log.write(11..12);
        file[synced..overtaken].fill(0);
        let error = checked(&file).expect_err("refused");
        assert_eq!(error.code(), "store-damaged");
        assert!(error.help().starts_with("if the previous release was killed"), "{}", error.help());

        let dir = tempfile::tempdir().expect("a directory");
        fs::copy(log.dir.path().join("conf"), dir.path().join("conf")).expect("copy");
        fs::write(dir.path().join("db"), file).expect("write");
        let again = Log::open(dir);
        checked(&again.write(0..0)).expect("the gap is gone");
        assert_eq!(again.db.len(), 10);
    }

    // The error must not advise running the first release, which would drop acknowledged writes after the damage.
    #[test]
    fn damage_that_no_crash_explains_does_not_advise_the_first_release() {
        let log = Log::new();
        let synced = log.write(0..10).len();
        let gap = log.write(10..200).len()..log.write(200..201).len();
        let mut file = log.write(201..202);
        file[synced - 1] ^= 1;
        let mut behind_a_gap = file.clone();
        behind_a_gap[gap].fill(0);
        // When segments are reused, the newest segment may be the first in the file.
        behind_a_gap.resize(file.len().next_multiple_of(SEGMENT), 0);
        behind_a_gap.rotate_right(SEGMENT);
        for file in [file, behind_a_gap] {
            let error = checked(&file).expect_err("refused");
            assert!(error.help().starts_with("do not start this node again"), "{}", error.help());
        }
    }
}
