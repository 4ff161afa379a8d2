//! Measures how long writes are unavailable after the leader is killed or shut down, or the whole cluster restarts.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::{Client, State};
use holdfast_cluster_tests::{
    Cluster, HANG, Options, Percentiles, bound, millis, report, scale, timed,
};
use tokio::sync::watch;
use tokio::time::Instant;

// guarantee: leader-failover, any-node-serves
#[tokio::test(flavor = "multi_thread")]
async fn writes_work_again_after_a_leader_is_killed() -> anyhow::Result<()> {
    let kills = scale(50, timed(5, 3));
    let cluster = Cluster::start(3, Options::electing()).await?;
    let state = cluster.client().state();
    let object = state.get_object_id("failover", "Test").await?;
    let mut took = Vec::new();
    for round in 0..kills {
        let leader = cluster.leader().await?;
        // The writer talks to the leader, as any client does after a while.
        state.set(object, &format!("before-{round}"), "1").await?;
        let killed = Instant::now();
        cluster.kill(leader);
        state.set(object, &format!("after-{round}"), "1").await?;
        took.push(killed.elapsed());
        cluster.start_node(leader)?;
        cluster.settled().await?;
    }
    let keys = state.list(object).await?.len();
    ensure!(keys == 2 * kills, "{keys} of {} acknowledged writes are there", 2 * kills);
    let took = Percentiles::of(took);
    report("leader kill -9: kill to first acknowledged write", &took);
    // Followers notice that the leader's process has exited, so the median must be below any election timeout.
    ensure!(took.median() < bound(millis(100)), "{took}");
    ensure!(took.worst() < bound(Duration::from_secs(1)), "{took}");
    cluster.finish().await
}

// guarantee: leader-failover, any-node-serves
#[tokio::test(flavor = "multi_thread")]
async fn writes_go_around_a_leader_that_is_frozen() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options::electing()).await?;
    let state = cluster.client().state();
    let object = state.get_object_id("frozen", "Test").await?;
    let (mut took, mut lags, mut new) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..scale(10, timed(6, 2)) {
        let leader = cluster.leader().await?;
        state.set(object, "before", round.to_string()).await?;
        // The new client's first endpoint is either the frozen node or a follower.
        let newcomer = cluster.client_on(leader + round % 2);
        let frozen = Instant::now();
        cluster.pause(leader)?;
        let write = async |state: State, key: &str| {
            state.set(object, key, round.to_string()).await?;
            anyhow::Ok(frozen.elapsed())
        };
        let (elected, connected, first) = tokio::try_join!(
            successor(&cluster, leader),
            write(state.clone(), "after"),
            write(newcomer.state(), "new"),
        )?;
        took.push(connected);
        lags.push(connected.saturating_sub(elected - frozen));
        new.push(first);
        // The resumed node still believes that it leads, but must not answer from its old state.
        cluster.resume(leader)?;
        let read = cluster.client_only(leader).state().get(object, "after").await?;
        let read = read.context("an acknowledged write is gone")?.bytes;
        ensure!(read == round.to_string().into_bytes(), "a stale read from the old leader");
        cluster.settled().await?;
        // A freeze looks like a slow round trip, and nodes delay elections if two of their last three round trips were
        // slow. So give the nodes time to measure new round trips.
        tokio::time::sleep(millis(timed(3000, 0))).await;
    }
    let [took, lags, new] = [took, lags, new].map(Percentiles::of);
    report("leader frozen (SIGSTOP): to first acknowledged write", &took);
    report("leader frozen: from the new leader to that write", &lags);
    report("leader frozen: to the first write of a new client", &new);
    ensure!(took.worst() < bound(Duration::from_secs(3)), "{took}");
    ensure!(lags.worst() < bound(millis(150)), "{lags}");
    // Check the median, because an election may need a second round.
    ensure!(new.median() < bound(Duration::from_secs(1)), "{new}");
    cluster.finish().await
}

/// Waits until a node other than `old` reports that it is the leader. Returns the time at which the test saw this.
async fn successor(cluster: &Cluster, old: usize) -> anyhow::Result<Instant> {
    let began = Instant::now();
    loop {
        for node in [(old + 1) % 3, (old + 2) % 3] {
            let status = cluster.status(node).await;
            if status.is_ok_and(|status| status.header.leader_id == status.header.node_id) {
                return Ok(Instant::now());
            }
        }
        ensure!(began.elapsed() < HANG, "no other node leads");
        tokio::time::sleep(millis(timed(5, 100))).await;
    }
}

