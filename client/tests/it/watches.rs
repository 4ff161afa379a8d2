//! Watches and followers: as a `Stream`, with cancelled calls, and across a gap.

use std::assert_matches;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use holdfast_client::{Error, WatchOptions};
use holdfast_proto::v1;
use holdfast_proto::v1::watch_event::Event;
use prost::Message as _;
use tonic::Code;

use crate::fake::{Action, Node, SHORT, client, hedging_client, in_time};

fn lock_and_object() -> Action {
    let lock = v1::LockChanged { lease_id: 5, token: 2, ..Default::default() };
    Action::Report(vec![Event::LockChanged(lock), Event::ObjectCreated(Default::default())])
}

#[tokio::test]
async fn stream_continues_after_an_outage_and_ends_after_a_refusal() -> Result<(), Error> {
    let node = Node::start(1).await;
    node.on("watch", [lock_and_object(), node.no_leader()]);
    let client = client(&[&node]).with_timeout(SHORT);
    let mut changes = client.watch(WatchOptions::default()).await?.into_stream();
    assert_eq!(changes.try_next().await?.map(|change| change.revision), Some(2));
    node.cut();
    assert_matches!(changes.next().await, Some(Err(Error::Unavailable { .. })));
    node.on("watch", [node.refusal(Code::OutOfRange, "COMPACTED")]);
    let mut rest: Vec<_> = in_time(changes.by_ref().collect()).await;
    assert_matches!(rest.pop(), Some(Err(error)) if error.reason() == Some("COMPACTED"));
    assert!(changes.next().await.is_none());
    Ok(())
}

#[tokio::test]
async fn stream_of_locks_names_the_holder() -> Result<(), Error> {
    let node = Node::start(1).await;
    node.on("watch", [lock_and_object()]);
    let mut changes = client(&[&node]).locks().watch(None, None).await?.into_stream();
    assert_eq!(changes.try_next().await?.and_then(|change| change.holder), Some((5, 2)));
    Ok(())
}

/// Calls `next` until it returns, and cancels each call after a moment.
async fn impatiently<T>(mut next: impl AsyncFnMut() -> T) -> T {
    in_time(async {
        loop {
            if let Ok(result) = tokio::time::timeout(Duration::from_millis(20), next()).await {
                return result;
            }
        }
    })
    .await
}

/// A page that was read at `revision`, whose keys were written then.
fn page(revision: u64, names: &[&str], more: bool) -> Action {
    let header = Some(v1::ResponseHeader { revision, ..Default::default() });
    let item = |name: &&str| v1::StateItem {
        name: (*name).into(),
        value: vec![],
        mod_revision: revision,
        ..Default::default()
    };
    let items = names.iter().map(item).collect();
    Action::Reply(
        v1::ListStateResponse { header, items, more, ..Default::default() }.encode_to_vec(),
    )
}

#[tokio::test]
async fn cancelled_calls_leave_a_silent_stream_and_learn_of_lost_history() -> Result<(), Error> {
    let (node, cut_off) = tokio::join!(Node::start(1), Node::start(2));
    cut_off.on("watch", [cut_off.no_leader()]);
    node.on("watch", [Action::Grant, Action::Grant, node.refusal(Code::OutOfRange, "COMPACTED")]);
    let client = client(&[&node, &cut_off]);
    let mut watch = client.watch(WatchOptions::default()).await?;
    let mut locks = client.locks().watch(None, None).await?;
    let (change, lock) = tokio::join!(
        impatiently(async || watch.next().await.err()),
        impatiently(async || locks.next().await.err())
    );
    for error in [change, lock] {
        assert_eq!(error.as_ref().and_then(Error::reason), Some("COMPACTED"));
    }
    Ok(())
}

#[tokio::test]
async fn cancelled_calls_of_a_follower_get_around_a_hung_node() -> Result<(), Error> {
    let (hung, node) = tokio::join!(Node::start(1), Node::start(2));
    hung.on("list_state", [Action::Hang]);
    node.on("list_state", [page(2, &["a"], false)]);
    let mut follower = hedging_client(&[&hung, &node]).state().follow(1, None);
    assert_eq!(impatiently(async || follower.next().await).await?.revision, 2);
    Ok(())
}

// guarantee: follow
#[tokio::test]
async fn a_delete_between_two_pages_arrives_once_and_in_its_place() -> Result<(), Error> {
    let node = Node::start(1).await;
    node.on("list_state", [page(2, &["gone", "late"], false)]);
    let mut follower = client(&[&node]).state().follow(1, None);
    follower.next().await?;

    node.state().header.revision = 6;
    let deleted = Event::StateDeleted(v1::StateDeleted { object_id: 1, name: "late".into() });
    let mut pages = vec![page(6, &["a"], true), page(7, &[], false)];
    let mut watches =
        vec![node.refusal(Code::OutOfRange, "COMPACTED"), Action::Report(vec![deleted])];
    node.script(move |seen| match seen.call {
        "list_state" => pages.remove(0),
        "watch" => watches.remove(0),
        _ => Action::Grant,
    });
    for keys in ["a gone", "late"] {
        let batch = in_time(follower.next()).await?;
        assert_eq!(Vec::from_iter(batch.values.into_keys()).join(" "), keys);
    }
    Ok(())
}
