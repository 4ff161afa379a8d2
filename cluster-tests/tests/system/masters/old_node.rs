//! A node of the previous release does not say which masters answer moves.

use anyhow::ensure;
use holdfast_cluster_tests::{Cluster, LONG_TTL, Options, lease, previous_release, released};

#[tokio::test(flavor = "multi_thread")]
async fn spread_refuses_it_and_move_does_not() -> anyhow::Result<()> {
    let Some(old) = released(previous_release())? else { return Ok(()) };
    let cluster = Cluster::start(1, Options { program: Some(old), ..Options::default() }).await?;
    let client = cluster.client();
    let source = client.change_sources().find_id("app").await?;
    for name in ["one", "two"] {
        let lease = lease(&client, name, LONG_TTL).await?.id;
        client.change_sources().await_claim(lease, source).await?;
    }
    for form in ["spread", "spread --watch", "spread --drain one"] {
        cluster.run(&format!("changesource {form}"))?.fails(5, &["error[old-release]"])?;
    }
    let moved = cluster.ok("changesource move app two")?;
    ensure!(moved.starts_with("moved  fence "), "{moved}");
    cluster.finish().await
}
