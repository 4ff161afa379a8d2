//! Clients that hold leases and compete for the same change sources. Most clients behave correctly, but some stall and
//! resume late.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_machine::changesources::{self, Fence};
use holdfast_machine::{Command, Refusal, Reply, masters, values};
use holdfast_node::sim;
use rand::RngExt as _;

use super::{Client, NAMESPACE};

/// The holder of a lease.
struct Holder {
    lease: u64,
    ttl: Duration,
    /// The change sources granted to this holder, with their tokens.
    held: BTreeMap<i64, u64>,
}

pub(super) async fn claim(mut client: Client) {
    while client.goes_on() {
        if let Some(mut holder) = open(&mut client).await {
            while client.goes_on() && step(&mut client, &mut holder).await.is_some() {}
        }
        client.pause(Duration::from_millis(100)).await;
    }
}

async fn open(client: &mut Client) -> Option<Holder> {
    let ttl_ms = [500, 800, 1500, 3000][client.random.random_range(0..4)];
    let command = masters::Command::OpenLease {
        namespace: NAMESPACE.to_owned(),
        name: format!("master-{}", client.number),
        instance: [u8::try_from(client.number).unwrap(); 32],
        ttl_ms,
        grace_ms: 0,
    };
    match client.write(Command::Masters(command)).await? {
        Ok(Reply::Masters(masters::Reply::Lease { lease, ttl_ms, .. })) => {
            Some(Holder { lease, ttl: Duration::from_millis(ttl_ms), held: BTreeMap::new() })
        }
        _ => None,
    }
}

/// Performs one action of a holder. Returns `None` if the lease has ended or a call's outcome is unknown.
async fn step(client: &mut Client, holder: &mut Holder) -> Option<()> {
    let namespace = || NAMESPACE.to_owned();
    let (lease, ttl) = (holder.lease, holder.ttl);
    let any = client.random.random_range(0..client.shared.sources.len());
    let changesource = client.shared.sources[any];
    match client.random.random_range(0..100) {
        0..40 => {
            client.pause(ttl / 4).await;
            keep_alive(client, lease).await
        }
        40..65 => {
            let command = match client.random.random_bool(0.5) {
                true => {
                    changesources::Command::Claim { namespace: namespace(), changesource, lease }
                }
                false => {
                    changesources::Command::Await { namespace: namespace(), changesource, lease }
                }
            };
            match client.write(Command::ChangeSources(command)).await? {
                Ok(Reply::ChangeSources(changesources::Reply::Granted { token })) => {
                    holder.held.insert(changesource, token);
                    Some(())
                }
                Ok(_) => Some(()),
                Err(refusal) => goes_on_after(&refusal),
            }
        }
        65..75 => release(client, holder).await,
        75..90 => {
            let Some((changesource, token)) = holder.held.first_key_value() else {
                return Some(());
            };
            let fence = Some(Fence { changesource: *changesource, token: *token });
            let command = values::Command::Set {
                namespace: namespace(),
                object: client.shared.object,
                name: format!("fenced-{changesource}"),
                value: client.unique().into_bytes().into(),
                if_revision: None,
                fence,
                noted_revision: None,
            };
            // The write is refused once the claim has ended, even if the lease is still live.
            let _ = client.write(Command::State(command)).await?;
            Some(())
        }
        90..95 => {
            // Stall, usually until the lease has expired, then continue as if nothing had happened.
            sim::sleep(ttl.mul_f64(client.random.random_range(0.9..2.0))).await;
            if client.random.random_bool(0.5) {
                release(client, holder).await?;
            }
            keep_alive(client, lease).await
        }
        95..98 => {
            let command = masters::Command::CloseLease { namespace: namespace(), lease };
            // Regardless of the outcome, this client is done with the lease.
            let _ = client.write(Command::Masters(command)).await;
            // Sometimes simulate a buggy client that tries to renew the lease after closing it.
            if client.random.random_bool(0.3) { keep_alive(client, lease).await } else { None }
        }
        _ => {
            client.pause(ttl / 10).await;
            Some(())
        }
    }
}

/// Releases one claim, which may already have passed to another holder.
async fn release(client: &mut Client, holder: &mut Holder) -> Option<()> {
    let Some((changesource, token)) = holder.held.pop_first() else { return Some(()) };
    let namespace = NAMESPACE.to_owned();
    let command = changesources::Command::Release { namespace, changesource, token };
    client.write(Command::ChangeSources(command)).await?.ok().map(drop)
}

pub(super) async fn keep_alive(client: &mut Client, lease: u64) -> Option<()> {
    let command = masters::Command::KeepAlive { namespace: NAMESPACE.to_owned(), lease };
    match client.write(Command::Masters(command)).await? {
        Ok(_) => Some(()),
        Err(refusal) => goes_on_after(&refusal),
    }
}

fn goes_on_after(refusal: &Refusal) -> Option<()> {
    (!matches!(refusal, Refusal::LeaseLost { .. })).then_some(())
}
