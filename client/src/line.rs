//! Waiting in line, under a lease, for what others own.
//!
//! The model: a lease asks for a thing, and gets it or a place in line. A grant is pushed: a watch that was
//! opened before shows it, and asking again then tells the token. Whatever the cluster is short of
//! meanwhile, asking again keeps the place.

use std::future::Future;
use std::sync::Arc;

use holdfast_proto::v1 as proto;
use holdfast_proto::v1::watch_event::Event;
use holdfast_proto::v1::watch_filter::What;

use crate::client::Client;
use crate::error::Error;
use crate::lease::{Held, pause};
use crate::masters::Lease;
use crate::watch::Watch;

/// What a lease can wait for.
pub(crate) trait Thing: Send + Sync + 'static {
    /// What comes with a grant.
    type Grant: Send;

    /// The changes that show grants.
    fn filter(&self) -> What;

    /// Whether a change may be a grant to this lease.
    fn is_grant(&self, lease: &Lease, event: &Event) -> bool;

    /// Asks for it; `None` if the lease waits in line now.
    fn ask(
        &self,
        client: &Client,
        lease: u64,
    ) -> impl Future<Output = Result<Option<Self::Grant>, Error>> + Send;

    /// Leaves the line, and gives back what was granted at the same moment.
    fn leave(&self, client: &Client, lease: u64) -> impl Future<Output = Result<(), Error>> + Send;
}

/// Waits for the grant of a thing. Dropping the future leaves the line.
pub(crate) async fn wait<T: Thing>(held: &Arc<Held>, thing: T) -> Result<T::Grant, Error> {
    let place = Place { held: Arc::clone(held), thing: Arc::new(thing), is_left: true };
    let result = held.guard(stand(held, &*place.thing)).await;
    if result.is_ok() {
        place.keep();
    }
    result
}

async fn stand<T: Thing>(held: &Held, thing: &T) -> Result<T::Grant, Error> {
    loop {
        let error = match grant(held, thing).await {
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
async fn grant<T: Thing>(held: &Held, thing: &T) -> Result<T::Grant, Error> {
    loop {
        // Before asking, so that no grant is missed; and anew if too much was missed.
        let mut watch = Watch::open_for(held.client(), thing.filter(), None).await?;
        loop {
            if let Some(grant) = thing.ask(&held.client(), held.lease.id).await? {
                return Ok(grant);
            }
            if !is_granted(held, thing, &mut watch).await? {
                break;
            }
        }
    }
}

/// Whether the watch shows a grant to this lease; false if it can show nothing any more.
async fn is_granted<T: Thing>(held: &Held, thing: &T, watch: &mut Watch) -> Result<bool, Error> {
    loop {
        match watch.next_event().await {
            Ok(proto::WatchEvent { event: Some(event), .. })
                if thing.is_grant(&held.lease, &event) =>
            {
                return Ok(true);
            }
            // The watch goes on as soon as there is a node; the lease says for how long.
            Ok(_) | Err(Error::Unavailable { .. }) => {}
            Err(error) if error.reason() == Some("COMPACTED") => return Ok(false),
            Err(error) => return Err(error),
        }
    }
}

/// A place in a line, left when it is dropped.
struct Place<T: Thing> {
    held: Arc<Held>,
    thing: Arc<T>,
    is_left: bool,
}

impl<T: Thing> Place<T> {
    /// It has led to a grant.
    fn keep(mut self) {
        self.is_left = false;
    }
}

impl<T: Thing> Drop for Place<T> {
    fn drop(&mut self) {
        if !self.is_left || self.held.life.loss().is_some() {
            // A lost lease's place has gone with it.
            return;
        }
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let (held, thing) = (Arc::clone(&self.held), Arc::clone(&self.thing));
            runtime.spawn(async move {
                let lease = held.lease.id;
                if let Err(error) = thing.leave(&held.client(), lease).await {
                    tracing::debug!(lease, %error, "still waiting in line");
                }
            });
        }
    }
}
