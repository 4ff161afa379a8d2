//! Through leader kills, a restart of all nodes and a restore, no value goes early, and each goes at last. Also the
//! costs of a million values that fall due together.
// guarantee: value-lifetimes

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use holdfast_client::{Created, Row, State};
use holdfast_cluster_tests::{
    Chaos, Cluster, HANG, Memory, Options, bound, is_full, millis, report, scale, wait_for,
};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::system::disks::million::Probe;
use crate::system::monitoring::metrics::Exposition;
use crate::system::operators::backup::restore;

const SECOND: Duration = Duration::from_secs(1);
/// Outlasts the test, but not the day by which a restore advances the cluster clock.
const LONG: Duration = Duration::from_secs(3_600);
/// The cluster clock counts whole milliseconds.
const ROUNDING: Duration = millis(2);
const RACERS: usize = 4;

/// Values of one object, each with the earliest time at which it may go.
struct Batch(BTreeMap<String, Instant>);

impl Batch {
    /// Writes values whose lifetimes are spread over a second, from `least` on.
    async fn write(cluster: &Cluster, least: Duration) -> anyhow::Result<Batch> {
        let (object, count) = (cluster.client().state().object("batch", "Test"), scale(200, 8));
        object.with_expire(LONG).set("long", &0).await?;
        let writes = (0..count).map(async |nth| {
            let (key, lifetime) = (format!("short-{nth}"), least + SECOND * nth / count);
            let sent = Instant::now();
            object.with_expire(lifetime).set(&key, &0).await?;
            anyhow::Ok((key, sent + lifetime))
        });
        Ok(Batch(try_join_all(writes).await?.into_iter().collect()))
    }

    /// Waits until only the long value is left. The cluster clock has stood still for at least `stopped`.
    async fn outlive(self, cluster: &Cluster, stopped: Duration) -> anyhow::Result<()> {
        let (state, began) = (cluster.client().state(), Instant::now());
        let id = state.get_object_id("batch", "Test").await?;
        loop {
            let (left, now) = (state.list(id).await?, Instant::now());
            for (key, due) in &self.0 {
                let early = (*due + stopped).saturating_duration_since(now);
                let is_there = left.iter().any(|it| it.name == *key);
                ensure!(is_there || early <= ROUNDING, "{key} went {early:?} early");
            }
            let long = left.iter().find(|it| it.name == "long").and_then(|it| it.remaining);
            ensure!(long.is_some_and(|it| (LONG - 10 * HANG..=LONG).contains(&it)), "{long:?}");
            if left.len() == 1 {
                return Ok(());
            }
            ensure!(began.elapsed() < HANG, "these values stay: {left:?}");
            sleep(millis(scale(10, 100))).await;
        }
    }
}

/// One attempt to create the value.
#[derive(Debug)]
struct Attempt {
    sent: Instant,
    answered: Instant,
    outcome: Created,
}

async fn race(state: State, is_over: watch::Receiver<bool>) -> anyhow::Result<Vec<Attempt>> {
    let (id, mut attempts) = (state.get_object_id("race", "Test").await?, Vec::new());
    while !*is_over.borrow() {
        let (sent, own) = (Instant::now(), rand::random::<u64>().to_string());
        let outcome = state.with_expire(SECOND).create(id, "key", own).await?;
        attempts.push(Attempt { sent, answered: Instant::now(), outcome });
        sleep(millis(scale(2, 50))).await;
    }
    Ok(attempts)
}

/// Checks that each lifetime has one winner, whose value all losers got. Returns the number of lifetimes.
fn judge(mut attempts: Vec<Attempt>) -> anyhow::Result<usize> {
    attempts.sort_by_key(|it| (it.outcome.mod_revision, !it.outcome.created));
    let mut winners: Vec<&Attempt> = Vec::new();
    for lifetime in attempts.chunk_by(|a, b| a.outcome.mod_revision == b.outcome.mod_revision) {
        let (winner, losers) = lifetime.split_first().context("no attempt")?;
        let has_lost =
            |it: &Attempt| !it.outcome.created && it.outcome.value == winner.outcome.value;
        ensure!(winner.outcome.created && losers.iter().all(has_lost), "{lifetime:?}");
        if let Some(last) = winners.last() {
            ensure!(winner.answered + ROUNDING >= last.sent + SECOND, "{winner:?} after {last:?}");
        }
        winners.push(winner);
    }
    ensure!((2..attempts.len()).contains(&winners.len()), "there was no race: {attempts:?}");
    Ok(winners.len())
}

