//! The owner's part in a planned move of a change source.
//!
//! One call, `AnswerMoves`, both confirms the claim and returns the deadline of a move. The owner repeats it whenever
//! its watch has an event or fails, so it misses nothing.

use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::v1 as proto;
use holdfast_proto::v1::Reason;
use holdfast_proto::v1::watch_filter::What;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::held_claim::HeldClaim;
use super::holder::LeaseHolder;
use super::queue::WithoutWatch;
use super::renewal::{Held, pause};
use crate::api::{Fence, Watch};
use crate::base::{BootTime, Error};
use crate::engine::{Client, Resource};

/// Tells an owner when a move asks for its change source; see [`LeaseHolder::hold_claim_until_moved`]. While the
/// listener exists, the [`HeldClaim`] also learns of a release at once.
#[derive(Debug)]
pub struct MoveListener {
    claim: Arc<Claim>,
    task: JoinHandle<()>,
}

#[derive(Debug)]
struct Claim {
    held: Arc<Held>,
    fence: Fence,
    deadline: watch::Sender<Option<BootTime>>,
}

impl LeaseHolder {
    /// Like [`LeaseHolder::hold_claim`], but a move waits for this owner. The caller checks
    /// [`MoveListener::deadline`], stops its work, and releases the claim. A lease can have one such claim at a time.
    /// At the limit of watches, this call polls.
    ///
    /// # Errors
    /// The errors of [`LeaseHolder::hold_claim`]. Refused as `STALE_FENCE` if the claim ends right after its grant.
    pub async fn hold_claim_until_moved(
        &self,
        change_source: i64,
    ) -> Result<(HeldClaim, MoveListener), Error> {
        let fence = Fence { change_source, token: 0 };
        let mut claim =
            Claim { held: self.held.clone(), fence, deadline: watch::Sender::new(None) };
        claim.answer(false).await?;
        let held = self.hold_claim_or(change_source, WithoutWatch::Poll).await?;
        claim.fence = held.fence();
        let revision = claim.answer(false).await?;
        let claim = Arc::new(claim);
        Ok((held, MoveListener { task: tokio::spawn(claim.clone().listen(Some(revision))), claim }))
    }
}

impl MoveListener {
    /// The time at which a move will take the claim by force; `None` if no move has begun. Never waits.
    #[must_use]
    pub fn deadline(&self) -> Option<BootTime> {
        *self.claim.deadline.borrow()
    }

    /// Wakes its reader whenever the deadline may have changed.
    pub(super) fn deadlines(&self) -> watch::Receiver<Option<BootTime>> {
        self.claim.deadline.subscribe()
    }

    /// Tells the mover that the work did not stop in time, and was killed. Call it before the release.
    ///
    /// # Errors
    /// The errors of [`HeldClaim::check`].
    pub async fn report_kill(&self) -> Result<(), Error> {
        self.claim.answer(true).await.map(drop)
    }
}

impl Drop for MoveListener {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Claim {
    /// Runs until the claim or its lease has ended.
    async fn listen(self: Arc<Self>, mut revision: Option<u64>) {
        let (Fence { change_source, token }, ttl) = (self.fence, self.held.lease.ttl);
        loop {
            match revision {
                Some(revision) => {
                    if let Err(error) = self.change_after(revision).await {
                        tracing::debug!(change_source, %error, "cannot watch for moves");
                        sleep(pause(ttl)).await;
                    }
                }
                None => sleep(ttl).await,
            }
            revision = match self.answer(false).await {
                Ok(revision) => Some(revision),
                Err(Error::LeaseLost { .. }) => return,
                Err(error) if error.known_reason() == Some(Reason::StaleFence) => {
                    return self.held.ledger.tokens.lose(&Resource::Source(change_source), token);
                }
                Err(error) => {
                    tracing::warn!(change_source, %error, "cannot answer moves");
                    None
                }
            };
        }
    }

    async fn change_after(&self, revision: u64) -> Result<(), Error> {
        let Fence { change_source: changesource_id, token } = self.fence;
        let filters = [
            What::Changesources(proto::ChangeSourceFilter { changesource_id }),
            What::Moves(proto::MoveFilter { token }),
        ];
        let filters = filters.map(|what| proto::WatchFilter { what: Some(what) }).into();
        let mut watch = Watch::open(self.held.client(), filters, Some(revision + 1)).await?;
        watch.next_event().await.map(drop)
    }

    /// Updates the deadline. Returns the revision of the answer.
    async fn answer(&self, has_killed: bool) -> Result<u64, Error> {
        let call = |client: Client| async move {
            let request = proto::AnswerMovesRequest {
                context: None,
                namespace: client.namespace().to_owned(),
                changesource_id: self.fence.change_source,
                lease_id: self.held.lease.id,
                token: self.fence.token,
                has_killed,
            };
            Ok((BootTime::now(), client.write(request).await?))
        };
        let (began, answer) = self.held.guard(self.held.insist(call)).await?;
        let newest = answer.release_within_ms.map(|ms| began + Duration::from_millis(ms));
        self.deadline.send_modify(|at| *at = at.iter().copied().chain(newest).min());
        Ok(answer.header.ok_or_else(|| Error::malformed("AnswerMoves", None))?.revision)
    }
}
