//! Masters over HTTP through a partition, a dead node, a restore, and a full queue.
// guarantee: http-masters

use std::time::{Duration, Instant};

use anyhow::ensure;
use futures::{StreamExt as _, TryStreamExt as _};
use holdfast_cluster_tests::{Cluster, LONG_TTL, Options, lease};
use serde_json::json;

use super::Caller;
use crate::quick::http_api::claims::{QUEUE, Turn, picture};

#[tokio::test(flavor = "multi_thread")]
async fn a_turn_goes_on_elsewhere_if_its_node_is_cut_off_or_dies() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options { network: true, ..Options::default() }).await?;
    let (leader, follower) = (cluster.leader().await?, cluster.follower().await?);
    let (sound, faulty) = (Caller::of(&cluster, leader), Caller::of(&cluster, follower));
    let [a, b, c] = ["a", "b", "c"].map(|master| Turn::new(&faulty, "git", master));
    let fence = a.take("ttl=1h")?.fence()?;
    let waits = std::thread::spawn({
        let b = b.clone();
        move || b.take("ttl=1h&wait=30m")
    });
    let is_waiting = async || cluster.status(follower).await.ok().filter(|it| it.watches == 1);
    cluster.wait("the request waits", is_waiting).await?;
    c.take(QUEUE)?.conflict()?;

    // The node's own state still shows the claim, but it must not say so.
    cluster.partition(&[follower]);
    for (route, more) in [
        ("POST /v1/claim", "ttl=1h".to_owned()),
        ("POST /v1/claim/renew", format!("fence={fence}")),
        ("DELETE /v1/claim", String::new()),
    ] {
        assert_eq!(a.ask(route, &format!("{more}&timeout=200ms"))?.refusal(503)?, "no-quorum");
    }
    cluster.kill(follower);
    ensure!(waits.join().is_ok_and(|it| !it.is_ok_and(|answer| answer.status < 500)));

    assert_eq!(a.at(&sound).renew(fence)?.fence()?, fence);
    assert_eq!(picture(&sound, "git")?, json!(["a", ["b", "c"], ["a", "b", "c"]]));
    ensure!(a.at(&sound).release()?);
    ensure!(b.at(&sound).take(QUEUE)?.fence()? > fence);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_keeps_its_place_when_it_hangs_up() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let caller = Caller::of(&cluster, 0);
    let [a, b] = ["a", "b"].map(|master| Turn::new(&caller, "git", master));
    a.take("ttl=1h")?.fence()?;
    let watches = async |count| cluster.status(0).await.ok().filter(|it| it.watches == count);
    let connection = caller.begin(&b.line("POST /v1/claim", "ttl=1h&wait=30m"))?;
    cluster.wait("the request waits", || watches(1)).await?;
    drop(connection);
    cluster.wait("the request has ended", || watches(0)).await?;
    a.release()?;
    assert_eq!(picture(&caller, "git")?, json!(["b", [], ["b"]]));
    cluster.finish().await
}

// guarantee: safe-restore
#[tokio::test(flavor = "multi_thread")]
async fn a_turn_from_before_a_restore_does_not_get_its_claim_back_early() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::electing()).await?;
    let caller = Caller::of(&cluster, 0);
    let [a, b] = ["a", "b"].map(|master| Turn::new(&caller, "git", master));
    let old = a.take("ttl=1h")?.fence()?;
    cluster.ok("backup @/backup")?;
    a.release()?;
    // This master may go on working for an hour, though the backup knows nothing of it.
    let newer = b.take("ttl=1h")?.fence()?;

    cluster.kill_all();
    std::fs::remove_dir_all(cluster.data_dir(0))?;
    cluster.ok("restore @/backup --data-dir @/n1")?;
    cluster.start_node(0)?;
    cluster.settled().await?;
    for refused in [a.renew(old)?, b.renew(newer)?] {
        assert_eq!(refused.refusal(409)?, "lease-lost");
    }
    assert_eq!(a.take(QUEUE)?.refusal(409)?, "lease-held");
    ensure!(!a.release()? && !b.release()?);
    let next = Turn::new(&caller, "git", "b");
    assert_eq!(next.take(QUEUE)?.conflict()?, json!(["claimed", "a", true, "unknown"]));
    cluster.ok("master expire a")?;
    ensure!(next.take(QUEUE)?.fence()? > newer);
    cluster.finish().await
}

// guarantee: holder-knows-first
#[tokio::test(flavor = "multi_thread")]
async fn a_silent_owner_keeps_its_claim_for_the_ttl_of_its_last_request() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let caller = Caller::of(&cluster, 0);
    let [a, b] = ["a", "b"].map(|master| Turn::new(&caller, "git", master));
    let fence = a.take("ttl=4s")?.fence()?;
    b.take(QUEUE)?.conflict()?;
    // Without a renewal by the repeat, the lease would end this much too early.
    tokio::time::sleep(Duration::from_millis(300)).await;
    let sent = Instant::now();
    a.take("ttl=4s")?.fence()?;
    b.take("ttl=1h&wait=30m")?.fence()?;
    ensure!(sent.elapsed() >= Duration::from_millis(3990), "the lease has ended early");
    assert_eq!(a.renew(fence)?.refusal(409)?, "lease-lost");
    cluster.finish().await
}

// guarantee: bounded-resources
#[tokio::test(flavor = "multi_thread")]
async fn a_full_queue_refuses_a_further_waiter() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let (caller, client) = (Caller::of(&cluster, 0), &cluster.client());
    let [owner, last, further] = ["a", "b", "c"].map(|master| Turn::new(&caller, "git", master));
    owner.take("ttl=1h")?.fence()?;
    let source = client.change_sources().find_id("git").await?;
    let waiters = futures::stream::iter(1..1000).map(async |nth| {
        let lease = lease(client, &format!("waiter-{nth}"), LONG_TTL).await?;
        anyhow::Ok(client.change_sources().await_claim(lease.id, source).await.map(drop)?)
    });
    waiters.buffer_unordered(100).try_collect::<()>().await?;

    let queued = json!(["claimed", "a", true, "unknown"]);
    assert_eq!(last.take(QUEUE)?.conflict()?, queued);
    let refused = further.take(QUEUE)?;
    ensure!(refused.status == 429 && refused.json()?["code"] == "limit-reached", "{refused:?}");
    assert_eq!(last.take(QUEUE)?.conflict()?, queued);
    ensure!(last.release()?);
    assert_eq!(further.take(QUEUE)?.conflict()?, queued);
    cluster.finish().await
}
