//! The object store on a cluster has the behaviour that all stores must share.

use std::sync::Arc;

use holdfast_client::persistence::{Store, make_store};
use holdfast_cluster_tests::Cluster;

#[path = "../../../../client/tests/contract/mod.rs"]
mod contract;

// guarantee: store-operations, atomic-saves
#[tokio::test(flavor = "multi_thread")]
async fn cluster_keeps_the_contract() -> anyhow::Result<()> {
    let cluster = Cluster::shared().await?;
    let endpoints = cluster.endpoints().join(",");
    let open = |place: &str| -> Arc<dyn Store> {
        let uri =
            format!("holdfast://{endpoints}/{}-{}", cluster.namespace(), place.replace(' ', "%20"));
        make_store(&uri).expect("it names a store")
    };
    contract::all(&open).await;
    cluster.finish().await
}
