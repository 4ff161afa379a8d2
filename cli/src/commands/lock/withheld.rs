//! Locks that a restored, recovered or forked cluster withholds, because their old holders may still run.

use std::time::Duration;

use holdfast_client::{LockHolder, LockUse, Reason};
use holdfast_report::namespaces::WITHHELD;
use holdfast_report::schema;
use tokio::time::sleep;

use super::args::operand;
use crate::cluster::Connection;
use crate::output::{Exit, Outcome, Output, with_schema};
use crate::words::human;

/// How often a waiter checks, without a call, whether its client has changed to another cluster.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Timeout for finding out why a lock was not granted. The caller has already waited as long as it wanted to.
const EXPLAIN_MAX: Duration = Duration::from_millis(500);

/// Tells a waiter if the lock is withheld. Reads the lock once in each cluster that the client uses.
pub(super) async fn tell(connection: &Connection, name: &str, output: Output) -> ! {
    let mut read_in = None;
    loop {
        sleep(LOOK_EVERY).await;
        let cluster = connection.client.cluster_id();
        // A failed read is repeated. The wait itself reports a cluster that does not answer.
        if cluster != read_in
            && let Ok(lock) = connection.client.locks().describe(name).await
        {
            read_in = cluster;
            if let Some(why) = lock.and_then(|lock| why(&lock)) {
                output.note(&why);
            }
        }
    }
}

/// Explains a lock that was not granted. `None` if it is not withheld, or if the cluster does not answer at once.
pub(super) async fn explain(connection: &Connection, name: &str) -> Option<String> {
    let lock = connection.within(EXPLAIN_MAX).client.locks().describe(name).await;
    why(&lock.ok()??)
}

/// Runs `holdfast lock release --withheld`, for one lock or for all locks of the namespace.
pub(super) async fn release(
    connection: &Connection,
    name: Option<&str>,
    output: Output,
) -> Outcome<Exit> {
    let locks = connection.call(connection.client.locks().describe_all()).await?;
    let meant = locks.iter().filter(|lock| name.is_none_or(|name| name == lock.name));
    let leases: Vec<u64> = meant.flat_map(placeholders).map(|holder| holder.lease).collect();
    let mut released = 0_u32;
    for lease in leases {
        match connection.client.masters().close_lease(lease).await {
            Err(error) if error.known_reason() == Some(Reason::LeaseLost) => {}
            closed => released += connection.ok(closed).await.map(|_| 1)?,
        }
    }
    output.answer(&format!("released  {released}"), || {
        with_schema(
            schema::LOCK_RELEASE,
            schema::locks::released(name.unwrap_or_default(), released),
        )
    });
    Ok(Exit::Done)
}

fn why(lock: &LockUse) -> Option<String> {
    let left = placeholders(lock).map(|holder| holder.remaining).max()?;
    Some(format!(
        "lock {} is withheld for up to {}: a holder from before the cluster was restored, recovered \
         or moved may still run. If it has ended: holdfast lock release {} --withheld",
        lock.name,
        human(left),
        operand(&lock.name)
    ))
}

fn placeholders(lock: &LockUse) -> impl Iterator<Item = &LockHolder> {
    lock.holders.iter().filter_map(|(holder, user)| {
        user.requester.as_ref()?.label.starts_with(WITHHELD).then_some(holder)
    })
}
