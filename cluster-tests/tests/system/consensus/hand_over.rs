//! A leader that is told to stop hands over leadership. Linearizable reads continue, both on the other nodes and for
//! clients of the leader.
//!
//! A stopping leader keeps its peer port open until the next leader tells it what is committed, so that its pending
//! reads finish. A node that has just restarted gets its log entries at once, so that its reads do not wait.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::State;
use holdfast_cluster_tests::{Cluster, Options, Percentiles, bound, millis, report, scale, timed};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// Time limit for a read: longer than a hand-over takes, and shorter than an election timeout.
const READ_MAX: Duration = millis(100);
/// How long a node may take to stop.
const STOP_MAX: Duration = Duration::from_secs(5);
/// Readers per node: enough that some reads are pending whenever the leader stops.
const READERS: usize = 4;

/// Reads one value repeatedly until told to stop, and returns each read's latency.
fn read_on(
    state: State,
    object: i64,
    stopped: watch::Receiver<bool>,
) -> JoinHandle<anyhow::Result<Percentiles>> {
    tokio::spawn(async move {
        let mut took = Vec::new();
        let mut is_last = false;
        while !is_last {
            // The last read begins after the leader has stopped.
            is_last = *stopped.borrow();
            let began = Instant::now();
            let value = state.get(object, "key").await?;
            took.push(began.elapsed());
            ensure!(value.as_ref().is_some_and(|value| value.bytes == b"1"), "{value:?}");
        }
        Ok(Percentiles::of(took))
    })
}

// guarantee: graceful-shutdown
#[tokio::test(flavor = "multi_thread")]
async fn reads_go_on_while_the_leader_stops() -> anyhow::Result<()> {
    // Each client stays with its node for as long as that node answers.
    let cluster = Cluster::start(3, Options { hide_endpoints: true, ..Options::default() }).await?;
    let state = cluster.client().state();
    let object = state.get_object_id("hand-over", "Test").await?;
    state.set(object, "key", "1").await?;
    let mut worst = [Vec::new(), Vec::new()];
    for _ in 0..scale(20, timed(5, 2)) {
        let leader = cluster.leader().await?;
        let (stop, stopped) = watch::channel(false);
        let mut readers = Vec::new();
        for index in (0..3).cycle().take(3 * READERS) {
            let state = cluster.client_on(index).state();
            // Connect before the leader stops.
            state.get(object, "key").await?;
            readers.push((usize::from(index == leader), state));
        }
        let read = |(at_leader, state)| (at_leader, read_on(state, object, stopped.clone()));
        let readers: Vec<_> = readers.into_iter().map(read).collect();
        sleep(millis(timed(300, 50))).await;
        cluster.term(leader)?;
        let status = cluster.wait_end(leader, bound(STOP_MAX)).await?;
        ensure!(status.success(), "n{} ended with {status}", leader + 1);
        ensure!(!cluster.log(leader)?.contains("raft stopped"), "an orderly stop logs errors");
        sleep(millis(timed(200, 0))).await;
        stop.send_replace(true);
        for (at_leader, reading) in readers {
            worst[at_leader].push(reading.await??.worst());
        }
        cluster.start_node(leader)?;
        cluster.settled().await.context("the node comes back")?;
    }
    let [elsewhere, at_leader] = worst.map(Percentiles::of);
    report("longest read at another node while the leader stops", &elsewhere);
    report("longest read of a client of the leader while it stops", &at_leader);
    for worst in [elsewhere, at_leader] {
        ensure!(worst.worst() < bound(READ_MAX), "{worst}");
    }
    cluster.finish().await
}
