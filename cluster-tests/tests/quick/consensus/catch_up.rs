//! A new or returning node catches up, from the log or from a snapshot, while writes continue.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::StreamExt as _;
use holdfast_client::{Client, Role};
use holdfast_cluster_tests::{Cluster, Options, Percentiles, bound, is_timed, report, scale};
use tokio::sync::watch;
use tokio::time::Instant;

/// Time limit for a write while another node catches up. The limit is far above the expected wait, and far below the
/// duration of a failed election.
const WRITE_MAX: Duration = Duration::from_secs(1);
/// Pause between writes in an untimed run, to leave CPU time for other tests.
const WRITE_PAUSE: Duration = Duration::from_millis(20);

// guarantee: nodes-catch-up
#[tokio::test(flavor = "multi_thread")]
async fn node_that_was_away_comes_back_from_the_log() -> anyhow::Result<()> {
    let cluster = Arc::new(Cluster::start_three().await?);
    let away = cluster.follower().await?;
    let leader = cluster.leader().await?;
    let writer = Writer::start(&cluster).await?;
    cluster.kill(away);
    let gone_at = cluster.status(leader).await?.last_log_index;
    write_entries(&cluster.client(), "few", 20).await?;
    cluster.start_node(away)?;
    cluster.settled().await?;
    let status = cluster.status(away).await?;
    ensure!(status.applied_index > gone_at + 10, "{status:?}");
    ensure!(status.snapshots_installed == 0, "the log was enough: {status:?}");
    writer.stop("a node came back from the log").await?;
    cluster.finish().await
}

// guarantee: nodes-catch-up
#[tokio::test(flavor = "multi_thread")]
async fn node_that_was_away_long_comes_back_from_a_snapshot() -> anyhow::Result<()> {
    let cluster = Arc::new(small_logs().await?);
    let away = cluster.follower().await?;
    let writer = Writer::start(&cluster).await?;
    let had = cluster.status(away).await?.last_log_index;
    cluster.kill(away);
    let client = cluster.client();
    cluster
        .wait("the log is purged beyond what the node has", || async {
            write_entries(&client, "many", scale(200, 25)).await.ok()?;
            let leader = cluster.leader_now().await?;
            let status = cluster.status(leader).await.ok()?;
            (status.purged_index > had + log_keep()).then_some(())
        })
        .await?;
    let started = Instant::now();
    cluster.start_node(away)?;
    cluster.settled().await?;
    let took = started.elapsed();
    cluster.snapshots_installed(away).await?;
    let leader = cluster.leader().await?;
    let is_sent = async || (cluster.status(leader).await.ok()?.snapshots_sent > 0).then_some(());
    cluster.wait("the leader has counted it", is_sent).await?;
    // The leader does not log every attempt to reach the stopped node.
    let log = cluster.log(leader)?;
    let [sent, installed] =
        ["a snapshot", "has installed the snapshot"].map(|it| log.matches(it).count());
    ensure!(sent <= installed + 2, "{log}");
    writer.stop("a node came back from a snapshot").await?;
    report("node back from a snapshot", format!("{:.2} s", took.as_secs_f64()));

    // The snapshot is persisted: a restarted node finds the snapshot and the entries after it.
    cluster.same_state().await?;
    cluster.restart(away)?;
    cluster.settled().await?;
    let status = cluster.status(away).await?;
    ensure!(status.snapshots_installed == 0, "it needed another one: {status:?}");
    cluster.finish().await
}

// guarantee: safe-membership-changes, nodes-catch-up
#[tokio::test(flavor = "multi_thread")]
async fn new_node_joins_as_learner_and_becomes_a_voter() -> anyhow::Result<()> {
    let cluster = Arc::new(small_logs().await?);
    let client = cluster.client();
    let writer = Writer::start(&cluster).await?;
    cluster
        .wait("the log does not go back to its beginning", || async {
            write_entries(&client, "many", scale(200, 25)).await.ok()?;
            let leader = cluster.leader_now().await?;
            (cluster.status(leader).await.ok()?.purged_index > 0).then_some(())
        })
        .await?;
    let started = Instant::now();
    let joined = cluster.join()?;
    cluster.settled().await?;
    let took = started.elapsed();
    cluster.snapshots_installed(joined).await.context("it began without a snapshot")?;
    let status = cluster.status(joined).await?;
    ensure!(status.role != Role::Learner, "{status:?}");
    report("a fourth node joins: start to voter", format!("{:.2} s", took.as_secs_f64()));
    writer.stop("a fourth node joined").await?;

    // The new node's vote counts: with another node down, the quorum of three needs that vote.
    let leader = cluster.leader().await?;
    let old = cluster.running().into_iter().find(|node| *node != leader && *node != joined);
    cluster.kill(old.context("four nodes run")?);
    write_entries(&client, "with its vote", 10).await?;
    cluster.start_node(old.context("four nodes run")?)?;

    // On restart, the new node asks to join again. That second join must not change the membership.
    cluster.restart(joined)?;
    cluster.settled().await?;
    ensure!(client.cluster().members().await?.members.len() == 4);
    cluster.finish().await
}

/// Number of Raft log entries that a node keeps when it purges its log after a snapshot.
fn log_keep() -> u64 {
    scale(100, 25)
}

async fn small_logs() -> anyhow::Result<Cluster> {
    Cluster::start(3, Options::default().with_short_log((4 * log_keep(), log_keep()))).await
}

/// Writes `count` values sequentially from each of two clients. An entry holds at most one write per client, so this
/// creates at least `count` entries.
async fn write_entries(client: &Client, name: &str, count: usize) -> anyhow::Result<()> {
    let state = client.state();
    let object = state.get_object_id(name, "Test").await?;
    let value = vec![b'x'; 500];
    let writes = futures::stream::iter(0..2 * count).map(|number| {
        let (state, value) = (&state, value.clone());
        async move {
            let unique = rand::random::<u64>().to_string().into_bytes();
            state.set(object, &format!("key-{number}"), [value, unique].concat()).await
        }
    });
    let done: Vec<_> = writes.buffer_unordered(2).collect().await;
    done.into_iter().collect::<Result<Vec<_>, _>>()?;
    Ok(())
}

/// A client that keeps writing, and records each write's latency.
struct Writer {
    stop: watch::Sender<bool>,
    task: tokio::task::JoinHandle<anyhow::Result<Vec<Duration>>>,
}

impl Writer {
    async fn start(cluster: &Cluster) -> anyhow::Result<Writer> {
        let state = cluster.client().state();
        let object = state.get_object_id("meanwhile", "Test").await?;
        let (stop, stopped) = watch::channel(false);
        let task = tokio::spawn(async move {
            let mut took = Vec::new();
            while took.is_empty() || !*stopped.borrow() {
                let began = Instant::now();
                state.add(object, "counter", 1).await?;
                took.push(began.elapsed());
                if !is_timed() {
                    tokio::time::sleep(WRITE_PAUSE).await;
                }
            }
            let sum = state.get(object, "counter").await?.context("it was written")?.bytes;
            let (sum, count) = (String::from_utf8(sum)?, took.len());
            ensure!(sum == count.to_string(), "{sum} of {count} acknowledged writes are there");
            Ok(took)
        });
        Ok(Writer { stop, task })
    }

    async fn stop(self, meanwhile: &str) -> anyhow::Result<()> {
        self.stop.send_replace(true);
        let took = Percentiles::of(self.task.await??);
        report(&format!("writes while {meanwhile}"), &took);
        ensure!(took.worst() < bound(WRITE_MAX), "{took}");
        Ok(())
    }
}
