//! A change source has one owner at a time, even if each owner judges its lease's expiry by its own clock.
//!
//! An owner relies on its claim until the owner's clock says that the lease has expired. The owner starts the TTL just
//! before it sends a renewal, and subtracts a margin of 1% plus 10 ms. That margin suffices only if clocks are accurate
//! to within 1%. With worse clocks, the check covers only the cluster's ownership events, not what owners believed.
// guarantee: one-owner, holder-knows-first

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_machine::{Command, Event, Reply, changesources, masters};

use super::tenure::{Tenure, overlaps, relied_on, renewals};
use crate::{Call, History};

pub(super) fn check(history: &History) -> Vec<String> {
    let mut broken = by_the_cluster(history);
    if history.clocks_are_good {
        broken.extend(by_the_owners(history));
    }
    broken
}

/// Checks that no source passes from one owner to the next without being freed in between.
fn by_the_cluster(history: &History) -> Vec<String> {
    let mut owners: BTreeMap<i64, (u64, Option<(i64, u64)>)> = BTreeMap::new();
    let mut broken = Vec::new();
    for (revision, events) in history.events() {
        for event in events {
            let Event::ChangeSource(changesources::Event { id, owner, .. }) = event else {
                continue;
            };
            let before = owners.insert(*id, (revision, *owner));
            if let Some((since, Some(old))) = before
                && let Some(new) = owner
                && old != *new
                && (since..=revision).all(|revision| history.is_watched(revision))
            {
                broken.push(format!(
                    "source {id} passed from {old:?} to {new:?} at revision {revision}"
                ));
            }
        }
    }
    broken
}

/// Checks that no two clients believed at the same time that they owned one source or group.
fn by_the_owners(history: &History) -> Vec<String> {
    let renewals = renewals(history);
    let mut owned: BTreeMap<i64, Vec<Tenure>> = BTreeMap::new();
    for (call, reply, _) in history.replies() {
        if let Command::ChangeSources(
            changesources::Command::Claim { changesource, lease, .. }
            | changesources::Command::Await { changesource, lease, .. },
        ) = &call.command
            && let Reply::ChangeSources(changesources::Reply::Granted { token }) = reply
            && let Some(renewals) = renewals.get(lease)
        {
            let (client, token, from) = (call.client, *token, call.ended);
            let until = relied_on(renewals, from).min(given_up(history, client, token, *lease));
            let owned = owned.entry(history.head(*changesource)).or_default();
            owned.push(Tenure { client, token, from, until });
        }
    }
    let broken = owned.iter().map(|(id, owned)| overlaps(&format!("source {id}"), "owners", owned));
    broken.flatten().collect()
}

/// Returns when `client` began to release the claim `token` or to close `lease`. A client opens a new lease only after
/// it has stopped relying on its old claims, so opening a lease also counts as a release.
fn given_up(history: &History, client: usize, token: u64, lease: u64) -> Duration {
    let opened = history.replies().find(|(_, reply, _)| {
        matches!(reply, Reply::Masters(masters::Reply::Lease { lease: opened, .. })
            if *opened == lease)
    });
    let opened = opened.map_or(Duration::ZERO, |(call, _, _)| call.ended);
    let gives_up = |call: &&Call| match &call.command {
        // Releasing one member of a group releases the whole group.
        Command::ChangeSources(changesources::Command::Release { token: given, .. }) => {
            *given == token
        }
        Command::Masters(masters::Command::CloseLease { lease: closed, .. }) => *closed == lease,
        Command::Masters(masters::Command::OpenLease { .. }) => call.began >= opened,
        _ => false,
    };
    let calls = history.calls.iter().filter(|call| call.client == client);
    calls.filter(gives_up).map(|call| call.began).min().unwrap_or(Duration::MAX)
}
