//! A node is killed while it streams a listing of stored objects. The client restarts the listing, resumes it at the
//! same revision, or fails and reports how far it got. A listing never mixes two revisions.

use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _, poll};
use holdfast_client::ClientConfig;
use holdfast_client::persistence::{ClusterStore, Error, Filter, Id, Listed, Object, Store as _};
use holdfast_cluster_tests::{Cluster, HANG, Options, timed};

use super::store::reads;

/// Number of stored objects. Their listing takes about 14 MB with metadata, which is far more than can be in flight at
/// once. So if the node is killed during the listing, the client has not received all of it.
const COUNT: usize = 2000;
const SAVED_AT_ONCE: usize = 100;
const METADATA_ENTRIES: usize = 7;
const METADATA_VALUE_BYTES: usize = 1000;

/// Returns a cluster, a store on that cluster, the node that the store asks, and the ids of the stored objects.
///
/// In a timed run, the store asks the leader. Otherwise the store asks a follower, so that no election is needed and no
/// election can move the store to another node.
async fn filled() -> anyhow::Result<(Cluster, ClusterStore, usize, Vec<Id>)> {
    let cluster = Cluster::start(3, Options { hide_endpoints: true, ..Options::default() }).await?;
    let asked = timed(cluster.leader().await?, cluster.follower().await?);
    let mut config = ClientConfig::new(cluster.endpoints());
    config.endpoints.rotate_left(asked);
    (config.call_timeout, config.connect_timeout) = (HANG, HANG);
    (config.attempt_timeout, config.keepalive_timeout) = (HANG, HANG);
    let store = ClusterStore::new(config);
    let object = |class: &str| {
        let mut object = Object::new(class, b"".to_vec());
        let entry = |nth| (format!("field-{nth}"), "x".repeat(METADATA_VALUE_BYTES));
        object.metadata = (0..METADATA_ENTRIES).map(entry).collect();
        object
    };
    // Use small saves. A large save becomes an upload, whose background work keeps raising the revision afterwards.
    for _ in 0..COUNT / SAVED_AT_ONCE {
        let mut root = object("Root");
        root.children = (1..SAVED_AT_ONCE).map(|_| Arc::new(object("Leaf"))).collect();
        store.save(&root).await?;
    }
    let ids = store.list(&Filter::default()).await?;
    ensure!(ids.len() == COUNT, "{} objects", ids.len());
    Ok((cluster, store, asked, ids))
}

type Records<'a> = BoxStream<'a, Result<Listed, Error>>;

/// Begins a listing at the node `asked`, and kills that node after the first record.
async fn killed_midway<'a>(
    cluster: &Cluster,
    store: &'a ClusterStore,
    asked: usize,
) -> anyhow::Result<(Listed, Records<'a>)> {
    let mut records = store.records(Filter::default());
    let first = records.next().await.context("a record")??;
    cluster.kill(asked);
    Ok((first, records))
}

fn of(first: Listed, rest: Vec<Listed>) -> impl Iterator<Item = Id> {
    std::iter::once(first).chain(rest).map(|listed| listed.id)
}

// guarantee: unavailable-is-not-missing
#[tokio::test(flavor = "multi_thread")]
async fn listing_outlives_its_node_before_the_first_record() -> anyhow::Result<()> {
    let (cluster, store, asked, ids) = filled().await?;
    // Freeze the node, so that the listing request reaches it but gets no answer.
    cluster.pause(asked)?;
    let mut records = store.records(Filter::default());
    let mut first = records.next();
    ensure!(poll!(&mut first).is_pending(), "a node that stands still has answered");
    cluster.kill(asked);
    let first = first.await.context("a record")??;
    let rest: Vec<Listed> = records.try_collect().await?;
    ensure!(of(first, rest).eq(ids), "other ids");
    cluster.finish().await
}

// guarantee: store-operations, unavailable-is-not-missing
#[tokio::test(flavor = "multi_thread")]
async fn listing_goes_on_at_another_node_while_nothing_is_written() -> anyhow::Result<()> {
    let (cluster, store, asked, ids) = filled().await?;
    let (first, rest) = killed_midway(&cluster, &store, asked).await?;
    let before = reads(&cluster).await?;
    let rest: Vec<Listed> = rest.try_collect().await?;
    ensure!(reads(&cluster).await? > before, "no other node was asked: the listing did not break");
    ensure!(of(first, rest).eq(ids), "other ids");
    cluster.finish().await
}

// The listing must fail. Starting over would repeat records, and resuming needs a revision that is gone.
// guarantee: store-operations, unavailable-is-not-missing
#[tokio::test(flavor = "multi_thread")]
async fn listing_says_how_far_it_came_if_the_store_has_changed() -> anyhow::Result<()> {
    let (cluster, store, asked, ids) = filled().await?;
    let (first, mut rest) = killed_midway(&cluster, &store, asked).await?;
    store.save(&Object::new("Late", b"".to_vec())).await?;
    let mut listed = vec![first.id];
    let error = loop {
        match rest.next().await {
            Some(Ok(record)) => listed.push(record.id),
            Some(Err(error)) => break error,
            None => bail!("{} of {COUNT} records came as if they were all", listed.len()),
        }
    };
    ensure!(rest.next().await.is_none(), "it goes on behind {error}");
    let Error::BrokenOff { handed_out, .. } = error else { bail!("{error:?}") };
    ensure!(handed_out == listed.len() as u64, "{handed_out} and not {}", listed.len());
    ensure!(ids.starts_with(&listed) && listed.len() < COUNT, "other ids");
    let said = error.to_string();
    ensure!(said.contains(&format!("broke off after {handed_out} object")), "{said}");
    ensure!(said.contains("list again") && !said.contains("did not answer"), "{said}");
    let again = store.records(Filter::default()).try_collect::<Vec<_>>().await?;
    ensure!(again.len() == COUNT + 1, "{} records", again.len());
    cluster.finish().await
}
