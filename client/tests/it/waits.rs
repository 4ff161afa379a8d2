//! Waits, cleanups and releases, in orders of events that a real cluster produces only by chance.

use std::fmt::Debug;
use std::time::Duration;

use holdfast_client::{Client, Error, LeaseHolder, LockOptions};
use holdfast_proto::v1;
use prost::Message as _;
use tonic::Code;

use crate::fake::{Action, Gate, Node, client, in_time};
use crate::leases::open;

const SOURCE: i64 = 1;
const TTL: Duration = Duration::from_secs(3600);

async fn start() -> Result<(Node, Client, LeaseHolder), Error> {
    let node = Node::start(1).await;
    let client = client(&[&node]);
    let holder = open(&client, TTL).await?;
    Ok((node, client, holder))
}

/// Runs `call`, which must not end, until the node has seen `count` more requests for `method`.
async fn run_until(call: impl Future<Output: Debug>, node: &Node, method: &str, count: usize) {
    tokio::select! {
        ended = call => panic!("the call has ended early: {ended:?}"),
        _ = node.await_seen(method, node.seen(method).len() + count) => {}
    }
}

/// Cancels a wait, and holds the cleanup's request to leave the queue until the gate opens.
async fn begin_leaving(node: &Node, holder: &LeaseHolder) -> Gate {
    let gate = Gate::default();
    node.on("stop_awaiting", [gate.then(Action::Grant)]);
    run_until(holder.await_claim(SOURCE), node, "watch", 1).await;
    node.await_seen("stop_awaiting", 1).await;
    gate
}

fn granted() -> Action {
    let outcome = Some(v1::await_claim_response::Outcome::Token(9));
    Action::Reply(v1::AwaitClaimResponse { header: None, outcome }.encode_to_vec())
}

/// Twenty change sources, each in a separate group.
fn grouped(token: Option<u64>) -> Vec<v1::ChangeSource> {
    let source = |id: i64| v1::ChangeSource {
        changesource_id: id,
        name: id.to_string(),
        group: id.to_string(),
        claimant: token.map(|token| v1::Claimant { token, ..Default::default() }),
    };
    (1..=20).map(source).collect()
}

#[tokio::test]
async fn cleanups_share_a_listing_until_a_group_may_have_changed() -> Result<(), Error> {
    let (node, client, holder) = start().await?;
    // A lease that wants nothing else needs no listing.
    client.change_sources().await_claim(holder.lease().id, 99).await?;
    let listings_after_cancelling = async |source| {
        let reads = node.seen("get_change_source").len();
        run_until(holder.await_claim(source), &node, "watch", 1).await;
        node.await_seen("get_change_source", reads + 3).await;
        node.seen("list_change_sources").len()
    };
    node.state().sources = grouped(Some(7));
    for source in 1..=20 {
        assert_eq!(listings_after_cancelling(source).await, 1);
    }
    node.state().sources = grouped(Some(8));
    assert_eq!(listings_after_cancelling(1).await, 2);
    // A group without an owner can change at any time, so the cleanup lists before and after it leaves the queue.
    node.state().sources = grouped(None);
    listings_after_cancelling(2).await;
    node.await_seen("list_change_sources", 4).await;
    Ok(())
}

#[tokio::test]
async fn wait_that_crossed_a_cleanup_asks_again() -> Result<(), Error> {
    let (node, _, holder) = start().await?;
    let gate = begin_leaving(&node, &holder).await;
    let mut waiting = Box::pin(holder.await_claim(SOURCE));
    run_until(&mut waiting, &node, "watch", 1).await;
    node.on("await_claim", [granted()]);
    gate.open();
    assert_eq!(in_time(waiting).await?, 9);
    Ok(())
}

