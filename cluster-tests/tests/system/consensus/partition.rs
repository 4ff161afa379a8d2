//! Tests links between nodes that are slow, or are cut in one or both directions.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::{Role, State};
use holdfast_cluster_tests::{
    Cluster, HANG, Options, Percentiles, bound, http, millis, report, scale,
};
use tokio::time::Instant;

use crate::quick::locks::named::{enqueue, granted, lasting_lock};
use crate::support::writers::Writers;

async fn start(options: Options) -> anyhow::Result<Cluster> {
    // Hide the other endpoints, so that a client that is given one node never switches to another.
    Cluster::start(3, Options { network: true, hide_endpoints: true, ..options }).await
}

/// Cuts the leader's links with `cut`, and returns the leader and the time of the cut.
async fn cut_leader(
    cluster: &Cluster,
    cut: fn(&Cluster, &[usize]),
) -> anyhow::Result<(usize, Instant)> {
    let is_cut = async || {
        cluster.heal();
        let leader = cluster.leader_now().await?;
        cut(cluster, &[leader]);
        let at = Instant::now();
        // Check that the node still leads: an election may have happened between finding the leader and the cut.
        (cluster.status(leader).await.ok()?.role == Role::Leader).then_some((leader, at))
    };
    cluster.wait("a leader is cut off", is_cut).await
}

/// A partitioned leader is replaced, acknowledges nothing more, and follows once it is reconnected.
// guarantee: leader-failover, durable-writes
#[tokio::test(flavor = "multi_thread")]
async fn leader_that_is_cut_off_is_replaced_and_then_follows() -> anyhow::Result<()> {
    let cluster = start(Options::electing()).await?;
    let state = cluster.client().state();
    let object = state.get_object_id("partition", "Test").await?;
    let (mut took, mut healed) = (Vec::new(), Vec::new());
    for round in 0..scale(30, 2) {
        let key = format!("key-{round}");
        state.set(object, &key, "\"before\"").await?;
        let (old, cut) = cut_leader(&cluster, Cluster::partition).await?;
        let others = cluster.client_with(|config| {
            config.endpoints.remove(old);
        });
        others.state().set(object, &key, "\"after\"").await?;
        took.push(cut.elapsed());

        let alone = cluster.client_only(old).with_timeout(millis(500)).state();
        let written = alone.set(object, &key, "\"alone\"").await;
        ensure!(written.is_err(), "n{} wrote without a quorum", old + 1);
        let read = alone.get(object, &key).await;
        ensure!(read.is_err(), "n{} read without a quorum: {read:?}", old + 1);

        cluster.heal();
        let heal = Instant::now();
        let patient = cluster.client_only(old).state();
        let read = patient.get(object, &key).await?.context("an acknowledged write is gone")?;
        ensure!(read.bytes == b"\"after\"", "{read:?}");
        healed.push(heal.elapsed());
        cluster.settled().await?;
    }
    let (took, healed) = (Percentiles::of(took), Percentiles::of(healed));
    report("leader cut off: cut to first acknowledged write", &took);
    report("leader cut off: heal to its first linearizable read", &healed);
    // Allow more time than after a kill: a partition closes no connection, so every wait has to time out.
    ensure!(took.median() < bound(Duration::from_secs(2)), "{took}");
    ensure!(took.worst() < bound(millis(2_300)), "{took}");
    ensure!(healed.worst() < bound(Duration::from_secs(5)), "{healed}");
    cluster.finish().await
}

