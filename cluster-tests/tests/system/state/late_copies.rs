//! A delayed attempt of a write has no effect if it arrives after the write was answered.

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Cluster, Flow, HANG, Options, Proxy, millis, wait_for};

/// A value much larger than all other traffic. Once a proxy has buffered this many bytes, it has caught the write.
const VALUE: [u8; 8192] = [7; 8192];

/// A write that leaves the value unchanged bypasses the Raft log, so no result is stored for deduplication. The client
/// resends the write because the first answer is slow, and the test delays that second attempt.
// guarantee: exactly-once, first-writer-wins
#[tokio::test(flavor = "multi_thread")]
async fn late_copy_of_a_set_that_changed_nothing_does_nothing() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options { hide_endpoints: true, ..Options::default() }).await?;
    let (leader, follower) = (cluster.leader().await?, cluster.follower().await?);
    let to_leader = Proxy::start(&cluster.endpoint(leader)).await?;
    let to_follower = Proxy::start(&cluster.endpoint(follower)).await?;
    let hedging = cluster.client_with(|config| {
        config.endpoints = vec![to_leader.address(), to_follower.address()];
        config.attempt_timeout = millis(200);
        config.keepalive_interval = HANG;
        config.keepalive_timeout = HANG;
    });
    let object = hedging.state().get_object_id("late", "copy").await?;
    hedging.state().set(object, "key", VALUE).await?;
    // Connect to both nodes first, so that the proxy later holds back only the write request. The client sends its next
    // call to the node that answered last, so ask the leader last.
    hedging.cluster().status(&to_follower.address()).await?;
    let proposed = hedging.cluster().status(&to_leader.address()).await?.requests_proposed;

    to_leader.down(Flow::Stall);
    to_follower.stall();
    let state = hedging.state();
    let write = tokio::spawn(async move { state.set(object, "key", VALUE).await });
    wait_for("the second copy is held, and the first answered", HANG, || async {
        let are_there = to_follower.held_up() >= VALUE.len() && to_leader.held_down() > 0;
        are_there.then_some(())
    })
    .await?;
    ensure!(!write.is_finished(), "it was answered by nobody");
    let now = cluster.status(leader).await?.requests_proposed;
    ensure!(now == proposed, "a set that changes nothing was proposed");
    // Discard the client's further bytes, so that the library cannot cancel the delayed attempt.
    to_follower.deafen();
    to_leader.pass();
    let set = write.await??;
    ensure!(set.written, "{set:?}");

    let other = cluster.client();
    other.state().set(object, "key", "another session's").await?;
    to_follower.up(Flow::Pass);
    wait_for("the late copy is answered", HANG, || async {
        (to_follower.held_up() == 0 && to_follower.held_down() > 0).then_some(())
    })
    .await?;
    // This write also goes through the follower, so it reaches the leader after the delayed attempt.
    cluster.client_only(follower).state().set(object, "marker", "1").await?;
    let value = other.state().get(object, "key").await?.context("no value")?;
    ensure!(value.bytes == b"another session's", "the late copy was carried out");
    cluster.finish().await
}
