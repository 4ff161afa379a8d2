//! A follower with a slow or hung disk neither builds up a backlog nor keeps the leader from purging its log.
// guarantee: disk-faults-are-contained, bounded-resources

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use holdfast_cluster_tests::{Cluster, HANG, Options, bound, http, millis, report, scale};
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::support::slow_syncs::{Part, SlowSyncs};

/// So many writers, each with this pause between its writes, make 500 writes a second.
const WRITERS: u32 = 4;
const WRITE_EVERY: Duration = millis(8);
const HUNG: Duration = Duration::from_secs(3600);

async fn log_syncs(cluster: &Cluster, node: usize) -> anyhow::Result<u64> {
    let page = http::get(&cluster.endpoint(node), "/metrics").await?;
    let name = "holdfast_log_sync_duration_seconds_count ";
    Ok(page.body.lines().find_map(|line| line.strip_prefix(name)).context(name)?.parse()?)
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_resume_within_ten_syncs_when_only_the_slow_follower_is_left() -> anyhow::Result<()>
{
    let (sync, writes) = scale((millis(100), 30_000), (millis(900), 2_000));
    let (syncs, cluster) = SlowSyncs::start(Options::default()).await?;
    let leader = cluster.leader().await?;
    let (slow, quick) = ((leader + 1) % 3, (leader + 2) % 3);
    let state = cluster.client_on(leader).state();
    let object = state.get_object_id("slow", "Test").await?;
    syncs.delay(&cluster, slow, Part::Log, sync)?;
    let write = async |writer: u32| {
        sleep(WRITE_EVERY * writer / WRITERS).await;
        let mut pace = interval(WRITE_EVERY);
        pace.set_missed_tick_behavior(MissedTickBehavior::Skip);
        for _ in 0..writes / WRITERS {
            pace.tick().await;
            state.add(object, "written", 1).await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..WRITERS).map(write)).await?;

    cluster.kill(quick);
    let (before, killed) = (log_syncs(&cluster, slow).await?, Instant::now());
    state.add(object, "written", 1).await?;
    let (pause, needed) = (killed.elapsed(), log_syncs(&cluster, slow).await? - before);
    let figures = format!("{pause:.1?}, {needed} syncs of {sync:?}");
    report("the pause when only a slow follower is left", &figures);
    ensure!((1..=10).contains(&needed), "{figures}");
    ensure!(pause < bound((10 * sync).max(millis(2_000))), "{figures}");
    syncs.delay(&cluster, slow, Part::Log, Duration::ZERO)?;
    cluster.finish().await
}

// The oldest unanswered append is large, and the follower's receive window has room for minutes of small ones.
#[tokio::test(flavor = "multi_thread")]
async fn the_leader_purges_while_small_writes_trickle_to_a_hung_follower() -> anyhow::Result<()> {
    const SNAPSHOT_EVERY: u64 = 150;
    let options = Options::default().with_short_log((SNAPSHOT_EVERY, 10));
    let (syncs, cluster) = SlowSyncs::start(options).await?;
    let (leader, hung) = (cluster.leader().await?, cluster.follower().await?);
    let state = cluster.client_on(leader).state();
    let object = state.get_object_id("hung", "Test").await?;
    // An unchanged value would make no entry.
    let set = async |bytes: usize| {
        let value = format!("\"{}{}\"", rand::random::<u64>(), "x".repeat(bytes));
        state.set(object, "key", value).await
    };
    // The disk hangs among large values, so that no earlier small entry is the first to go unanswered.
    for _ in 0..10 {
        set(200_000).await?;
    }
    let written = cluster.status(leader).await?.last_log_index;
    let has_them =
        async || cluster.status(hung).await.ok().filter(|it| it.applied_index >= written);
    cluster.wait("the follower has the first values", has_them).await?;
    syncs.delay(&cluster, hung, Part::Log, HUNG)?;
    for _ in 10..90 {
        set(200_000).await?;
    }
    for _ in 90..SNAPSHOT_EVERY {
        set(2_000).await?;
    }
    let due = Instant::now();
    while cluster.status(leader).await?.purged_index <= written {
        ensure!(due.elapsed() < HANG, "the leader has purged nothing for {HANG:?}");
        set(2_000).await?;
        sleep(millis(100)).await;
    }
    report("a purge beside a hung follower", format!("after {:.1?}", due.elapsed()));
    syncs.delay(&cluster, hung, Part::Log, Duration::ZERO)?;
    cluster.finish().await
}