/// The leader's heartbeats must not keep its last follower from voting while the cut lasts.
// guarantee: connected-majority-serves
#[tokio::test(flavor = "multi_thread")]
async fn leader_that_keeps_one_follower_is_replaced() -> anyhow::Result<()> {
    for size in scale(vec![4, 5], vec![4]) {
        let cluster =
            Cluster::start(size, Options { network: true, ..Options::electing() }).await?;
        let state = cluster.client().state();
        let object = state.get_object_id("partition", "Test").await?;
        if size == 5 {
            cluster.kill(cluster.follower().await?);
        }
        let (_, cut) = cut_leader(&cluster, |cluster, leader| {
            let lost = cluster.running().into_iter().filter(|index| *index != leader[0]).skip(1);
            let id = |index| index as u64 + 1;
            let groups = [[id(leader[0])].into(), lost.map(id).collect()];
            cluster.network().change(|rules| rules.partition(&groups));
        })
        .await?;
        state.set(object, "key", "1").await?;
        let took = cut.elapsed();
        report(
            &format!("leader of {size} keeps one follower: cut to first write"),
            format!("{took:?}"),
        );
        ensure!(took < bound(Duration::from_secs(5)), "{took:?}");
        state.get(object, "key").await?.context("an acknowledged write is gone")?;
        cluster.heal();
        cluster.finish().await?;
    }
    Ok(())
}

/// The leader's last follower still gets heartbeats, but learns nothing of the grants that the majority makes.
// guarantee: connected-majority-serves, one-health-verdict
#[tokio::test(flavor = "multi_thread")]
async fn follower_in_the_leaders_minority_sends_its_waiters_away() -> anyhow::Result<()> {
    let cluster = Cluster::start(5, Options { network: true, ..Options::electing() }).await?;
    let (client, mut holders, mut waiters) = (cluster.client(), Vec::new(), Vec::new());
    // Each waiter watches a random node.
    for name in (0..scale(32, 12)).map(|nth| format!("lock-{nth}")) {
        holders.push(lasting_lock(&client, &name).hold().await?);
        waiters.push(enqueue(&client, lasting_lock(&cluster.client_with(|_| {}), &name)).await?);
    }
    let (old, cut) = cut_leader(&cluster, |cluster, leader| {
        cluster.partition(&[leader[0], (leader[0] + 1) % 5]);
    })
    .await?;
    let follower = cluster.endpoint((old + 1) % 5);
    let is_unready = async || {
        let page = http::get(&follower, "/readyz").await.ok()?;
        (page.status == 503 && page.body.contains("has no quorum")).then(|| cut.elapsed())
    };
    let unready = cluster.wait("the follower is not ready", is_unready).await?;
    futures::future::try_join_all(holders.into_iter().map(|held| held.release())).await?;
    let grants = futures::future::try_join_all(waiters.into_iter().map(granted)).await?;
    let (took, count) = (cut.elapsed(), grants.len());
    report(
        "two of five cut off",
        format!("not ready after {unready:?}, {count} grants after {took:?}"),
    );
    ensure!(took < bound(Duration::from_secs(5)), "{took:?}");
    cluster.heal();
    cluster.settled().await?;
    cluster.finish().await
}

/// A leader whose outgoing messages are lost is replaced, although it still receives messages from the other nodes.
// guarantee: leader-failover
#[tokio::test(flavor = "multi_thread")]
async fn leader_that_is_not_heard_is_replaced() -> anyhow::Result<()> {
    let cluster = start(Options::electing()).await?;
    let (old, cut) = cut_leader(&cluster, Cluster::mute).await?;
    cluster.leader_other_than(old, HANG).await?;
    report("leader not heard: cut to another leader", format!("{:?}", cut.elapsed()));
    ensure!(cut.elapsed() < bound(Duration::from_secs(2)), "{:?}", cut.elapsed());
    cluster.heal();
    cluster.settled().await?;
    cluster.finish().await
}

