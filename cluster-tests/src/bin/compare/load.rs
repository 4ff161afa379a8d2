//! Large states: loading them in batches, overwriting and deleting them, restarting with them, and copying them to a new node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::ensure;
use holdfast_cluster_tests::{HANG, cpu_time};
use tokio::task::JoinSet;

use crate::figure::{Figure, Unit, mebibytes, median, millis};
use crate::idle::memory;
use crate::rates::{self, Clients, Workload};
use crate::system::{BATCH_KEYS, Caller, KEY_PREFIX, NODES, System, key, value};

pub(crate) const MILLION: u64 = 1_000_000;
/// The other client's pause between its writes.
const PAUSE: Duration = Duration::from_millis(10);
/// Time for the nodes to store what they have only logged.
const SETTLE: Duration = Duration::from_secs(6);
/// The callers of a parallel load, and the keys in each of their calls.
const PARALLEL: (u64, u64) = (8, 100);
/// How long a write after a restart waits for one node. New clients keep either system's back-off out of the figure.
const ATTEMPT_MAX: Duration = Duration::from_millis(250);
/// The keys that [`overwrites`] writes, and how often. That takes Holdfast through three rewrites of its state.
const OVERWRITTEN: (u64, u64) = (100_000, 8);

/// Measures one caller's load, the delay of the other writes, and the disk space of all nodes afterwards.
pub(crate) async fn million(system: &System) -> anyhow::Result<Vec<Figure>> {
    let (leader, is_over) = (system.leader().await?, AtomicBool::new(false));
    let before = cpu_time(&system.pids())?;
    let load = async {
        let took = fill(system, MILLION, (1, BATCH_KEYS)).await;
        is_over.store(true, Ordering::Relaxed);
        took
    };
    let (took, delays) = tokio::try_join!(load, write_until(system.caller(leader), &is_over))?;
    tokio::time::sleep(SETTLE).await;
    let used = cpu_time(&system.pids())? - before;
    Ok(vec![
        Unit::Seconds.figure("time", took.as_secs_f64()),
        Unit::Seconds.figure("CPU time", used.as_secs_f64()),
        Unit::Millis.figure("other writes, median", millis(delays[delays.len() / 2])),
        Unit::Millis.figure("other writes, p99", millis(delays[delays.len() * 99 / 100])),
        Unit::Mebibytes.figure("disk space", mebibytes(system.disk_bytes()?)),
    ])
}

/// Loads `keys` keys in parallel, and measures the disk space of all nodes afterwards.
pub(crate) async fn parallel(system: &System, keys: u64) -> anyhow::Result<Vec<Figure>> {
    let took = fill(system, keys, PARALLEL).await?;
    tokio::time::sleep(SETTLE).await;
    Ok(vec![
        Unit::Seconds.figure("load by 8 callers", took.as_secs_f64()),
        Unit::Mebibytes.figure("disk space after the load", mebibytes(system.disk_bytes()?)),
    ])
}

/// Updates random ones of `keys` loaded keys for `duration`, with each way of connecting.
pub(crate) async fn updates(
    system: &System,
    keys: u64,
    round: u64,
    duration: Duration,
) -> anyhow::Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for (name, clients) in [
        ("updates by 64 clients on 16 connections", Clients::sharing(64)),
        ("updates by 64 clients", Clients::apart(64)),
    ] {
        let rate =
            rates::measure(system, Workload::Update(keys), clients, round + 1, duration).await?;
        figures.push(Unit::PerSecond.figure(name, rate.per_second));
    }
    Ok(figures)
}

/// Loads `keys` keys, and measures how long it takes to delete them by their prefix. Repeats a small delete.
pub(crate) async fn delete(system: &System, keys: u64) -> anyhow::Result<Vec<Figure>> {
    let (mut caller, mut times) = (system.caller(system.leader().await?), Vec::new());
    caller.put("other", value(1, 0)).await?;
    for _ in 0..(2 * BATCH_KEYS).div_ceil(keys) {
        fill(system, keys, (1, BATCH_KEYS)).await?;
        tokio::time::sleep(if keys > BATCH_KEYS { SETTLE } else { PAUSE }).await;
        let began = Instant::now();
        let deleted = caller.delete_prefix(KEY_PREFIX).await?;
        times.push(millis(began.elapsed()));
        ensure!(deleted == keys, "{deleted} of {keys} keys were deleted");
    }
    Ok(vec![Unit::Millis.figure("time", median(times))])
}

