//! A stopped cluster that is copied to new disks serves again. Starting a copy does not harm the original nodes. Disks
//! that were rolled back are detected.
// guarantee: cluster-identity, committed-entries-stay

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use holdfast_client::persistence::{Object, Store as _};
use holdfast_client::{Client, LockOptions};
use holdfast_cluster_tests::{
    Cluster, HANG, LONG_TTL, NodeProcess, Options, as_flags, copy_dir, has_strace, patient, ports,
    skip, slow_elections, store_at, wait_for,
};

// The copies must not make the original nodes believe that their data is outdated.
#[tokio::test(flavor = "multi_thread")]
async fn copies_of_all_nodes_wait_without_harm_and_then_serve_beside_the_originals()
-> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options::electing()).await?;
    let (client, old) = (cluster.client(), cluster.status(0).await?.header.cluster_id);
    let mut copies = Copies::new(&cluster)?;
    // Copy n1 first. Its copy is then one restart behind the other copies, and lacks the object created below.
    cluster.stop(0).await?;
    copy_dir(&cluster.data_dir(0), &cluster.dir().join("copy-0"))?;
    cluster.start_node(0)?;
    cluster.settled().await?;
    let id = store_at(client.endpoints()).save(&Object::new("Job", vec![7; 200 << 10])).await?;
    let held =
        client.locks().hold("held", &LockOptions { ttl: LONG_TTL, ..Default::default() }).await?;
    cluster.kill_all();
    for index in [1, 2] {
        copy_dir(&cluster.data_dir(index), &cluster.dir().join(format!("copy-{index}")))?;
    }

    // Two copies wait for the third copy, and report that they are waiting.
    copies.nodes[1..].iter_mut().try_for_each(NodeProcess::start)?;
    let says_so = async || {
        let ended = cluster.command(&["status", "--endpoints", &copies.endpoints[1]]).ok()?;
        ended.stderr.contains("(n2, n3) wait for n1").then_some(ended)
    };
    let said = wait_for("status names the missing voter", HANG, says_so).await?;
    ensure!(said.code == Some(4) && said.stderr.contains("start the originals"), "{said:?}");

    // Restart the original nodes while the copies run. Each copy must exit once its original is back.
    for index in [2, 1] {
        cluster.start_node(index)?;
        ensure!(copies.nodes[index].wait_end(HANG)?.code() == Some(8));
        let said = copies.nodes[index].tail(5);
        ensure!(said.contains("error[copied-directory]"), "{said}");
    }
    cluster.start_node(0)?;
    cluster.settled().await?;
    let before = numbers(&client, "before").await?;

    // The originals' leader finds a copy outdated. No further start gets it in, but it still takes part in the fork.
    cluster.stop(0).await?;
    cluster.written_everywhere().await?;
    for _ in 0..2 {
        copies.nodes[0].start()?;
        ensure!(copies.nodes[0].wait_end(HANG)?.code() == Some(8));
        let said = copies.nodes[0].tail(5);
        ensure!(said.contains("error[outdated-directory]"), "{said}");
    }
    cluster.kill_all();

    copies.nodes.iter_mut().try_for_each(NodeProcess::start)?;
    let new = Client::connect_with(patient(copies.endpoints.clone()), None);
    wait_for("the copies are a healthy cluster", HANG, async || {
        let args = ["status", "--endpoints", &copies.endpoints.join(",")];
        (cluster.command(&args).ok()?.code == Some(0)).then_some(())
    })
    .await?;
    ensure!(new.cluster().status(&copies.endpoints[0]).await?.header.cluster_id != old);
    ensure!(store_at(new.endpoints()).load(id).await?.root().body == vec![7; 200 << 10]);
    ensure!(new.locks().list().await?[0].holders[0].grant.token > held.grant().token);
    have_risen(numbers(&new, "before").await?, before)?;

    // Neither cluster stops the other cluster or sees the other cluster's writes.
    (0..3).try_for_each(|index| cluster.start_node(index))?;
    cluster.settled().await?;
    ensure!(cluster.status(0).await?.header.cluster_id == old);
    have_risen(numbers(&new, "beside").await?, numbers(&client, "beside").await?)?;
    copies.nodes.iter_mut().try_for_each(|node| node.check().map(drop))?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn two_old_copies_of_three_continue_with_the_data_of_the_unmoved_node() -> anyhow::Result<()>
{
    let cluster = Cluster::start(3, Options { secured: true, ..Options::electing() }).await?;
    let (client, old) = (cluster.client(), cluster.status(0).await?.header.cluster_id);
    let copies = [0, 1].map(|index| (index, cluster.dir().join(format!("copy-{index}"))));
    cluster.kill_all();
    copies.iter().try_for_each(|(index, to)| copy_dir(&cluster.data_dir(*index), to))?;
    (0..3).try_for_each(|index| cluster.start_node(index))?;
    let before = numbers(&client, "before").await?;
    cluster.settled().await?;
    cluster.kill_all();
    for (index, copy) in &copies {
        std::fs::rename(cluster.data_dir(*index), copy.with_extension("original"))?;
        std::fs::rename(copy, cluster.data_dir(*index))?;
        cluster.start_node_with(*index, &["--moved".to_owned()])?;
    }
    cluster.start_node(2)?;
    has_forked(&cluster, &old).await?;
    // The client of the old cluster switches to the new cluster by itself.
    ensure!(client.state().get_object_id("before", "Test").await?.unsigned_abs() == before[0]);
    have_risen(numbers(&client, "after").await?, before)?;

    // The two copies now restart without `--moved`, and without n3, which founded the new cluster.
    cluster.same_state().await?;
    cluster.kill_all();
    [0, 1].into_iter().try_for_each(|index| cluster.start_node(index))?;
    cluster.written_everywhere().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn one_moved_voter_of_two_continues_with_the_leader_that_kept_running() -> anyhow::Result<()>
{
    let cluster = Cluster::start(2, Options::electing()).await?;
    let (client, old) = (cluster.client(), cluster.status(0).await?.header.cluster_id);
    let before = numbers(&client, "before").await?;
    move_node(&cluster, cluster.follower().await?).await?;
    has_forked(&cluster, &old).await?;
    have_risen(numbers(&cluster.client(), "after").await?, before)?;
    cluster.finish().await
}

// The signal must not get lost in the restart.
#[tokio::test(flavor = "multi_thread")]
async fn sigterm_just_before_the_restart_for_a_fork_stops_the_node() -> anyhow::Result<()> {
    if !has_strace() {
        return skip("strace is missing, or not allowed");
    }
    let cluster = Cluster::start(2, Options::electing()).await?;
    let (leader, old) = (cluster.leader().await?, cluster.status(0).await?.header.cluster_id);
    // The node's last act before the restart is to look up its own program.
    let mut strace = Command::new("strace")
        .args(["--trace=/^readlink", "--inject=/^readlink:signal=TERM:when=1"])
        .arg(format!("--attach={}", cluster.pid(leader).context("it runs")?))
        .stderr(Stdio::piped())
        .spawn()?;
    let mut said = BufReader::new(strace.stderr.take().context("a pipe")?).lines();
    ensure!(said.next().context("a line")??.contains("attached"));
    move_node(&cluster, 1 - leader).await?;
    ensure!(cluster.wait_end(leader, HANG).await?.success());
    strace.wait()?;
    ensure!(cluster.log(leader)?.contains("this node starts again"));
    cluster.start_node(leader)?;
    has_forked(&cluster, &old).await?;
    cluster.finish().await
}

/// Restarts a node on a copy of its directory.
async fn move_node(cluster: &Cluster, index: usize) -> anyhow::Result<()> {
    let (dir, original) = (cluster.data_dir(index), cluster.dir().join("original"));
    cluster.stop(index).await?;
    std::fs::rename(&dir, &original)?;
    copy_dir(&original, &dir)?;
    cluster.start_node_with(index, &["--moved".to_owned()])
}

// Neither deleting the file HEARD nor having been the leader lets an outdated node back in.
#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_heard_and_a_leader_whose_disk_went_back_are_refused() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let (leader, follower) = (cluster.leader().await?, cluster.follower().await?);
    cluster.kill(follower);
    std::fs::remove_file(cluster.data_dir(follower).join("HEARD"))?;
    cluster.serve_until_end(follower, &[])?.fails(8, &["HEARD is missing"])?;
    cluster.start_node_with(follower, &["--moved".to_owned()])?;
    cluster.logged(follower, "votes again").await?;

    let (dir, snapshot) = (cluster.data_dir(leader), cluster.dir().join("snapshot"));
    super::identity::copy_node(&cluster, leader, &snapshot)?;
    // Write twice: the second write tells the follower that the leader has synced the first.
    let third = 3 - leader - follower;
    cluster.kill(third);
    cluster.written_everywhere().await?;
    cluster.written_everywhere().await?;
    cluster.kill(leader);
    cluster.stop(follower).await?;
    // Imitate a VM rollback. Do not replace the files that record their own location, or the node would detect a copy.
    for entry in std::fs::read_dir(&snapshot)? {
        let name = entry?.file_name();
        if name == "CURRENT" || snapshot.join(&name).is_dir() {
            ensure!(Command::new("rm").arg("-rf").arg(dir.join(&name)).status()?.success(), "rm");
            std::fs::rename(snapshot.join(&name), dir.join(&name))?;
        }
    }
    cluster.start_node(follower)?;
    cluster.wait("the follower is back", async || cluster.status(follower).await.ok()).await?;
    cluster.serve_until_end(leader, &[])?.refused(8, "outdated-directory", "its log ends at")?;
    cluster.finish().await
}

