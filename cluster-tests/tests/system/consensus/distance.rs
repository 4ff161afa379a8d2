//! Tests with high latency between nodes. Cases that need exact timing run in the simulator, on default timers.
//!
//! Writes go on even if a round trip is longer than the heartbeat interval.
// guarantee: distant-nodes

use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::{Client, LeaseHolder};
use holdfast_cluster_tests::{
    Cluster, Options, Percentiles, bound, copy_dir, holder, is_timed, millis, report, scale, timed,
};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::support::slow_syncs::SlowSyncs;
use crate::system::objects::store::reads;

const FARTHEST_MS: u64 = 300;

/// Which nodes are far from the others.
#[derive(Clone, Copy, Debug)]
enum Far {
    All,
    Leader,
    Follower,
}

/// Options that hide the other nodes' endpoints from clients, so that each client keeps using the node it was given.
fn options() -> Options {
    let env = vec![("HOLDFAST_HEARTBEAT_MS".to_owned(), "50".to_owned())];
    Options { network: true, hide_endpoints: true, env, ..Options::electing() }
}

/// Delays traffic so that a round trip to a distant node takes `round_trip_ms`. The delays of both ends add up.
async fn place(cluster: &Cluster, far: Far, round_trip_ms: u64) -> anyhow::Result<()> {
    let (nodes, by) = match far {
        Far::All => (vec![0, 1, 2], round_trip_ms.div_ceil(4)),
        Far::Leader => (vec![cluster.leader().await?], round_trip_ms.div_ceil(2)),
        Far::Follower => (vec![cluster.follower().await?], round_trip_ms.div_ceil(2)),
    };
    nodes.into_iter().try_for_each(|node| cluster.slow(node, millis(by)))
}

/// Writes a value and reads it back, repeatedly, until told to stop. Returns the duration of each pair of calls.
async fn work(
    client: Client,
    name: String,
    stop: watch::Receiver<bool>,
) -> anyhow::Result<Vec<Duration>> {
    let state = client.state();
    let object = state.get_object_id(&name, "Test").await?;
    let mut took = Vec::new();
    while !*stop.borrow() || took.len() < 2 {
        let (began, value) = (Instant::now(), took.len().to_string());
        state.set(object, "key", value.clone()).await?;
        let read = state.get(object, "key").await?.context("it was written")?;
        ensure!(read.bytes == value.into_bytes(), "a stale read: {read:?}");
        took.push(began.elapsed());
        sleep(millis(50)).await;
    }
    Ok(took)
}

