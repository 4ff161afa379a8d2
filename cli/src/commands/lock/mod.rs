//! `holdfast lock`: runs a command while a lock is held, and shows who holds which lock.

pub(crate) mod guard;
mod holder;
mod processes;

use std::collections::BTreeSet;

use holdfast_client::{Lock, LockHolder, Slots};
use serde_json::{Value, json};

use crate::args::{LockArgs, LockVerb};
use crate::codes::{Code, Exit};
use crate::connect::Connection;
use crate::errors::{Failure, Outcome};
use crate::output::{Output, table};
use crate::units::{human, millis};

/// Carries out `holdfast lock …`.
pub(crate) async fn run(args: &LockArgs, output: Output) -> Outcome<Exit> {
    if args.name.is_some() && args.verb.is_some() {
        return Err(Failure::new(Code::Usage, "the command of a lock must stand behind --")
            .help("holdfast lock NAME -- COMMAND"));
    }
    let connection = Connection::open(&args.call, output).await?;
    let done = match &args.verb {
        None => holder::run(&connection, args, output).await,
        Some(LockVerb::List { local }) => list(&connection.reading(*local), output).await,
        Some(LockVerb::Show { name }) => show(&connection, name, output).await,
        Some(LockVerb::Release { name, fence }) => release(&connection, name, *fence, output).await,
    };
    connection.close().await;
    done
}

async fn list(connection: &Connection, output: Output) -> Outcome<Exit> {
    let locks = connection.call(connection.client.locks().list()).await?;
    let mut rows = table(&["LOCK", "SLOT", "FENCE", "LEASE LEFT", "WAITING"]);
    for lock in &locks {
        for holder in &lock.holders {
            let LockHolder { grant, remaining, .. } = holder;
            rows.add_row([
                lock.name.clone(),
                slot_name(lock, grant.slot),
                grant.token.to_string(),
                human(*remaining),
                lock.waiting.len().to_string(),
            ]);
        }
    }
    output.list("holdfast.locks/v1", "locks", &rows, locks.iter().map(lock_json).collect());
    Ok(Exit::Done)
}

async fn show(connection: &Connection, name: &str, output: Output) -> Outcome<Exit> {
    let found = connection.call(connection.client.locks().get(name)).await?;
    let lock = found.ok_or_else(|| free(name))?;
    let holder = |holder: &LockHolder| {
        let slot = slot_name(&lock, holder.grant.slot);
        let (fence, left) = (holder.grant.token, human(holder.remaining));
        format!("slot {slot}  fence {fence}, lease {left} left\n")
    };
    let holders: String = lock.holders.iter().map(holder).collect();
    output.answer(&format!("{holders}{} waiting", lock.waiting.len()), || {
        let mut json = lock_json(&lock);
        json["schema"] = "holdfast.lock/v1".into();
        json
    });
    Ok(Exit::Done)
}

/// Ends the leases of the holders, so that they learn of it. A lease that is used for more stays.
async fn release(
    connection: &Connection,
    name: &str,
    fence: Option<u64>,
    output: Output,
) -> Outcome<Exit> {
    let locks = connection.call(connection.client.locks().list()).await?;
    let lock = locks.iter().find(|lock| lock.name == name).ok_or_else(|| free(name))?;
    let masters = connection.client.masters();
    let of_masters = connection.call(masters.list()).await?;
    let others = locks.iter().filter(|other| other.name != name);
    let needed: BTreeSet<u64> = others
        .flat_map(|other| other.holders.iter().map(|it| it.lease).chain(other.waiting.clone()))
        .chain(of_masters.iter().filter_map(|master| master.lease))
        .collect();
    let mut released = 0;
    for LockHolder { grant, lease, .. } in &lock.holders {
        if fence.is_some_and(|fence| fence != grant.token) {
            continue;
        }
        let is_done = match needed.contains(lease) {
            true => connection.client.locks().release(name, grant.token).await,
            false => masters.close_lease(*lease).await.map(|_| true),
        };
        match is_done {
            Err(error) if error.reason() == Some("LEASE_LOST") => {}
            is_done => released += u32::from(connection.ok(is_done).await?),
        }
    }
    if released == 0 {
        return Err(Failure::new(Code::NotOwner, format!("lock {name} has no such holder"))
            .help(format!("see its holders: holdfast lock show {name}")));
    }
    output.answer(
        &format!("released  {released}"),
        || json!({ "schema": "holdfast.lock-release/v1", "lock": name, "released": released }),
    );
    Ok(Exit::Done)
}

fn free(name: &str) -> Failure {
    Failure::new(Code::Absent, format!("lock {name} is free"))
        .help("list those in use: holdfast lock list")
}

fn slot_name(lock: &Lock, slot: u32) -> String {
    match &lock.slots {
        Slots::Count(_) => slot.to_string(),
        Slots::Named(names) => names.get(slot as usize).cloned().unwrap_or_default(),
    }
}

/// A lock for scripts.
fn lock_json(lock: &Lock) -> Value {
    let holder = |LockHolder { grant, lease, remaining }: &LockHolder| {
        json!({
            "slot": slot_name(lock, grant.slot),
            "fence": grant.token.to_string(),
            "lease": lease.to_string(),
            "lease_remaining_ms": millis(*remaining),
        })
    };
    let slots = match &lock.slots {
        Slots::Count(count) => *count,
        Slots::Named(names) => u32::try_from(names.len()).unwrap_or(u32::MAX),
    };
    json!({
        "lock": lock.name,
        "slots": slots,
        "holders": lock.holders.iter().map(holder).collect::<Vec<_>>(),
        "waiting": lock.waiting.len(),
    })
}
