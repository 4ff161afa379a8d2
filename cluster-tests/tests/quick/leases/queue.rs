//! Waiting for a change source: waiters are served in order, and notified at once.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use holdfast_client::{
    Awaited, Claimed, Client, Event, Instance, OpenedLease, Watch, WatchFilter, WatchOptions,
};
use holdfast_cluster_tests::{
    Cluster, HANG, LONG_TTL, Options, Percentiles, bound, holder, is_timed, lease, millis, report,
    scale, wait_for,
};
use tokio::time::Instant;

/// Maximum time from a release to the next waiter's grant.
const PUSHED_MAX: Duration = millis(100);
const PUSHED_MEDIAN_MAX: Duration = millis(20);

// guarantee: fair-claim-queue, rising-fencing-tokens
#[tokio::test(flavor = "multi_thread")]
async fn waiters_are_served_in_order_and_the_dead_are_skipped() -> anyhow::Result<()> {
    let waiters = scale(500, 30);
    let cluster = Cluster::shared().await?;
    let client = cluster.client();
    let sources = client.change_sources();
    let source = sources.find_id("wanted").await?;
    let owner = lease(&client, "owner", LONG_TTL).await?;
    let Claimed::Granted { mut token } = sources.claim(owner.id, source).await? else {
        bail!("nobody else is there")
    };
    let mut queue = Vec::new();
    for nth in 0..waiters {
        let waiter = lease(&client, &format!("waiter-{nth}"), LONG_TTL).await?;
        let awaited = sources.await_claim(waiter.id, source).await?;
        ensure!(awaited == Awaited::Waiting { ahead: queue.len().try_into()? }, "{awaited:?}");
        queue.push(waiter);
    }
    // A waiter that asks again keeps its position in the queue.
    let again = sources.await_claim(queue[1].id, source).await?;
    ensure!(again == Awaited::Waiting { ahead: 1 }, "{again:?}");
    // Every tenth waiter dies, and another tenth leave the queue.
    let mut expected = Vec::new();
    for (nth, waiter) in queue.iter().enumerate() {
        match nth % 10 {
            3 => drop(client.masters().close_lease(waiter.id).await?),
            7 => ensure!(sources.stop_awaiting(waiter.id, source).await?, "it waited"),
            _ => expected.push(*waiter),
        }
    }

    // The waiter uses a different node than the releasing owner.
    let watching = cluster.client_on(cluster.follower().await?);
    let mut watch = watch(&watching, source).await?;
    let mut took = Vec::new();
    for waiter in &expected {
        let began = Instant::now();
        ensure!(sources.release(source, token).await?, "it was ours");
        let (master, next) = granted(&mut watch).await?;
        took.push(began.elapsed());
        ensure!(master == waiter.master, "master {master} instead of {}", waiter.master);
        ensure!(next > token, "the fence went from {token} to {next}");
        token = next;
        // A plain claim must not get the source ahead of the queued waiters, even briefly.
        let claimed = sources.claim(owner.id, source).await?;
        ensure!(matches!(claimed, Claimed::AlreadyClaimed(_)), "{claimed:?}");
    }
    ensure!(sources.release(source, token).await?, "it was the last one's");
    let claimed = sources.claim(owner.id, source).await?;
    ensure!(matches!(claimed, Claimed::Granted { .. }), "nobody waits any more: {claimed:?}");
    let took = Percentiles::of(took);
    report(&format!("{waiters} in line: release to the next one's grant, at another node"), &took);
    ensure!(took.median() < bound(PUSHED_MEDIAN_MAX), "{took}");
    ensure!(took.worst() < bound(PUSHED_MAX), "{took}");
    cluster.finish().await
}

