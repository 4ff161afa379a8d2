//! A data directory belongs to one node of one cluster, in one location, and is used by one process. Anything else is
//! refused with advice on what to do.
// guarantee: cluster-identity

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::Role;
use holdfast_cluster_tests::loopfs::{self, LoopFs};
use holdfast_cluster_tests::{
    Cluster, Ended, HANG, NodeProcess, Options, bound, copy_dir, ports, run_holdfast, serve_args,
    without_elections,
};
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_directory_under_an_old_id_is_refused() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let follower = cluster.follower().await?;
    cluster.kill(follower);
    std::fs::remove_dir_all(cluster.data_dir(follower))?;

    // Restart the wiped node without extra flags, as systemd would. It finds no cluster in its directory and exits.
    let ended = cluster.serve_until_end(follower, &[])?;
    refused(&ended, "no-cluster-here", 2, &["--join", "remove it from the cluster"])?;

    // Start the node with `--join`. The leader refuses it, because this node id had another data directory before.
    let join = || cluster.serve_until_end(follower, &["--join", &cluster.endpoints().join(",")]);
    let remove = format!("holdfast members remove n{}", follower + 1);
    refused(&join()?, "wiped-directory", 8, &[&remove, "--node-id"])?;
    // A second attempt to join is refused too.
    refused(&join()?, "wiped-directory", 8, &[&remove])?;

    cluster.written_everywhere().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn what_the_refusal_of_a_wiped_directory_advises_works() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let follower = cluster.follower().await?;
    cluster.kill(follower);
    std::fs::remove_dir_all(cluster.data_dir(follower))?;
    let id = u64::try_from(follower + 1)?;
    cluster.client().cluster().remove(id).await?;
    cluster.join()?;
    let voters = cluster.wait("the replacement votes", async || {
        let status = cluster.status(cluster.leader_now().await?).await.ok()?;
        let voters: Vec<u64> =
            status.members.iter().filter(|m| m.voter).map(|m| m.node_id).collect();
        (voters.len() == 3).then_some(voters)
    });
    let voters = voters.await?;
    ensure!(!voters.contains(&id), "the removed n{id} votes: {voters:?}");
    cluster.written_everywhere().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_another_cluster_is_refused() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let other = Cluster::start(1, Options::default()).await?;
    let follower = cluster.follower().await?;
    cluster.kill(follower);
    let before = std::fs::read(cluster.data_dir(follower).join("IDENTITY"))?;

    let own = cluster.status(cluster.leader().await?).await?.header.cluster_id;
    let ended = cluster.serve_until_end(follower, &["--join", &other.endpoint(0)])?;
    refused(&ended, "foreign-cluster", 8, &[&own, &other.endpoint(0), "empty --data-dir"])?;
    let after = std::fs::read(cluster.data_dir(follower).join("IDENTITY"))?;
    ensure!(before == after, "the refusal changed IDENTITY");
    let members = other.client().cluster().members().await?.members.len();
    ensure!(members == 1, "the other cluster has {members} members");

    // The node still works with its own cluster.
    cluster.start_node(follower)?;
    cluster.settled().await?;
    other.finish().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_process_on_one_directory_is_refused() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let ports = ports::reserve(2)?;
    for index in [cluster.leader().await?, cluster.follower().await?] {
        let pid = cluster.pid(index).context("it runs")?.to_string();
        let ended = cluster.serve_until_end(index, &[])?;
        refused(&ended, "data-dir-in-use", 9, &[&pid, "--data-dir"])?;
        // A second process on the same directory is refused, even with other ports and `--form`.
        let ended =
            run_holdfast(&serve_args(&cluster.data_dir(index), &ports, &["--form"]), &[], HANG)?;
        refused(&ended, "data-dir-in-use", 9, &[&pid])?;
    }
    cluster.written_everywhere().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copied_directory_is_refused() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let ports = ports::reserve(2)?;
    let follower = cluster.follower().await?;
    let copy = cluster.dir().join("copy");
    // Copy the directory while the node runs, and again while it is stopped. Both must be recognised as copies.
    for is_running in [true, false] {
        if !is_running {
            cluster.kill(follower);
        }
        copy_node(&cluster, follower, &copy)?;
        let ended = run_holdfast(&serve_args(&copy, &ports, &[]), &[], HANG)?;
        refused(&ended, "copied-directory", 8, &["--moved", "--join"])?;
        std::fs::remove_dir_all(&copy)?;
    }
    cluster.start_node(follower)?;
    cluster.settled().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_started_as_moved_beside_its_original_is_refused() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let ports = ports::reserve(2)?;
    for (name, index) in
        [("of-a-follower", cluster.follower().await?), ("of-the-leader", cluster.leader().await?)]
    {
        let copy = cluster.dir().join(name);
        copy_node(&cluster, index, &copy)?;
        // The copy is refused with any flags, and on every try.
        for more in [&["--moved"][..], &[], &["--moved"]] {
            let ended = run_holdfast(&serve_args(&copy, &ports, more), &[], HANG)?;
            // The copy is refused either because it is already outdated, or because the original node is still running.
            let is_outdated = ended.stderr.contains("error[outdated-directory]");
            let code = if is_outdated { "outdated-directory" } else { "copied-directory" };
            refused(&ended, code, 8, &[]).with_context(|| format!("a copy {name}, {more:?}"))?;
        }
        let endpoint = cluster.endpoint(index);
        let members = cluster.client().cluster().members().await?.members;
        let place = members.iter().find(|m| m.client_endpoint == endpoint);
        ensure!(place.is_some(), "the original is not at {endpoint} any more: {members:?}");
        cluster.written_everywhere().await?;
        // The original is unharmed.
        if cluster.leader().await? == index {
            cluster.client().cluster().move_lead(None).await?;
        }
        cluster.restart(index)?;
        cluster.settled().await?;
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_moved_directory_goes_on_when_told_so() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let client = cluster.client();
    let object = client.state().get_object_id("moved", "test").await?;
    client.state().set(object, "before", "1").await?;
    let follower = cluster.follower().await?;
    cluster.kill(follower);
    move_to_another_disk(&cluster, follower)?;
    client.state().set(object, "while it was away", "2").await?;

    refused(&cluster.serve_until_end(follower, &[])?, "copied-directory", 8, &["--moved"])?;
    cluster.start_node_with(follower, &["--moved".to_owned()])?;
    cluster.settled().await?;
    cluster.logged(follower, "this node votes again").await?;
    // Only the first start after a move needs `--moved`, so a restart without it must work.
    cluster.restart(follower)?;
    cluster.settled().await?;
    cluster.finish().await
}