// guarantee: graceful-shutdown, three-outcomes
#[tokio::test(flavor = "multi_thread")]
async fn leader_hands_over_when_told_to_end() -> anyhow::Result<()> {
    const WRITERS: usize = 8;
    let rounds = scale(20, 3);
    let cluster = Arc::new(Cluster::start_three().await?);
    let object = cluster.client().state().get_object_id("hand-over", "Test").await?;
    let (mut gaps, mut written) = (Vec::new(), 0);
    let mut calls = Vec::new();
    for round in 0..rounds {
        let leader = cluster.leader().await?;
        let (over, is_over) = watch::channel(false);
        let (acknowledged, seen) = watch::channel(0_u64);
        let acknowledged = Arc::new(acknowledged);
        let writers: Vec<_> = (0..WRITERS)
            .map(|number| {
                let key = format!("{round}-{number}");
                let client = cluster.client();
                let noted = acknowledged.clone();
                tokio::spawn(write_all_the_time(client, object, key, noted, is_over.clone()))
            })
            .collect();
        more(&seen, timed(200, 30)).await?;
        let told = Instant::now();
        cluster.term(leader)?;
        let status = cluster.wait_end(leader, bound(Duration::from_secs(5))).await?;
        ensure!(status.code() == Some(0), "it ended with {status}");
        more(&seen, timed(200, 30)).await?;
        over.send_replace(true);
        let mut acks = vec![told];
        for writer in writers {
            let done = writer.await?.context("a call failed")?;
            written += done.len();
            acks.extend(done.iter().map(|(_, ended)| *ended));
            let around = done.iter().filter(|(_, ended)| *ended >= told);
            calls.extend(around.map(|(began, ended)| *ended - *began));
        }
        acks.retain(|ack| *ack >= told);
        acks.sort_unstable();
        let gap = acks.windows(2).map(|pair| pair[1] - pair[0]).max();
        gaps.push(gap.context("nothing was written")?);
        cluster.start_node(leader)?;
        cluster.settled().await?;
    }
    let keys = cluster.client().state().list(object).await?.len();
    ensure!(keys == written, "{keys} of {written} acknowledged writes are there");
    let (gaps, calls) = (Percentiles::of(gaps), Percentiles::of(calls));
    report("SIGTERM of the leader: longest time without an acknowledged write", &gaps);
    report("SIGTERM of the leader: calls around it, none failed", &calls);
    ensure!(gaps.worst() < bound(millis(200)), "{gaps}");
    cluster.finish().await
}

// guarantee: durable-writes, graceful-shutdown
#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_down_and_up_again() -> anyhow::Result<()> {
    let rounds = scale(10, 2);
    let cluster = Cluster::start(3, Options::electing()).await?;
    let object = cluster.client().state().get_object_id("all-down", "Test").await?;
    let mut took = Vec::new();
    for round in 0..rounds {
        let state = cluster.client().state();
        for key in 0..20 {
            state.set(object, &format!("{round}-{key}"), "1").await?;
        }
        cluster.kill_all();
        let started = Instant::now();
        (0..cluster.size()).try_for_each(|node| cluster.start_node(node))?;
        // Use a new client, because an existing one avoids recently failed nodes for a while.
        let state = cluster.client().state();
        state.set(object, &format!("{round}-again"), "1").await?;
        took.push(started.elapsed());
        let keys = state.list(object).await?.len();
        ensure!(keys == 21 * (round + 1), "{keys} keys of {}", 21 * (round + 1));
        cluster.settled().await?;
    }
    let took = Percentiles::of(took);
    report("all nodes killed and started: start to first acknowledged write", &took);
    ensure!(took.worst() < bound(Duration::from_secs(3)), "{took}");
    cluster.finish().await
}

/// Writes new keys until told to stop; returns when each write began and when it was acknowledged.
async fn write_all_the_time(
    client: Client,
    object: i64,
    key: String,
    acknowledged: Arc<watch::Sender<u64>>,
    is_over: watch::Receiver<bool>,
) -> anyhow::Result<Vec<(Instant, Instant)>> {
    let state = client.state();
    let mut done = Vec::new();
    for number in 0_u64.. {
        if *is_over.borrow() {
            break;
        }
        let began = Instant::now();
        let written = state.set(object, &format!("{key}-{number}"), "1").await?;
        ensure!(written.written, "a key with one writer was raced for: {written:?}");
        done.push((began, Instant::now()));
        acknowledged.send_modify(|count| *count += 1);
    }
    Ok(done)
}

/// Waits until `count` more writes have been acknowledged.
async fn more(seen: &watch::Receiver<u64>, count: u64) -> anyhow::Result<()> {
    let mut seen = seen.clone();
    let goal = *seen.borrow() + count;
    let reached = seen.wait_for(|seen| *seen >= goal);
    tokio::time::timeout(HANG, reached).await.context("writes go on")??;
    Ok(())
}
