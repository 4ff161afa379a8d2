//! Followers with very slow disks answer no heartbeats for seconds, but they are not cut off.
// guarantee: durable-writes, connected-majority-serves

use std::time::{Duration, Instant};

use anyhow::ensure;
use holdfast_cluster_tests::{Options, Percentiles, report, scale};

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
