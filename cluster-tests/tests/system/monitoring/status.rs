//! Tests the output, formats and exit codes of `holdfast` while it starts, inspects, breaks and repairs a cluster.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use holdfast_cluster_tests::{
    Cluster, Ended, Flow, HANG, Options, Proxy, User, bound, report, scale, slow_elections,
};
use serde_json::Value;

/// `status` answers within this time when the quorum is lost.
const STATUS_MAX: Duration = Duration::from_secs(1);

/// Repeats a command that judges the nodes' health until `is_expected` accepts the result. Timed runs get one try.
///
/// Retries are needed because `holdfast status` waits only 850 ms for a nearby node, which a busy machine may exceed.
pub(crate) fn verdict(
    status: impl Fn() -> anyhow::Result<Ended>,
    is_expected: impl Fn(&Ended) -> bool,
) -> anyhow::Result<Ended> {
    let began = Instant::now();
    loop {
        let ended = status()?;
        if is_expected(&ended) {
            return Ok(ended);
        }
        ensure!(began.elapsed() < bound(Duration::ZERO), "an unexpected verdict: {ended:?}");
    }
}

/// Simulates a 300 ms round trip, at which the TCP handshake, the TLS handshake and the first call take 900 ms in
/// total. The proxy cannot delay the TCP handshake, so it delays the other two steps by 450 ms each.
#[tokio::test(flavor = "multi_thread")]
async fn status_is_complete_through_a_slow_proxy() -> anyhow::Result<()> {
    let options = Options { hide_endpoints: true, secured: true, ..Options::default() };
    let cluster = Cluster::start(1, options).await?;
    cluster.ok("backup @/backup")?;
    let proxy = Proxy::start(&cluster.endpoint(0)).await?;
    proxy.down(Flow::Delay(Duration::from_millis(450)));
    let args = ["status", "-o", "json", "--endpoints", &proxy.address()];
    let is_complete = |ended: &Ended| {
        let status: Value = serde_json::from_str(&ended.stdout).unwrap_or_default();
        (status["verdict"] == "healthy" && status["can_lose"] == 0)
            && (status["security"] == "secured" && status["last_backup_unix_ms"].is_string())
    };
    verdict(|| cluster.command(&args), is_complete)?;
    cluster.finish().await
}

#[test]
fn status_with_a_lost_quorum_says_so() -> anyhow::Result<()> {
    let mut local = up()?;
    local.ok("state set demo key 1")?;
    let leader = status_json(&local, 0)?["leader"].as_str().context("it leads")?.to_owned();
    let mut followers = ["n1", "n2", "n3"].to_vec();
    followers.retain(|node| *node != leader);

    // Kill one follower and then the leader, so that the remaining node has no leader.
    local.ok(&format!("local kill {}", followers[0]))?;
    // This write needs the other follower, and tells that follower that the first write is committed.
    local.ok("state set demo other 1")?;
    local.ok("local kill leader")?;
    let mut slowest = Duration::ZERO;
    for turn in 0..scale(20, 2) {
        let ended = status(&local, 4)?;
        slowest = slowest.max(ended.took);
        ensure!(ended.took < bound(STATUS_MAX), "status {turn} took {:?}", ended.took);
        ensure!(ended.stdout.is_empty(), "on stdout: {}", ended.stdout);
        let lines: Vec<&str> = ended.stderr.lines().collect();
        let [what, cause, help] = lines[..] else { bail!("not three lines: {}", ended.stderr) };
        ensure!(what == "error[no-quorum]: the cluster cannot commit writes", "{what}");
        let alive = followers[1];
        let answers = format!("  cause: 1 of 3 voters answers ({alive}); ");
        ensure!(cause.starts_with(&answers), "{cause}");
        let mut gone = [&*leader, followers[0]];
        gone.sort_unstable();
        for node in gone {
            ensure!(cause.contains(&format!("{node} unreachable")), "{cause}");
        }
        let [a, b] = gone;
        let bring_back = format!(
            "   help: bring back {a} or {b}. Stale reads work with --local. If disks are lost: holdfast help no-quorum"
        );
        ensure!(help == bring_back, "{help}");
    }
    report("status with a lost quorum, slowest", format!("{} ms", slowest.as_millis()));

    let json = status_json(&local, 4)?;
    ensure!(json["schema"] == "holdfast.status/v1" && json["verdict"] == "no-quorum", "{json}");
    ensure!(json["can_lose"] == 0 && json["error"]["code"] == "no-quorum", "{json}");
    // Reads with `--local` still work without a quorum, as the help text promises.
    ensure!(local.ok("state get demo key --local")? == "1\n");
    // A write fails. Either it was sent and its outcome is unknown, or it waited for a leader and was never sent.
    let write = local.run("state set demo key 2 --timeout 1s")?;
    ensure!(matches!(write.code, Some(4 | 7)), "{write:?}");

    local.ok(&format!("local kill {}", followers[1]))?;
    let ended = status(&local, 3)?;
    ensure!(ended.took < bound(STATUS_MAX), "{ended:?}");
    let stopped = "error[unreachable]: the local cluster default is not running\n  cause: ";
    ensure!(ended.stderr.starts_with(stopped), "{ended:?}");
    ensure!(status_json(&local, 3)?["verdict"] == "unreachable", "not unreachable");
    ensure!(local.run("state get demo key --timeout 1s")?.code == Some(3), "a read reached nobody");

    // All three nodes are down. Restart two of them, which is enough to restore the quorum.
    local.env = slow_elections();
    local.ok(&format!("local start {leader}"))?;
    local.ok(&format!("local start {}", followers[0]))?;
    let value = local.ok("state get demo key")?;
    ensure!(value == "1\n" || value == "2\n", "{value:?}");
    status(&local, 6).context("two of three are degraded")?;
    Ok(())
}