#[tokio::test]
async fn low_level_place_that_crossed_a_cleanup_is_restored() -> Result<(), Error> {
    let (node, client, holder) = start().await?;
    let gate = begin_leaving(&node, &holder).await;
    client.change_sources().await_claim(holder.lease().id, SOURCE).await?;
    gate.open();
    node.await_seen("await_claim", 3).await;
    Ok(())
}

#[tokio::test]
async fn released_grant_of_a_low_level_wait_stops_no_cleanup() -> Result<(), Error> {
    let (node, client, holder) = start().await?;
    client.change_sources().await_claim(holder.lease().id, SOURCE).await?;
    assert!(holder.release(SOURCE, 9).await?);
    run_until(holder.await_claim(SOURCE), &node, "watch", 1).await;
    node.await_seen("stop_awaiting", 1).await;
    Ok(())
}

#[tokio::test]
async fn wait_at_the_limit_of_watches_is_refused_and_leaves_the_queue() -> Result<(), Error> {
    let (node, _, holder) = start().await?;
    node.on("watch", [node.refusal(Code::ResourceExhausted, "TOO_MANY_WATCHES")]);
    let error = in_time(holder.await_claim(SOURCE)).await.expect_err("no watch is left");
    assert_eq!(error.reason(), Some("TOO_MANY_WATCHES"));
    node.await_seen("stop_awaiting", 1).await;
    Ok(())
}

#[tokio::test]
async fn master_at_the_limit_of_watches_polls_and_stays_in_the_queue() -> Result<(), Error> {
    let (node, _, holder) = start().await?;
    node.on("watch", [node.refusal(Code::ResourceExhausted, "TOO_MANY_WATCHES")]);
    let mut wait = Box::pin(holder.hold_claim_until_moved(SOURCE));
    run_until(&mut wait, &node, "await_claim", 2).await;
    assert!(node.seen("stop_awaiting").is_empty());
    Ok(())
}

#[tokio::test]
async fn wait_that_later_writes_have_passed_asks_again() -> Result<(), Error> {
    let (node, _, holder) = start().await?;
    node.on("await_claim", [node.refusal(Code::FailedPrecondition, "STALE_SEQ"), granted()]);
    assert_eq!(in_time(holder.await_claim(SOURCE)).await?, 9);
    Ok(())
}

#[tokio::test]
async fn release_after_a_dropped_holder_is_tried_once() -> Result<(), Error> {
    let (node, client, holder) = start().await?;
    node.on("await_claim", [granted()]);
    let held = holder.hold_claim(SOURCE).await?;
    node.on("release", [node.refusal(Code::FailedPrecondition, "STALE_SEQ")]);
    drop((holder, held));
    in_time(client.close()).await?;
    assert_eq!(node.seen("release").len(), 1);
    Ok(())
}

#[tokio::test]
async fn cancelled_release_is_not_repeated_after_the_lease_has_ended() -> Result<(), Error> {
    let (node, client, holder) = start().await?;
    node.on("await_claim", [granted()]);
    let mut release = Box::pin(holder.hold_claim(SOURCE).await?.release());
    node.on("release", [Action::Hang, Action::Grant]);
    run_until(&mut release, &node, "release", 1).await;
    holder.close().await?;
    drop(release);
    in_time(client.close()).await?;
    assert_eq!(node.seen("release").len(), 1);
    Ok(())
}

// The client does not rely on the lease in a watch's filter.
#[tokio::test]
async fn waiter_ignores_the_grant_to_another_lease() -> Result<(), Error> {
    let node = Node::start(1).await;
    let grants = [(4, 8), (5, 9)].map(|(lease_id, token)| {
        v1::watch_event::Event::LockChanged(v1::LockChanged {
            lease_id,
            token,
            ..Default::default()
        })
    });
    node.on("watch", [Action::Report(grants.into())]);
    let options = LockOptions { ttl: TTL, ..LockOptions::default() };
    let held = in_time(client(&[&node]).locks().hold("job", &options)).await?;
    assert_eq!(held.grant().token, 9);
    held.release().await
}
