//! The cost of a million keys: memory, disk, restart time, and the effect on writers when a node joins or catches up
//! from far behind.
// guarantee: nodes-catch-up

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::{Client, Role};
use holdfast_cluster_tests::{
    Cluster, Memory, Options, Percentiles, bound, bytes_below, is_timed, report, scale,
};
use tokio::task::JoinSet;
use tokio::time::Instant;

const VALUE_BYTES: usize = 200;
const CLIENTS: usize = 8;
const WRITERS: usize = 256;
/// Interval between the writes that measure latency. Each starts on time, even if the previous one is unanswered.
const PROBE_EVERY: Duration = Duration::from_millis(5);
/// Interval between two looks at a node that catches up. `Cluster::settled` makes more calls than the probe does, which
/// can saturate two cores.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Maximum time that a write may wait while a snapshot is streamed.
const STALL_MAX: Duration = Duration::from_millis(50);

#[tokio::test(flavor = "multi_thread")]
async fn a_million_keys() -> anyhow::Result<()> {
    let keys = scale(1_000_000, 1_000);
    // A joining or returning node needs a snapshot. While the node installs the snapshot, the writers add several times
    // more entries than the log normally keeps.
    let options = Options::default().with_short_log(scale((500, 50), (50, 5)));
    let cluster = Cluster::start(3, options).await?;
    let probe = Probe::start(&cluster, "loads").await?;
    let began = Instant::now();
    load(&cluster, keys, 0).await?;
    let took = began.elapsed();
    let of = format!("{keys} keys of {VALUE_BYTES} bytes");
    report(&format!("{of}: loaded"), format!("{:.0} keys/s", keys as f64 / took.as_secs_f64()));
    report(&format!("{of}: writes during the load and its checkpoints"), probe.stop().await?);

    cluster.written_everywhere().await?;
    let leader = cluster.leader().await?;
    for index in cluster.running() {
        let role = if index == leader { "leader" } else { "follower" };
        let memory = Memory::of(cluster.pid(index).context("it runs")?)?;
        report(&format!("{of}: memory of n{}, {role}", index + 1), memory);
        let data = cluster.data_dir(index);
        let bytes = bytes_below(&data)? - bytes_below(&data.join("ballast"))?;
        report(&format!("{of}: directory of n{}, {role}", index + 1), mib(bytes));
    }

    let follower = cluster.follower().await?;
    cluster.kill(follower);
    let began = Instant::now();
    cluster.start_node(follower)?;
    cluster.settled().await?;
    report(&format!("{of}: a node is killed: start to applying writes"), seconds(began.elapsed()));

    outgrow_log(&cluster, 0).await?;
    let probe = Probe::start(&cluster, "joins").await?;
    let began = Instant::now();
    let joined = cluster.join()?;
    caught_up(&cluster, joined, began, probe, &format!("{of}: a node joins")).await?;
    ensure!(cluster.status(joined).await?.role != Role::Learner, "it votes");

    cluster.kill(joined);
    // The killed node's last log index is at most the leader's last log index.
    let had = cluster.status(cluster.leader().await?).await?.last_log_index;
    load(&cluster, keys, 1).await?;
    outgrow_log(&cluster, had).await?;
    let probe = Probe::start(&cluster, "comes back").await?;
    let began = Instant::now();
    cluster.start_node(joined)?;
    let back = format!("{of}: a node comes back {keys} writes behind");
    caught_up(&cluster, joined, began, probe, &back).await?;

    // Do this last, because it needs elections, and a new leader may send a second snapshot.
    cluster.kill_all();
    let began = Instant::now();
    (0..3).try_for_each(|index| cluster.start_electing(index))?;
    cluster.settled().await?;
    let took = seconds(began.elapsed());
    report(&format!("{of}: all nodes are killed: start to applying writes"), took);
    cluster.finish().await
}

