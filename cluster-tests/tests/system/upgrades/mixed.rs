//! What operators do to a cluster that is only partly upgraded.
// guarantee: safe-restore, old-data-opens

use anyhow::ensure;
use holdfast_client::LockOptions;
use holdfast_cluster_tests::{
    Cluster, LONG_TTL, Options, copy_dir, holdfast, released, report, scale,
};

use crate::support::writers::Writers;

#[tokio::test(flavor = "multi_thread")]
async fn removing_the_last_old_node_warns() -> anyhow::Result<()> {
    let program @ Some(_) = released("0.2.0")? else { return Ok(()) };
    let cluster = Cluster::start(3, Options { program, ..Options::electing() }).await?;
    for index in [1, 2] {
        cluster.kill(index);
        cluster.set_program(index, holdfast()?);
        cluster.start_node(index)?;
        cluster.settled().await?;
    }
    cluster.kill(0);
    cluster.written_everywhere().await?;
    let said = cluster.succeed(&["members", "remove", "n1"])?.stderr;
    ensure!(said.contains("n1 is the last member known to hold back the upgrade"), "{said}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_of_0_3_0_withholds_what_the_founder_of_a_fork_withholds() -> anyhow::Result<()> {
    let program @ Some(_) = released("0.3.0")? else { return Ok(()) };
    let cluster = Cluster::start(2, Options { program, ..Options::electing() }).await?;
    let copy = |index: usize| cluster.dir().join(format!("copy-{index}"));
    // The copy of n2 is the older one, so n1 founds the fork.
    cluster.kill(1);
    copy_dir(&cluster.data_dir(1), &copy(1))?;
    cluster.start_node(1)?;
    let (client, options) = (cluster.client(), LockOptions { ttl: LONG_TTL, ..Default::default() });
    let _held = client.locks().hold("deploy", &options).await?;
    cluster.kill_all();
    copy_dir(&cluster.data_dir(0), &copy(0))?;
    cluster.set_program(0, holdfast()?);
    for index in [0, 1] {
        std::fs::rename(cluster.data_dir(index), copy(index).with_extension("original"))?;
        std::fs::rename(copy(index), cluster.data_dir(index))?;
        cluster.start_node_with(index, &["--moved".to_owned()])?;
    }
    cluster.logged(0, "withholds 1 lock").await?;
    cluster.wait("the old node leads", async || cluster.ok("members lead n2").ok()).await?;
    cluster.refused("lock deploy --nonblock -- true", 1, "lock-taken", "")?;
    cluster.ok("lock release --withheld")?;
    cluster.ok("lock deploy --nonblock -- true")?;
    cluster.same_state().await?;
    cluster.finish().await
}

// guarantee: safe-removal
#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_removed_while_a_node_runs_0_4_0() -> anyhow::Result<()> {
    let program @ Some(_) = released("0.4.0")? else { return Ok(()) };
    let cluster = Cluster::start(2, Options { program, ..Options::electing() }).await?;
    cluster.ok("state set job key 1")?;
    cluster.ok("changesource claim git --as alpha")?;
    let upgrade = async |index| {
        cluster.kill(index);
        cluster.set_program(index, holdfast()?);
        cluster.start_node(index)?;
        cluster.settled().await
    };
    upgrade(1).await?;
    let removals = [
        "state drop job",
        "changesource remove git",
        "master remove alpha",
        "namespace remove default --yes",
    ];
    for (line, index) in removals.iter().flat_map(|line| [(line, 0), (line, 1)]) {
        let line = format!("{line} --endpoints {}", cluster.endpoint(index));
        cluster.refused(&line, 5, "refused", "upgrade all nodes first")?;
    }
    upgrade(0).await?;
    cluster.wait("the level rises", async || cluster.ok("state drop job").ok()).await?;
    cluster.ok("namespace remove default --yes")?;
    cluster.finish().await
}

// 0.5.0 runs another version of openraft. Each release leads the other through elections and changes of members.
#[tokio::test(flavor = "multi_thread")]
async fn a_secured_cluster_with_nodes_of_0_5_0_loses_no_write() -> anyhow::Result<()> {
    loses_no_write("0.5.0").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "the rolling upgrade covers this release in less time, so scripts/dev/full-size runs it"]
async fn a_secured_cluster_with_nodes_of_0_8_0_loses_no_write() -> anyhow::Result<()> {
    loses_no_write("0.8.0").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "the rolling upgrade covers this release in less time, so scripts/dev/full-size runs it"]
async fn a_secured_cluster_with_nodes_of_0_9_0_loses_no_write() -> anyhow::Result<()> {
    loses_no_write("0.9.0").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "the rolling upgrade covers this release in less time, so scripts/dev/full-size runs it"]
async fn a_secured_cluster_with_nodes_of_0_10_0_loses_no_write() -> anyhow::Result<()> {
    loses_no_write("0.10.0").await
}

/// Mixes this program into a cluster that the release `version` has formed.
async fn loses_no_write(version: &str) -> anyhow::Result<()> {
    let Some(old) = released(version)? else { return Ok(()) };
    let options = Options { program: Some(old.clone()), secured: true, ..Options::electing() };
    let cluster = Cluster::start(3, options).await?;
    let writers = Writers::start(&[cluster.client()], scale(8, 2)).await?;
    let lead = async |index: usize| {
        let line = format!("members lead n{}", index + 1);
        cluster.wait(&line, async || cluster.ok(&line).ok()).await?;
        writers.go_on(scale(500, 5)).await
    };
    let replace = async |index, program| {
        cluster.kill(index);
        writers.go_on(scale(500, 5)).await?;
        cluster.set_program(index, program);
        cluster.start_node(index)?;
        cluster.settled().await
    };
    replace(0, holdfast()?).await?;
    let rounds = scale(5, 1);
    for _ in 0..rounds {
        // n1 is new and n3 old, while n2 changes sides. The leader is killed each time.
        for (index, program) in
            [(1, holdfast()?), (0, holdfast()?), (2, old.clone()), (1, old.clone())]
        {
            lead(index).await?;
            replace(index, program).await?;
        }
    }
    for leader in [0, 2] {
        lead(leader).await?;
        cluster.join()?;
        cluster.settled().await?;
    }
    replace(4, holdfast()?).await?;
    for (leader, leaving) in [(0, 3), (2, 4)] {
        lead(leader).await?;
        cluster.kill(leaving);
        cluster.ok(&format!("members remove n{}", leaving + 1))?;
    }
    writers.go_on(scale(500, 5)).await?;
    let (written, _) = writers.end().await?;
    let faults = format!("{} kills of the leader, 2 joins and 2 removals", 4 * rounds);
    report(
        &format!("mixed with {version}"),
        format!("{written} writes, 0 failed, through {faults}"),
    );
    cluster.finish().await
}
