//! A partly upgraded cluster refuses a fence that it cannot check, and never drops it.
// guarantee: fenced-writes

use anyhow::{Context as _, ensure};
use holdfast_client::stm::Plan;
use holdfast_cluster_tests::{Cluster, HANG, Options, holdfast, released};

use crate::quick::state::fences::{COMMANDS, REQUESTS, Site};

async fn upgrade(cluster: &Cluster, index: usize) -> anyhow::Result<()> {
    cluster.kill(index);
    cluster.set_program(index, holdfast()?);
    cluster.start_node(index)?;
    cluster.settled().await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_stale_write_is_applied_beside_0_8_0() -> anyhow::Result<()> {
    let program @ Some(_) = released("0.8.0")? else { return Ok(()) };
    let options = Options { program, hide_endpoints: true, ..Options::electing() };
    let cluster = Cluster::start(2, options).await?;
    upgrade(&cluster, 1).await?;
    let site = Site::new(&cluster).await?;
    let before = site.reset().await?;
    for (leader, node) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let lead = format!("members lead n{}", leader + 1);
        cluster.wait("the lead moves", async || cluster.ok(&lead).ok()).await?;
        for grant in site.grants.iter().filter(|grant| !grant.is_live) {
            let commands = COMMANDS.iter().map(|line| (line, site.command(node, line, *grant)));
            let requests = REQUESTS.iter().map(|line| (line, site.request(node, line, *grant)));
            for (line, done) in commands.chain(requests) {
                let why = match (grant.is_claim && !line.starts_with("state"), node) {
                    (false, _) => "stale-fence",
                    (true, 0) if !line.starts_with("stm") => "bad-request",
                    (true, _) => "upgrade",
                };
                let said = format!("{:#}", done.err().context(*line)?).to_lowercase();
                ensure!(said.contains(why), "{line} at node {node}, {grant:?}: {said}");
            }
        }
        assert_eq!(site.contents().await?, before);
    }
    upgrade(&cluster, 0).await?;
    let live = site.grants.iter().find(|it| it.is_claim && it.is_live).context("a claim")?;
    cluster.wait("the level rises", async || site.command(0, "stm put old 2", *live).ok()).await?;
    cluster.same_state().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_fenced_commit_reaches_0_1_0_which_would_ignore_the_fence() -> anyhow::Result<()> {
    let program @ Some(_) = released("0.1.0")? else { return Ok(()) };
    let cluster = Cluster::start(1, Options { program, ..Options::electing() }).await?;
    let (client, claimed) = (cluster.client(), cluster.json("changesource claim git --as one")?);
    let fence = format!("git:{}", claimed["fence"].as_str().context("no fence")?);
    let fence = client.change_sources().parse_fence(&fence).await?;
    let (store, plan) = (client.stm().with_budget(HANG), Plan::new().delete("key".parse()?));
    let commit = async || store.with_claim(fence).prepare(plan.clone()).commit().await.ok();
    assert_eq!(commit().await, None);
    upgrade(&cluster, 0).await?;
    cluster.wait("the same session commits", commit).await?;
    cluster.finish().await
}
