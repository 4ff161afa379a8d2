//! Nodes of the previous release and of this one lead each other through elections and changes of members.
// guarantee: old-data-opens

use holdfast_cluster_tests::{
    Cluster, Options, holdfast, previous_release, released, report, scale,
};

use crate::support::writers::Writers;

#[tokio::test(flavor = "multi_thread")]
async fn a_secured_cluster_of_both_releases_loses_no_write() -> anyhow::Result<()> {
    let version = previous_release();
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