/// The leader itself may be the only survivor. It then reports how long the other nodes have been silent, regardless of
/// whether they are down or hung.
#[test]
fn a_leader_without_followers_is_no_quorum() -> anyhow::Result<()> {
    let local = up()?;
    for (break_it, mend_it) in [("pause", "resume"), ("kill", "start")] {
        let leader = status_json(&local, 0)?["leader"].as_str().context("it leads")?.to_owned();
        let mut followers = ["n1", "n2", "n3"].to_vec();
        followers.retain(|node| *node != leader);
        for node in &followers {
            local.ok(&format!("local {break_it} {node}"))?;
        }
        let ended = status(&local, 4)?;
        ensure!(ended.took < bound(STATUS_MAX), "{break_it}: status took {:?}", ended.took);
        let answers = format!("  cause: 1 of 3 voters answers ({leader}); ");
        ensure!(ended.stderr.contains(&answers), "{break_it}: {ended:?}");
        for node in &followers {
            ensure!(ended.stderr.contains(&format!("{node} unreachable")), "{ended:?}");
        }
        for node in &followers {
            local.ok(&format!("local {mend_it} {node}"))?;
        }
        until_status(&local, 0, "Healthy.")?;
    }
    Ok(())
}

#[test]
fn a_local_cluster_is_started_broken_and_mended() -> anyhow::Result<()> {
    let mut local = User::new()?;
    let up = local.ok("up --base-port 0")?;
    let lines: Vec<&str> = up.lines().collect();
    ensure!(lines.len() == 10, "nodes, a sentence, the page, and four things to do: {up}");
    for (index, line) in lines[..3].iter().enumerate() {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [node, endpoint, "pid", pid, role] = words[..] else { bail!("{line}") };
        ensure!(node == format!("n{}", index + 1), "{line}");
        ensure!(endpoint.starts_with("127.0.0.1:"), "{line}");
        ensure!(pid.parse::<u32>().is_ok() && ["leader", "follower"].contains(&role), "{line}");
    }
    let leaders = lines[..3].iter().filter(|line| line.ends_with("leader")).count();
    ensure!(leaders == 1, "{leaders} leaders: {up}");
    ensure!(lines[3].starts_with("Ready in "), "{}", lines[3]);
    let sentence = ": a write committed on 3 of 3 nodes. One node can fail.";
    ensure!(lines[3].ends_with(sentence), "{}", lines[3]);
    ensure!(lines[4].starts_with("Status page: http://127.0.0.1:"), "{}", lines[4]);
    for (line, verb) in lines[6..].iter().zip(["Look", "Try", "Break", "Stop"]) {
        ensure!(line.trim_start().starts_with(verb) && line.contains("holdfast "), "{line}");
    }

    local.run("up --base-port 0")?.refused(9, "already-up", "")?;
    let status = status(&local, 0)?;
    ensure!(status.stdout.starts_with("Healthy. One more node can fail.\nleader n"), "{status:?}");
    ensure!(status.stdout.contains("3 of 3 voters"), "{status:?}");
    let is_whole = |row: &Value| {
        (row["role"] == "leader" || row["role"] == "follower")
            && row["voter"] == true
            && ["node", "address", "applied"].iter().all(|field| row[field].is_string())
    };
    let has_all = |ended: &Ended| {
        let members = ended.json().unwrap_or_default();
        ended.code == Some(0)
            && members["members"]
                .as_array()
                .is_some_and(|rows| rows.len() == 3 && rows.iter().all(is_whole))
    };
    verdict(|| local.run("members -o json"), has_all)?;

    expect_states(&local, ["running", "running", "running"])?;
    local.ok("local pause n3")?;
    expect_states(&local, ["running", "running", "paused"])?;
    local.ok("local resume n3")?;
    local.ok("local kill n3")?;
    expect_states(&local, ["running", "running", "stopped"])?;
    until_status(&local, 6, "Degraded: n3 unreachable")?;
    ensure!(local.run("local kill n3")?.code == Some(1), "it does not run");
    ensure!(local.run("local kill n9")?.code == Some(1), "there is none");
    local.ok("local start n3")?;
    until_status(&local, 0, "Healthy.")?;
    local.ok("state set demo key 1")?;
    local.ok("local stop leader")?;
    local.ok("state set demo key 2")?;
    let stopped = local.json("ps")?;
    let stopped = stopped["nodes"].as_array().context("nodes")?.iter();
    let stopped: Vec<&str> = stopped
        .filter(|node| node["state"] == "stopped")
        .filter_map(|node| node["node"].as_str())
        .collect();
    let [stopped] = stopped[..] else { bail!("not one is stopped: {stopped:?}") };
    local.ok(&format!("local start {stopped}"))?;
    local.ok("local restart leader")?;
    until_status(&local, 0, "Healthy.")?;

    local.ok("down")?;
    expect_states(&local, ["stopped", "stopped", "stopped"])?;
    ensure!(local.ok("down")?.starts_with("No node was running."), "twice is fine");
    local.env = slow_elections();
    let up = local.json("up")?;
    ensure!(up["schema"] == "holdfast.up/v1", "{up}");
    ensure!(up["nodes"].as_array().is_some_and(|nodes| nodes.len() == 3), "{up}");
    ensure!(up["ready_ms"].is_u64() && up["can_lose"] == 1, "{up}");
    ensure!(local.ok("state get demo key")? == "2\n", "the data went with the processes");
    let data = up["data_dir"].as_str().context("where the data is")?.to_owned();
    local.ok("down --purge")?;
    ensure!(!Path::new(&data).exists(), "{data} is still there");
    ensure!(local.run("ps")?.code == Some(1), "there is no local cluster any more");
    Ok(())
}

