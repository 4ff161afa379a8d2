//! `holdfast lock --once-per` runs its command only once per time period, however many hosts call it.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Output, Stdio};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use holdfast_client::LockOptions;
use holdfast_cluster_tests::{
    Cluster, Flow, HANG, Options, PATIENCE, Proxy, holdfast, is_full, lasting, millis, report,
    scale, skip,
};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// A period that outlasts every test.
const LONG: &str = "36500d";
const LONG_KEY: &str = "1970-01-01T00:00:00Z/36500d";

/// Calls `holdfast lock` on a host whose clock is ahead by `skew` seconds. The command prints its period.
async fn call(endpoint: &str, skew: i64, options: &[&str]) -> anyhow::Result<Output> {
    let mut command = Command::new("env");
    if skew != 0 {
        command.args(["faketime", "--exclude-monotonic", "-m", "-f", &format!("{skew:+}")]);
    }
    command.arg(holdfast()?).args(["lock", "--endpoints", endpoint]).args(options);
    command.args(["--", "printenv", "HOLDFAST_PERIOD"]).envs([PATIENCE]);
    Ok(timeout(2 * HANG, command.stdin(Stdio::null()).kill_on_drop(true).output()).await??)
}

/// Returns the period that the command printed, or `None` if it was skipped because it had already run in this period.
fn ran(output: &Output) -> anyhow::Result<Option<String>> {
    let period = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    let is_skipped = String::from_utf8_lossy(&output.stderr).contains("was already started");
    ensure!(output.status.success() && period.is_empty() == is_skipped, "{output:?}");
    Ok((!is_skipped).then_some(period))
}

fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970")
}

