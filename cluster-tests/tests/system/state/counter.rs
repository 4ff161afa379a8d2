//! Clients increment a counter, by compare-and-set or by the cluster's atomic add, while the leader is killed
//! repeatedly. The counter must end at exactly the number of acknowledged increments.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::Client;
use holdfast_cluster_tests::{Chaos, Cluster, Kill, Options, Percentiles, millis, report, scale};
use tokio::sync::watch;
use tokio::time::Instant;

const CLIENTS: usize = 8;
const KILL_EVERY: Duration = Duration::from_secs(2);
const DOWN_FOR: Duration = millis(500);

// guarantee: exactly-once, three-outcomes
#[tokio::test(flavor = "multi_thread")]
async fn counter_ends_at_the_acknowledged_count() -> anyhow::Result<()> {
    // Snapshot and purge the log often, so that kills interrupt this work and restarted nodes need a snapshot.
    let options = Options::electing().with_short_log(scale((300, 50), (60, 10)));
    let cluster = Arc::new(Cluster::start(3, options).await?);
    let chaos = Chaos::start(cluster.clone(), KILL_EVERY, DOWN_FOR);
    workload(&cluster, chaos).await?;
    cluster.finish().await
}

/// Counts during several kills, and checks the count on each node.
pub(crate) async fn workload(cluster: &Cluster, chaos: Chaos) -> anyhow::Result<()> {
    let kills_min = scale(20, 3);
    let object = cluster.client().state().get_object_id("counter", "Test").await?;
    let (over, is_over) = watch::channel(false);
    let runs: Vec<_> = (0..CLIENTS)
        .map(|number| tokio::spawn(count(cluster.client_on(number), object, is_over.clone())))
        .collect();

    chaos.wait_for_kills(kills_min).await?;
    over.send_replace(true);
    let mut acknowledged = 0;
    let mut tries = 0;
    for (number, run) in runs.into_iter().enumerate() {
        let (increments, runs) = run.await?.with_context(|| format!("client {number}"))?;
        acknowledged += increments;
        tries += runs;
    }
    let kills = chaos.stop().await?;
    cluster.settled().await?;

    for node in cluster.running() {
        let state = cluster.client_only(node).state();
        for name in ["counter", "sum"] {
            let value = state.get(object, name).await?.with_context(|| format!("no {name}"))?;
            let value: u64 = String::from_utf8(value.bytes)?.parse()?;
            ensure!(value == acknowledged, "n{}: {name} is {value}, not {acknowledged}", node + 1);
        }
        let marks = state.get(object, "marks").await?.context("no marks")?.bytes.len() as u64;
        ensure!(marks == acknowledged, "n{}: {marks} marks, not {acknowledged}", node + 1);
    }
    report(
        "counter under leader kills",
        format!(
            "{acknowledged} acknowledged increments in {tries} tries by {CLIENTS} clients, {} \
             kills, ends at {acknowledged}",
            kills.len()
        ),
    );
    report("counter: outage seen by a writer", Percentiles::of(kills.iter().map(Kill::outage)));
    Ok(())
}

/// When many callers compare-and-set one value at once, all but one fail and must retry. The leader lets those callers
/// retry one after another, so that they conflict less often.
// guarantee: first-writer-wins
#[tokio::test(flavor = "multi_thread")]
#[ignore = "it measures time, so scripts/dev/full-size runs it"]
async fn callers_that_change_one_value_take_turns() -> anyhow::Result<()> {
    let count = 32;
    let each = scale(200, 20);
    let cluster = Cluster::start_three().await?;
    let object = cluster.client().state().get_object_id("turns", "Test").await?;
    let mut callers = tokio::task::JoinSet::new();
    let began = Instant::now();
    for _ in 0..count {
        let state = cluster.client().state();
        callers.spawn(async move {
            let mut runs = 0;
            for _ in 0..each {
                let add = |old: Option<&[u8]>| {
                    runs += 1;
                    let old =
                        old.and_then(|old| std::str::from_utf8(old).ok()?.parse::<usize>().ok());
                    (old.unwrap_or(0) + 1).to_string()
                };
                state.update(object, "number", add).await?;
            }
            anyhow::Ok(runs)
        });
    }
    let mut runs = 0;
    while let Some(ended) = callers.join_next().await {
        runs += ended??;
    }
    let took = began.elapsed();
    let all = count * each;
    let value = cluster.client().state().get(object, "number").await?.context("no number")?;
    ensure!(value.bytes == all.to_string().into_bytes(), "{value:?} after {all} changes");
    // The leader lets conflicting callers retry in turn. Otherwise, each update would take about one run per caller. A
    // turn is reserved for only 5 ms, so this bound on `runs` depends on timing.
    ensure!(runs < all * count / 4, "{runs} runs for {all} changes");
    let rate = all as f64 / took.as_secs_f64();
    report(
        &format!("one value changed by {count} callers"),
        format!("{rate:.0} changes/s, {:.1} runs each", runs as f64 / all as f64),
    );
    cluster.finish().await
}

/// Increments until told to stop. Returns the number of acknowledged increments, and how often a new value was
/// computed.
async fn count(
    client: Client,
    object: i64,
    is_over: watch::Receiver<bool>,
) -> anyhow::Result<(u64, u64)> {
    let state = client.state();
    let mut ticks = tokio::time::interval(millis(scale(50, 250)));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut acknowledged, mut tries) = (0, 0);
    while !*is_over.borrow() {
        ticks.tick().await;
        let plus_one = |old: Option<&[u8]>| {
            tries += 1;
            let old: u64 = old.map_or(0, |old| {
                std::str::from_utf8(old).ok().and_then(|text| text.parse().ok()).expect("a number")
            });
            (old + 1).to_string()
        };
        state.update(object, "counter", plus_one).await?;
        state.add(object, "sum", 1).await?;
        state.append(object, "marks", "x").await?;
        acknowledged += 1;
    }
    Ok((acknowledged, tries))
}
