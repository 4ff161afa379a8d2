//! With the production timeouts, a leader stays the leader while other work saturates all CPUs, and no node reports an
//! outage.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Cluster, report, scale};
use tokio::time::{Instant, sleep};

use crate::system::monitoring::metrics::Exposition;

const WRITERS: usize = 64;
/// Minimum number of writes per writer.
const WRITES_MIN: u64 = 5;
/// Buffer size for the CPU load generator. It exceeds every CPU cache, so the load waits for memory as a compiler does.
const WORK_BYTES: usize = 64 << 20;

// guarantee: leader-failover, one-health-verdict
#[tokio::test(flavor = "multi_thread")]
#[ignore = "it measures time, so scripts/dev/full-size runs it"]
async fn busy_processors_elect_nobody() -> anyhow::Result<()> {
    let cluster = Arc::new(Cluster::start_three().await?);
    let leader = cluster.leader().await?;
    let term = cluster.status(leader).await?.header.term;
    let object = cluster.client().state().get_object_id("busy", "Test").await?;
    let began = Instant::now();
    let until = began + Duration::from_secs(scale(600, 10));

    let is_over = Arc::new(AtomicBool::new(false));
    let compilers: Vec<_> = (0..std::thread::available_parallelism()?.get())
        .map(|_| {
            let is_over = Arc::clone(&is_over);
            std::thread::spawn(move || {
                let mut work = vec![1_u8; WORK_BYTES];
                while !is_over.load(Ordering::Relaxed) {
                    let sum = blake3::hash(&work);
                    work[..32].copy_from_slice(sum.as_bytes());
                }
            })
        })
        .collect();
    let writers = (0..WRITERS).map(|writer| {
        let state = cluster.client().state();
        tokio::spawn(async move {
            let (key, mut count) = (format!("writer-{writer}"), 0_u64);
            while count < WRITES_MIN || Instant::now() < until {
                state.add(object, &key, 1).await?;
                count += 1;
            }
            let sum = state.get(object, &key).await?.context("it was written")?.bytes;
            ensure!(sum == count.to_string().into_bytes(), "{key} is {sum:?} after {count} writes");
            anyhow::Ok(count)
        })
    });
    let (writers, verdicts) =
        tokio::join!(futures::future::join_all(writers), reports_no_outage(&cluster, until));
    is_over.store(true, Ordering::Relaxed);
    for compiler in compilers {
        compiler.join().expect("it only counts");
    }
    verdicts?;
    let mut writes = 0;
    for writer in writers {
        writes += writer?.context("a write failed")?;
    }
    let elections = cluster.status(cluster.leader().await?).await?.header.term - term;
    report(
        &format!("{WRITERS} writers beside other work on all processors"),
        format!("{elections} elections during {writes} writes in {} s", began.elapsed().as_secs()),
    );
    ensure!(elections == 0, "{elections} elections");
    Arc::into_inner(cluster).context("all writers have ended")?.finish().await
}

async fn reports_no_outage(cluster: &Cluster, until: Instant) -> anyhow::Result<()> {
    while Instant::now() < until {
        sleep(Duration::from_secs(1)).await;
        for node in cluster.running() {
            let shown = Exposition::of(cluster, node).await?;
            let outage = shown.value(r#"holdfast_cluster_verdict{verdict="no-quorum"}"#);
            ensure!(outage == Some(0.0), "the verdict no-quorum is {outage:?} at n{}", node + 1);
        }
    }
    Ok(())
}