// guarantee: fair-claim-queue, prompt-takeover
#[tokio::test(flavor = "multi_thread")]
async fn who_waits_gets_what_a_dead_owner_held() -> anyhow::Result<()> {
    const TTL: Duration = Duration::from_secs(1);
    let cluster = Cluster::shared().await?;
    let client = cluster.client();
    let sources = client.change_sources();
    let source = sources.find_id("wanted").await?;
    let heir = holder(&client, "heir", LONG_TTL).await?;
    let began = claim_and_die(&client, source, TTL).await?;
    let token = tokio::time::timeout(HANG, heir.await_claim(source)).await??;
    let took = began.elapsed();
    report(
        "a 1 s lease that is not renewed: opened to the waiting heir's grant",
        format!("{} ms", took.as_millis()),
    );
    ensure!(took >= TTL, "{took:?}: the lease was cut short");
    ensure!(took <= TTL + bound(millis(350)), "{took:?}");
    ensure!(heir.release(source, token).await?, "it was ours");

    // A lease that has stopped waiting gets nothing.
    let owner = holder(&client, "owner", LONG_TTL).await?;
    let Claimed::Granted { token } = owner.claim(source).await? else { bail!("it was free") };
    tokio::select! {
        granted = heir.await_claim(source) => bail!("it was owned: {granted:?}"),
        waits = queue_becomes(&client, source, 1) => waits?,
    }
    queue_becomes(&client, source, 0).await?;
    ensure!(owner.release(source, token).await?, "it was ours");
    let found = sources.get(source).await?.context("it is there")?;
    ensure!(found.claimant.is_none(), "{found:?}");
    cluster.finish().await
}

/// A new leader resumes the cluster clock from the last log entry, so the time since that entry is lost. The clock must
/// still advance if leaders change faster than the once-a-second tick, or a dead owner would keep its claims.
// guarantee: expiry-is-final, prompt-takeover
#[tokio::test(flavor = "multi_thread")]
async fn claim_of_a_dead_owner_ends_while_the_lead_moves() -> anyhow::Result<()> {
    const TTL: Duration = Duration::from_secs(3);
    const MOVES_EVERY: Duration = millis(900);
    /// How late the take-over may be after the lease, with an allowance for leader changes. Election time is excluded.
    const LATE_MAX: Duration = millis(250 + 100 + 1000);
    let cluster = Cluster::start_three().await?;
    let client = cluster.client();
    let source = client.change_sources().find_id("wanted").await?;
    let heir = holder(&client, "heir", LONG_TTL).await?;
    let first = Instant::now();
    // The test needs at least two leader changes within the ttl. A busy machine may manage fewer, so retry until then.
    let (took, elections) = loop {
        let began = claim_and_die(&client, source, TTL).await?;
        let mut elections = Vec::new();
        let moves = async {
            loop {
                tokio::time::sleep(MOVES_EVERY).await;
                let moving = Instant::now();
                match client.cluster().move_lead(None).await {
                    Ok(()) => elections.push(moving.elapsed()),
                    // A leader that was paused has no successor until it hears from its followers again.
                    Err(error) if !is_timed() && error.reason() == Some("QUORUM_AT_RISK") => {}
                    Err(error) => bail!(error),
                }
            }
        };
        let granted = tokio::select! {
            granted = tokio::time::timeout(HANG, heir.await_claim(source)) => granted,
            failed = moves => return failed,
        };
        let token = granted.context("the dead owner's time never comes")??;
        if elections.len() >= 2 || first.elapsed() >= bound(TTL) {
            break (began.elapsed(), elections);
        }
        ensure!(heir.release(source, token).await?, "it was ours");
    };
    report(
        "a 3 s lease that is not renewed, the lead moves every 0.9 s: opened to the heir's grant",
        format!("{} ms, {} moves", took.as_millis(), elections.len()),
    );
    ensure!(elections.len() >= 2, "the lead moved {} times", elections.len());
    ensure!(took >= TTL, "{took:?}: the lease was cut short");
    let late_max = bound(LATE_MAX) + elections.iter().sum::<Duration>();
    ensure!(took <= TTL + late_max, "{took:?}, with elections of {elections:?}");
    cluster.finish().await
}

