//! Lets a lease wait in the queue of a lock or change source that someone else holds.
//!
//! The client requests a resource on behalf of a lease. The cluster answers with a grant, or queues the lease. A queued
//! client watches for its grant, starting after the revision of that answer. It then repeats the request, because the
//! event may be out of date, or be meant for another lease of the same master. It also repeats the request whenever it
//! needs a new watch. The lease keeps its place in the queue when it does so, even after an outage.

use std::time::Duration;

use holdfast_proto::v1 as proto;
use holdfast_proto::v1::Reason;
use holdfast_proto::v1::watch_event::Event;
use holdfast_proto::v1::watch_filter::What;

use super::groups::Groups;
use super::renewal::{Held, is_passing, pause};
use crate::api::{Lease, Watch};
use crate::base::Error;
use crate::engine::{Client, Receipt, Recipient, Resource};

/// The cluster gives a freed resource to a waiter at once. A waiter that sees it stay free for this long has lost its
/// place, for example to an interrupted `holdfast changesource move`. Asking sooner would cost each waiter a write at
/// each hand-over.
const FREE_MAX: Duration = Duration::from_secs(1);

/// How often a waiter asks again while it cannot get a watch.
pub(super) const POLL_EVERY: Duration = Duration::from_secs(1);

/// What a wait does if the client has all the watches that the nodes allow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WithoutWatch {
    Fail,
    /// It keeps its place in the queue, and asks again until it gets a watch or the grant.
    Poll,
}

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
pub(super) trait Grantable: Clone + Send + Sync + 'static {
    /// The details of a grant.
    type Grant: Send;

    fn resource(&self) -> Resource;

    fn token(grant: &Self::Grant) -> u64;

    /// The watch filter for grants to this lease.
    fn filter(&self, lease: &Lease) -> What;

    /// Whether a change may be a grant to this lease.
    fn is_grant(&self, lease: &Lease, event: &Event) -> bool;

    /// Whether a change leaves the resource without a holder.
    fn is_freed(event: &Event) -> bool;

    /// Asks for the resource, or for a place in its queue.
    fn ask(
        &self,
        client: &Client,
        lease: u64,
    ) -> impl Future<Output = Result<Asked<Self::Grant>, Error>> + Send;

    /// Removes the lease from the queue.
    fn leave(&self, client: &Client, lease: u64) -> impl Future<Output = Result<(), Error>> + Send;

    /// Returns the token, if the lease holds the resource.
    fn held(
        &self,
        client: &Client,
        lease: u64,
    ) -> impl Future<Output = Result<Option<u64>, Error>> + Send;

    /// Releases a grant, and returns whether it was still held.
    fn release(
        &self,
        client: &Client,
        token: u64,
    ) -> impl Future<Output = Result<bool, Error>> + Send;

    /// Returns this resource, and all that share its queue and its grants.
    fn group(
        &self,
        client: &Client,
        groups: &Groups,
    ) -> impl Future<Output = Result<Vec<Resource>, Error>> + Send;
}

/// Waits for a grant, and enters it in the ledger. The lease stays queued if the future is dropped.
pub(super) async fn wait<T: Grantable>(
    held: &Held,
    wanted: &T,
    recipient: Recipient,
    without_watch: WithoutWatch,
) -> Result<(T::Grant, Receipt), Error> {
    let (ledger, resource) = (&held.ledger, wanted.resource());
    let mut call = ledger.demand.join(resource.clone());
    let mut has_warned = false;
    loop {
        let mark = ledger.tokens.mark();
        match held.insist(|client| async move { wanted.ask(&client, held.lease.id).await }).await? {
            Asked::Granted(grant) => {
                let token = T::token(&grant);
                match ledger.hand_out(&resource, token, mark, recipient) {
                    Some(receipt) => return Ok((grant, receipt)),
                    None => ledger.tokens.released(token).await,
                }
            }
            Asked::NotYet { revision } => tokio::select! {
                event = event_of_grant(held, wanted, revision) => match event {
                    Err(error) if without_watch == WithoutWatch::Poll && lacks_watch(&error) => {
                        if !std::mem::replace(&mut has_warned, true) {
                            tracing::warn!(lease = held.lease.id, %error, "cannot watch the queue; polling it");
                        }
                        tokio::time::sleep(POLL_EVERY).await;
                    }
                    event => drop(event?),
                },
                () = call.woken() => {}
            },
        }
    }
}

pub(super) fn lacks_watch(error: &Error) -> bool {
    error.known_reason() == Some(Reason::TooManyWatches)
}

/// Waits for the first change after revision `after` that may be a grant to this lease. Returns `None` if the caller
/// must ask again to find out.
pub(super) async fn event_of_grant<T: Grantable>(
    held: &Held,
    wanted: &T,
    after: u64,
) -> Result<Option<Event>, Error> {
    match watch(held, wanted, after).await {
        Err(error) if error.known_reason() == Some(Reason::Compacted) => Ok(None),
        Err(error) if is_passing(&error) => {
            tracing::debug!(lease = held.lease.id, %error, "cannot watch the queue; asking again");
            tokio::time::sleep(pause(held.lease.ttl)).await;
            Ok(None)
        }
        result => result,
    }
}

async fn watch<T: Grantable>(held: &Held, wanted: &T, after: u64) -> Result<Option<Event>, Error> {
    let filter = wanted.filter(&held.lease);
    let mut watch = Watch::open_for(held.client(), filter, Some(after + 1)).await?;
    let mut is_free = false;
    loop {
        let next = tokio::select! {
            next = watch.next_event() => next,
            () = tokio::time::sleep(FREE_MAX), if is_free => return Ok(None),
        };
        match next {
            Ok(proto::WatchEvent { event: Some(event), .. }) => {
                if wanted.is_grant(&held.lease, &event) {
                    return Ok(Some(event));
                }
                is_free = T::is_freed(&event);
            }
            // The watch resumes once a node is reachable. These retries stop when the lease is lost.
            Ok(_) | Err(Error::Unavailable { .. }) => {}
            Err(error) => return Err(error),
        }
    }
}
