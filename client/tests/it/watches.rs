//! A watch as a `Stream`.

use futures::{StreamExt as _, TryStreamExt as _};
use holdfast_client::{Error, WatchOptions};
use holdfast_proto::v1;
use holdfast_proto::v1::watch_event::Event;
use tonic::Code;

use crate::fake::{Action, Node, SHORT, client, in_time};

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
    assert!(matches!(changes.next().await, Some(Err(Error::Unavailable { .. }))));
    node.on("watch", [node.refusal(Code::OutOfRange, "COMPACTED")]);
    let mut rest: Vec<_> = in_time(changes.by_ref().collect()).await;
    assert!(matches!(rest.pop(), Some(Err(error)) if error.reason() == Some("COMPACTED")));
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
