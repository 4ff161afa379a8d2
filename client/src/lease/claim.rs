//! Lets a lease wait in the queue of a change source until the claim is granted.

use holdfast_proto::v1 as proto;
use holdfast_proto::v1::watch_event::Event;
use holdfast_proto::v1::watch_filter::What;

use super::queue::{Asked, Grantable};
use crate::api::{Awaited, Lease};
use crate::engine::Client;
use crate::ground::Error;

/// A change source to wait for.
pub(super) struct Source(pub(super) i64);

impl Grantable for Source {
    type Grant = u64;

    fn filter(&self, _: &Lease) -> What {
        What::Changesources(proto::ChangeSourceFilter { changesource_id: self.0 })
    }

    fn is_grant(&self, lease: &Lease, event: &Event) -> bool {
        matches!(event, Event::ChangesourceChanged(changed) if changed.master_id == lease.master)
    }

    fn grant_in(_: &Event) -> Option<u64> {
        // The event has no lease id. The claim may have been granted to another lease of the same master, not to ours.
        None
    }

    async fn ask(&self, client: &Client, lease: u64) -> Result<Asked<u64>, Error> {
        Ok(match client.change_sources().await_claim_at(lease, self.0).await? {
            (Awaited::Granted { token }, _) => Asked::Granted(token),
            (Awaited::Waiting { .. }, revision) => Asked::NotYet { revision },
        })
    }

    async fn leave(&self, client: &Client, lease: u64) -> Result<(), Error> {
        let sources = client.change_sources();
        if !sources.stop_awaiting(lease, self.0).await?
            && let Some(found) = sources.get(self.0).await?
            && let Some(claimant) = found.claimant.filter(|claimant| claimant.lease == Some(lease))
        {
            sources.release(self.0, claimant.token).await?;
        }
        Ok(())
    }
}