/// Waiters keep waiting for as long as the cluster cannot answer. So do waiters that start during the outage.
// guarantee: fair-claim-queue, any-node-serves
#[tokio::test(flavor = "multi_thread")]
async fn who_waits_outlasts_a_cluster_without_a_leader() -> anyhow::Result<()> {
    const CALL_TIMEOUT: Duration = millis(500);
    let cluster = Cluster::start(3, Options::electing()).await?;
    let client = cluster.client();
    let source = client.change_sources().find_id("wanted").await?;
    let owner = holder(&client, "owner", LONG_TTL).await?;
    let Claimed::Granted { mut token } = owner.claim(source).await? else { bail!("it was free") };
    let impatient = cluster.client_with(|config| config.call_timeout = CALL_TIMEOUT);
    let open = async |name: &str| {
        // An attempt that timed out may still open its lease later, so each attempt uses a new name.
        let opened = async || {
            holder(&impatient, &format!("{name}-{}", rand::random::<u32>()), LONG_TTL).await.ok()
        };
        cluster.wait("a lease is opened within the call timeout", opened).await
    };
    let (early, late) = (open("early").await?, open("late").await?);
    let early = tokio::spawn(async move { (early.await_claim(source).await, early) });
    queue_becomes(&client, source, 1).await?;

    let (leader, follower) = cluster.leader().await.map(|leader| (leader, (leader + 1) % 3))?;
    cluster.kill(leader);
    cluster.kill(follower);
    let late = tokio::spawn(async move { (late.await_claim(source).await, late) });
    // A deliberate sleep, during which no waiter may give up.
    tokio::time::sleep(CALL_TIMEOUT * 4).await;
    ensure!(!early.is_finished() && !late.is_finished(), "they gave up");
    cluster.start_node(leader)?;
    cluster.start_node(follower)?;
    ensure!(owner.release(source, token).await?, "it was ours");
    for (name, waiting) in [("early", early), ("late", late)] {
        let waited = tokio::time::timeout(HANG, waiting).await;
        let (granted, _heir) = waited.context(name)??;
        let next = granted.with_context(|| format!("{name} waits on"))?;
        ensure!(next > token, "the fence went from {token} to {next}");
        token = next;
        ensure!(client.change_sources().release(source, token).await?, "it was {name}'s");
    }
    cluster.finish().await
}

/// Claims a change source under a lease that is never renewed. Returns a time just before the lease was opened.
async fn claim_and_die(client: &Client, source: i64, ttl: Duration) -> anyhow::Result<Instant> {
    let instance = Instance::random();
    let claimed = async || {
        let began = Instant::now();
        let OpenedLease::Granted(dying) =
            client.masters().open_lease("dying", &instance, ttl).await.ok()?
        else {
            return None;
        };
        let claimed = client.change_sources().claim(dying.id, source).await;
        matches!(claimed, Ok(Claimed::Granted { .. })).then_some(began)
    };
    wait_for("a claim is granted before its lease expires", HANG, claimed).await
}

/// Waits until `length` leases are queued for a change source.
async fn queue_becomes(client: &Client, source: i64, length: u64) -> anyhow::Result<()> {
    let (sources, probe) = (client.change_sources(), lease(client, "probe", LONG_TTL).await?);
    let is_so = async || {
        let awaited = sources.await_claim(probe.id, source).await.ok()?;
        sources.stop_awaiting(probe.id, source).await.ok()?;
        (awaited == Awaited::Waiting { ahead: length }).then_some(())
    };
    wait_for(&format!("{length} leases wait"), HANG, is_so).await?;
    client.masters().close_lease(probe.id).await?;
    Ok(())
}

async fn watch(client: &Client, source: i64) -> anyhow::Result<Watch> {
    let filters = vec![WatchFilter::ChangeSource(Some(source))];
    Ok(client.watch(WatchOptions { filters, ..WatchOptions::default() }).await?)
}

/// Waits until the watch reports a grant, and returns the new owner's master id and fencing token.
async fn granted(watch: &mut Watch) -> anyhow::Result<(i64, u64)> {
    loop {
        let change = tokio::time::timeout(HANG, watch.next()).await??;
        if let Event::ChangeSource { owner: Some(owner), .. } = change.event {
            return Ok(owner);
        }
    }
}