// guarantee: leader-failover
#[tokio::test(flavor = "multi_thread")]
async fn follower_that_is_not_heard_disturbs_nobody() -> anyhow::Result<()> {
    let cluster = start(Options::default()).await?;
    let object = cluster.client().state().get_object_id("partition", "Test").await?;
    // The follower hears its leader, so it starts no election. The follower's answers are lost, so the other two nodes
    // continue without it.
    let leader = cluster.leader().await?;
    let term = cluster.status(leader).await?.header.term;
    let mute = (0..3).find(|index| *index != leader).context("three nodes")?;
    cluster.mute(&[mute]);
    let others = cluster.client_with(|config| {
        config.endpoints.remove(mute);
    });
    for round in 0..20 {
        others.state().set(object, "while", round.to_string()).await?;
    }
    ensure!(cluster.status(leader).await?.header.term == term, "an election, for nothing");
    cluster.heal();
    cluster.settled().await?;
    cluster.finish().await
}

/// If one direction of one link is cut, the cluster continues, whichever node leads.
// guarantee: leader-failover
#[tokio::test(flavor = "multi_thread")]
async fn any_single_lost_direction_stops_nothing() -> anyhow::Result<()> {
    let cluster = start(Options::electing()).await?;
    let state = cluster.client().state();
    let object = state.get_object_id("partition", "Test").await?;
    let mut took = Vec::new();
    for (from, to) in [(1, 2), (2, 1), (1, 3), (3, 1), (2, 3), (3, 2)] {
        let lost = [from].into();
        cluster.network().change(|rules| rules.cut(&lost, &[to].into()));
        let begin = Instant::now();
        state.set(object, &format!("{from}-{to}"), "1").await?;
        took.push(begin.elapsed());
        cluster.heal();
        cluster.settled().await?;
    }
    let took = Percentiles::of(took);
    report("one direction lost: to the next acknowledged write", &took);
    ensure!(took.worst() < bound(Duration::from_secs(5)), "{took}");
    cluster.finish().await
}

/// A node that is 40 ms away delays no write, unless that node is the leader. The simulation has the exact case.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "it measures time, so scripts/dev/full-size runs it"]
async fn slow_follower_is_not_waited_for() -> anyhow::Result<()> {
    let cluster = start(Options::default()).await?;
    let leader = cluster.leader().await?;
    let slow = (0..3).find(|index| *index != leader).context("three nodes")?;
    let state = cluster.client_only(leader).state();
    let object = state.get_object_id("slow", "Test").await?;
    let quick = writes(&state, object, "before").await?;
    let by = millis(40);
    cluster.slow(slow, by)?;
    let beside = writes(&state, object, "beside").await?;
    // Now the leader is the slow one: a write waits for a round trip to another node.
    cluster.slow(slow, Duration::ZERO)?;
    cluster.slow(leader, by)?;
    let through = writes(&state, object, "through").await?;
    report("writes: nobody slow", &quick);
    report("writes: one follower 40 ms away", &beside);
    report("writes: the leader 40 ms away", &through);
    ensure!(beside.median() < by, "{beside}: it waits for the slow follower");
    ensure!(through.best() >= 2 * by, "{through}: faster than the way there and back");
    cluster.heal();
    cluster.finish().await
}

async fn writes(state: &State, object: i64, key: &str) -> anyhow::Result<Percentiles> {
    let mut took = Vec::new();
    for round in 0..scale(50, 10) {
        let begin = Instant::now();
        state.set(object, key, round.to_string()).await?;
        took.push(begin.elapsed());
    }
    Ok(Percentiles::of(took))
}

/// Writers continue while each leader is cut off in turn. No acknowledged write is lost or applied twice.
// guarantee: durable-writes, exactly-once
#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_partitions() -> anyhow::Result<()> {
    let cluster = start(Options::electing()).await?;
    let clients: Vec<_> = (0..4).map(|nth| cluster.client_on(nth)).collect();
    let writers = Writers::start(&clients, 1).await?;
    for _ in 0..scale(10, 3) {
        writers.go_on(20).await?;
        let (old, _) = cut_leader(&cluster, Cluster::partition).await?;
        cluster.leader_other_than(old, HANG).await?;
        cluster.heal();
        cluster.written_everywhere().await?;
    }
    let (acknowledged, _) = writers.end().await?;
    report("writes through partitions, acknowledged and there", acknowledged);
    cluster.finish().await
}
