//! A leader whose large packets are lost is replaced although its heartbeats pass, and `status` names its links.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::machines::{self, Site};
use holdfast_cluster_tests::{HANG, bound, report, scale, wait_for};

use super::{OBJECT, leader, peer_addr, start};

// guarantee: connected-majority-serves, one-health-verdict
#[test]
fn a_leader_whose_large_packets_are_lost_is_replaced() -> anyhow::Result<()> {
    // Among five nodes, the health reports are large too.
    scale(vec![3, 5], vec![3])
        .into_iter()
        .try_for_each(|size| machines::test(size, lose_large_packets))
}

async fn lose_large_packets(site: &Site) -> anyhow::Result<()> {
    start(site, peer_addr).await?;
    let state = site.client().state();
    let object = state.get_object_id(OBJECT.0, OBJECT.1).await?;
    let old = leader(site).await?.0;
    let other = site.machine(old.number() % 3 + 1);
    site.set_port_mtu(old.number(), 1400)?;
    let began = Instant::now();
    state.set(object, "large", "1".repeat(4000)).await.context("the large write")?;
    let (took, size) = (began.elapsed(), site.machines().len());
    report(&format!("leader of {size} loses large packets: first write"), format!("{took:?}"));
    ensure!(took < bound(Duration::from_secs(10)), "{took:?}");

    let ends = [old, other].map(|machine| format!("n{}", machine.number()));
    let is_link = |line: &str| {
        line.split_whitespace().take(2).eq(&ends) && line.contains("loses large packets")
    };
    let status = || other.holdfast(&["status", "--endpoints", &other.endpoint()]).ok();
    let is_named = async || status()?.stdout.lines().any(is_link).then_some(());
    wait_for("status names the link", HANG, is_named).await?;
    let is_unready = async || (!old.status().await.ok()?.ready).then_some(());
    wait_for("the old leader is not ready", HANG, is_unready).await?;

    site.set_port_mtu(old.number(), 1500)?;
    let is_healthy = |said: &str| said.starts_with("Healthy.") && !said.contains("failing");
    wait_for("the links work again", HANG, async || is_healthy(&status()?.stdout).then_some(()))
        .await
}
