//! Releases a claim, even if the caller stops waiting for the answer.
//!
//! The caller makes the first call. If that is cancelled or fails, a task repeats it until the cluster has answered or
//! the lease is lost. As with a lock (`closing`), the client's `close` and the runtime's shutdown wait for that task.

use std::sync::Arc;

use tokio::sync::watch;

use super::exit::call_at_exit;
use super::renewal::{Held, is_passing};
use crate::base::{BootTime, Error};
use crate::engine::{Client, Releasing, Resource};

/// A release that the cluster has not answered. Dropping it continues the release in the background.
pub(super) struct Release(Option<Claim>);

struct Claim {
    held: Arc<Held>,
    source: i64,
    releasing: Releasing,
}

/// The state of the task.
struct Background {
    claim: Claim,
    began: Option<BootTime>,
    is_done: bool,
    _awaited: watch::Receiver<()>,
}

impl Release {
    pub(super) fn new(held: &Arc<Held>, source: i64, releasing: Releasing) -> Release {
        Release(Some(Claim { held: held.clone(), source, releasing }))
    }

    /// Makes the first call, and returns whether the claim was still held. `goes_on` decides about a failure.
    pub(super) async fn send(mut self, goes_on: impl Fn(&Error) -> bool) -> Result<bool, Error> {
        let claim = self.0.as_ref().expect("only consuming it takes the claim");
        let result = claim.held.guard(claim.release(claim.held.client())).await;
        if !result.as_ref().is_err_and(goes_on) {
            self.0 = None;
        }
        result
    }
}

impl Drop for Release {
    fn drop(&mut self) {
        let Some(claim) = self.0.take() else { return };
        let (runtime, awaited) = (claim.held.runtime.clone(), claim.held.client.begin_closing());
        runtime.spawn(Background { claim, began: None, is_done: false, _awaited: awaited }.run());
    }
}

impl Claim {
    async fn release(&self, client: Client) -> Result<bool, Error> {
        let token = self.releasing.token;
        let was_held = client.change_sources().send_release(self.source, token).await?;
        self.releasing.answered(was_held);
        if was_held {
            self.held.ledger.demand.end_place(&Resource::Source(self.source), token);
        }
        Ok(was_held)
    }
}

impl Background {
    async fn run(mut self) {
        self.began = Some(BootTime::now());
        let (claim, held) = (&self.claim, &self.claim.held);
        // One call is made even if the holder is dropped by now, because the cluster keeps the lease for its ttl.
        let client = held.client.with_timeout(held.client.call_timeout().min(held.lease.ttl));
        let mut released = Ok(false);
        if !held.is_over() {
            released = claim.release(client).await;
        }
        if released.as_ref().is_err_and(is_passing) {
            released = held.insist(|client| claim.release(client)).await;
        }
        if let Err(error) = released {
            held.log_leftover(&Resource::Source(claim.source), &error);
        }
        self.is_done = true;
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if !self.is_done
            && !self.claim.held.is_over()
            && let Err(error) =
                call_at_exit(&self.claim.held, self.began, |client| self.claim.release(client))
        {
            let source = self.claim.source;
            tracing::debug!(source, %error, "cannot release the claim; it ends with its lease");
        }
    }
}