/// Kills and starts all nodes, and measures the time until a write succeeds, and their memory.
pub(crate) async fn restart(system: &mut System) -> anyhow::Result<Vec<Figure>> {
    let began = system.restart_all()?;
    for node in (0..NODES).cycle() {
        let mut caller = system.caller_only(node);
        match tokio::time::timeout(ATTEMPT_MAX, caller.put("other", value(1, 0))).await {
            Ok(Ok(())) => break,
            failed => ensure!(began.elapsed() < HANG, "no write after the restart: {failed:?}"),
        }
        tokio::time::sleep(PAUSE).await;
    }
    let writable = Unit::Seconds.figure("writable after a restart", began.elapsed().as_secs_f64());
    tokio::time::sleep(SETTLE).await;
    Ok(vec![writable, Unit::Mebibytes.figure("memory after the restart", memory(system, "Rss:")?)])
}

/// Measures how long a new node takes to join a million keys.
pub(crate) async fn join(system: &System) -> anyhow::Result<Vec<Figure>> {
    fill(system, MILLION, (1, BATCH_KEYS)).await?;
    tokio::time::sleep(SETTLE).await;
    let began = Instant::now();
    system.join().await?;
    Ok(vec![Unit::Seconds.figure("time", began.elapsed().as_secs_f64())])
}

/// Overwrites random keys for long, with 64 clients. Watches the disk space of all nodes meanwhile.
pub(crate) async fn overwrites(system: &System) -> anyhow::Result<Vec<Figure>> {
    let ((keys, times), mut writers) = (OVERWRITTEN, JoinSet::new());
    fill(system, keys, PARALLEL).await?;
    let (callers, next) =
        (Clients::sharing(64).connect(system).await?, Arc::new(AtomicU64::new(0)));
    let began = Instant::now();
    for mut caller in callers {
        let next = Arc::clone(&next);
        writers.spawn(async move {
            let mut delays = Vec::new();
            loop {
                let (number, began) = (next.fetch_add(1, Ordering::Relaxed), Instant::now());
                if number >= keys * times {
                    return anyhow::Ok(delays);
                }
                caller.put(&key(rand::random_range(0..keys)), value(1, number)).await?;
                delays.push(began.elapsed());
            }
        });
    }
    let (mut delays, mut peak) = (Vec::new(), 0);
    while !writers.is_empty() {
        peak = peak.max(system.disk_bytes()?);
        if let Ok(Some(ended)) = tokio::time::timeout(10 * PAUSE, writers.join_next()).await {
            delays.extend(ended??);
        }
    }
    let rate = delays.len() as f64 / began.elapsed().as_secs_f64();
    delays.sort();
    Ok(vec![
        Unit::PerSecond.figure("rate", rate),
        Unit::Millis.figure("p99", millis(delays[delays.len() * 99 / 100])),
        Unit::Mebibytes.figure("peak of disk space", mebibytes(peak)),
        Unit::Count.figure("rewrites of the state", system.rewrites()? as f64),
    ])
}

/// Loads `keys` keys in their order, and returns how long that took.
async fn fill(
    system: &System,
    keys: u64,
    (callers, batch_keys): (u64, u64),
) -> anyhow::Result<Duration> {
    let (leader, mut loading) = (system.leader().await?, JoinSet::new());
    let (next, began) = (Arc::new(AtomicU64::new(0)), Instant::now());
    for _ in 0..callers {
        let (mut caller, next) = (system.caller(leader), Arc::clone(&next));
        loading.spawn(async move {
            loop {
                let first = next.fetch_add(batch_keys, Ordering::Relaxed);
                if first >= keys {
                    return anyhow::Ok(());
                }
                let numbers = first..keys.min(first + batch_keys);
                caller.load(numbers.map(|number| (key(number), value(0, number)))).await?;
            }
        });
    }
    while let Some(ended) = loading.join_next().await {
        ended??;
    }
    Ok(began.elapsed())
}

/// Returns the sorted delays of at least one write.
async fn write_until(mut caller: Caller, is_over: &AtomicBool) -> anyhow::Result<Vec<Duration>> {
    let mut delays = Vec::new();
    while delays.is_empty() || !is_over.load(Ordering::Relaxed) {
        let began = Instant::now();
        caller.put("other", value(1, delays.len() as u64)).await?;
        delays.push(began.elapsed());
        tokio::time::sleep(PAUSE).await;
    }
    delays.sort();
    Ok(delays)
}
