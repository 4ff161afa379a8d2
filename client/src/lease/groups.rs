//! Finds the members of a change source's group, without listing all change sources each time.
//!
//! The cluster refuses to change a group that has an owner. So a listing stays true for a group while that group keeps
//! its fencing token. Any other lookup needs a listing that began after the lookup did, and concurrent lookups share
//! one.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Mutex;

use crate::api::ChangeSource;
use crate::base::Error;
use crate::engine::Client;

/// The groups in one lease's latest listing.
#[derive(Debug, Default)]
pub(super) struct Groups {
    /// The number of listings begun.
    begun: AtomicU64,
    // Held during a listing, so that other lookups wait for its result.
    latest: Mutex<Listing>,
}

#[derive(Debug, Default)]
struct Listing {
    number: u64,
    groups: BTreeMap<String, Group>,
}

#[derive(Debug, Default)]
struct Group {
    token: Option<u64>,
    members: Vec<i64>,
}

impl Groups {
    /// Returns the other members of a change source's group.
    pub(super) async fn others(&self, client: &Client, source: i64) -> Result<Vec<i64>, Error> {
        let sources = client.change_sources();
        let begun = self.begun.load(Ordering::SeqCst);
        let Some(ChangeSource { group: Some(name), claimant, .. }) = sources.get(source).await?
        else {
            return Ok(Vec::new());
        };
        let mut latest = self.latest.lock().await;
        let listed = latest.groups.get(&name).and_then(|group| group.token);
        let is_unchanged = claimant.is_some_and(|owner| listed == Some(owner.token));
        if !is_unchanged && latest.number <= begun {
            let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
            *latest = Listing::new(number, sources.list(None, None).await?);
        }
        let members = latest.groups.get(&name).into_iter().flat_map(|group| &group.members);
        Ok(members.copied().filter(|member| *member != source).collect())
    }
}

impl Listing {
    fn new(number: u64, sources: Vec<ChangeSource>) -> Listing {
        let mut groups = BTreeMap::<String, Group>::new();
        for source in sources {
            let Some(name) = source.group else { continue };
            let group = groups.entry(name).or_default();
            group.token = source.claimant.map(|owner| owner.token);
            group.members.push(source.id);
        }
        Listing { number, groups }
    }
}
