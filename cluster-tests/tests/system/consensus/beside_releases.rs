//! Nearby nodes fail over, and recover from a partition, as fast as those of the previous release in the same run.
// guarantee: leader-failover, distant-nodes

use std::time::Duration;

use anyhow::ensure;
use holdfast_cluster_tests::{
    Cluster, Options, Percentiles, millis, previous_release, released, report, scale,
};
use tokio::time::{Instant, sleep};

#[derive(Clone, Copy, Debug)]
enum Fault {
    Killed,
    Frozen,
    CutOff,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it measures time, so scripts/dev/full-size runs it"]
async fn failovers_are_as_fast_as_before() -> anyhow::Result<()> {
    compare_failovers(&[Fault::Killed, Fault::Frozen], false).await?;
    compare_failovers(&[Fault::CutOff], true).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it measures time, so scripts/dev/full-size runs it"]
async fn a_long_partition_ends_as_fast_as_before() -> anyhow::Result<()> {
    let Some([old, new]) = start_beside(true).await? else { return Ok(()) };
    let (mut before, mut now) = (Vec::new(), Vec::new());
    for _ in 0..scale(3, 1) {
        let took = tokio::try_join!(recover(&old), recover(&new))?;
        before.push(took.0);
        now.push(took.1);
    }
    let [before, now] = [before, now].map(Percentiles::of);
    report("heal to first write, after a minute", format!("before: {before}; now: {now}"));
    // So few rounds leave the spread of one election timeout.
    ensure!(now.median() < before.median() + millis(300), "{before}; {now}");
    tokio::try_join!(old.finish(), new.finish()).map(drop)
}

async fn compare_failovers(faults: &[Fault], network: bool) -> anyhow::Result<()> {
    let Some(clusters) = start_beside(network).await? else { return Ok(()) };
    for &fault in faults {
        let mut took = [Vec::new(), Vec::new()];
        for _ in 0..21 {
            for (cluster, took) in clusters.iter().zip(&mut took) {
                took.push(fail_over(cluster, fault).await?);
            }
        }
        let [before, now] = took.map(Percentiles::of);
        report(&format!("leader {fault:?} on loopback"), format!("before: {before}; now: {now}"));
        ensure!(now.median() < before.median() * 5 / 4 + millis(10), "{before}; {now}");
    }
    for cluster in clusters {
        cluster.finish().await?;
    }
    Ok(())
}

/// A cluster of the previous release, and one of this source.
async fn start_beside(network: bool) -> anyhow::Result<Option<[Cluster; 2]>> {
    let Some(release) = released(previous_release())? else { return Ok(None) };
    let start = |program| {
        Cluster::start(3, Options { program, network, hide_endpoints: true, ..Options::electing() })
    };
    Ok(Some([start(Some(release)).await?, start(None).await?]))
}

/// The time from the leader's fault to the next acknowledged write.
async fn fail_over(cluster: &Cluster, fault: Fault) -> anyhow::Result<Duration> {
    let (leader, state) = (cluster.leader().await?, cluster.client().state());
    let object = state.get_object_id("fail-over", "Test").await?;
    let through = cluster.client_only((leader + 1) % 3).state();
    through.set(object, "key", "1").await?;
    let began = Instant::now();
    match fault {
        Fault::Killed => cluster.kill(leader),
        Fault::Frozen => cluster.pause(leader)?,
        Fault::CutOff => cluster.partition(&[leader]),
    }
    through.set(object, "key", "2").await?;
    let took = began.elapsed();
    match fault {
        Fault::Killed | Fault::Frozen => cluster.restart(leader)?,
        Fault::CutOff => cluster.heal(),
    }
    cluster.settled().await?;
    Ok(took)
}

/// Keeps all nodes apart for a minute, and returns the time from the end of that to the next acknowledged write.
async fn recover(cluster: &Cluster) -> anyhow::Result<Duration> {
    let state = cluster.client().state();
    let object = state.get_object_id("recover", "Test").await?;
    state.add(object, "count", 1).await?;
    cluster.partition(&[0]);
    cluster.mute(&[1]);
    sleep(Duration::from_secs(60)).await;
    cluster.heal();
    let healed = Instant::now();
    state.add(object, "count", 1).await?;
    Ok(healed.elapsed())
}
