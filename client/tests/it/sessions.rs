//! Sessions as a node sees them.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_client::Error;
use tokio::task::JoinSet;

use crate::fake::{Action, Gate, Node, SESSION, SHORT, Seen, client, in_time};

// guarantee: fenced-writes
#[tokio::test]
async fn no_write_reaches_a_node_that_would_ignore_its_fence() -> Result<(), Error> {
    let node = Node::start(1).await;
    node.state().next_session = SESSION - 1;
    let state = client(&[&node]).state();
    let error = in_time(state.set(1, "key", "value")).await.expect_err("the session id is too low");
    assert_eq!(error.reason(), Some("OLD_RELEASE"), "{error:?}");
    assert_eq!(error.to_string(), "this node is too old; upgrade the nodes first");
    assert!(node.seen("set_state").is_empty());
    // The next session is that of an upgraded node.
    in_time(state.set(1, "key", "value")).await.map(drop)
}

// guarantee: exactly-once
#[tokio::test]
async fn clones_share_one_session() -> Result<(), Error> {
    let node = Node::start(1).await;
    let client = client(&[&node]);
    let mut writes = JoinSet::new();
    for i in 0..50 {
        let state = client.clone().with_namespace(&format!("site-{i}")).state();
        writes.spawn(async move { state.set(1, "key", "value").await });
    }
    for written in in_time(writes.join_all()).await {
        assert!(written?.written);
    }
    assert_eq!(node.seen("open_session").len(), 1);
    let seqs: BTreeSet<u64> = node.seen("set_state").iter().map(Seen::seq).collect();
    assert_eq!(seqs, (1..=50).collect());
    Ok(())
}

// guarantee: exactly-once
#[tokio::test]
async fn first_incomplete_waits_for_the_slowest_write() -> Result<(), Error> {
    let node = Node::start(1).await;
    let gate = Gate::default();
    node.on("set_state", [gate.then(Action::Grant), Action::Grant]);
    let state = client(&[&node]).with_timeout(Duration::from_secs(60)).state();
    let (slow, quick) = tokio::join!(in_time(state.set(1, "a", "slow")), async {
        node.await_seen("set_state", 1).await;
        state.set(1, "b", "quick").await?;
        state.set(1, "c", "quick").await?;
        gate.open();
        Ok::<(), Error>(())
    });
    slow?;
    quick?;
    state.set(1, "d", "last").await?;
    let of = |text: &str| -> Vec<(u64, u64)> {
        let seen = node.seen("set_state").into_iter().filter(|attempt| attempt.value() == text);
        seen.filter_map(|attempt| attempt.context.map(|c| (c.seq, c.first_incomplete))).collect()
    };
    assert_eq!(of("quick"), [(2, 1), (3, 1)]);
    assert_eq!(of("last"), [(4, 4)]);
    Ok(())
}

// A call's deadline is at most half the session's idle timeout, so the session cannot expire during the call.
// guarantee: exactly-once
#[tokio::test]
async fn deadline_is_at_most_half_the_idle_time() -> Result<(), Error> {
    let node = Node::start(1).await;
    node.state().session_idle_ms = 40_000;
    let client = client(&[&node]).with_timeout(Duration::from_secs(300));
    in_time(client.state().set(1, "key", "value")).await?;
    let timeout = node.seen("set_state")[0].timeout;
    assert!(timeout <= Duration::from_secs(20), "{timeout:?}");
    assert!(node.seen("open_session")[0].timeout > Duration::from_secs(200));
    Ok(())
}

// guarantee: exactly-once
#[tokio::test]
async fn session_that_may_have_expired_is_replaced() -> Result<(), Error> {
    let node = Node::start(1).await;
    // Once a session has been unused for half its idle timeout, the client opens a new session for the next write.
    node.state().session_idle_ms = u64::try_from(2 * SHORT.as_millis()).expect("it is short");
    let client = client(&[&node]);
    in_time(client.state().set(1, "key", "first")).await?;
    tokio::time::sleep(SHORT).await;
    in_time(client.state().set(1, "key", "second")).await?;
    let numbers: Vec<_> = node.seen("set_state").iter().map(Seen::number).collect();
    assert_eq!(numbers[..2], [(SESSION, 1), (SESSION + 1, 1)]);
    Ok(())
}

#[tokio::test]
async fn close_ends_the_session_and_the_next_write_opens_another() -> Result<(), Error> {
    let node = Node::start(1).await;
    let client = client(&[&node]);
    client.close().await?;
    assert_eq!(node.seen("close_session").len(), 0, "there is none yet");
    client.state().set(1, "key", "value").await?;
    client.close().await?;
    assert_eq!(node.seen("close_session").len(), 1);
    client.state().set(1, "key", "value").await?;
    assert_eq!(node.seen("open_session").len(), 2);
    Ok(())
}

// Each successful `update` (a compare-and-set loop) changes the value exactly once.
// guarantee: first-writer-wins
#[tokio::test]
async fn update_counts_every_call_once() -> Result<(), Error> {
    let node = Node::start(1).await;
    let mut updates = JoinSet::new();
    for _ in 0..8 {
        // Use separate clients, so that their updates race.
        let state = client(&[&node]).with_timeout(Duration::from_secs(60)).state();
        updates.spawn(async move {
            for _ in 0..10 {
                state.update(1, "counter", increment).await?;
            }
            Ok::<(), Error>(())
        });
    }
    for updated in in_time(updates.join_all()).await {
        updated?;
    }
    let value = client(&[&node]).state().get(1, "counter").await?.map(|value| value.bytes);
    assert_eq!(value, Some(b"80".to_vec()));
    Ok(())
}

fn increment(old: Option<&[u8]>) -> String {
    let old = old.map_or("0".into(), String::from_utf8_lossy);
    let old: u64 = old.parse().expect("nobody else writes here");
    (old + 1).to_string()
}
