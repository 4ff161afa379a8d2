//! Applies the log of a stopped node to its stored state, as far as the log can be read.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_machine::State;
use openraft::EntryPayload;

use super::losses::LostEntries;
use crate::raft::codec;
use crate::raft::machine::{applied_index, apply_entry};
use crate::raft::types::Entry;
use crate::serve::ServeError;
use crate::store::{DataDir, Hash, LogStart, LogStore, StateStore, StoreError};

/// How much of the log is read at a time, in bytes.
const READ_BYTES_MAX: u64 = 1 << 20;
/// How many of the last entries are searched for a time. Those of elections and members have none.
const DATED_WITHIN: u64 = 64;

/// A state in memory that is ahead of the stored one.
pub(super) struct Replayed {
    pub(super) state: State,
    /// The bodies that the store does not have.
    pub(super) bodies: BTreeMap<Hash, Arc<[u8]>>,
    /// The time of its last dated entry, in milliseconds since 1970.
    pub(super) unix_ms: Option<u64>,
}

impl Replayed {
    /// Also returns the entries that damage has taken. `unusable` explains an entry that cannot be applied.
    pub(super) fn of(
        state: State,
        dir: &DataDir,
        unusable: impl Fn(io::Error) -> ServeError,
    ) -> Result<(Replayed, Option<LostEntries>), ServeError> {
        let mut replayed = Replayed { state, bodies: BTreeMap::new(), unix_ms: None };
        let cause = match LogStore::open(dir, applied_index(&replayed.state)) {
            Ok((_, start)) if start.purged_index >= Some(replayed.next()) => {
                "entries are missing between its state and its log".to_owned()
            }
            Ok((log, start)) => {
                replayed.apply_log(&log, &start).map_err(unusable)?;
                return Ok((replayed, None));
            }
            Err(damage @ (StoreError::Corrupt { .. } | StoreError::Missing { .. })) => {
                damage.to_string()
            }
            Err(error) => return Err(error.into()),
        };
        let from = replayed.next();
        let remains = LogStore::remains(dir, from, |index, record| {
            // Only its time is of interest.
            let entry = codec::decode_record(index, &Bytes::copy_from_slice(record));
            replayed.unix_ms = entry.ok().as_ref().and_then(time).or(replayed.unix_ms);
        })?;
        for (index, record) in (from..).zip(&remains.entries) {
            replayed.take(index, record, 0).map_err(&unusable)?;
        }
        let (first, last) = (replayed.next(), remains.end.map(|end| end.saturating_sub(1)));
        let last = last.filter(|last| *last >= first);
        Ok((replayed, (!remains.is_complete()).then_some(LostEntries { first, last, cause })))
    }

    /// A body of its state.
    pub(super) fn body(&self, store: &StateStore, hash: &Hash) -> io::Result<Arc<[u8]>> {
        self.bodies.get(hash).cloned().map_or_else(|| store.body(hash), Ok)
    }

    /// The index of the first entry that is not applied.
    fn next(&self) -> u64 {
        self.state.header().applied.map_or(0, |at| at.index + 1)
    }

    fn apply_log(&mut self, log: &LogStore, start: &LogStart) -> io::Result<()> {
        let end = start.last_index.map_or(0, |last| last + 1);
        let dated_from = end.saturating_sub(DATED_WITHIN);
        let mut next = self.next().min(dated_from);
        while next < end {
            let records = log.read(next..end, READ_BYTES_MAX)?;
            next = records.last().ok_or_else(|| io::Error::other("its log ends early"))?.0 + 1;
            records.iter().try_for_each(|(index, record)| self.take(*index, record, dated_from))?;
        }
        Ok(())
    }

    /// Applies an entry unless the state has it, and notes its time if it is not before `dated_from`.
    fn take(&mut self, index: u64, record: &Bytes, dated_from: u64) -> io::Result<()> {
        let entry = codec::decode_record(index, record)?;
        if index >= dated_from {
            self.unix_ms = time(&entry).or(self.unix_ms);
        }
        if index >= self.next() {
            for body in apply_entry(&mut self.state, &entry)?.bodies {
                match body.bytes {
                    Some(bytes) => self.bodies.insert(body.hash.0, bytes),
                    None => self.bodies.remove(&body.hash.0),
                };
            }
        }
        Ok(())
    }
}

/// `None` also for a batch that cannot be decoded; applying it reports that.
fn time(entry: &Entry) -> Option<u64> {
    let EntryPayload::Normal(batch) = &entry.payload else { return None };
    holdfast_machine::Entry::decode(&batch.0).ok().map(|batch| batch.wall_ms)
}