// The members that the node's directory lists are all gone, so the node must find the leader through others.
#[tokio::test(flavor = "multi_thread")]
async fn a_moved_directory_goes_on_after_all_other_members_were_replaced() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    cluster.kill(2);
    move_to_another_disk(&cluster, 2)?;
    for old in [1, 0] {
        let new = cluster.join()?;
        let votes = async || cluster.status(new).await.ok().filter(|s| s.role == Role::Follower);
        cluster.wait("the new node votes", votes).await?;
        cluster.client().cluster().remove(old as u64 + 1).await?;
        cluster.kill(old);
    }
    cluster.start_node_with(2, &["--moved".to_owned()])?;
    cluster.logged(2, "this node votes again").await?;
    cluster.written_everywhere().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_others_goes_on_in_a_moved_directory() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    cluster.kill(0);
    move_to_another_disk(&cluster, 0)?;
    refused(&cluster.serve_until_end(0, &[])?, "copied-directory", 8, &["--moved"])?;
    cluster.start_node_with(0, &["--moved".to_owned()])?;
    cluster.written_everywhere().await?;
    cluster.logged(0, "this node votes again").await?;
    // Only the first start after a move needs `--moved`, so a restart without it must work.
    cluster.restart(0)?;
    cluster.written_everywhere().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_came_back_on_other_ports_is_found_there() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let ports = ports::reserve(2)?;
    let follower = cluster.follower().await?;
    cluster.kill(follower);
    let dir = cluster.data_dir(follower);
    let moved_to = cluster.dir().join("renamed");
    // A rename keeps the inode, so the node does not treat the directory as a copy. `--moved` is not needed.
    std::fs::rename(&dir, &moved_to)?;
    let args = serve_args(&moved_to, &ports, &[]);
    found_where_it_is_now(&cluster, args).await?;
    // Move the directory back.
    std::fs::rename(&moved_to, &dir)?;
    cluster.start_node(follower)?;
    cluster.settled().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_came_back_on_another_client_port_is_no_copy() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let ports = ports::reserve(2)?;
    let follower = cluster.follower().await?;
    cluster.kill(follower);
    let mut args = cluster.serve_args(follower);
    *argument(&mut args, "--client-addr") = ports[0].address();
    found_where_it_is_now(&cluster, args).await?;
    cluster.start_node(follower)?;
    cluster.settled().await?;
    cluster.finish().await
}