/// Nodes for the directories `copy-0` to `copy-2`, at new addresses. Each node is given the next node's address.
struct Copies {
    nodes: Vec<NodeProcess>,
    endpoints: Vec<String>,
    _ports: Vec<ports::Port>,
}

impl Copies {
    fn new(cluster: &Cluster) -> anyhow::Result<Copies> {
        let ports = ports::reserve(6)?;
        let endpoints: Vec<String> = ports[..3].iter().map(ports::Port::address).collect();
        let node = |index: usize| {
            let dir = cluster.dir().join(format!("copy-{index}"));
            let mut args = vec![
                "serve".to_owned(),
                "--moved".to_owned(),
                format!("--data-dir={}", dir.display()),
                format!("--client-addr={}", endpoints[index]),
                format!("--peer-addr={}", ports[3 + index].address()),
                format!("--join={}", endpoints[(index + 1) % 3]),
            ];
            args.extend(as_flags(slow_elections()));
            NodeProcess::new(args, Vec::new(), &dir.with_extension("log"))
        };
        let nodes = (0..3).map(node).collect::<Result<_, _>>()?;
        Ok(Copies { nodes, endpoints, _ports: ports })
    }
}

pub(super) async fn has_forked(cluster: &Cluster, old: &str) -> anyhow::Result<()> {
    let is_new =
        async || cluster.status(0).await.ok().filter(|it| it.header.cluster_id != old && it.ready);
    cluster.wait("the nodes are a new cluster", is_new).await?;
    cluster.settled().await
}

/// Makes the cluster issue a new id and a new fence, and returns both.
async fn numbers(client: &Client, name: &str) -> anyhow::Result<[u64; 2]> {
    let id = client.state().get_object_id(name, "Test").await?.unsigned_abs();
    Ok([id, client.locks().hold(name, &LockOptions::default()).await?.grant().token])
}

/// Checks that both the id and the fence jumped by more than 2^40, into a range that the old cluster never reaches.
fn have_risen(now: [u64; 2], before: [u64; 2]) -> anyhow::Result<()> {
    ensure!(
        now.iter().zip(before).all(|(now, before)| *now > before + (1 << 40)),
        "{now:?} after {before:?}"
    );
    Ok(())
}
