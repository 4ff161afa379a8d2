//! While writes continue, a follower's disk stalls for longer than the leader waits for an answer.
//!
//! When the leader replaces a replication stream, the old stream must not consume the new one's entries. Otherwise the
//! follower would find a gap in its log, or the leader would stop purging.
// guarantee: nodes-catch-up, bounded-resources

use std::time::Duration;

use anyhow::ensure;
use holdfast_client::State;
use holdfast_cluster_tests::loopfs::{self, LoopFs};
use holdfast_cluster_tests::{Cluster, Options, bytes_below, millis, report, scale};
use tokio::sync::watch;
use tokio::time::sleep;

/// Duration of the stall, longer than the 3 s that the leader waits for an answer.
const STALL: Duration = millis(4_000);
const SNAPSHOT_EVERY: u64 = 100;
const KEEP: u64 = 20;
/// Maximum size of the Raft log. By default, a node keeps 128 MiB from before its last snapshot, and writes 128 MiB
/// more until the next one. The other 64 MiB allow for the files in use and for the writes between two size checks.
const LOG_BYTES_MAX: u64 = 320 << 20;

#[derive(Clone, Copy, Debug)]
enum Log {
    /// Few entries are kept, so that the follower needs a snapshot.
    Short,
    /// The default settings, with values large enough to reach the log's size limit.
    Large,
}

async fn write(state: State, bytes: usize, stop: watch::Receiver<bool>) -> anyhow::Result<()> {
    let object = state.get_object_id("stalled", "Test").await?;
    for number in (0_u64..).take_while(|_| !*stop.borrow()) {
        state.set(object, "key", format!("\"{number:0bytes$}\"")).await?;
        sleep(millis(10)).await;
    }
    Ok(())
}

async fn stall_often(log: Log, disk: &LoopFs) -> anyhow::Result<()> {
    let others = tempfile::tempdir()?;
    let dirs = [others.path().join("n1"), others.path().join("n2"), disk.path().join("n3")];
    let options = Options { data_dirs: Some(dirs.to_vec()), ..Options::default() };
    let (options, bytes) = match log {
        Log::Short => (options.with_short_log((SNAPSHOT_EVERY, KEEP)), 20_000),
        Log::Large => (options, 60_000),
    };
    let cluster = Cluster::start(3, options).await?;
    let (stop, stopped) = watch::channel(false);
    let writer = tokio::spawn(write(cluster.client().state(), bytes, stopped));
    let (stalls, mut largest) = (scale(20, 1), 0);
    for _ in 0..stalls {
        let frozen = disk.freeze()?;
        sleep(STALL).await;
        drop(frozen);
        let leader = cluster.leader().await?;
        let written = cluster.status(leader).await?.last_log_index;
        let caught_up =
            async || (cluster.status(2).await.ok()?.applied_index > written).then_some(());
        cluster.wait("n3 catches up", caught_up).await?;
        if let Log::Short = log {
            let purged = async || {
                (cluster.status(leader).await.ok()?.purged_index + SNAPSHOT_EVERY + KEEP >= written)
                    .then_some(())
            };
            cluster.wait("the leader purges its log", purged).await?;
        }
        largest = largest.max(bytes_below(&cluster.data_dir(leader).join("raft-log"))?);
    }
    stop.send_replace(true);
    writer.await??;
    let entries = cluster.status(0).await?.last_log_index;
    let figures = format!(
        "{entries} entries of {bytes} bytes; the leader's log was at most {} MiB",
        largest >> 20
    );
    report(&format!("{stalls} stalls of a follower's disk, {log:?} log"), figures);
    ensure!(largest <= LOG_BYTES_MAX, "{largest} bytes of log");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_node_ends_and_the_log_keeps_its_limit() -> anyhow::Result<()> {
    let Some(base) = loopfs::usable(env!("CARGO_TARGET_TMPDIR"))? else { return Ok(()) };
    let run = async |log: &Log| stall_often(*log, &LoopFs::create(base, 2 << 30)?).await;
    let logs = scale(&[Log::Short, Log::Large][..], &[Log::Short]);
    futures::future::try_join_all(logs.iter().map(run)).await.map(drop)
}
