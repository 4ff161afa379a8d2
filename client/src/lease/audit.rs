//! Finds the claims that another program has moved or released.
//!
//! A renewal's answer says nothing about claims. So each renewal is followed by one read, while the lease has a
//! [`HeldClaim`](crate::HeldClaim). Unlike a watch, a read cannot miss what happened during an outage.

use std::collections::BTreeSet;

use super::renewal::Held;
use crate::base::Error;
use crate::engine::{Client, Resource};

/// Runs until it is dropped.
pub(super) async fn after_each_renewal(held: &Held) {
    let mut renewed = held.renewed.subscribe();
    // The channel cannot close, because `held` owns the sender.
    while renewed.changed().await.is_ok() {
        if let Err(error @ Error::Refused { .. }) = held.insist(|client| audit(held, client)).await
        {
            tracing::warn!(lease = held.lease.id, %error, "cannot check the claims of the lease");
        }
    }
}

async fn audit(held: &Held, client: Client) -> Result<(), Error> {
    // Only claims that are older than the read can be judged by it.
    let believed = held.ledger.tokens.with_handles();
    let sources = client.change_sources();
    let found = match believed[..] {
        [] => return Ok(()),
        [(source, _)] => Vec::from_iter(sources.get(source).await?),
        _ => sources.list(None, Some(held.lease.master)).await?,
    };
    let found: BTreeSet<_> =
        found.into_iter().filter_map(|source| Some((source.id, source.claimant?.token))).collect();
    for (source, token) in believed.into_iter().filter(|claim| !found.contains(claim)) {
        held.ledger.tokens.lose(&Resource::Source(source), token);
    }
    Ok(())
}
