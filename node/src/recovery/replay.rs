//! Applies the log of a stopped node to its stored state, as far as the log can be read.

use std::io;

use holdfast_machine::State;

use super::losses::LostEntries;
use crate::raft::storage::replay::Replayed;
use crate::serve::ServeError;
use crate::store::{DataDir, LogStore, StoreError};

/// Applies the log to `state`. Returns the result, and the range of entries that were lost to damage. `unusable` builds
/// the error for an entry that cannot be applied.
pub(super) fn replay(
    state: State,
    dir: &DataDir,
    unusable: impl Fn(io::Error) -> ServeError,
) -> Result<(Replayed, Option<LostEntries>), ServeError> {
    let mut replayed = Replayed::new(state);
    let cause = match LogStore::open(dir) {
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
    let remains = LogStore::remains(dir, from, |index, record| replayed.note_time(index, record))?;
    for (index, record) in (from..).zip(&remains.entries) {
        replayed.take(index, record, 0).map_err(&unusable)?;
    }
    let (first, last) = (replayed.next(), remains.end.map(|end| end.saturating_sub(1)));
    let last = last.filter(|last| *last >= first);
    Ok((replayed, (!remains.is_complete()).then_some(LostEntries { first, last, cause })))
}
