//! Holds back a leader's entries while this node has no disk space for them.
//!
//! A leader writes on if only a minority is short of space. Such a follower falls behind, as if its disk were slow, and
//! still answers heartbeats.

use std::io;
use std::time::Duration;

use holdfast_machine::disk_space;

use super::appends::batch_bytes;
use crate::raft::types::Entry;
use crate::runtime;
use crate::store::shortage::Work;
use crate::store::{LogStore, StateStore};

/// How long entries wait before their stream ends. Nothing else would notice that the leader has given the stream up.
const WAIT_MAX: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(200);
const FLUSH_LOOK_EVERY: Duration = Duration::from_millis(1);
/// The log's own bytes for each entry, with a margin.
const FRAME_BYTES: u64 = 128;

#[derive(Clone)]
pub(crate) struct Backpressure {
    pub(crate) log: LogStore,
    pub(crate) store: StateStore,
}

impl Backpressure {
    /// Waits a limited time until the entries fit, and returns whether they do.
    pub(super) async fn admits(&self, entries: &[Entry]) -> bool {
        let bytes = entries.iter().map(|entry| FRAME_BYTES + batch_bytes(entry)).sum();
        if bytes == 0 || (!self.store.holds_too_much() && self.store.room().take_log_credit(bytes))
        {
            return true;
        }
        let deadline = runtime::now() + WAIT_MAX;
        while runtime::now() < deadline {
            match self.fits(bytes, deadline).await {
                Ok(true) => return true,
                Ok(false) => runtime::sleep(LOOK_EVERY).await,
                Err(error) => {
                    // The disk watch raises an alarm for this, and the write itself shows whether the disk works.
                    tracing::debug!(%error, "cannot measure the space for the log");
                    return true;
                }
            }
        }
        false
    }

    async fn fits(&self, bytes: u64, deadline: runtime::Instant) -> io::Result<bool> {
        let [looking, reserving] = [self.store.clone(), self.store.clone()];
        // Earlier entries show in the free space only once they are written.
        if runtime::blocking(move || looking.room().for_state()).await? < disk_space::LOG_BYTES_MAX
        {
            while !self.log.unsynced_for().is_zero() && runtime::now() < deadline {
                runtime::sleep(FLUSH_LOOK_EVERY).await;
            }
        }
        let reserved =
            runtime::blocking(move || reserving.room().reserve(Work::Log, bytes)).await?;
        Ok(reserved.is_ok() && !self.store.holds_too_much())
    }
}
