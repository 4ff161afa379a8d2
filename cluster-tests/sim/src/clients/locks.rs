//! Clients that take locks (single-slot, multi-slot and weighted) and write while they hold them. Most clients behave
//! correctly, but some stall until their lease may have expired, and then write anyway.

use std::time::Duration;

use holdfast_machine::locks::{Slots, Want};
use holdfast_machine::{Command, Reply, fenced, locks, masters, values};
use holdfast_node::sim;
use rand::RngExt as _;

use super::masters::keep_alive;
use super::{Client, NAMESPACE};

const LOCKS: [(&str, u64); 2] = [("one", 1), ("two", 2)];

/// The name and capacity of the weighted lock.
const SHARED: (&str, u64) = ("shared", 3);

/// Repeatedly takes a random lock from `LOCKS`. Each of these locks admits a fixed number of holders.
pub(super) async fn hold(mut client: Client) {
    while client.goes_on() {
        let (name, slots) = LOCKS[client.random.random_range(0..LOCKS.len())];
        // If the client has lost its lock, or does not know whether it holds the lock, it starts over.
        let _ = take(&mut client, name, Want::Slots(Slots::Count(slots))).await;
        client.pause(Duration::from_millis(200)).await;
    }
}

/// Repeatedly takes the weighted lock, in part or whole. A request for the whole lock does not state the capacity.
pub(super) async fn share(mut client: Client) {
    let (name, capacity) = SHARED;
    while client.goes_on() {
        let want = match client.random.random_range(0..6) {
            0 => Want::Slots(Slots::Count(1)),
            1 => Want::Units { capacity, weight: capacity },
            2 => Want::Units { capacity, weight: 2 },
            _ => Want::Units { capacity, weight: 1 },
        };
        let _ = take(&mut client, name, want).await;
        client.pause(Duration::from_millis(200)).await;
    }
}

async fn take(client: &mut Client, name: &str, want: Want) -> Option<()> {
    let ttl_ms = client.random.random_range(500..2500);
    let (namespace, ttl) = (NAMESPACE.to_owned(), Duration::from_millis(ttl_ms));
    let open = Command::Locks(locks::Command::OpenLease { namespace, ttl_ms, grace_ms: 0 });
    let opened = client.write(open).await?;
    let Ok(Reply::Locks(locks::Reply::Lease { lease })) = opened else { return None };
    // Wait without a limit. If this client starves, the simulation does not finish, which reveals the bug.
    let token = loop {
        let acquire = acquire(client, name, want.clone(), lease);
        match client.write(Command::Locks(acquire)).await?.ok()? {
            Reply::Locks(locks::Reply::Granted { token, .. }) => break token,
            _ => client.pause(ttl / 5).await,
        }
        keep_alive(client, lease).await?;
    };
    for _ in 0..client.random.random_range(1..5) {
        if client.random.random_bool(0.1) {
            // Stall, usually until the lease has expired, then continue as if nothing had happened.
            sim::sleep(ttl.mul_f64(client.random.random_range(0.9..2.0))).await;
        } else {
            client.pause(ttl / 5).await;
            keep_alive(client, lease).await?;
        }
        // The write is refused if the lock is lost.
        let _ = client.write(write(client, name, token)).await?;
    }
    let end = match client.random.random_range(0..10) {
        // The client dies.
        0 => return None,
        1..4 => {
            let (namespace, name) = (NAMESPACE.to_owned(), name.to_owned());
            Command::Locks(locks::Command::Release { namespace, name, token })
        }
        _ => Command::Masters(masters::Command::CloseLease {
            namespace: NAMESPACE.to_owned(),
            lease,
        }),
    };
    let _ = client.write(end).await?;
    // Sometimes simulate a buggy client that writes with its old token after releasing the lock.
    if client.random.random_bool(0.3) {
        let _ = client.write(write(client, name, token)).await?;
    }
    Some(())
}

/// Builds a command that acquires a lock. Half of the requests for a slot use the older command format, which
/// old logs contain.
fn acquire(client: &mut Client, name: &str, want: Want, lease: u64) -> locks::Command {
    let (namespace, name) = (NAMESPACE.to_owned(), name.to_owned());
    let (waits, first_lease, requester) = (client.random.random_bool(0.8), 0, None);
    match want {
        Want::Slots(slots) if client.random.random_bool(0.5) => {
            locks::Command::Acquire { namespace, name, slots, lease, waits, first_lease }
        }
        Want::Slots(_) | Want::Units { .. } => {
            locks::Command::Ask { namespace, name, want, lease, waits, first_lease, requester }
        }
    }
}

fn write(client: &Client, name: &str, token: u64) -> Command {
    let write = fenced::Write::State(values::Command::Set {
        namespace: NAMESPACE.to_owned(),
        object: client.shared.object,
        name: format!("locked-{name}"),
        value: client.unique().into_bytes().into(),
        if_revision: None,
        fence: None,
        noted_revision: None,
    });
    Command::Fenced(fenced::Command { lock: name.to_owned(), token, write })
}
