//! Measures 200 masters over HTTP that renew every second: none loses its lease, and the nodes' memory stays flat.
// guarantee: http-masters, bounded-resources

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Cluster, Memory, Options, Percentiles, report, scale};

use super::Caller;
use crate::quick::http_api::claims::Turn;
use crate::system::monitoring::metrics::Exposition;

const MASTERS: u32 = 200;
const SECOND: Duration = Duration::from_secs(1);
/// The run has this many periods, and the memory is read after each.
const PERIODS: u32 = 10;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it takes ten minutes, so scripts/dev/full-size runs it"]
async fn no_lease_is_lost_and_memory_stays_flat() -> anyhow::Result<()> {
    let cluster =
        Cluster::start(3, Options { default_timers: true, ..Options::electing() }).await?;
    let nodes: Vec<_> = (0..3).map(|index| Caller::of(&cluster, index)).collect();
    let period = scale(60, 3) * SECOND;
    let end = Instant::now() + PERIODS * period + SECOND;
    let start = |nth| {
        let nodes = nodes.clone();
        thread::spawn(move || master(&nodes, nth, end))
    };
    let masters: Vec<_> = (0..MASTERS).map(start).collect();

    let mut totals_kib = Vec::new();
    for nth in 1..=PERIODS {
        tokio::time::sleep(period).await;
        let read = |index| Ok(Memory::of(cluster.pid(index).context("a pid")?)?.now_kib);
        let sizes_kib = (0..3).map(read).collect::<anyhow::Result<Vec<_>>>()?;
        let sessions = Exposition::of(&cluster, 0).await?.value("holdfast_sessions");
        let figures = format!("{sizes_kib:?} KiB, {} sessions", sessions.context("the metric")?);
        report(&format!("200 HTTP masters, after {:?}", nth * period), figures);
        totals_kib.push(sizes_kib.iter().sum::<u64>());
    }
    let mut renewals = Vec::new();
    for master in masters {
        renewals.extend(master.join().ok().context("a master has panicked")??);
    }
    report("200 HTTP masters, a renewal", Percentiles::of(renewals));

    // The log and the caches fill during the first half.
    let (first, second) = totals_kib.split_at(totals_kib.len() / 2);
    let [first, second] = [first, second].map(|half| half.iter().copied().max().unwrap_or(0));
    ensure!(second <= scale(first + first / 10, u64::MAX), "the memory grows: {totals_kib:?} KiB");
    cluster.finish().await
}

/// Owns a change source until `end`, and renews at each node in turn. Returns how long each renewal took.
fn master(nodes: &[Caller], nth: u32, end: Instant) -> anyhow::Result<Vec<Duration>> {
    thread::sleep(SECOND * nth / MASTERS);
    let turn = Turn::new(&nodes[0], &format!("source-{nth}"), &format!("master-{nth}"));
    let (fence, mut renewals) = (turn.take("ttl=10s")?.fence()?, Vec::new());
    for node in nodes.iter().cycle().skip(nth as usize).take_while(|_| Instant::now() < end) {
        let sent = Instant::now();
        turn.at(node).renew(fence)?.fence().with_context(|| format!("master-{nth}"))?;
        renewals.push(sent.elapsed());
        thread::sleep(SECOND.saturating_sub(sent.elapsed()));
    }
    ensure!(turn.release()?, "master-{nth} had no lease at the end");
    Ok(renewals)
}
