//! Reads the log when it is opened.
//!
//! Invariant: an opened log has every record that was ever synced. Any data after the last intact record must be the
//! remains of an unacknowledged write. If that data is known to have been synced, it is damaged, and opening fails. One
//! case cannot be detected: damage to the last batch of records synced before a power cut looks exactly like an
//! unacknowledged write.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;

use super::files::{Files, Index, file_path, numbers};
use super::frame::{self, ALIGNED_TO, Header, Kind, Spot, frame_bytes};
use super::summary::Summary;
use super::tip::{End, MARK_BLOCK_BYTES, Tip, last_synced};
use crate::store::{Fault, StoreError, sync};

pub(super) fn open(path: &Path, fault: Fault) -> Result<Tip, StoreError> {
    StoreError::require_dir(path)?;
    let mut replay = Replay {
        path,
        synced: last_synced(path).unwrap_or_default(),
        summary: Summary::default(),
        index: Index::default(),
        begins: 0,
        at: Spot::default(),
        before: 0,
        sure: 0,
    };
    let numbers = numbers(path).map_err(StoreError::io("read", path))?;
    let mut last = None;
    for (nth, number) in numbers.iter().enumerate() {
        let is_last = nth + 1 == numbers.len();
        let (file, bytes) = load(path, *number)?;
        if is_last && replay.is_unfinished(*number, &bytes) {
            // Remove the unfinished last file. It is created again when the next record is written.
            remove(path, *number)?;
            break;
        }
        replay.begin(*number, &file, &bytes)?;
        replay.add_all(&bytes)?;
        last = Some((file, bytes));
    }
    let Some((file, bytes)) = last else {
        return Err(replay.damaged("it has no records"));
    };
    let file_bytes = replay.end_of(&bytes)?;
    let Replay { summary, index, begins, at, before, sure, .. } = replay;
    for number in numbers.into_iter().filter(|number| *number < begins) {
        remove(path, number)?;
    }
    let open = || {
        sync::rewrite(&file, sure.into()..at.offset.into())?;
        let files = Files::open(path, fault, index)?;
        Tip::new(path, Arc::new(files), End { file, at, file_bytes, before, summary })
    };
    open().map_err(StoreError::io("open", path))
}

/// Opens and reads a file. Also syncs it, because a killed process may have left its data only in the page cache.
fn load(path: &Path, number: u64) -> Result<(Arc<File>, Vec<u8>), StoreError> {
    let path = file_path(path, number);
    let load = || -> io::Result<_> {
        let mut file = File::options().read(true).write(true).open(&path)?;
        sync::data(&file)?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        Ok((Arc::new(file), bytes))
    };
    load().map_err(StoreError::io("read", &path))
}

fn remove(path: &Path, number: u64) -> Result<(), StoreError> {
    let path = file_path(path, number);
    fs::remove_file(&path).map_err(StoreError::io("remove", &path))
}

/// The state of the log while it is being read.
struct Replay<'a> {
    path: &'a Path,
    /// The log was synced at least up to this position.
    synced: Spot,
    summary: Summary,
    index: Index,
    /// The number of the first valid file. Earlier files were removed, but may have reappeared after a power cut.
    begins: u64,
    /// The position after the last record.
    at: Spot,
    /// The checksum of the last record.
    before: u32,
    /// The `synced` offset in the last record's header: the last file was on disk up to this offset.
    sure: u32,
}

impl Replay<'_> {
    /// Whether the last file (`number`) was created but never got a synced record. False if it is also the first file.
    fn is_unfinished(&self, number: u64, bytes: &[u8]) -> bool {
        let spot = Spot { file: number, offset: 0 };
        self.at != Spot::default()
            && frame::read(bytes, spot).is_none()
            && !self.was_synced_behind(spot, bytes)
    }

    /// Starts replaying file `number`, by reading the summary in its first record.
    fn begin(&mut self, number: u64, file: &Arc<File>, bytes: &[u8]) -> Result<(), StoreError> {
        let spot = Spot { file: number, offset: 0 };
        let first = frame::read(bytes, spot).filter(|(first, _)| first.kind == Kind::Start);
        let summary =
            first.and_then(|(first, payload)| Some((first, payload, Summary::parse(payload)?)));
        let Some((first, payload, summary)) = summary else {
            self.at = spot;
            return Err(self.damaged("the first record cannot be read"));
        };
        if number != self.at.file + 1 || self.at == Spot::default() {
            self.index = Index::default();
            self.begins = number;
        } else if (first.index, first.before) != (self.at.offset.into(), self.before) {
            let cause = format!("the next file says that this one ends at byte {}", first.index);
            return Err(self.damaged(&cause));
        }
        self.summary = summary;
        self.index.begin(number, file.clone());
        (self.before, self.sure) = (first.crc, first.synced);
        self.at = Spot { file: number, offset: frame_bytes(payload.len()) };
        Ok(())
    }

    /// Replays the records of a file, and stops at the first invalid record.
    fn add_all(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        while let Some((header, payload)) = frame::read(bytes, self.at)
            && header.before == self.before
        {
            let added = self.summary.add(header.kind, header.index, payload);
            added.map_err(|cause| self.damaged(&cause))?;
            self.index.add(header.kind, header.index, self.at, payload.len());
            (self.before, self.sure) = (header.crc, header.synced);
            self.at.offset += frame_bytes(payload.len());
        }
        Ok(())
    }

    /// Checks that no synced data follows the last readable record of the last file. Returns the offset up to which new
    /// records may be appended to that file.
    fn end_of(&self, bytes: &[u8]) -> Result<u32, StoreError> {
        if self.was_synced_behind(self.at, bytes) {
            return Err(self.damaged("a record cannot be read that was on disk"));
        }
        if !self.index.has(&self.summary.log) {
            return Err(self.damaged(&format!("it lacks some of entries {:?}", self.summary.log)));
        }
        let end = self.at.offset as usize;
        if bytes.len() < end {
            return Err(self.damaged("the file ends before its last record does"));
        }
        let mark = bytes.len().saturating_sub(MARK_BLOCK_BYTES as usize);
        let is_clean = bytes.get(end..mark).is_some_and(|rest| rest.iter().all(|byte| *byte == 0));
        // Do not append over the remains of an unfinished write. Those remains could later be mistaken for damage.
        let file_bytes = if is_clean { mark } else { end };
        Ok(u32::try_from(file_bytes).expect("offsets are of 32 bits"))
    }

    /// Whether there is evidence that data at or after `spot` had been synced.
    fn was_synced_behind(&self, spot: Spot, bytes: &[u8]) -> bool {
        let offsets =
            (spot.offset..).step_by(ALIGNED_TO).take_while(|at| (*at as usize) < bytes.len());
        let mut later = offsets
            .filter_map(|offset| Header::parse(&bytes[offset as usize..], Spot { offset, ..spot }));
        self.synced > spot || later.any(|header| header.synced > spot.offset)
    }

    fn damaged(&self, cause: &str) -> StoreError {
        let path = match self.at.file {
            0 => self.path.to_owned(),
            number => file_path(self.path, number),
        };
        StoreError::Corrupt { path, cause: format!("{cause} (byte {})", self.at.offset) }
    }
}
