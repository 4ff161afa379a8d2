//! Lets a lease wait in the queue of a change source until the claim is granted.

use holdfast_proto::v1 as proto;
use holdfast_proto::v1::watch_event::Event;
use holdfast_proto::v1::watch_filter::What;

use super::groups::Groups;
use super::queue::{Asked, Grantable};
use crate::api::{Awaited, Lease};
use crate::base::Error;
use crate::engine::{Client, Resource};

/// A change source to wait for.
#[derive(Clone)]
pub(super) struct Source(pub(super) i64);

impl Grantable for Source {
    type Grant = u64;

    fn resource(&self) -> Resource {
        Resource::Source(self.0)
    }

    fn token(grant: &u64) -> u64 {
        *grant
    }

    fn filter(&self, _: &Lease) -> What {
        What::Changesources(proto::ChangeSourceFilter { changesource_id: self.0 })
    }

    fn is_grant(&self, lease: &Lease, event: &Event) -> bool {
        matches!(event, Event::ChangesourceChanged(changed) if changed.master_id == lease.master)
    }

    fn is_freed(event: &Event) -> bool {
        matches!(event, Event::ChangesourceChanged(changed) if changed.master_id == 0)
    }

    async fn ask(&self, client: &Client, lease: u64) -> Result<Asked<u64>, Error> {
        Ok(match client.change_sources().send_await_claim(lease, self.0).await? {
            (Awaited::Granted { token }, _) => Asked::Granted(token),
            (Awaited::Waiting { .. }, revision) => Asked::NotYet { revision },
        })
    }

    async fn leave(&self, client: &Client, lease: u64) -> Result<(), Error> {
        client.change_sources().send_stop_awaiting(lease, self.0).await.map(drop)
    }

    async fn held(&self, client: &Client, lease: u64) -> Result<Option<u64>, Error> {
        let owner = client.change_sources().get(self.0).await?.and_then(|found| found.claimant);
        Ok(owner.filter(|owner| owner.lease == Some(lease)).map(|owner| owner.token))
    }

    async fn release(&self, client: &Client, token: u64) -> Result<bool, Error> {
        client.change_sources().send_release(self.0, token).await
    }

    async fn group(&self, client: &Client, groups: &Groups) -> Result<Vec<Resource>, Error> {
        let others = groups.others(client, self.0).await?;
        Ok(std::iter::once(self.0).chain(others).map(Resource::Source).collect())
    }
}