/// Adds latency while clients call each node, keeps the calls going for a minute, and then kills the leader.
async fn works_and_fails_over(far: Far, round_trip_ms: u64) -> anyhow::Result<()> {
    let cluster = Cluster::start(3, options()).await?;
    let term = cluster.status(cluster.leader().await?).await?.header.term;
    let (stop, stopped) = watch::channel(false);
    let (mut workers, mut leases) = (Vec::new(), Vec::new());
    let ttl = Duration::from_secs(timed(3, 60));
    for node in 0..3 {
        let (client, name) = (cluster.client_only(node), format!("at-{node}"));
        leases.push(holder(&client, &name, ttl).await?);
        workers.push(tokio::spawn(work(client, name, stopped.clone())));
    }
    place(&cluster, far, round_trip_ms).await?;
    sleep(Duration::from_secs(scale(60, 2))).await;
    stop.send_replace(true);
    let mut took = Vec::new();
    for worker in workers {
        took.extend(worker.await??);
    }
    leases.iter().try_for_each(LeaseHolder::check)?;
    let leader = cluster.leader().await?;
    let now = cluster.status(leader).await?.header.term;
    ensure!(now == term || !is_timed(), "an election: term {now} after {term}");

    let client = cluster.client_only((leader + 1) % 3);
    let object = client.state().get_object_id("after", "Test").await?;
    let killed = Instant::now();
    cluster.kill(leader);
    client.state().set(object, "key", "1").await?;
    let resumed = killed.elapsed();
    ensure!(client.state().get(object, "key").await?.is_some(), "the write is gone");
    holder(&client, "after", ttl).await?.close().await?;
    let took = Percentiles::of(took);
    let figures = format!("write and read: {took}; kill to first write: {resumed:.2?}");
    report(&format!("{far:?} at {round_trip_ms} ms"), figures);
    ensure!(resumed < bound(millis(1000 + 20 * round_trip_ms)), "{resumed:?}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_reads_and_leases_go_on_at_a_distance() -> anyhow::Result<()> {
    let layouts = scale(&[Far::All, Far::Leader, Far::Follower][..], &[Far::All]);
    for round_trip_ms in scale(&[1, 60, 160, FARTHEST_MS][..], &[FARTHEST_MS]) {
        let runs = layouts.iter().map(async |far| {
            let run = tokio::spawn(works_and_fails_over(*far, *round_trip_ms));
            run.await?.with_context(|| format!("{far:?} at {round_trip_ms} ms"))
        });
        futures::future::try_join_all(runs).await?;
    }
    Ok(())
}

/// Writes and reads with a new client, and counts the client's hedged attempts. Each write takes at least `slow`.
async fn few_calls_are_copied(cluster: &Cluster, what: &str, slow: Duration) -> anyhow::Result<()> {
    let (leader, pairs) = (cluster.leader().await?, 40);
    let state = cluster.client_on(leader + 1).state();
    let served = async || {
        anyhow::Ok(cluster.status(leader).await?.requests_proposed + reads(cluster).await?)
    };
    let before = served().await?;
    let object = state.get_object_id(what, "Test").await?;
    for pair in 0..pairs {
        let began = Instant::now();
        state.set(object, "key", pair.to_string()).await?;
        ensure!(began.elapsed() >= slow, "{what}: a write took only {:?}", began.elapsed());
        state.get(object, "key").await?.context("it was written")?;
    }
    // Two more calls open the session and create the object.
    let calls: u64 = 2 * pairs + 2;
    let copies = (served().await? - before).saturating_sub(calls);
    report(what, format!("{copies} copies of {calls} calls, none unknown"));
    ensure!(copies * 20 < calls, "{what}: {copies} copies of {calls} calls");
    Ok(())
}

// guarantee: distant-nodes, three-outcomes
#[tokio::test(flavor = "multi_thread")]
#[ignore = "it measures time, so scripts/dev/full-size runs it"]
async fn slow_disks_and_far_nodes_get_few_copies() -> anyhow::Result<()> {
    let (syncs, cluster) =
        SlowSyncs::start(Options { network: true, ..Options::default() }).await?;
    syncs.delay_all(&cluster, millis(200))?;
    few_calls_are_copied(&cluster, "syncs of 200 ms", millis(200)).await?;
    syncs.delay_all(&cluster, Duration::ZERO)?;
    place(&cluster, Far::All, FARTHEST_MS).await?;
    few_calls_are_copied(&cluster, "round trips of 300 ms", millis(FARTHEST_MS)).await?;
    cluster.finish().await
}

// To detect that its directory is outdated, a starting node asks what its peers last heard from it. The node must wait
// long enough to connect to a distant peer.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "it needs idle processors, so scripts/dev/full-size runs it; CI has its twin in the simulation"]
async fn a_far_node_learns_that_its_directory_is_outdated() -> anyhow::Result<()> {
    // TLS adds a round trip to each connection.
    let options = Options { network: true, secured: true, ..Options::default() };
    let cluster = Cluster::start(3, options).await?;
    let node = cluster.follower().await?;
    let (dir, older) = (cluster.data_dir(node), cluster.dir().join("older"));
    // Stop gracefully, so that the state on disk lists the members.
    cluster.stop(node).await?;
    copy_dir(&dir, &older)?;
    cluster.start_node(node)?;
    cluster.settled().await?;
    cluster.kill(node);
    std::fs::remove_dir_all(&dir)?;
    std::fs::rename(&older, &dir)?;
    place(&cluster, Far::All, FARTHEST_MS).await?;
    let ended = cluster.serve_until_end(node, &["--moved"])?;
    ensure!(ended.stderr.contains("error[outdated-directory]"), "{ended:?}");
    ensure!(!ended.stderr.contains("serves clients"), "{ended:?}");
    cluster.finish().await
}

// A leader that transferred leadership to a dead node would refuse all writes and prevent an election.
#[tokio::test(flavor = "multi_thread")]
async fn the_lead_is_not_moved_to_a_dead_node() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let (leader, dead) = (cluster.leader().await?, cluster.follower().await?);
    cluster.kill(dead);
    cluster.logged(leader, &format!("lost n{}", dead + 1)).await?;
    let moved = cluster.client().cluster().move_lead(Some(dead as u64 + 1)).await;
    let refusal = moved.err().context("it was accepted")?;
    ensure!(refusal.reason() == Some("MEMBER_AWAY"), "{refusal}");
    cluster.written_everywhere().await?;
    ensure!(cluster.leader().await? == leader, "the lead has moved");
    cluster.finish().await
}
