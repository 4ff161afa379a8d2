//! If a node cannot reach a leader, its `/readyz` must report the problem and the cause within one election timeout.
//! `/livez` only says whether the process is alive.
// guarantee: leader-failover, any-node-serves

use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::Role;
use holdfast_cluster_tests::http::{self, Page};
use holdfast_cluster_tests::{
    Cluster, HANG, NodeProcess, Options, bound, millis, ports, report, wait_for,
};
use serde_json::Value;
use tokio::time::Instant;

use super::metrics::Exposition;

/// The longest default election time-out, plus time for polling every 10 ms.
const NOT_READY_WITHIN: Duration = millis(300 + 50);

async fn ready(cluster: &Cluster, index: usize) -> anyhow::Result<Page> {
    http::get(&cluster.endpoint(index), "/readyz").await
}

/// Waits until a node's readiness check returns this HTTP status.
async fn becomes(cluster: &Cluster, index: usize, status: u16) -> anyhow::Result<Page> {
    let what = format!("n{} answers {status}", index + 1);
    cluster
        .wait(&what, || async {
            ready(cluster, index).await.ok().filter(|page| page.status == status)
        })
        .await
}

/// Kills two of three nodes, starting with a follower, so that the surviving node has `role`. Returns the survivor and
/// the time of the second kill.
async fn leave_alone(cluster: &Cluster, role: Role) -> anyhow::Result<(usize, Instant)> {
    let began = Instant::now();
    loop {
        let leader = cluster.leader().await?;
        let (first, follower) = ((leader + 1) % 3, (leader + 2) % 3);
        let (second, left) =
            if role == Role::Leader { (follower, leader) } else { (leader, follower) };
        cluster.kill(first);
        becomes(cluster, left, 200).await?;
        cluster.kill(second);
        let lost = Instant::now();
        // Check the survivor's role again: an election may have happened between finding the leader and the kills.
        if (cluster.status(left).await?.role == Role::Leader) == (role == Role::Leader) {
            return Ok((left, lost));
        }
        ensure!(began.elapsed() < HANG, "the node that is left is never a {role:?}");
        start_others(cluster, left)?;
    }
}

