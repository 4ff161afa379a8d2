//! Clients that run under a claim and two locks, and write under lists of their fences. They end those grants one by
//! one, or stall until the lease has expired, and write anyway. Some of the writes go to another namespace.

use std::time::Duration;

use holdfast_machine::fences::{self, Fence, Write};
use holdfast_machine::locks::{self, Slots};
use holdfast_machine::{Command, Reply, changesources, masters, stm, values};
use holdfast_node::sim;
use rand::RngExt as _;
use rand::seq::SliceRandom as _;

use super::{Client, NAMESPACE};

const TTL: Duration = Duration::from_millis(1500);

pub(super) async fn nest(mut client: Client) {
    while client.goes_on() {
        let _ = work(&mut client).await;
        client.pause(Duration::from_millis(500)).await;
    }
}

async fn work(client: &mut Client) -> Option<()> {
    let (lease, mut fences) = take(client).await?;
    for _ in 0..4 {
        fences.shuffle(&mut client.random);
        let listed = fences[..client.random.random_range(1..=fences.len())].to_vec();
        let command = match client.random.random() {
            true => write(client, listed),
            false => write_elsewhere(client, listed),
        };
        let _ = client.write(command).await?;
        match client.random.random_range(0..10) {
            0 => sim::sleep(TTL * 2).await,
            1..5 => _ = client.write(release(&fences[0])).await?,
            _ => client.pause(TTL / 20).await,
        }
    }
    let close = masters::Command::CloseLease { namespace: NAMESPACE.to_owned(), lease };
    client.write(Command::Masters(close)).await.map(drop)
}

/// Opens a lease, and takes two locks, and the claim if it is free.
async fn take(client: &mut Client) -> Option<(u64, Vec<Fence>)> {
    let namespace = || NAMESPACE.to_owned();
    let open = masters::Command::OpenLease {
        namespace: namespace(),
        name: format!("master-{}", client.number),
        instance: [u8::try_from(client.number).unwrap(); 32],
        ttl_ms: TTL.as_millis().try_into().unwrap(),
        grace_ms: 0,
    };
    let opened = client.write(Command::Masters(open)).await?;
    let Ok(Reply::Masters(masters::Reply::Lease { lease, .. })) = opened else { return None };
    let mut fences = Vec::new();
    for name in ["outer", "inner"].map(str::to_owned) {
        let acquire = locks::Command::Acquire {
            namespace: namespace(),
            name: name.clone(),
            slots: Slots::Count(1),
            lease,
            waits: false,
            first_lease: 0,
        };
        let reply = client.write(Command::Locks(acquire)).await?;
        let Ok(Reply::Locks(locks::Reply::Granted { token, .. })) = reply else { return None };
        fences.push(Fence::Lock { name, token });
    }
    let changesource = client.shared.sources[0];
    let claim = changesources::Command::Claim { namespace: namespace(), changesource, lease };
    let reply = client.write(Command::ChangeSources(claim)).await?;
    if let Ok(Reply::ChangeSources(changesources::Reply::Granted { token })) = reply {
        fences.push(Fence::Claim(changesources::Fence { changesource, token }));
    }
    Some((lease, fences))
}

fn release(fence: &Fence) -> Command {
    let namespace = NAMESPACE.to_owned();
    match fence.clone() {
        Fence::Lock { name, token } | Fence::LockIn { name, token, .. } => {
            Command::Locks(locks::Command::Release { namespace, name, token })
        }
        Fence::Claim(claim) | Fence::ClaimIn { claim, .. } => {
            let changesources::Fence { changesource, token } = claim;
            Command::ChangeSources(changesources::Command::Release {
                namespace,
                changesource,
                token,
            })
        }
    }
}

fn write(client: &Client, fences: Vec<Fence>) -> Command {
    let write = Write::State(values::Command::Set {
        namespace: NAMESPACE.to_owned(),
        object: client.shared.object,
        name: "nested".to_owned(),
        value: client.unique().into_bytes().into(),
        if_revision: None,
        fence: None,
        noted_revision: None,
    });
    Command::Fences(fences::Command { fences, write })
}

fn write_elsewhere(client: &Client, fences: Vec<Fence>) -> Command {
    let namespace = || NAMESPACE.to_owned();
    let foreign = |fence| match fence {
        Fence::Claim(claim) => Fence::ClaimIn { namespace: namespace(), claim },
        Fence::Lock { name, token } => Fence::LockIn { namespace: namespace(), name, token },
        Fence::ClaimIn { .. } | Fence::LockIn { .. } => fence,
    };
    let (key, value) = (b"nested".as_slice().into(), client.unique().into_bytes().into());
    let write = Write::Stm(stm::Command {
        namespace: "nested".to_owned(),
        comparisons: Vec::new(),
        writes: vec![stm::Write::Put { key, codec: stm::Codec::Json, value }],
    });
    Command::Fences(fences::Command { fences: fences.into_iter().map(foreign).collect(), write })
}
