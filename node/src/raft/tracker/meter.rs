//! Counts the bytes that a connection has moved, so that a slow transfer can be told from one that stands still.
//!
//! A proxy takes bytes long before it delivers them. So each node also counts the bytes that it receives from a member,
//! and confirms them in its answers to that member's survey.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::liveness::timers::{BUFFERED_AFTER, TRANSFER_SILENCE_MAX};
use crate::runtime::{self, Instant, locked};

/// The least number of bytes that counts as movement. Pings alone need minutes for it.
pub(crate) const STEP_BYTES: u64 = 16 << 10;

/// The counts of the transfers between this node and one member. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Meter(Arc<Mutex<Counts>>);

#[derive(Debug, Default)]
struct Counts {
    /// The bytes that the connections of this node have moved, and when they last completed a step.
    bytes: u64,
    moved_at: Option<Instant>,
    /// The bytes of the member's large messages that have reached this process, and when the last ones came.
    received: (u64, Option<Instant>),
    /// The member's own count of that kind, and when it last grew.
    confirmed: (u64, Option<Instant>),
    /// When bytes for the member last came out of a buffer on the way.
    buffered_at: Option<Instant>,
    /// Whether the last TLS handshake with the member has failed.
    has_failed_handshake: bool,
}

impl Meter {
    pub(crate) fn add(&self, more: u64) {
        let mut counts = locked(&self.0);
        let steps = counts.bytes / STEP_BYTES;
        counts.bytes = counts.bytes.saturating_add(more);
        if counts.bytes / STEP_BYTES > steps {
            counts.moved_at = Some(runtime::now());
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        locked(&self.0).bytes
    }

    pub(crate) fn receive(&self, more: u64) {
        let received = &mut locked(&self.0).received;
        *received = (received.0 + more, Some(runtime::now()));
    }

    pub(crate) fn received(&self) -> u64 {
        locked(&self.0).received.0
    }

    /// Records how many bytes the member has received since its start.
    pub(crate) fn confirm(&self, bytes: u64) {
        let confirmed = &mut locked(&self.0).confirmed;
        *confirmed = (bytes, (bytes > confirmed.0).then(runtime::now).or(confirmed.1));
    }

    pub(crate) fn confirmed(&self) -> (u64, Option<Instant>) {
        locked(&self.0).confirmed
    }

    pub(crate) fn note_buffered(&self) {
        locked(&self.0).buffered_at = Some(runtime::now());
    }

    /// Whether the path to the member has lately held bytes in a buffer. The finding outlasts a connection.
    pub(crate) fn is_buffered(&self) -> bool {
        locked(&self.0).buffered_at.is_some_and(|at| at.elapsed() < TRANSFER_SILENCE_MAX)
    }

    pub(crate) fn note_handshake<T, E>(&self, result: &Result<T, E>) {
        locked(&self.0).has_failed_handshake = result.is_err();
    }

    pub(crate) fn has_failed_handshake(&self) -> bool {
        locked(&self.0).has_failed_handshake
    }

    /// Whether large messages are reaching the member.
    pub(crate) fn is_delivering(&self) -> bool {
        self.is_buffered() || self.confirmed().1.is_some_and(|at| at.elapsed() < BUFFERED_AFTER)
    }

    /// Whether the member's large messages are arriving.
    pub(crate) fn is_receiving(&self) -> bool {
        locked(&self.0).received.1.is_some_and(|at| at.elapsed() < BUFFERED_AFTER)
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
            since = locked(&self.0).moved_at.filter(|moved_at| *moved_at > since)?;
        }
    }
}
