//! A change source that this program owns.

use std::sync::Arc;

use holdfast_proto::v1::Reason;
use tonic::Code;

use super::expiry::Loss;
use super::release::Release;
use super::renewal::{Held, is_passing};
use crate::api::Fence;
use crate::base::{Applied, Cause, Error};
use crate::engine::grants::{Grant, Kind};
use crate::engine::{Keeper, Listing, Receipt, Resource};

/// A change source that this program owns; see [`LeaseHolder::hold_claim`](crate::LeaseHolder::hold_claim).
///
/// The claim is lost with its lease, so keep the `LeaseHolder`. If another program moves or releases the change source,
/// the claim is lost at the lease's next renewal, or as soon as the cluster refuses its fence to this client. Until
/// then, only the fence protects the new owner. A loss is final, and is logged as a warning. From then until the
/// drop, the client's writes without a [fence](crate::Client#fences) are refused.
///
/// [`HeldClaim::release`] frees the change source, and dropping the handle does so in the background, as with a
/// [`HeldLock`](crate::HeldLock). A lease's handles for one change source or group share a claim; the last one frees
/// it. If a call such as `claim` has also returned the bare token, only a `release` with that token frees the claim.
#[derive(Debug)]
#[must_use = "dropping it frees the change source"]
pub struct HeldClaim {
    held: Arc<Held>,
    fence: Fence,
    is_lost: Receipt,
    /// Whether the ledger still counts this handle.
    is_counted: bool,
    listing: Option<Listing>,
}

impl HeldClaim {
    pub(super) fn new(held: Arc<Held>, fence: Fence, is_lost: Receipt) -> HeldClaim {
        let Fence { change_source: source, token } = fence;
        let grant = held.grant(Kind::Claim { source }, &format!("change source {source}"), token);
        let listing = Some(held.list(grant, Keeper::Guard, is_lost.clone()));
        HeldClaim { held, fence, is_lost, is_counted: true, listing }
    }

    /// Makes this a master's handle, whose loss refuses no write. A master keeps it while it stands by again.
    pub(super) fn unlisted(mut self) -> HeldClaim {
        self.listing = None;
        self
    }

    /// Describes the claim of the change source `name`, and keeps it open for a turn.
    pub(super) fn list_for_turn(&self, name: &str) -> (Arc<Grant>, Listing) {
        let Fence { change_source: source, token } = self.fence;
        let grant = self.held.grant(Kind::Claim { source }, name, token);
        (grant.clone(), self.held.list(grant, Keeper::Turn, self.is_lost.clone()))
    }

    /// Returns the proof of ownership, for writes such as [`State::set_fenced`](crate::State::set_fenced).
    #[must_use]
    pub fn fence(&self) -> Fence {
        self.fence
    }

    /// Whether the claim is still held, as far as this program knows. Only reads the clock and never waits.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.check().is_ok()
    }

    /// Like [`HeldClaim::is_live`], for use with `?`.
    ///
    /// # Errors
    /// [`Error::LeaseLost`] if the lease is lost. Refused as `STALE_FENCE` if only this claim is.
    pub fn check(&self) -> Result<(), Error> {
        self.held.check(Applied::No)?;
        if *self.is_lost.borrow() { Err(self.stale()) } else { Ok(()) }
    }

    /// Waits until the claim is lost; see [`LeaseHolder::lost`](crate::LeaseHolder::lost). A claim that was moved or
    /// released gives [`Loss::Ended`], and its lease goes on.
    pub async fn lost(&self) -> Loss {
        let mut is_lost = self.is_lost.clone();
        tokio::select! {
            biased;
            // The ledger drops the sender only after it has reported the loss.
            _ = is_lost.wait_for(|is_lost| *is_lost) => Loss::Ended,
            loss = self.held.expiry.found_lost() => loss,
        }
    }

    /// Frees the change source at once, unless this handle shares the claim. Before calling this method, stop all work
    /// that depends on the claim. The release goes on if the future is dropped.
    ///
    /// # Errors
    /// The errors of [`HeldClaim::check`] if the claim was already lost. [`Error::OutcomeUnknown`] if the cluster did
    /// not answer in time; the release then goes on for as long as the lease.
    pub async fn release(mut self) -> Result<(), Error> {
        self.check()?;
        let Some(release) = self.give_up() else { return Ok(()) };
        match release.send(is_passing).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(self.stale()),
            Err(error) if is_passing(&error) => {
                let summary = "the release has no answer yet, and goes on".to_owned();
                let attempts = error.cause().map(|it| it.attempts.clone()).unwrap_or_default();
                let cause = Cause { summary, attempts };
                Err(Error::OutcomeUnknown { cause, header: error.into_header() })
            }
            Err(error) => Err(error),
        }
    }

    /// Ends this handle's share of the claim. Returns the release if one is due.
    fn give_up(&mut self) -> Option<Release> {
        self.listing = None;
        if !std::mem::take(&mut self.is_counted) || self.held.is_over() {
            return None;
        }
        let Fence { change_source, token } = self.fence;
        let resource = Resource::Source(change_source);
        let releasing = self.held.ledger.tokens.drop_handle(&resource, token, &self.is_lost)?;
        Some(Release::new(&self.held, change_source, releasing))
    }

    fn stale(&self) -> Error {
        let (source, token) = (self.fence.change_source.to_string(), self.fence.token.to_string());
        let message =
            format!("token {token} no longer holds change source {source}; claim it again");
        let fields = [("changesource_id", &*source), ("token", &*token)];
        Error::refused(Reason::StaleFence, Code::FailedPrecondition, message, &fields)
    }
}

impl Drop for HeldClaim {
    fn drop(&mut self) {
        drop(self.give_up());
    }
}
