//! Applies a log to a stored state while Raft is not running, for a recovery or a fork.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use holdfast_machine::State;
use openraft::EntryPayload;

use super::machine::apply_entry;
use crate::raft::codec;
use crate::raft::types::Entry;
use crate::store::backup::damaged;
use crate::store::{Hash, LogStart, LogStore, StateStore};

/// How much of the log is read at a time, in bytes.
const READ_BYTES_MAX: u64 = 1 << 20;
/// Number of entries at the end of the log that are searched for a timestamp. Election and membership entries have no
/// timestamp.
const DATED_WITHIN: u64 = 64;

/// The in-memory result of applying further log entries to the stored state.
pub(crate) struct Replayed {
    pub(crate) state: State,
    /// Object bodies that the replayed entries added, and that the state store on disk does not have.
    pub(crate) bodies: BTreeMap<Hash, Arc<[u8]>>,
    /// The time of the last entry that has a timestamp, in milliseconds since 1970.
    pub(crate) unix_ms: Option<u64>,
}

impl Replayed {
    pub(crate) fn new(state: State) -> Replayed {
        Replayed { state, bodies: BTreeMap::new(), unix_ms: None }
    }

    /// Records an entry's time without applying the entry. Does nothing if the time cannot be read.
    pub(crate) fn note_time(&mut self, index: u64, record: &[u8]) {
        let entry = codec::decode_record(index, &Bytes::copy_from_slice(record));
        self.unix_ms = entry.ok().as_ref().and_then(time).or(self.unix_ms);
    }

    /// Reads a body of the replayed state.
    pub(crate) fn body(&self, store: &StateStore, hash: &Hash) -> io::Result<Arc<[u8]>> {
        self.bodies.get(hash).cloned().map_or_else(|| store.body(hash), Ok)
    }

    /// The index of the first entry that is not applied.
    pub(crate) fn next(&self) -> u64 {
        self.state.header().applied.map_or(0, |at| at.index + 1)
    }

    /// Applies the whole log, even entries not known to be committed: a client may have been told that they succeeded.
    pub(crate) fn apply_log(&mut self, log: &LogStore, start: &LogStart) -> io::Result<()> {
        let end = start.last_index.map_or(0, |last| last + 1);
        let dated_from = end.saturating_sub(DATED_WITHIN);
        let mut next = self.next().min(dated_from);
        while next < end {
            let records = log.read(next..end, READ_BYTES_MAX)?;
            next = records.last().ok_or_else(|| damaged("its log ends early"))?.0 + 1;
            records.iter().try_for_each(|(index, record)| self.take(*index, record, dated_from))?;
        }
        Ok(())
    }

    /// Applies an entry unless the state already has it. Records the entry's time if `index` is at least `dated_from`.
    pub(crate) fn take(&mut self, index: u64, record: &Bytes, dated_from: u64) -> io::Result<()> {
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

/// Returns the timestamp of `entry`, if it has one. Returns `None` if the entry's batch cannot be decoded. That error
/// is reported later, when the batch is applied.
fn time(entry: &Entry) -> Option<u64> {
    let EntryPayload::Normal(batch) = &entry.payload else { return None };
    holdfast_machine::Entry::decode(&batch.0).ok().map(|batch| batch.wall_ms)
}