/// At full scale, each host calls whenever its own clock starts a new period. Otherwise all hosts call once, together.
#[tokio::test(flavor = "multi_thread")]
async fn three_hosts_run_each_period_once() -> anyhow::Result<()> {
    if is_full() && !Path::new("/usr/bin/faketime").exists() {
        return skip("clocks that differ need faketime");
    }
    let cluster = Cluster::start(scale(3, 1), Options::default()).await?;
    let (periods, seconds) = (scale(20, 1), 6);
    let first = now().as_secs() / seconds + 2;
    let (length, endpoints) = (format!("{seconds}s"), cluster.endpoints().join(","));
    let length = scale(length.as_str(), LONG);
    let host = async |options: &[&str], skew: i64, is_down_every: u64| {
        let mut runs = Vec::new();
        // A host whose clock is ahead would always win, so it sits out some periods to let the other hosts run.
        for period in (0..periods).filter(|period| (period + 1) % is_down_every != 0) {
            if is_full() {
                let due = ((first + period) * seconds).saturating_add_signed(-skew);
                sleep(Duration::from_secs(due).saturating_sub(now())).await;
            }
            let options = [options, &["--once-per", length]].concat();
            runs.extend(ran(&call(&endpoints, scale(skew, 0), &options).await?)?);
        }
        anyhow::Ok(runs)
    };
    let ways = [&["alone"][..], &["shared", "--shared"], &["slots", "--slots", "3"]];
    let crontabs = ways.map(async |way| {
        let hosts = try_join_all([host(way, 5, 2), host(way, 0, 4), host(way, -5, u64::MAX)]);
        let hosts = hosts.await?;
        let (runs, each) = (hosts.concat(), hosts.iter().map(Vec::len).collect::<Vec<_>>());
        let different = runs.iter().collect::<BTreeSet<_>>().len();
        ensure!(runs.len() == different && different as u64 == periods, "{way:?}: {hosts:?}");
        Ok(each)
    });
    let each = try_join_all(crontabs).await?;
    let clocks = scale("clocks at +5 s, 0 s and -5 s", "equal clocks");
    report(
        &format!("--once-per on three hosts, {clocks}, {periods} periods"),
        format!("{periods} runs; by host {:?}; the same with --shared and --slots", each[0]),
    );
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn record_is_bounded_and_only_an_equal_period_is_skipped() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let (client, endpoint) = (cluster.client(), cluster.endpoint(0));
    let state = client.state();
    let object = state.get_object_id("job", "once-per").await?;
    // Store one run record with another period length. Then add 16 records dated far in the future, latest first.
    let mut keys = vec!["1970-01-01T00:00:00Z/1h".to_owned()];
    keys.extend((0..16).map(|nth| format!("{}-01-01T00:00:00Z/{LONG}", 9000 - nth)));
    for key in &keys {
        state.set(object, key, "{}").await?;
    }
    let failed = cluster.command(&["lock", "job", "--once-per", LONG, "--", "false"])?;
    ensure!(failed.code == Some(1) && !failed.stderr.contains("error"), "{failed:?}");
    keys[1] = LONG_KEY.to_owned();
    keys.sort();
    let kept: Vec<String> = state.list(object).await?.into_iter().map(|item| item.name).collect();
    ensure!(kept == keys, "{kept:?}");

    // A failed run still counts, so the next caller in this period skips its command without waiting for the lock.
    let held = client.locks().lock("job").hold().await?;
    let skipped = call(&endpoint, 0, &["job", "--once-per", "876000h", "-o", "json"]).await?;
    let said: Value = serde_json::from_slice(&skipped.stdout)?;
    ensure!(skipped.status.success() && said["reason"] == "already-run", "{skipped:?}");
    ensure!(said["period"] == LONG_KEY && said["run"]["pid"].as_u64() > Some(0), "{said}");
    // Deleting the period's key allows another run. A caller that gives up on a busy lock must not record a run.
    cluster.succeed(&["state", "del", "once-per/job", LONG_KEY])?;
    let busy = call(&endpoint, 0, &["job", "--once-per", LONG, "-qn", "-E", "75"]).await?;
    ensure!(busy.status.code() == Some(75) && busy.stderr.is_empty(), "{busy:?}");
    held.release().await?;
    let again = ran(&call(&endpoint, 0, &["job", "--once-per", LONG]).await?)?;
    ensure!(again.as_deref() == Some(LONG_KEY), "{again:?}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn period_is_that_of_the_call_and_not_of_the_grant() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let (locks, endpoint) = (cluster.client().locks(), cluster.endpoint(0));
    let held = locks.hold("job", &LockOptions { ttl: 10 * HANG, ..Default::default() }).await?;
    let began = now().as_secs();
    let release_later = async {
        cluster.wait("it waits", || async { locks.get("job").await.ok()??.waiting.pop() }).await?;
        let waited_at = now().as_secs();
        sleep(Duration::from_secs(waited_at + 1).saturating_sub(now())).await;
        held.release().await?;
        Ok(waited_at)
    };
    let (output, waited_at) =
        tokio::try_join!(call(&endpoint, 0, &["job", "--once-per", "1s"]), release_later)?;
    let period = ran(&output)?.context("it was skipped")?;
    let is_of = |second: u64| period.ends_with(&format!(":{:02}Z/1s", second % 60));
    ensure!((began..=waited_at).any(is_of), "{period}, called from {began} to {waited_at}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn record_without_an_answer_gives_one_run_or_says_that_there_was_none() -> anyhow::Result<()>
{
    let cluster = Cluster::start(1, Options { hide_endpoints: true, ..Options::default() }).await?;
    let patience = lasting(millis(1000));
    let short = format!("{patience:?}");
    let attempt = async |name, ttl, outage| {
        let proxy = Arc::new(Proxy::start(&cluster.endpoint(0)).await?);
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (endpoint, stalled) = (listener.local_addr()?.to_string(), Arc::new(Notify::new()));
        let options = [name, "--once-per", LONG, "--timeout", &short, "--ttl", ttl];
        let heal = async {
            stalled.notified().await;
            sleep(outage).await;
            proxy.pass();
            std::future::pending().await
        };
        tokio::select! {
            output = call(&endpoint, 0, &options) => output,
            error = stall_at_the_record(listener, &proxy, &stalled) => error,
            never = heal => never,
        }
    };
    let (kept, lost) = tokio::try_join!(
        attempt("kept", "600s", patience + millis(500)),
        attempt("lost", &short, 10 * HANG)
    )?;
    ensure!(ran(&kept)?.is_some(), "{kept:?}");
    let said = String::from_utf8_lossy(&lost.stderr);
    ensure!(lost.status.code() == Some(7) && lost.stdout.is_empty(), "{lost:?}");
    ensure!(said.contains("the command was not started, and the period"), "{said}");
    cluster.finish().await
}

/// Forwards connections to the proxy, and stalls the answers when a client first records a run. Returns only on error.
async fn stall_at_the_record(
    listener: TcpListener,
    proxy: &Arc<Proxy>,
    stalled: &Arc<Notify>,
) -> anyhow::Result<Output> {
    let (once, mut relays) = (Arc::new(std::sync::Once::new()), tokio::task::JoinSet::new());
    loop {
        let (mut from_client, mut to_client) = listener.accept().await?.0.into_split();
        let (mut from_node, mut to_node) = TcpStream::connect(proxy.address()).await?.into_split();
        let (proxy, stalled, once) = (proxy.clone(), stalled.clone(), once.clone());
        relays
            .spawn(async move { tokio::io::copy(&mut from_node, &mut to_client).await.map(drop) });
        relays.spawn(async move {
            let mut sent = Vec::new();
            while let count @ 1.. = from_client.read_buf(&mut sent).await? {
                if sent.windows(9).any(|bytes| bytes == b"\"started\"") {
                    once.call_once(|| {
                        proxy.down(Flow::Stall);
                        stalled.notify_one();
                    });
                }
                to_node.write_all(&sent[sent.len() - count..]).await?;
            }
            Ok(())
        });
    }
}
