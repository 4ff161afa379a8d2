//! An idle cluster uses little CPU, even with one follower down.
//!
//! openraft 0.10 awaits its back-off inside the request stream. If the transport failed before reading that stream, the
//! back-off would never run, and retries to a stopped follower would take most of a core.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{
    Cluster, HANG, NodeProcess, cpu_time, has_strace, is_timed, report, scale, skip, wait_for,
};
use tokio::time::Instant;

/// Maximum share of one core, for all live nodes together.
const SHARE_MAX: f64 = 0.05;
/// CPU limit for untimed runs, as a share of one core. An idle debug build uses far less, and a busy loop far more.
const SPINNING: f64 = 0.25;

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_cluster_without_one_follower_is_quiet() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let follower = cluster.follower().await?;
    cluster.kill(follower);
    cluster.written_everywhere().await?;

    let leader = cluster.leader().await?;
    let term = cluster.status(leader).await?.header.term;
    let pids: Vec<u32> = cluster.running().into_iter().filter_map(|i| cluster.pid(i)).collect();
    ensure!(pids.len() == 2, "two nodes are alive");
    // Let startup work finish, and reconnects settle to their usual pace.
    tokio::time::sleep(Duration::from_secs(2)).await;

    let (before, begin) = (cpu_time(&pids)?, Instant::now());
    tokio::time::sleep(Duration::from_secs(scale(20, 4))).await;
    let (used, took) = (cpu_time(&pids)? - before, begin.elapsed());
    let share = used.div_duration_f64(took);
    report(
        "idle, one follower down",
        format!("{:.1} % of one core over {:.0} s", 100.0 * share, took.as_secs_f64()),
    );
    // A short measurement gets twice the limit, because CPU time has a resolution of only 10 ms.
    let share_max = if is_timed() { scale(SHARE_MAX, 2.0 * SHARE_MAX) } else { SPINNING };
    ensure!(share < share_max, "{:.1} % of one core", 100.0 * share);
    let status = cluster.status(leader).await?;
    ensure!(status.header.term == term, "there was an election in an idle cluster");
    cluster.finish().await
}

/// sled's flusher must not sync while nothing is written. This test avoids [`Cluster`], whose open session makes the
/// leader write occasional clock ticks to the log.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_clients_does_not_sync() -> anyhow::Result<()> {
    if !has_strace() {
        return skip("strace is missing, or not allowed");
    }
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("data").to_string_lossy().into_owned();
    let args = ["serve", "--form", "--client-addr=127.0.0.1:0", "--peer-addr=127.0.0.1:0"];
    let args = args.into_iter().chain(["--data-dir", &data]).map(str::to_owned).collect();
    let mut node = NodeProcess::new(args, Vec::new(), &dir.path().join("log"))?;
    node.start()?;
    wait_for("it serves", HANG, async || node.tail(20).contains("serves clients").then_some(()))
        .await?;
    let attach = format!("--attach={}", node.pid().context("it runs")?);
    let is_quiet = async || {
        let mut strace = Command::new("timeout");
        strace.args(["2", "strace", "-f", "--trace=fsync,fdatasync,sync_file_range", &attach]);
        let ended = tokio::task::spawn_blocking(move || strace.output()).await.ok()?.ok()?;
        let said = String::from_utf8_lossy(&ended.stderr);
        (said.contains(" attached") && !said.contains("sync")).then_some(())
    };
    wait_for("it does not sync for two seconds", HANG, is_quiet).await
}