/// Waits until a node has caught up. Reports how long that took, and the writers' latency during that time.
async fn caught_up(
    cluster: &Cluster,
    node: usize,
    began: Instant,
    probe: Probe,
    what: &str,
) -> anyhow::Result<()> {
    let has_snapshot = async || {
        tokio::time::sleep(LOOK_EVERY).await;
        (cluster.status(node).await.ok()?.snapshots_installed > 0).then_some(())
    };
    cluster.wait("the node has installed a snapshot", has_snapshot).await?;
    cluster.settled().await?;
    let took = began.elapsed();
    let stalls = probe.stop().await?;
    report(&format!("{what}: start to applying writes"), seconds(took));
    report(&format!("{what}: writes meanwhile"), &stalls);
    let installed = cluster.status(node).await?.snapshots_installed;
    ensure!(installed == 1, "one snapshot, and the log from there, not {installed}");
    ensure!(stalls.worst() < bound(STALL_MAX), "{what}: {stalls}");
    cluster.same_state().await
}

/// Writes `keys` keys with many concurrent writers. `time` numbers the pass, so that each pass writes new values.
pub(crate) async fn load(cluster: &Cluster, keys: usize, time: u32) -> anyhow::Result<()> {
    let clients: Vec<Client> = (0..CLIENTS).map(|_| cluster.client()).collect();
    let object = clients[0].state().get_object_id("million", "Load").await?;
    let next = Arc::new(AtomicUsize::new(0));
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let (state, next) = (clients[writer % CLIENTS].state(), Arc::clone(&next));
        writers.spawn(async move {
            loop {
                let key = next.fetch_add(1, Ordering::Relaxed);
                if key >= keys {
                    return Ok::<(), holdfast_client::Error>(());
                }
                let value = format!("{:0VALUE_BYTES$}", key as u64 + u64::from(time));
                state.set(object, &format!("key-{key:07}"), value).await?;
            }
        });
    }
    while let Some(ended) = writers.join_next().await {
        ended??;
    }
    Ok(())
}

/// Writes until the log is purged past `index`. The number of writes varies, because writes can share a log entry.
async fn outgrow_log(cluster: &Cluster, index: u64) -> anyhow::Result<()> {
    let state = cluster.client().state();
    let object = state.get_object_id("million", "Log").await?;
    let purged = async || {
        for number in 0..16 {
            state.set(object, "entry", number.to_string()).await.ok()?;
        }
        let leader = cluster.leader_now().await?;
        (cluster.status(leader).await.ok()?.purged_index > index).then_some(())
    };
    cluster.wait("the log has outgrown an index", purged).await
}

/// A client that starts a write every few milliseconds and records each latency.
pub(crate) struct Probe {
    stop: Arc<AtomicBool>,
    task: tokio::task::JoinHandle<anyhow::Result<Vec<Duration>>>,
}

impl Probe {
    pub(crate) async fn start(cluster: &Cluster, name: &str) -> anyhow::Result<Probe> {
        let state = cluster.client().state();
        let object = state.get_object_id(name, "Probe").await?;
        // Open the session and the connections first.
        state.set(object, "probe", "0").await?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let task = tokio::spawn(async move {
            let mut writes = JoinSet::new();
            // An unoptimised cluster on a busy machine cannot keep up with the pace of a timed run.
            let every = if is_timed() { PROBE_EVERY } else { 20 * PROBE_EVERY };
            let begin = Instant::now();
            for number in 0_u32.. {
                if stopped.load(Ordering::Relaxed) {
                    break;
                }
                // Measure from the scheduled start, so that latency includes any stall before the write is sent.
                let due = begin + every * number;
                tokio::time::sleep_until(due).await;
                let state = state.clone();
                writes.spawn(async move {
                    state.set(object, "probe", number.to_string()).await?;
                    Ok::<_, holdfast_client::Error>(due.elapsed())
                });
            }
            let mut took = Vec::new();
            while let Some(write) = writes.join_next().await {
                took.push(write??);
            }
            Ok(took)
        });
        Ok(Probe { stop, task })
    }

    pub(crate) async fn stop(self) -> anyhow::Result<Percentiles> {
        self.stop.store(true, Ordering::Relaxed);
        Ok(Percentiles::of(self.task.await??))
    }
}

fn seconds(took: Duration) -> String {
    format!("{:.2} s", took.as_secs_f64())
}

fn mib(bytes: u64) -> String {
    format!("{} MiB", bytes >> 20)
}
