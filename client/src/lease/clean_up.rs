//! Undoes a cancelled request for a change source or a lock, in the background.
//!
//! Invariants:
//! - A clean-up spares what another call of the lease has or awaits, also through another member of a group.
//! - It goes on until the cluster has answered, or the lease is lost.
//! - A call that began to wait while the clean-up left the queue asks again afterwards.
//!
//! The cancelled request may still be on its way. Leaving the queue is a later write, so the request cannot follow it.

use std::sync::Arc;

use super::queue::Grantable;
use super::renewal::Held;
use crate::base::Error;
use crate::engine::Resource;

/// Starts a clean-up when it is dropped. Declare it before the request, so that the request is dropped first.
pub(super) struct Undo<'a, T: Grantable> {
    held: &'a Arc<Held>,
    wanted: Option<&'a T>,
}

impl<'a, T: Grantable> Undo<'a, T> {
    pub(super) fn new(held: &'a Arc<Held>, wanted: &'a T) -> Self {
        Undo { held, wanted: Some(wanted) }
    }

    /// The caller gets the request's outcome, so there is nothing to undo.
    pub(super) fn dismiss(mut self) {
        self.wanted = None;
    }
}

impl<T: Grantable> Drop for Undo<'_, T> {
    fn drop(&mut self) {
        if let Some(wanted) = self.wanted
            && self.held.expiry.loss().is_none()
            && self.held.ledger.demand.request_clean_up(wanted.resource())
        {
            self.held.runtime.spawn(run(self.held.clone(), wanted.clone()));
        }
    }
}

async fn run<T: Grantable>(held: Arc<Held>, wanted: T) {
    let resource = wanted.resource();
    while held.ledger.demand.next_round(&resource) {
        if let Err(error) = held.guard(round(&held, &wanted)).await {
            held.log_leftover(&resource, &error);
        }
    }
}

async fn round<T: Grantable>(held: &Held, wanted: &T) -> Result<(), Error> {
    let (demand, lease, resource) = (&held.ledger.demand, held.lease.id, wanted.resource());
    let (mut sharing, mut has_left) = (vec![resource.clone()], false);
    loop {
        demand.calls_ended(&sharing).await;
        sharing = sharing_the_queue(held, wanted).await?;
        if demand.has_call(&sharing) {
            continue;
        }
        if demand.has_place(&sharing) {
            if has_left {
                // A low-level call took its place meanwhile, and cannot be woken.
                held.insist(|client| async move { wanted.ask(&client, lease).await }).await?;
            }
            return Ok(());
        }
        held.insist(|client| async move { wanted.leave(&client, lease).await }).await?;
        has_left = true;
        let token = held.insist(|client| async move { wanted.held(&client, lease).await }).await?;
        sharing = sharing_the_queue(held, wanted).await?;
        demand.wake(&sharing);
        if demand.has_call(&sharing) || demand.has_place(&sharing) {
            continue;
        }
        if let Some(token) = token
            && let Some(releasing) = held.ledger.tokens.give_back(&resource, token)
        {
            let release = |client| async move { wanted.release(&client, token).await };
            releasing.answered(held.insist(release).await?);
        }
        return Ok(());
    }
}

/// Like [`Grantable::group`], but makes no call if the lease wants nothing else.
async fn sharing_the_queue<T: Grantable>(held: &Held, wanted: &T) -> Result<Vec<Resource>, Error> {
    if held.ledger.demand.is_empty() {
        return Ok(vec![wanted.resource()]);
    }
    held.insist(|client| async move { wanted.group(&client, &held.groups).await }).await
}
