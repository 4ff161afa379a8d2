//! All kinds of client share one cluster while its leader is killed repeatedly. Each workload checks its own promises,
//! and also has a test of its own.

use std::sync::Arc;

use anyhow::Context as _;
use futures::FutureExt as _;
use futures::future::try_join_all;
use holdfast_cluster_tests::{Chaos, Cluster, Options, millis};

use crate::quick::state::races;
use crate::system::{leases, locks, objects, state, stm};

// guarantee: exactly-once, create-once
#[tokio::test(flavor = "multi_thread")]
async fn all_workloads_keep_their_promises_while_leaders_die() -> anyhow::Result<()> {
    let cluster = Arc::new(Cluster::start(3, Options::electing()).await?);
    let chaos = Chaos::start(cluster.clone(), millis(4_000), millis(500));
    let workloads = [
        ("races", races::workload(&cluster, chaos.clone()).boxed_local()),
        ("counter", state::counter::workload(&cluster, chaos.clone()).boxed_local()),
        ("watches", state::watch::workload(&cluster, chaos.clone()).boxed_local()),
        ("groups", leases::groups::workload(&cluster, chaos.clone()).boxed_local()),
        ("locks", locks::storm::workload(&cluster, chaos.clone()).boxed_local()),
        ("savers", objects::savers::workload(&cluster, chaos.clone()).boxed_local()),
        ("money", stm::transactions::workload(&cluster, chaos).boxed_local()),
    ];
    try_join_all(workloads.map(async |(name, workload)| workload.await.context(name))).await?;
    cluster.finish().await
}
