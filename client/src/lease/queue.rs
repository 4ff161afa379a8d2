//! Waiting in line, under a lease, for what others own.
//!
//! The model: a lease asks for a thing, and gets it or a place in line. A grant is pushed: a watch from the
//! revision of the answer shows it. If the event does not tell all about the grant, asking again does. Whatever
//! the cluster is short of meanwhile, asking again keeps the place.

use std::sync::Arc;

use holdfast_proto::v1 as proto;
use holdfast_proto::v1::watch_event::Event;
use holdfast_proto::v1::watch_filter::What;

use super::renewal::{Held, pause};
use crate::api::{Lease, Watch};
use crate::engine::Client;
use crate::ground::Error;

/// The answer to a lease that asks for a thing.
pub(super) enum Asked<G> {
    Granted(G),
    /// A grant can only come after this revision.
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

/// What a lease can wait for.
pub(super) trait Grantable: Send + Sync + 'static {
    /// What comes with a grant.
    type Grant: Send;

    /// The changes that show grants to this lease.
    fn filter(&self, lease: &Lease) -> What;

    /// Whether a change may be a grant to this lease.
    fn is_grant(&self, lease: &Lease, event: &Event) -> bool;

    /// The grant, if such a change tells all about it.
    fn grant_in(event: &Event) -> Option<Self::Grant>;

    /// Asks for it, or for a place in line.
    fn ask(
        &self,
        client: &Client,
        lease: u64,
    ) -> impl Future<Output = Result<Asked<Self::Grant>, Error>> + Send;

    /// Leaves the line, and gives back what was granted at the same moment.
    fn leave(&self, client: &Client, lease: u64) -> impl Future<Output = Result<(), Error>> + Send;
}

/// Waits for the grant of a thing. Dropping the future leaves the line.
pub(super) async fn wait<T: Grantable>(held: &Arc<Held>, wanted: T) -> Result<T::Grant, Error> {
    let place = Place { held: Arc::clone(held), wanted: Arc::new(wanted), is_left: true };
    let result = held.guard(wait_in_place(held, &*place.wanted, None)).await;
    if result.is_ok() {
        place.keep();
    }
    result
}

/// Waits for the grant of a thing, and stays in line if it is dropped. `asked_at` is the revision of the answer,
/// if the lease has already asked.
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

/// Waits for the grant while the cluster answers.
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

/// Waits for the first change after a revision that may be a grant to this lease.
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
            // The watch goes on as soon as there is a node; the lease says for how long.
            Ok(_) | Err(Error::Unavailable { .. }) => {}
            Err(error) => return Err(error),
        }
    }
}

/// A place in a line, left when it is dropped.
struct Place<T: Grantable> {
    held: Arc<Held>,
    wanted: Arc<T>,
    is_left: bool,
}

impl<T: Grantable> Place<T> {
    /// It has led to a grant.
    fn keep(mut self) {
        self.is_left = false;
    }
}

impl<T: Grantable> Drop for Place<T> {
    fn drop(&mut self) {
        if !self.is_left || self.held.expiry.loss().is_some() {
            // A lost lease's place has gone with it.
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
