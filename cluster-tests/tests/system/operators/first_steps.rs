//! Tests nodes that a systemd unit starts: what probes and the service manager see, and what happens to a member that
//! has lost its disk or its address.
// guarantee: cluster-identity, distant-nodes

use std::os::unix::net::UnixDatagram;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::Credential;
use holdfast_cluster_tests::{
    Child, Cluster, Ended, HANG, NodeProcess, Options, PATIENCE, as_flags, connect, holdfast, http,
    isolated, machines, ports, run_holdfast, wait_for, without_elections,
};

const MOUNTED: &str = "is the disk mounted?";

/// Starts node `index` as its systemd unit would: without its id, and with these flags. The start must be refused, and
/// the node must not report success to the service manager.
fn refused(
    cluster: &Cluster,
    index: usize,
    flags: &[&str],
    code: &str,
    says: &str,
) -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let path = dir.path().join("notify");
    let manager = UnixDatagram::bind(&path)?;
    let mut args = cluster.serve_args(index);
    let id = args.iter().position(|arg| arg == "--node-id").context("an id")?;
    args.drain(id..id + 2);
    args.extend(flags.iter().map(|&flag| flag.to_owned()));
    let ended = run_holdfast(&args, &[("NOTIFY_SOCKET", &path.to_string_lossy())], HANG)?;
    ends_with(&ended, code, says)?;
    manager.set_nonblocking(true)?;
    ensure!(manager.recv(&mut [0; 64]).is_err(), "the unit has started before {code}");
    Ok(())
}

fn ends_with(ended: &Ended, code: &str, says: &str) -> anyhow::Result<()> {
    let is_it = ended.stderr.contains(&format!("error[{code}]: ")) && ended.stderr.contains(says);
    ensure!(is_it, "not {code} with {says:?}: {ended:?}");
    let unit = include_str!("../../../../packaging/debian/holdfast.service");
    let mut lines = unit.lines().filter_map(|line| line.strip_prefix("RestartPreventExitStatus="));
    let mut finals = lines.next().context("the unit restarts after every refusal")?.split(' ');
    let is_final = finals.any(|exit| exit.parse().ok() == ended.code);
    // The exit code must prevent a restart by systemd. `already-a-member` is exempt, because units never pass `--form`.
    ensure!(is_final || code == "already-a-member", "the unit restarts after {ended:?}");
    Ok(())
}

/// Deletes the data directory of the stopped node `index`.
fn wipe(cluster: &Cluster, index: usize) -> anyhow::Result<()> {
    Ok(std::fs::remove_dir_all(cluster.data_dir(index))?)
}

