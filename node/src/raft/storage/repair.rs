//! Opens the log at startup. Repairs a damaged log if the damaged entries are already applied to the stored state.

use holdfast_machine::State;

use crate::store::{DataDir, LogStart, LogStore, StoreError};

/// Opens the log of a directory whose stored state is `state`. Blocks.
#[cfg_attr(feature = "sim", expect(unused_variables, reason = "simulated logs need no repair"))]
pub(crate) fn open_log(dir: &DataDir, state: &State) -> Result<(LogStore, LogStart), StoreError> {
    let opened = LogStore::open(dir);
    #[cfg(not(feature = "sim"))]
    if let Err(damage @ StoreError::Corrupt { .. }) = &opened
        && let Some(at) = state.header().applied
    {
        let purged = crate::raft::codec::encode(&crate::raft::types::LogId::new_term_index(
            at.term, at.index,
        ));
        match LogStore::repair(dir, at.index, purged.to_vec()) {
            Ok(true) => {
                tracing::warn!("{damage}; the log was repaired without loss. Check the disk");
                return LogStore::open(dir);
            }
            Ok(false) => {}
            Err(error) => tracing::error!("{error}"),
        }
    }
    opened
}