fn start_others(cluster: &Cluster, left: usize) -> anyhow::Result<()> {
    (0..3).filter(|index| *index != left).try_for_each(|index| cluster.start_node(index))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_lost_its_leader_is_not_ready() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options::electing()).await?;
    for index in 0..3 {
        let names_leader = async || {
            let said = format!("ready: n{} leads in term ", cluster.leader_now().await? + 1);
            let page = ready(&cluster, index).await.ok()?;
            (page.status == 200 && page.body.starts_with(&said)).then_some(())
        };
        cluster
            .wait(&format!("n{} is ready and names the leader", index + 1), names_leader)
            .await?;
    }
    let (left, lost) = leave_alone(&cluster, Role::Follower).await?;
    let page = wait_for("it is not ready", bound(NOT_READY_WITHIN), || async {
        ready(&cluster, left).await.ok().filter(|page| page.status == 503)
    })
    .await?;
    report("not ready after the leader was killed", format!("{} ms", lost.elapsed().as_millis()));
    // Accept several reasons: with a long election timeout, calls to the dead leader fail before that timeout expires.
    let reasons = [
        "no contact with the leader, n",
        "no leader is known in term ",
        "this node hears the leader, n",
    ];
    let begins = |reason: &&str| page.body.starts_with(&format!("not ready: {reason}"));
    ensure!(reasons.iter().any(begins), "{page:?}");
    let alive = http::get(&cluster.endpoint(left), "/livez").await?;
    ensure!((alive.status, alive.body.as_str()) == (200, "alive\n"), "{alive:?}");

    // While there is no leader, the node holds incoming calls and reports how many it holds.
    let state = cluster.client_only(left).state();
    let held = tokio::spawn(async move { state.get_object_id("held", "Test").await });
    cluster
        .wait("a call is held", || async {
            let now = Exposition::of(&cluster, left).await.ok()?;
            (now.value(r#"holdfast_waiting_calls{queue="held"}"#)? > 0.0).then_some(())
        })
        .await?;
    let now = Exposition::of(&cluster, left).await?;
    ensure!(now.value("holdfast_ready") == Some(0.0));
    ensure!(now.value("holdfast_raft_is_leader") == Some(0.0));

    start_others(&cluster, left)?;
    for index in 0..3 {
        becomes(&cluster, index, 200).await?;
    }
    held.await?.context("the call that was held")?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_lost_its_quorum_is_not_ready() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options::electing()).await?;
    let (leader, _) = leave_alone(&cluster, Role::Leader).await?;
    let page = wait_for("it is not ready", bound(NOT_READY_WITHIN), || async {
        ready(&cluster, leader).await.ok().filter(|page| page.status == 503)
    })
    .await?;
    ensure!(page.body.starts_with("not ready: "), "{page:?}");
    start_others(&cluster, leader)?;
    becomes(&cluster, leader, 200).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_no_page_and_no_method_is_refused() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let endpoint = cluster.endpoint(0);
    for path in ["/v2", "/ready", "/metrics/x"] {
        let page = http::get(&endpoint, path).await?;
        ensure!(page.status == 404, "{path}: {page:?}");
    }
    let page = http::ask(&endpoint, "POST", "/readyz").await?;
    ensure!(page.status == 405, "{page:?}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_are_json_where_that_is_asked_for() -> anyhow::Result<()> {
    let args = ["--log-format", "json"].map(str::to_owned).to_vec();
    let cluster = Cluster::start(1, Options { args, ..Options::default() }).await?;
    let log = cluster.log(0)?;
    // Skip the `--- ` line that the test harness adds to the log at each start. It is not JSON.
    let lines = log.lines().filter(|line| !line.starts_with("--- "));
    let events: Vec<Value> = lines
        .map(|line| serde_json::from_str(line).with_context(|| line.to_owned()))
        .collect::<anyhow::Result<_>>()?;
    for event in &events {
        for field in ["timestamp", "level", "target", "message"] {
            ensure!(event[field].is_string(), "{field} of {event}");
        }
    }
    let leads = events.iter().find(|event| event["message"] == "n1 leads");
    ensure!(leads.context("it leads")?["term"].is_u64(), "the term is a field: {leads:?}");
    cluster.finish().await
}

/// Starts a node as systemd starts a `Type=notify` unit, and returns once the node has notified that it is ready.
fn start_unit(dir: &Path, ports: &[ports::Port], more: &[&str]) -> anyhow::Result<NodeProcess> {
    let path = |name| dir.join(name).to_string_lossy().into_owned();
    let manager = UnixDatagram::bind(path("notify"))?;
    manager.set_read_timeout(Some(HANG))?;
    let env = vec![("NOTIFY_SOCKET".to_owned(), path("notify"))];
    let node = NodeProcess::serve(&dir.join("data"), ports, more, env)?;
    let mut said = [0; 64];
    manager.recv(&mut said)?;
    ensure!(said.starts_with(b"READY=1"));
    Ok(node)
}

/// systemd must see the node as started even while the nodes that it wants to join are still down.
#[test]
fn a_service_manager_is_told_as_soon_as_the_node_listens() -> anyhow::Result<()> {
    let (dir, ports) = (tempfile::tempdir()?, ports::reserve(3)?);
    let _node = start_unit(dir.path(), &ports, &["--join", &ports[2].address()])?;
    std::net::TcpStream::connect(ports[0].address())?;
    Ok(())
}

/// `members invite` needs the admin's credential file, and may run right after `systemctl start`.
#[test]
fn a_new_cluster_has_its_admin_when_its_unit_has_started() -> anyhow::Result<()> {
    let (dir, ports) = (tempfile::tempdir()?, ports::reserve(2)?);
    let _node = start_unit(dir.path(), &ports, &["--form", "--secure"])?;
    ensure!(dir.path().join("data/admin.credential").exists());
    Ok(())
}
