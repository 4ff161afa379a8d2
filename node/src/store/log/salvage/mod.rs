//! Reads a log that `replay` rejects as damaged, and repairs it if the damaged records are no longer needed.
//!
//! Losing applied entries is harmless, because the stored state already contains their effects. Only the entries that
//! are not yet applied and the vote matter. There are three kinds of damage:
//!
//! - One flipped bit in a header is corrected using the header's checksum.
//! - If a payload is damaged, that one record is lost. Its header still tells which record it was.
//! - Anything else is a *gap* in the chain of records. A gap may hide votes, entries and truncations, so data before a
//!   gap is trusted only once a later record confirms it.
//!
//! Invariants:
//! - The salvaged entries were all in the log at the same time. They never include both an entry that was truncated and
//!   an entry that was written after that truncation.
//! - A repaired log has the last vote, and every synced entry after the stored state's applied index.

#[cfg(test)]
mod tests;

use std::fs;
use std::io;
use std::path::Path;

use bytes::Bytes;
use rustix::fs::{CWD, RenameFlags};

use super::LogStore;
use super::files::{file_path, numbers};
use super::frame::{ALIGNED_TO, HEADER_BYTES, Header, Kind, Record, Spot, frame_bytes};
use super::summary::Summary;
use super::tip::{Tip, last_synced};
use crate::store::dir::layout::LogFormat;
use crate::store::{DataDir, Fault, StoreError, sync};

/// The part of a damaged log that can still be read, starting at the log index `from`.
#[derive(Debug, Default)]
pub(crate) struct Remains {
    from: u64,
    /// The entries from the requested index up to the first lost entry.
    pub(crate) entries: Vec<Bytes>,
    /// One past the last index that the log had; `None` if that is unknown.
    pub(crate) end: Option<u64>,
    /// Whether every record header since the first of `entries` was readable, so that no truncation was missed.
    is_chained: bool,
    /// The last vote. `Some(None)` means that the log had no vote; `None` means that the last vote may have been lost.
    vote: Option<Option<Vec<u8>>>,
    /// The commit position. It is allowed to be out of date.
    committed: Option<Vec<u8>>,
}

impl LogStore {
    /// Salvages the entries from index `from` on, out of a log that is too damaged to open. Calls `older` with each
    /// readable entry before `from`. Does not change the log. Blocks for disk IO.
    pub(crate) fn remains(
        dir: &DataDir,
        from: u64,
        older: impl FnMut(u64, &[u8]),
    ) -> Result<Remains, StoreError> {
        let path = dir.log_path();
        if dir.layout().log != LogFormat::Files || !path.is_dir() {
            return Ok(Remains { from, ..Remains::default() });
        }
        read(&path, from, older).map_err(StoreError::io("read", &path))
    }

    /// Replaces a log that is too damaged to open. The new log is purged up to `applied_index`, as by
    /// [`LogStore::purge_to`]. If the vote or a later entry would be lost, returns `false` and changes nothing. Blocks.
    pub(crate) fn repair(
        dir: &DataDir,
        applied_index: u64,
        purged: Vec<u8>,
    ) -> Result<bool, StoreError> {
        let remains = LogStore::remains(dir, applied_index + 1, |_, _| ())?;
        let Some(records) = remains.into_records(purged) else { return Ok(false) };
        replace(&dir.log_path(), &records, dir.fault().clone()).map(|()| true)
    }
}

impl Remains {
    /// Whether the salvaged `entries` include every entry from index `from` to the end of the log.
    pub(crate) fn is_complete(&self) -> bool {
        let reaches = |end| end <= self.from || (self.is_chained && end == self.next());
        self.end.is_some_and(reaches)
    }

    fn next(&self) -> u64 {
        self.from + self.entries.len() as u64
    }

    /// Converts the salvaged data into the records of a replacement log; `None` if the vote or an entry is lost.
    fn into_records(self, purged: Vec<u8>) -> Option<Vec<Record>> {
        let vote = self.vote.clone().filter(|_| self.is_complete())?;
        let marks = [
            (Kind::Vote, 0, vote),
            (Kind::Committed, 0, self.committed),
            (Kind::Purged, self.from - 1, Some(purged)),
        ];
        let marks = marks.into_iter().filter_map(|(kind, index, payload)| {
            Some(Record { kind, index, payload: payload?.into() })
        });
        let entry = |(index, payload)| Record { kind: Kind::Entry, index, payload };
        Some(marks.chain((self.from..).zip(self.entries).map(entry)).collect())
    }

