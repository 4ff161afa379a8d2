//! A majority with slow disks keeps its leader, and elects a new one when it must.
// guarantee: durable-writes, connected-majority-serves

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use holdfast_cluster_tests::{Cluster, Options, Percentiles, bound, millis, report, scale, timed};

use crate::support::slow_syncs::{Part, SlowSyncs};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it needs the default election timeouts, so scripts/dev/full-size runs it"]
async fn slow_syncs_of_a_majority_unseat_no_leader() -> anyhow::Result<()> {
    const SYNC: Duration = Duration::from_secs(3);
    for size in [3, 5] {
        let (syncs, cluster) = SlowSyncs::start_nodes(size, Options::default()).await?;
        let leader = cluster.leader().await?;
        let (state, term) =
            (cluster.client_on(leader).state(), cluster.status(leader).await?.header.term);
        let object = state.get_object_id("slow", "Test").await?;
        for slow in (1..=size / 2 + 1).map(|nth| (leader + nth) % size) {
            syncs.delay(&cluster, slow, Part::Log, SYNC)?;
            syncs.delay(&cluster, slow, Part::State, SYNC)?;
        }
        let mut took = Vec::new();
        for _ in 0..scale(10, 2) {
            let sent = Instant::now();
            state.add(object, "written", 1).await?;
            took.push(sent.elapsed());
        }
        let took = Percentiles::of(took);
        report(&format!("writes under syncs of 3 s on most of {size} voters"), &took);
        ensure!(took.best() >= SYNC, "acknowledged before a quorum had synced: {took}");
        syncs.delay_all(&cluster, Duration::ZERO)?;
        cluster.written_everywhere().await?;
        ensure!(cluster.status(leader).await?.header.term == term, "an election among {size}");
        cluster.finish().await?;
    }
    Ok(())
}

/// Three nodes with the default election timeouts, which are shorter than the syncs of these tests.
struct Slow {
    syncs: SlowSyncs,
    cluster: Cluster,
    state: holdfast_client::State,
    object: i64,
    leader: usize,
    term: u64,
}

impl Slow {
    async fn start(sync: Duration) -> anyhow::Result<Slow> {
        let (syncs, cluster) =
            SlowSyncs::start(Options { default_timers: true, ..Options::default() }).await?;
        let state = cluster.client_with(|config| config.call_timeout = bound(15 * sync)).state();
        let object = state.get_object_id("slow", "Test").await?;
        let leader = cluster.leader().await?;
        let term = cluster.status(leader).await?.header.term;
        syncs.delay_all(&cluster, sync)?;
        Ok(Slow { syncs, cluster, state, object, leader, term })
    }

    async fn write(&self, count: usize) -> anyhow::Result<Percentiles> {
        let mut took = Vec::new();
        for _ in 0..count {
            let sent = Instant::now();
            self.state.add(self.object, "written", 1).await?;
            took.push(sent.elapsed());
        }
        Ok(Percentiles::of(took))
    }

    async fn finish(self, name: &str, took: Percentiles, terms_max: u64) -> anyhow::Result<()> {
        self.syncs.delay_all(&self.cluster, Duration::ZERO)?;
        let terms =
            self.cluster.status(self.cluster.leader().await?).await?.header.term - self.term;
        report(name, format!("{took}, {terms} new terms"));
        ensure!(terms <= terms_max, "{terms} new terms");
        self.cluster.finish().await
    }
}

// guarantee: leader-failover
#[tokio::test(flavor = "multi_thread")]
async fn the_lead_moves_although_a_sync_outlasts_the_election_timeout() -> anyhow::Result<()> {
    let slow = Slow::start(millis(500)).await?;
    let moved = async {
        slow.write(1).await?;
        let mut failures = Vec::new();
        // On busy processors, the default timeouts cause further elections, which can spoil an attempt.
        for attempt in 1..=timed(1, 6) {
            let heir = (slow.cluster.leader().await? + 1) % 3;
            let moved = slow.cluster.client().cluster().move_lead(Some(heir as u64 + 1)).await;
            let leader = slow.cluster.leader().await?;
            if moved.is_ok() && leader == heir {
                return anyhow::Ok(attempt);
            }
            failures.push(format!("to n{}: {moved:?}, and n{} leads", heir + 1, leader + 1));
        }
        bail!("the lead does not move: {failures:#?}")
    };
    let (attempts, took) = tokio::try_join!(moved, slow.write(scale(20, 6)))?;
    let terms_max = timed(2, 10) * attempts;
    slow.finish("writes through a hand-over, with syncs of 0.5 s", took, terms_max).await
}

// guarantee: disk-faults-are-contained
#[tokio::test(flavor = "multi_thread")]
#[ignore = "it counts terms, which needs idle processors, so scripts/dev/full-size runs it"]
async fn a_leader_stays_while_all_disks_are_throttled() -> anyhow::Result<()> {
    let slow = Slow::start(millis(1100)).await?;
    // The leader judges the followers while their first slow sync is still running.
    let mut took = vec![slow.write(1).await?.worst()];
    for round in 0..scale(60, 12) {
        for node in 0..3 {
            let sync = if (round + node) % 3 == 0 { 1100 } else { rand::random_range(400..=1100) };
            slow.syncs.delay_process(slow.cluster.pid(node).context("it runs")?, millis(sync))?;
        }
        took.push(slow.write(1).await?.worst());
    }
    slow.finish("writes with syncs of 0.4 to 1.1 s", Percentiles::of(took), 0).await
}

// guarantee: leader-failover
#[tokio::test(flavor = "multi_thread")]
#[ignore = "it takes a minute, so scripts/dev/full-size runs it"]
async fn writes_resume_within_fifteen_syncs_of_a_kill() -> anyhow::Result<()> {
    let slow = Slow::start(millis(4000)).await?;
    slow.write(1).await?;
    slow.cluster.kill(slow.leader);
    let took = slow.write(2).await?;
    slow.finish("writes after a kill, with syncs of 4 s", took, 2).await
}
