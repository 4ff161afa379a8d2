//! A standby outlasts the limits of its client: the length of a session, and the number of watches.

use std::future::pending;
use std::time::Duration;

use anyhow::ensure;
use holdfast_client::{StandbyStatus, Turn, WatchFilter, WatchOptions};
use holdfast_cluster_tests::{Cluster, HANG, LONG_TTL, Options, Proxy, holder};
use tokio::sync::Barrier;
use tokio::time::{sleep, timeout};

#[tokio::test(flavor = "multi_thread")]
async fn write_outlasts_an_outage_of_half_the_session_up_to_the_longest_ttl() -> anyhow::Result<()>
{
    const IDLE: Duration = Duration::from_secs(10);
    let cluster = Cluster::start(1, Options { hide_endpoints: true, ..Options::default() }).await?;
    let proxy = Proxy::start(&cluster.endpoint(0)).await?;
    // Passed twice: when both masters work, and when the outage has begun.
    let barrier = Barrier::new(3);
    let master = async |name: &str, ttl: u64| {
        let client = cluster.client_with(|config| {
            (config.endpoints, config.session_idle) = (vec![proxy.address()], IDLE);
        });
        let object = client.state().get_object_id(name, "Poller").await?;
        let work = async |turn: Turn| {
            barrier.wait().await;
            barrier.wait().await;
            anyhow::Ok(turn.state().set(object, "last", "1").await?.written)
        };
        client.standby(name, name).ttl(Duration::from_secs(ttl)).run(pending::<()>(), work).await
    };
    let outage = async {
        barrier.wait().await;
        proxy.cut().await?;
        barrier.wait().await;
        sleep(IDLE.mul_f64(0.6)).await;
        proxy.heal().await
    };
    let all = async { tokio::try_join!(master("long", 600), master("longest", 86_400), outage) };
    ensure!(timeout(HANG, all).await?? == (Some(true), Some(true), ()));
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a thousand watches take minutes on a busy machine, so scripts/dev/full-size runs it"]
async fn masters_without_a_watch_keep_their_places_and_take_their_turns() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let (client, direct) = (cluster.client(), cluster.client());
    let (sources, rival) = (direct.change_sources(), holder(&direct, "rival", LONG_TTL).await?);
    let source = sources.find_id("source").await?;
    let claim = rival.hold_claim(source).await?;
    let filters = vec![WatchFilter::StoredObject(None)];
    let mut watches = Vec::new();
    let refusal = loop {
        match client.watch(WatchOptions { filters: filters.clone(), from_revision: None }).await {
            Ok(watch) => watches.push(watch),
            Err(error) => break error,
        }
    };
    ensure!(refusal.reason() == Some("TOO_MANY_WATCHES"), "{refusal}");

    let work = async |turn: Turn| {
        turn.wait_stopping(Duration::MAX).await;
        anyhow::Ok(())
    };
    let first = client.standby("source", "a").ttl(LONG_TTL).spawn(work);
    let queue = async || sources.waiting(source).await.ok()?.filter(|queue| !queue.is_empty());
    let before = cluster.wait("a master waits", queue).await?;
    let second = client.standby("source", "a").ttl(LONG_TTL).spawn(work);
    // Long enough for both to be refused a watch more than once.
    sleep(Duration::from_secs(3)).await;
    ensure!(queue().await == Some(before) && first.last_error().is_none());

    claim.release().await?;
    for master in [first, second] {
        let is_owner = async || (master.status() == StandbyStatus::Owner).then_some(());
        cluster.wait("the next master works", is_owner).await?;
        ensure!(master.last_error().is_none(), "{:?}", master.last_error());
        master.stop().await;
    }
    cluster.finish().await
}