    /// Adds the next record. `payload` is `None` if it is damaged.
    fn add(&mut self, header: &Header, payload: Option<&[u8]>) {
        let index = header.index;
        match header.kind {
            // A start record only summarises the earlier records.
            Kind::Start => {
                if let Some(summary) = payload.and_then(Summary::parse) {
                    (self.vote, self.committed) = (Some(summary.vote), summary.committed);
                    self.end = Some(summary.log.end);
                    self.cut(summary.log.end);
                }
            }
            Kind::Vote => self.vote = payload.map(|vote| Some(vote.to_vec())),
            Kind::Committed => {
                self.committed = payload.map(<[u8]>::to_vec).or(self.committed.take());
            }
            Kind::Purged => self.end = self.end.map(|end| end.max(index + 1)),
            Kind::Truncated => {
                self.end = self.end.map(|end| end.min(index));
                self.cut(index);
            }
            Kind::Entry => {
                self.end = Some(index + 1);
                self.cut(index);
                if self.is_chained && index == self.next() {
                    self.entries.extend(payload.map(Bytes::copy_from_slice));
                }
            }
        }
    }

    /// Discards the salvaged entries from `index` on, because a later record shows that the log no longer had them.
    fn cut(&mut self, index: u64) {
        let left = index.saturating_sub(self.from);
        self.entries.truncate(usize::try_from(left).unwrap_or(usize::MAX));
        self.is_chained |= left == 0;
    }

    fn gap(&mut self) {
        (self.end, self.vote, self.is_chained) = (None, None, false);
    }
}

fn read(path: &Path, from: u64, mut older: impl FnMut(u64, &[u8])) -> io::Result<Remains> {
    let (numbers, mut synced) = (numbers(path)?, last_synced(path).unwrap_or_default());
    let mut remains = Remains { from, ..Remains::default() };
    // The checksum and the end position of the last record.
    let (mut before, mut end) = (0, Spot::default());
    for &number in &numbers {
        let bytes = fs::read(file_path(path, number))?;
        let mut at = Spot { file: number, offset: 0 };
        // Only the last file can end with a write that a crash interrupted.
        let is_last = Some(&number) == numbers.last();
        if is_last {
            let witnesses = headers(&bytes, at).map(|(_, header)| header.synced);
            let offset = witnesses.max().filter(|offset| *offset > 0);
            synced = offset.map_or(synced, |offset| synced.max(Spot { offset, ..at }));
        }
        let was_synced = |at| !is_last || at < synced;
        while let Some((spot, header)) = next_header(&bytes, at, before, was_synced(at)) {
            let payload = bytes[spot.offset as usize + HEADER_BYTES..]
                .get(..header.payload_bytes())
                .filter(|payload| header.has(payload));
            let is_stray = header.before != before && header.kind != Kind::Start;
            if !was_synced(at) && (payload.is_none() || is_stray) {
                break;
            }
            if header.before != before {
                remains.gap();
            }
            remains.add(&header, payload);
            if let Some(payload) = payload.filter(|_| header.kind == Kind::Entry)
                && header.index < from
            {
                older(header.index, payload);
            }
            at.offset = spot.offset + frame_bytes(header.payload_bytes());
            (before, end) = (header.crc, at);
        }
    }
    if end < synced {
        remains.gap();
    }
    Ok(remains)
}

/// Reads the header at `at`. If the header is invalid although that position was synced, tries to correct one flipped
/// bit. If that fails, returns the next intact header.
fn next_header(bytes: &[u8], at: Spot, before: u32, was_synced: bool) -> Option<(Spot, Header)> {
    let found = bytes.get(at.offset as usize..)?.first_chunk::<HEADER_BYTES>()?;
    let whole = Header::parse(found, at).map(|header| (at, header));
    if whole.is_some() || !was_synced {
        return whole;
    }
    let flipped = (0..8 * HEADER_BYTES).filter_map(|bit| {
        let mut flipped = *found;
        flipped[bit / 8] ^= 1 << (bit % 8);
        Header::parse(&flipped, at).filter(|header| header.before == before)
    });
    flipped.map(|header| (at, header)).chain(headers(bytes, at)).next()
}

/// All intact headers in a file, starting at `from`.
fn headers(bytes: &[u8], from: Spot) -> impl Iterator<Item = (Spot, Header)> {
    let offsets = (from.offset..).step_by(ALIGNED_TO).take_while(|at| (*at as usize) < bytes.len());
    offsets.filter_map(move |offset| {
        let spot = Spot { offset, ..from };
        Some((spot, Header::parse(&bytes[offset as usize..], spot)?))
    })
}

/// Writes a new log next to the old one, and swaps the two atomically.
fn replace(path: &Path, records: &[Record], fault: Fault) -> Result<(), StoreError> {
    let new = path.with_extension("new");
    let mut tip = Tip::create(&new, fault)?;
    let replace = move || {
        tip.write(records)?;
        tip.sync()?;
        drop(tip);
        rustix::io::retry_on_intr(|| {
            rustix::fs::renameat_with(CWD, &new, CWD, path, RenameFlags::EXCHANGE)
        })?;
        sync::parent(path)?;
        fs::remove_dir_all(new)
    };
    replace().map_err(StoreError::io("repair", path))
}
