//! A client that was given only the leader's endpoint outlives that node.
// guarantee: one-endpoint-is-enough

use anyhow::ensure;
use holdfast_client::WatchOptions;
use holdfast_cluster_tests::{Cluster, HANG, LONG_TTL, Options, holder, wait_for};
use tokio::time::timeout;

#[tokio::test(flavor = "multi_thread")]
async fn claim_and_watch_outlive_the_leader() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options::electing()).await?;
    let leader = cluster.leader().await?;
    let (owner, watcher) = (cluster.client_only(leader), cluster.client_only(leader));
    let object = owner.state().get_object_id("poller", "Test").await?;
    let lease = holder(&owner, "master", LONG_TTL).await?;
    let held = lease.hold_claim(owner.change_sources().find_id("repo").await?).await?;
    let mut watch = watcher.watch(WatchOptions::default()).await?;
    for client in [&owner, &watcher] {
        let knows_all = async || (client.confirmed_endpoints().await.len() == 3).then_some(());
        wait_for("it knows all nodes", HANG, knows_all).await?;
    }
    cluster.kill(leader);
    let written = lease.set_fenced(object, "last", "1", held.fence()).await?;
    ensure!(timeout(HANG, watch.next()).await??.revision == written.mod_revision);
    held.release().await?;
    cluster.start_node(leader)?;
    cluster.settled().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_and_claim_pass_the_other_nodes_on() -> anyhow::Result<()> {
    let cluster = Cluster::start(2, Options::default()).await?;
    let (given, all) = (cluster.endpoint(0), cluster.endpoints().join(","));
    let lock = format!("lock job --endpoints {given} -- printenv");
    let claim = format!("changesource claim repo --as master --endpoints {given} -- printenv");
    for (holder, endpoints) in [(lock, &given), (claim, &all)] {
        let line = format!("{holder} HOLDFAST_ENDPOINTS HOLDFAST_LEARNED_ENDPOINTS");
        // On a busy machine, the command may start before the probe has its answer.
        let passed = async || {
            Some(cluster.ok(&line)).filter(|it| !it.as_ref().is_ok_and(|it| !it.contains(',')))
        };
        let passed = wait_for("it passes on more than it was given", HANG, passed).await??;
        ensure!(passed == format!("{endpoints}\n{all}\n"), "{holder}: {passed}");
    }
    cluster.finish().await
}
