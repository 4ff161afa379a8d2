//! `holdfast bench`: its figures add up, it leaves nothing behind, and it can be interrupted.

use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use holdfast_client::{Client, ClientConfig, State};
use holdfast_cluster_tests::{
    Cluster, Ended, HANG, Options, User, bound, is_timed, timed, wait_for,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::system::monitoring::metrics::Exposition;

/// Fields of the benchmark's JSON report that must be positive if it made any calls.
const USED: [&str; 3] = ["ops", "node_cpu_us_per_op", "client_cpu_us_per_op"];

fn number(value: &Value) -> anyhow::Result<f64> {
    value.as_f64().with_context(|| format!("{value} is no number"))
}

#[test]
fn figures_of_a_cluster_of_its_own_add_up() -> anyhow::Result<()> {
    let user = User::new()?;
    let quick = format!("--duration {} --warm-up 100ms", timed("600ms", "300ms"));
    let mut used = [0.0; 3];
    for workload in ["state", "mixed", "claim", "stm", "object"] {
        let local = "--local -n 1 --clients 1,4 --csv figures.csv";
        let json = user.json(&format!("bench {workload} {local} {quick}"))?;
        let runs = json["runs"].as_array().context("runs")?;
        ensure!(runs.len() == 2 && json["workload"] == workload, "{json}");
        for run in runs {
            ensure!(run["errors"] == serde_json::json!({}) && run["unfinished"] == 0, "{run}");
            let ops = number(&run["ops"])?;
            // On an overloaded machine, a measurement may end with no finished call and no measurable CPU time.
            if ops == 0.0 && !is_timed() {
                continue;
            }
            let rate = number(&run["ops_per_s"])? * number(&run["elapsed_ms"])? / 1000.0;
            ensure!(ops > 0.0 && (rate / ops - 1.0).abs() < 0.05, "{run}");
            let latency = &run["latency_us"];
            let mut last = 0.0;
            for quantile in ["p50", "p90", "p99", "p99_9", "max"] {
                let now = number(&latency[quantile])?;
                ensure!(now > 0.0 && now >= last, "{latency}");
                last = now;
            }
            for (sum, name) in used.iter_mut().zip(USED) {
                *sum += number(&run[name])?;
                ensure!(number(&run[name])? > 0.0 || !is_timed(), "{run}");
            }
        }
    }
    ensure!(used.iter().all(|sum| *sum > 0.0), "{USED:?} of all runs: {used:?}");
    let text = Ended::of(user.command("cat").arg("figures.csv"), HANG)?.ok()?;
    ensure!(text.lines().count() == 1 + 5 * 2, "{text}");
    ensure!(nothing_is_left(&user)?, "it leaves files behind");
    Ok(())
}

/// With `--rate` (open loop), calls are scheduled even while a node stalls. Latency counts from the scheduled time.
#[tokio::test(flavor = "multi_thread")]
async fn an_open_loop_leaves_out_no_call_that_had_to_wait() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let load = "--clients 2 --rate 25 --warm-up 0ms --duration 8s";
    let line = format!("bench state --endpoints {} {load}", cluster.endpoint(0));
    let measured = tokio::task::spawn_blocking(move || User::new()?.json(&line));
    // Wait until the benchmark is making calls: its clients have sessions, and its first writes have arrived.
    let state = cluster.client_with(|config| config.namespace = "_bench".to_owned()).state();
    cluster.wait("the first calls", || has_written(&state, 2)).await?;
    cluster.pause(0)?;
    tokio::time::sleep(Duration::from_millis(1600)).await;
    cluster.resume(0)?;
    let json = measured.await??;
    let run = &json["runs"][0];
    let (ops, unfinished) = (number(&run["ops"])?, number(&run["unfinished"])?);
    ensure!(ops + unfinished == 200.0, "{run}: 8 s at 25 calls/s");
    ensure!(unfinished == 0.0 || !is_timed(), "{run}");
    // A fifth of the calls were due during the stall, and waited for it to end. Without `--rate`, each of the two
    // clients would make only one slow call, which is too few to affect the p90.
    let (p50, p90) = (number(&run["latency_us"]["p50"])?, number(&run["latency_us"]["p90"])?);
    ensure!(p90 > 400_000.0, "{run}");
    ensure!(p50 < p90, "{run}");
    // The benchmark deletes its data.
    let object = state.find_object_id("client-0", "bench").await?.context("an object")?;
    ensure!(state.list(object).await?.is_empty(), "it leaves keys behind");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_run_prints_its_figures_so_far() -> anyhow::Result<()> {
    let user = User::new()?;
    let child = user
        .command("holdfast")
        .args(["bench", "state", "--local", "-n", "1", "--clients", "2,2", "--duration", "600s"])
        .args(["--warm-up", "0ms", "-o", "json"])
        .stdout(Stdio::piped())
        .spawn()?;
    let calling = wait_for("it is calling", HANG, || is_calling(&user)).await;
    kill_process(Pid::from_child(&child), Signal::INT)?;
    let interrupted = Instant::now();
    let ended = child.wait_with_output()?;
    calling?;
    ensure!(ended.status.code() == Some(130), "{ended:?}");
    ensure!(interrupted.elapsed() < bound(Duration::from_secs(6)), "{:?}", interrupted.elapsed());
    let json: Value =
        serde_json::from_slice(&ended.stdout).with_context(|| format!("{ended:?}"))?;
    ensure!(json["interrupted"] == true, "{json}");
    ensure!(json["runs"].as_array().is_some_and(|runs| runs.len() == 1), "{json}");
    ensure!(number(&json["runs"][0]["ops"])? > 0.0, "{json}");
    ensure!(number(&json["runs"][0]["elapsed_ms"])? < 600_000.0, "{json}");
    ensure!(nothing_is_left(&user)?, "it leaves files behind");
    Ok(())
}

/// Each connection has one session, however many clients share it.
#[tokio::test(flavor = "multi_thread")]
async fn clients_share_the_given_number_of_connections() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let sessions =
        async || Exposition::of(&cluster, 0).await?.value("holdfast_sessions").context("sessions");
    let before = sessions().await?;
    let user = User::new()?;
    let child = tokio::process::Command::from(user.command("holdfast"))
        .args(["bench", "state", "--endpoints", &cluster.endpoint(0), "-o", "json"])
        .args(["--clients", "5", "--connections", "2", "--rate", "50", "--duration", "600s"])
        .args(["--warm-up", "0ms"])
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    // Calls start when all clients have their sessions.
    let state = cluster.client_with(|config| config.namespace = "_bench".to_owned()).state();
    cluster.wait("the first calls", || has_written(&state, 2)).await?;
    let opened = sessions().await? - before;
    ensure!(opened == 2.0, "{opened} sessions");
    let pid = child.id().and_then(|pid| Pid::from_raw(pid.try_into().ok()?)).context("its pid")?;
    kill_process(pid, Signal::INT)?;
    let json: Value = serde_json::from_slice(&child.wait_with_output().await?.stdout)?;
    ensure!(json["connections"] == 2 && json["runs"][0]["clients"] == 5, "{json}");
    cluster.finish().await
}

/// Returns `Some` once the call count shows that the benchmark started by `user` has finished its setup.
async fn is_calling(user: &User) -> Option<()> {
    let dir = std::fs::read_dir(user.local_data()).ok()?.next()?.ok()?.path();
    let cluster = std::fs::read(dir.join("state/cluster.json")).ok()?;
    let cluster: Value = serde_json::from_slice(&cluster).ok()?;
    let mut config = ClientConfig::new([cluster["nodes"][0]["endpoint"].as_str()?]);
    config.namespace = "_bench".to_owned();
    has_written(&Client::connect(config).state(), 2).await
}

/// Returns `Some` once the benchmark's first client has written at least `keys` keys.
async fn has_written(state: &State, keys: usize) -> Option<()> {
    let object = state.find_object_id("client-0", "bench").await.ok()??;
    (state.list(object).await.ok()?.len() >= keys).then_some(())
}

fn nothing_is_left(user: &User) -> anyhow::Result<bool> {
    Ok(std::fs::read_dir(user.local_data())?.next().is_none() && !user.local_clusters().exists())
}