/// Simulates the loss of node `index`'s disk, and tries each way to start the node. `unit` is the error code that the
/// node must report when it is started as its systemd unit would start it.
fn without_its_disk(cluster: &Cluster, index: usize, unit: &str) -> anyhow::Result<()> {
    let (dir, others) = (cluster.data_dir(index), cluster.endpoints().join(","));
    let join = ["--join", &others];
    wipe(cluster, index)?;
    refused(cluster, index, &[], "no-cluster-here", MOUNTED)?;
    let living: Vec<String> =
        cluster.running().into_iter().map(|other| cluster.endpoint(other)).collect();
    refused(cluster, index, &["--join", &living.join(",")], unit, MOUNTED)?;
    wipe(cluster, index)?;
    cluster.succeed(&["form", "--data-dir", &dir.to_string_lossy()])?;
    let flags = [&join[..], cluster.credential().map(|_| "--secure").as_slice()].concat();
    // Try twice: a unit may be started again, and the second start must be refused like the first.
    for _ in 0..2 {
        refused(cluster, index, &flags, "foreign-cluster", MOUNTED)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_waits_to_join_is_alive_and_not_ready() -> anyhow::Result<()> {
    let (dir, ports) = (tempfile::tempdir()?, ports::reserve(4)?);
    let start = |name: &str, nth: usize, more: &[&str]| {
        NodeProcess::serve(&dir.path().join(name), &ports[nth..], more, without_elections())
    };
    let (first, own) = (ports[0].address(), ports[2].address());
    let waiting = start("waiting", 2, &["--join", &first])?;
    wait_for("it asks for its disk", HANG, async || {
        waiting.tail(20).contains(MOUNTED).then_some(())
    })
    .await?;
    let (alive, ready) = (http::get(&own, "/livez").await?, http::get(&own, "/readyz").await?);
    ensure!(alive.status == 200, "{alive:?}");
    ensure!(ready.status == 503 && ready.body.contains("waits to join"), "{ready:?}");
    let page = http::get(&own, "/").await?;
    ensure!(page.status == 503 && page.kind.starts_with("text/html"), "{page:?}");
    ensure!(page.body.contains("waits to join"), "{page:?}");

    // A call on the same connection waits until the node has joined.
    let channel = connect(&own).await?;
    let mut asked = holdfast_proto::v1::cluster_client::ClusterClient::new(channel);
    let early =
        tokio::spawn(async move { asked.status(holdfast_proto::v1::StatusRequest {}).await });
    let _first = start("first", 0, &["--form"])?;
    ensure!(early.await??.into_inner().header.is_some_and(|header| header.node_id == 2));
    wait_for("it is ready", HANG, async || {
        http::get(&own, "/readyz").await.ok().filter(|page| page.status == 200)
    })
    .await
    .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secured_cluster_outlives_its_first_node_and_gets_no_twin() -> anyhow::Result<()> {
    let cluster = Cluster::start_secured(3).await?;
    let (admin, copy) = (cluster.data_dir(0).join("admin.credential"), cluster.dir().join("copy"));
    let names_all = async || {
        (Credential::read(&admin).ok()?.file().endpoints == cluster.endpoints()).then_some(())
    };
    cluster.wait("admin.credential names all members", names_all).await?;
    std::fs::copy(&admin, &copy)?;
    cluster.succeed(&["members", "lead", "n2"])?;
    cluster.kill(0);
    let set = ["state", "set", "a", "b", "1", "--credential", &copy.to_string_lossy()];
    run_holdfast(&set, &[PATIENCE], HANG)?.ok()?;

    cluster.use_credential(&copy)?;
    without_its_disk(&cluster, 0, "not-invited")?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_unit_starts_on_a_directory_that_is_refused() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let follower = cluster.follower().await?;
    cluster.kill(follower);
    std::fs::remove_dir_all(cluster.data_dir(follower).join("raft-log"))?;
    refused(&cluster, follower, &[], "store-missing", "raft-log")?;
    without_its_disk(&cluster, follower, "join-failed")?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_far_node_joins_and_forms_nothing_without_its_disk() -> anyhow::Result<()> {
    let cluster =
        Cluster::start(2, Options { secured: true, network: true, ..Options::default() }).await?;
    cluster.slow(2, Duration::from_millis(150))?;
    let far = cluster.join()?;
    cluster.settled().await?;
    cluster.kill(far);
    wipe(&cluster, far)?;
    refused(&cluster, far, &["--form", "--secure"], "already-a-member", "not mounted")?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_only_joined_says_that_nobody_finds_it() -> anyhow::Result<()> {
    let cluster = Cluster::start_secured(1).await?;
    let (ports, dir, line) = (ports::reserve(4)?, cluster.dir().join("new"), cluster.invite(&[])?);
    let (client, peer) = (ports[0].address(), ports[1].address());
    let flags = format!("--no-start --data-dir @/new --client-addr {client} --peer-addr {peer}");
    let joined = cluster.run(&format!("join {line} {flags}"))?;
    ensure!(joined.code == Some(0), "{joined:?}");
    let (_, advice) =
        joined.stderr.split_once("start the node with holdfast ").context("advice")?;
    let node = NodeProcess::serve(&dir, &ports[2..], &[], without_elections())?;
    let says =
        async || node.tail(20).contains("the --client-addr that it joined with").then_some(());
    cluster.wait("it says so", says).await?;
    drop(node);

    // The advised command starts it where the cluster looks for it.
    let mut serve = isolated(holdfast()?);
    serve.args(advice.lines().next().context("a line")?.split(' ')).envs(without_elections());
    let _node = Child::start(serve.stderr(Stdio::null()))?;
    let votes = async || {
        let members = cluster.run("members -o jsonl").ok()?.stdout;
        let is_it = |row: &&str| row.contains(&client) && row.contains(&peer);
        members.lines().find(is_it)?.contains("\"voter\":true").then_some(())
    };
    cluster.wait("it votes", votes).await?;
    cluster.finish().await
}

#[test]
fn a_member_without_its_address_says_so() -> anyhow::Result<()> {
    machines::test(2, async |site| {
        let (first, second, steady) =
            (site.machine(1), site.machine(2), as_flags(without_elections()));
        let steady: Vec<&str> = steady.iter().map(String::as_str).collect();
        first.serve(&[&["--form"], &steady[..]].concat())?;
        second.serve(&[&["--join", &first.endpoint()], &steady[..]].concat())?;
        let is_voter = async || {
            second.status().await.ok().filter(|it| it.role == holdfast_client::Role::Follower)
        };
        wait_for("the second node votes", HANG, is_voter).await?;
        second.kill();

        let (dir, flag) = (second.data_dir(), format!("--client-addr {}", second.endpoint()));
        let serve = ["serve", "--data-dir", &dir.to_string_lossy()];
        for more in [&[][..], &["--join", &first.endpoint()]] {
            ends_with(&second.holdfast(&[&serve[..], more].concat())?, "bad-config", &flag)?;
        }
        // An explicitly given address may be intentional, so it only causes a warning.
        let given =
            format!("holdfast {} --client-addr 127.0.0.1:7490 >given 2>&1 &", serve.join(" "));
        let until =
            "until grep 'WARN.*cannot reach n2 at 127.0.0.1' given; do kill -0 $!; sleep 0.1; done";
        let said = second.shell(&format!("{given}\n{until}\nkill $!\nwait"))?;
        ensure!(said.success, "{}", said.text);

        second.serve(&steady)?;
        first.holdfast(&["state", "set", "a", "b", "1"])?.ok().map(drop)
    })
}
