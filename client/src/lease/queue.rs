//! Lets a lease wait in the queue of a lock or change source that someone else holds.
//!
//! The client requests a resource on behalf of a lease. The cluster answers with a grant, or queues the lease. A queued
//! client watches for its grant, starting after the revision of that answer. If the watch event lacks details of the
//! grant, the client repeats the request. The lease keeps its place in the queue when it does so, even after an outage.

use std::sync::Arc;

use holdfast_proto::v1 as proto;
use holdfast_proto::v1::watch_event::Event;
use holdfast_proto::v1::watch_filter::What;

use super::renewal::{Held, pause};
use crate::api::{Lease, Watch};
use crate::engine::Client;
use crate::ground::Error;

/// The answer to a lease's request for a resource.
pub(super) enum Asked<G> {
    Granted(G),
    /// Not granted as of `revision`, so a watch for the grant can start at the next revision.
    NotYet {
        revision: u64,
    },
}

impl<G> Asked<G> {
    pub(super) fn granted(self) -> Option<G> {
        match self {
            Asked::Granted(grant) => Some(grant),
            Asked::NotYet { .. } => None,
        }
    }
}

/// A resource that a lease can wait for.
pub(super) trait Grantable: Send + Sync + 'static {
    /// The details of a grant.
    type Grant: Send;

    /// The watch filter for grants to this lease.
    fn filter(&self, lease: &Lease) -> What;

    /// Whether a change may be a grant to this lease.
    fn is_grant(&self, lease: &Lease, event: &Event) -> bool;

    /// Returns the grant, if the event contains all its details.
    fn grant_in(event: &Event) -> Option<Self::Grant>;

    /// Asks for the resource, or for a place in its queue.
    fn ask(
        &self,
        client: &Client,
        lease: u64,
    ) -> impl Future<Output = Result<Asked<Self::Grant>, Error>> + Send;

    /// Removes the lease from the queue. If the resource has meanwhile been granted to the lease, releases it.
    fn leave(&self, client: &Client, lease: u64) -> impl Future<Output = Result<(), Error>> + Send;
}

/// Waits for a resource to be granted. Dropping the future leaves the queue.
pub(super) async fn wait<T: Grantable>(held: &Arc<Held>, wanted: T) -> Result<T::Grant, Error> {
    let place = Place { held: Arc::clone(held), wanted: Arc::new(wanted), is_left: true };
    let result = held.guard(wait_in_place(held, &*place.wanted, None)).await;
    if result.is_ok() {
        place.keep();
    }
    result
}

/// Waits for a resource to be granted. The lease stays queued if the future is dropped. If the caller has already
/// requested the resource, `asked_at` is the revision in the cluster's answer to that request.
pub(super) async fn wait_in_place<T: Grantable>(
    held: &Held,
    wanted: &T,
    mut asked_at: Option<u64>,
) -> Result<T::Grant, Error> {
    loop {
        let error = match grant(held, wanted, asked_at.take()).await {
            Err(
                error @ (Error::Unavailable { .. }
                | Error::NotApplied { .. }
                | Error::OutcomeUnknown { .. }
                | Error::SessionExpired { .. }),
            ) => error,
            result => return result,
        };
        tracing::debug!(lease = held.lease.id, %error, "waiting in line again");
        tokio::time::sleep(pause(held.lease.ttl)).await;
    }
}

/// Asks for the resource (unless `asked_at` is set) and waits for the grant. The caller retries if a call fails.
async fn grant<T: Grantable>(
    held: &Held,
    wanted: &T,
    mut asked_at: Option<u64>,
) -> Result<T::Grant, Error> {
    loop {
        let revision = match asked_at.take() {
            Some(revision) => revision,
            None => match wanted.ask(&held.client(), held.lease.id).await? {
                Asked::Granted(grant) => return Ok(grant),
                Asked::NotYet { revision } => revision,
            },
        };
        match event_of_grant(held, wanted, revision).await {
            Ok(event) => {
                if let Some(grant) = T::grant_in(&event) {
                    return Ok(grant);
                }
            }
            Err(error) if error.reason() == Some("COMPACTED") => {}
            Err(error) => return Err(error),
        }
    }
}

/// Waits for the first change after revision `after` that may be a grant to this lease.
async fn event_of_grant<T: Grantable>(held: &Held, wanted: &T, after: u64) -> Result<Event, Error> {
    let filter = wanted.filter(&held.lease);
    let mut watch = Watch::open_for(held.client(), filter, Some(after + 1)).await?;
    loop {
        match watch.next_event().await {
            Ok(proto::WatchEvent { event: Some(event), .. })
                if wanted.is_grant(&held.lease, &event) =>
            {
                return Ok(event);
            }
            // The watch resumes once a node is reachable. These retries stop when the lease is lost.
            Ok(_) | Err(Error::Unavailable { .. }) => {}
            Err(error) => return Err(error),
        }
    }
}

/// A guard for a place in a queue. Dropping the guard removes the lease from the queue.
struct Place<T: Grantable> {
    held: Arc<Held>,
    wanted: Arc<T>,
    is_left: bool,
}

impl<T: Grantable> Place<T> {
    /// Disarms the guard. Simply dropping it would release the resource that was just granted.
    fn keep(mut self) {
        self.is_left = false;
    }
}

impl<T: Grantable> Drop for Place<T> {
    fn drop(&mut self) {
        if !self.is_left || self.held.expiry.loss().is_some() {
            // Nothing to undo: the caller keeps the grant, or the lease is lost and loses its queue position anyway.
            return;
        }
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let (held, wanted) = (Arc::clone(&self.held), Arc::clone(&self.wanted));
            runtime.spawn(async move {
                let lease = held.lease.id;
                if let Err(error) = wanted.leave(&held.client(), lease).await {
                    tracing::debug!(lease, %error, "still waiting in line");
                }
            });
        }
    }
}