// guarantee: checked-input
#[test]
fn a_read_only_file_system_is_named() -> anyhow::Result<()> {
    let Some(base) = loopfs::usable(env!("CARGO_TARGET_TMPDIR"))? else { return Ok(()) };
    let (mut disk, ports) = (LoopFs::create(base, 64 << 20)?, ports::reserve(2)?);
    let data = disk.path().join("data");
    std::fs::create_dir(&data)?;
    disk.read_only()?;
    for dir in [&data, &data.join("below")] {
        let args = serve_args(dir, &ports, &["--form"]);
        let ended = run_holdfast(&args, &[], bound(Duration::from_secs(10)))?;
        refused(&ended, "data-dir-unwritable", 9, &[&data.to_string_lossy(), "--data-dir"])?;
    }
    Ok(())
}

/// Starts a node with these arguments. Waits until the members know the node's client endpoint and a write reaches the
/// node. Then kills the node.
async fn found_where_it_is_now(cluster: &Cluster, mut args: Vec<String>) -> anyhow::Result<()> {
    let endpoint = argument(&mut args, "--client-addr").clone();
    let log = cluster.dir().join("elsewhere.log");
    let mut node = NodeProcess::new(args, without_elections(), &log)?;
    node.start()?;
    cluster
        .wait("the members know the new address", async || {
            let members = cluster.client().cluster().members().await.ok()?.members;
            let voter = members.iter().find(|member| member.client_endpoint == endpoint)?.voter;
            let silent = members.iter().find(|m| m.client_endpoint == endpoint)?.silent;
            (voter && silent.is_none_or(|s| s < Duration::from_secs(1))).then_some(())
        })
        .await?;
    let client = cluster.client();
    let object = client.state().get_object_id("elsewhere", "test").await?;
    let revision = client.state().set(object, "key", "1").await?.revision;
    let has_it = async || {
        (client.cluster().status(&endpoint).await.ok()?.header.revision >= revision).then_some(())
    };
    cluster.wait("a write reaches it there", has_it).await?;
    node.check()?;
    node.kill();
    Ok(())
}

/// Returns the argument that follows `flag` in `args`.
fn argument<'a>(args: &'a mut [String], flag: &str) -> &'a mut String {
    let at = args.iter().position(|arg| arg == flag).expect("the flag is given");
    &mut args[at + 1]
}

/// Checks that the command failed with this error code and exit code. The message must have `error`, `cause` and `help`
/// lines, and mention each text in `names`.
fn refused(ended: &Ended, code: &str, exit: i32, names: &[&str]) -> anyhow::Result<()> {
    ended.refused(exit, code, "\n  cause: ")?;
    ensure!(ended.stdout.is_empty(), "it said on stdout: {}", ended.stdout);
    ended.fails(exit, &[names, &["\n   help: "]].concat())
}

/// Makes a consistent copy of a node's directory. Copying files while they are written would damage the copy.
pub(crate) fn copy_node(cluster: &Cluster, index: usize, to: &Path) -> anyhow::Result<()> {
    let Some(pid) = cluster.pid(index) else { return copy_dir(&cluster.data_dir(index), to) };
    cluster.pause(index)?;
    let pid = Pid::from_raw(pid.try_into()?).context("a pid")?;
    // This call returns when all threads have stopped.
    waitid(WaitId::Pid(pid), WaitIdOptions::STOPPED)?;
    copy_dir(&cluster.data_dir(index), to)?;
    cluster.resume(index)
}

/// Gives a stopped node's directory a new inode at the same path. The original directory is kept, so that the copy
/// cannot reuse the old inode.
fn move_to_another_disk(cluster: &Cluster, node: usize) -> anyhow::Result<()> {
    let (dir, copy) = (cluster.data_dir(node), cluster.dir().join("copy"));
    copy_dir(&dir, &copy)?;
    std::fs::rename(&dir, cluster.dir().join("original"))?;
    Ok(std::fs::rename(&copy, &dir)?)
}
