//! Tests how the client handles a broken stream during a listing of a cluster store's objects.
// guarantee: store-operations, unavailable-is-not-missing

use std::assert_matches;
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _};
use holdfast_client::persistence::{ClusterStore, Error, Filter, Id, Object, Store};
use holdfast_proto::v1;
use tokio::time::Instant;

use crate::fake::{Node, SHORT, Seen, in_time};
use crate::uploads::{break_streams, cluster, store};

const LIST: &str = "list_stored_objects";
/// Number of objects to save. Listing them takes three responses of up to 1,000 objects, and a final empty one.
const COUNT: usize = 2500;

/// Saves many objects; returns their ids in order.
async fn fill(store: &ClusterStore) -> Vec<u64> {
    let mut root = Object::new("Root", b"".to_vec());
    root.children = (1..COUNT).map(|_| Arc::new(Object::new("Leaf", b"".to_vec()))).collect();
    in_time(store.save(&root)).await.expect("it is saved");
    let ids = in_time(store.list(&Filter::default())).await.expect("they are listed");
    assert_eq!(ids.len(), COUNT);
    ids.into_iter().map(Id::get).collect()
}

/// Returns the `after_id` (resume position) of each list request, except the request made by [`fill`].
fn listed_after(node: &Node) -> Vec<u64> {
    let after_id = |seen: &Seen| seen.request::<v1::ListStoredObjectsRequest>().after_id;
    node.seen(LIST)[1..].iter().map(after_id).collect()
}

/// Returns everything that a record stream yields, and its final error, if any.
async fn drain(store: &ClusterStore) -> (Vec<u64>, Option<Error>) {
    let (mut ids, mut error) = (Vec::new(), None);
    let mut records = store.records(Filter::default());
    while let Some(record) = in_time(records.next()).await {
        assert!(error.is_none(), "it goes on behind {error:?}");
        match record {
            Ok(listed) => ids.push(listed.id.get()),
            Err(broken) => error = Some(broken),
        }
    }
    (ids, error)
}

// guarantee: unavailable-is-not-missing
#[tokio::test(flavor = "multi_thread")]
async fn listing_that_breaks_before_its_first_record_is_begun_anew() {
    let (node, store) = cluster().await;
    let all = fill(&store).await;
    for collects in [true, false] {
        break_streams(&node, LIST, &[1, 1]);
        let listed = match collects {
            true => in_time(store.list_records(&Filter::default())).await,
            false => in_time(store.records(Filter::default()).try_collect()).await,
        };
        let listed: Vec<_> = listed.expect("it is begun anew");
        assert!(listed.iter().map(|listed| listed.id.get()).eq(all.iter().copied()));
    }
    assert_eq!(listed_after(&node), [0; 2 * 3]);
}

// A listing can resume on any node, because all nodes have the same objects at a given revision.
// guarantee: store-operations, unavailable-is-not-missing
#[tokio::test(flavor = "multi_thread")]
async fn listing_goes_on_at_its_revision() {
    let (node, store) = cluster().await;
    let all = fill(&store).await;
    break_streams(&node, LIST, &[2, 1, 2]);
    let (listed, error) = drain(&store).await;
    assert!(error.is_none(), "{error:?}");
    assert!(listed == all, "other ids");
    assert_eq!(listed_after(&node), [0, all[999], all[999], all[1999]]);
}

// A listing never mixes two revisions.
// guarantee: store-operations
#[tokio::test(flavor = "multi_thread")]
async fn listing_whose_revision_is_gone_says_so_and_ends() {
    let (node, store) = cluster().await;
    let all = fill(&store).await;
    break_streams(&node, LIST, &[3]);
    let mut records = store.records(Filter::default());
    let first = in_time(records.next()).await.expect("a record").expect("it is listed");
    assert_eq!(first.id.get(), all[0]);
    in_time(store.save(&Object::new("Late", b"".to_vec()))).await.expect("it is saved");
    let mut rest = 0;
    let error = loop {
        match in_time(records.next()).await.expect("it does not end as if it were whole") {
            Ok(_) => rest += 1,
            Err(error) => break error,
        }
    };
    assert!(in_time(records.next()).await.is_none(), "it goes on behind its error");
    assert_matches!(error, Error::BrokenOff { handed_out: 2000, .. });
    assert_eq!(rest, 1999);
    let said = error.to_string();
    assert!(said.contains("broke off after 2000 objects") && said.contains("list again"), "{said}");
    assert!(said.contains("node 1: broken off") && !said.contains("did not answer"), "{said}");
    // A second listing is complete.
    let (listed, error) = drain(&store).await;
    assert!(error.is_none(), "{error:?}");
    assert_eq!(listed.len(), COUNT + 1);
}

// A broken listing keeps trying to resume until its timeout, and the error reports how long it waited.
// guarantee: unavailable-is-not-missing
#[tokio::test(flavor = "multi_thread")]
async fn listing_that_goes_on_nowhere_was_waited_for() {
    let (node, patient) = cluster().await;
    let all = fill(&patient).await;
    let store = store(&node.address, SHORT);
    break_streams(&node, LIST, &[2]);
    let mut records = store.records(Filter::default());
    let first = in_time(records.next()).await.expect("a record").expect("it is listed");
    assert_eq!(first.id.get(), all[0]);
    drop(node);
    let began = Instant::now();
    let error = in_time(records.try_collect::<Vec<_>>()).await.expect_err("nobody is there");
    let took = began.elapsed();
    assert_matches!(error, Error::Unavailable { waited, .. } if (SHORT..=took).contains(&waited),
        "after {took:?}: {error:?}");
}
