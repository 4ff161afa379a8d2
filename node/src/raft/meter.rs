//! Counts the bytes that a connection has moved, so that a slow transfer can be told from one that stands still.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::runtime::{self, Instant, locked};

/// The least number of bytes that counts as movement. Pings alone need minutes for it.
pub(crate) const STEP_BYTES: u64 = 16 << 10;
/// How often a transfer that keeps breaking starts again. A firewall may reset only the sender's end, and the other end
/// then stays open until a ping fails. Quicker attempts would use up the receiver's limit on connections.
pub(crate) const RESTART_EVERY: Duration = Duration::from_secs(1);

/// The number of bytes, and when they last completed a step. Clones share the count.
#[derive(Clone, Debug, Default)]
pub(crate) struct Meter(Arc<Mutex<(u64, Option<Instant>)>>);

impl Meter {
    #[cfg(not(feature = "sim"))]
    pub(crate) fn add(&self, more: usize) {
        let (bytes, moved_at) = &mut *locked(&self.0);
        let steps = *bytes / STEP_BYTES;
        *bytes += more as u64;
        if *bytes / STEP_BYTES > steps {
            *moved_at = Some(runtime::now());
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        locked(&self.0).0
    }

    /// Returns the result of a transfer that began at `since`, or `None` once nothing has moved for `patience`.
    pub(crate) async fn while_moving<T>(
        &self,
        mut since: Instant,
        patience: Duration,
        transfer: impl Future<Output = T>,
    ) -> Option<T> {
        let mut transfer = std::pin::pin!(transfer);
        loop {
            if let Some(done) = runtime::until(since + patience, &mut transfer).await {
                return Some(done);
            }
            since = locked(&self.0).1.filter(|moved_at| *moved_at > since)?;
        }
    }
}
