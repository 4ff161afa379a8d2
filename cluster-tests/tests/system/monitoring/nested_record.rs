//! Any client can write the records of a Buildbot master, and each node parses them. No depth exhausts its stack.
// guarantee: checked-input

use anyhow::ensure;
use holdfast_cluster_tests::{Cluster, LONG_TTL, Options, http, lease};

/// Returns 453 kB of JSON, with 24,000 levels for a parser that is open to RUSTSEC-2026-0650. Such a parser reads the
/// string behind this key as JSON, and counts the levels in it from zero.
fn nested() -> String {
    let (open, close) = ("[".repeat(120), "]".repeat(120));
    (0..200).fold("1".to_owned(), |inner, _| {
        let inner = inner.replace('\\', r"\u005c").replace('"', r"\u0022");
        format!(r#"{open}{{"$serde_json::private::RawValue":"{inner}"}}{close}"#)
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deeply_nested_status_stops_no_node() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::electing()).await?;
    let client = cluster.client();
    lease(&client, "master-a", LONG_TTL).await?;
    let master = client.state().get_object_id("master-a", "holdfast.buildbot.Master").await?;
    client.state().set(master, "status", nested()).await?;
    shows_the_master(&cluster).await?;
    cluster.restart(0)?;
    shows_the_master(&cluster).await?;
    cluster.finish().await
}

async fn shows_the_master(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.settled().await?;
    let masters = http::get_whole(&cluster.endpoint(0), "/v1/masters").await?;
    ensure!(masters.status == 200 && masters.body.contains("master-a"), "{masters:?}");
    ensure!(http::get(&cluster.endpoint(0), "/metrics").await?.status == 200);
    Ok(())
}
