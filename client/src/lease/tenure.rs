//! Lists a claim or a lock among its client's open grants, and tells them when it has lapsed.

use std::sync::Arc;

use super::expiry::Loss;
use super::renewal::Held;
use crate::engine::grants::{Grant, Kind};
use crate::engine::{Keeper, Listing, Receipt, Standing, Tenure};

/// A grant under a lease.
#[derive(Debug)]
struct Leased {
    held: Arc<Held>,
    /// Turns true if the grant is lost while the lease goes on.
    is_lost: Receipt,
}

impl Held {
    /// Describes a grant under this lease.
    pub(super) fn grant(&self, kind: Kind, name: &str, token: u64) -> Arc<Grant> {
        let place =
            (self.cluster.as_deref().unwrap_or_default().to_owned(), self.client.endpoints());
        Arc::new(Grant::new(self.client.namespace(), place, kind, name, token))
    }

    /// Keeps a grant under this lease open, until the result is dropped.
    pub(super) fn list(
        self: &Arc<Self>,
        grant: Arc<Grant>,
        keeper: Keeper,
        is_lost: Receipt,
    ) -> Listing {
        self.client.open_grants().open(
            grant,
            keeper,
            Box::new(Leased { held: self.clone(), is_lost }),
        )
    }
}

impl Tenure for Leased {
    fn standing(&self) -> Standing {
        match self.held.expiry.loss() {
            Some(Loss::Closed) => Standing::GivenUp,
            None if !*self.is_lost.borrow() => Standing::LiveUntil(self.held.expiry.until()),
            None | Some(Loss::Expired | Loss::Ended) => Standing::Lapsed,
        }
    }
}