#[test]
fn two_local_clusters_run_side_by_side() -> anyhow::Result<()> {
    let local = User::new()?;
    local.ok("up -n 1 --base-port 0 --name left")?;
    local.ok("up -n 1 --base-port 0 --name right")?;
    local.ok("state set demo key 1 --name left")?;
    let right = local.run("state get demo key --name right")?;
    ensure!(right.code == Some(1), "one cluster sees the other's state: {right:?}");
    local.ok("down --purge --name right")?;
    ensure!(local.ok("state get demo key --name left")? == "1\n", "left is gone, too");
    local.ok("down --purge --name left").map(drop)
}

/// Creates a user, and starts a local three-node cluster with `holdfast up`.
fn up() -> anyhow::Result<User> {
    let user = User::new()?;
    user.ok("up --base-port 0").map(|_| user)
}

/// Runs `holdfast status` until it exits with code `exit`, and returns its output; see [`verdict`].
fn status(user: &User, exit: i32) -> anyhow::Result<Ended> {
    verdict(|| user.run("status"), |ended| ended.code == Some(exit))
}

fn status_json(user: &User, exit: i32) -> anyhow::Result<Value> {
    verdict(|| user.run("status -o json"), |ended| ended.code == Some(exit))?.json()
}

fn expect_states(user: &User, states: [&str; 3]) -> anyhow::Result<()> {
    let json = user.json("ps")?;
    let rows = json["nodes"].as_array().context("nodes")?;
    for (index, (row, state)) in rows.iter().zip(states).enumerate() {
        ensure!(row["node"] == format!("n{}", index + 1), "{json}");
        ensure!(row["state"] == state, "n{} is not {state}: {json}", index + 1);
        ensure!(row["endpoint"].as_str().is_some_and(|e| e.contains(':')), "{json}");
        ensure!(row["pid"].is_null() == (state == "stopped"), "{json}");
    }
    ensure!(rows.len() == states.len(), "{json}");
    Ok(())
}

/// Polls until `status` has the expected exit code and output, because a kill or restart takes a moment to show.
fn until_status(user: &User, exit: i32, begin: &str) -> anyhow::Result<()> {
    let began = Instant::now();
    loop {
        let ended = user.run("status")?;
        if ended.code == Some(exit) && ended.stdout.starts_with(begin) {
            return Ok(());
        }
        ensure!(began.elapsed() < HANG, "status does not become {begin:?}: {ended:?}");
    }
}