// guarantee: safe-restore
#[tokio::test(flavor = "multi_thread")]
async fn no_value_goes_early_and_each_goes_at_last() -> anyhow::Result<()> {
    let cluster = Arc::new(Cluster::start(3, Options::electing()).await?);
    let (over, is_over) = watch::channel(false);
    let racer = |nth| tokio::spawn(race(cluster.client_on(nth).state(), is_over.clone()));
    let racers = Vec::from_iter((0..RACERS).map(racer));

    let chaos = Chaos::start(cluster.clone(), 2 * SECOND, millis(500));
    while chaos.kills().len() < scale(20, 1) && chaos.is_running() {
        Batch::write(&cluster, 2 * SECOND).await?.outlive(&cluster, Duration::ZERO).await?;
    }
    let kills = chaos.stop().await?.len();

    for _ in 0..scale(5, 1) {
        let batch = Batch::write(&cluster, 2 * SECOND).await?;
        cluster.kill_all();
        // Long enough that the values would go early if this time counted.
        sleep(SECOND).await;
        (0..cluster.size()).try_for_each(|node| cluster.start_node(node))?;
        batch.outlive(&cluster, SECOND).await?;
    }
    over.send_replace(true);
    let mut attempts = Vec::new();
    for racer in racers {
        attempts.extend(racer.await??);
    }
    let (creates, lifetimes) = (attempts.len(), judge(attempts)?);

    for _ in 0..scale(3, 1) {
        let batch = Batch::write(&cluster, 3 * SECOND).await?;
        cluster.ok("backup @/file")?;
        restore(&cluster).await?;
        batch.outlive(&cluster, Duration::ZERO).await?;
        std::fs::remove_file(cluster.dir().join("file"))?;
    }
    let figure = format!("{creates} creates, one winner in each of {lifetimes} lifetimes");
    report(&format!("lifetimes through {kills} leader kills"), figure);
    cluster.finish().await
}

/// A new cluster with `count` values of 200 bytes.
struct Loaded {
    cluster: Cluster,
    object: i64,
    took: Duration,
    /// What counted against the quota before the load.
    bytes_before: u64,
    /// By how much the load has grown the memory of the nodes.
    kibibytes: u64,
}

impl Loaded {
    /// With `due_in`, all values fall due together, that long after the start of the load.
    async fn start(count: usize, due_in: Option<Duration>) -> anyhow::Result<Loaded> {
        let options = Options { default_timers: is_full(), ..Options::electing() };
        let cluster = Cluster::start(3, options).await?;
        let state = cluster.client().state();
        let object = state.get_object_id("million", "Load").await?;
        let (bytes_before, empty) = (state_bytes(&cluster).await?, memory(&cluster)?);
        let began = Instant::now();
        for first in (0..count).step_by(1_000) {
            let remaining = due_in.map(|time| time.saturating_sub(began.elapsed()));
            let row = |nth| {
                let (name, bytes) = (format!("key-{nth:07}"), format!("{nth:0200}").into_bytes());
                Row::value(object, name, bytes, remaining)
            };
            state.import((first..first + 1_000).map(row).collect()).await?;
        }
        // A restart frees the buffers of the load, whose size depends on its pace.
        for node in 0..cluster.size() {
            cluster.stop(node).await?;
            cluster.start_node(node)?;
            cluster.settled().await?;
        }
        let kibibytes = memory(&cluster)?.saturating_sub(empty);
        Ok(Loaded { cluster, object, took: began.elapsed(), bytes_before, kibibytes })
    }
}

fn memory(cluster: &Cluster) -> anyhow::Result<u64> {
    let of = |node| Ok(Memory::of(cluster.pid(node).context("it runs")?)?.now_kib);
    (0..cluster.size()).map(of).sum()
}

async fn state_bytes(cluster: &Cluster) -> anyhow::Result<u64> {
    let metrics = Exposition::of(cluster, cluster.leader().await?).await?;
    Ok(metrics.value("holdfast_state_bytes").context("no size")? as u64)
}

// guarantee: bounded-resources
#[tokio::test(flavor = "multi_thread")]
#[ignore = "it measures time and memory, so scripts/dev/full-size runs it"]
async fn a_million_values_fall_due_together() -> anyhow::Result<()> {
    let count = scale(1_000_000, 5_000);
    let Loaded { cluster, took, kibibytes: plain, .. } = Loaded::start(count, None).await?;
    cluster.finish().await?;
    drop(cluster);
    let Loaded { cluster, object, bytes_before, kibibytes, .. } =
        Loaded::start(count, Some(2 * took + 5 * SECOND)).await?;
    let memory = format!("{} MiB with a lifetime, {} MiB without", kibibytes >> 10, plain >> 10);
    report(&format!("{count} values of 200 bytes on three nodes"), &memory);

    let (state, peak) = (cluster.client().state(), state_bytes(&cluster).await? - bytes_before);
    let first = state.get(object, "key-0000000").await?.and_then(|it| it.remaining);
    sleep(first.context("the values went before they were measured")?).await;
    let (probe, began) = (Probe::start(&cluster, "expiry").await?, Instant::now());
    let are_gone =
        async || state.list_page(object, "", 1).await.ok()?.items.is_empty().then_some(());
    wait_for("all values are gone", 10 * HANG, are_gone).await?;
    let (took, writes) = (began.elapsed(), probe.stop().await?);
    let left = state_bytes(&cluster).await?.saturating_sub(bytes_before);
    let figure = format!(
        "{took:.1?}, p99 of other writes {:.1?}, {left} of {peak} bytes left",
        writes.p99()
    );
    report(&format!("{count} values expire together"), &figure);
    ensure!(writes.p99() < bound(millis(50)) && left * 100 < peak, "{figure}");
    // A few values take less memory than two nodes differ by.
    ensure!(!is_full() || 2 * kibibytes <= 3 * plain, "{memory}");
    cluster.finish().await
}
