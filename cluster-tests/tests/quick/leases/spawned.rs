//! A spawned master is ended only by a stop, whatever becomes of its work, its handles and their futures.
// guarantee: only-a-stop-ends-it, work-stops-first

use std::future::{Ready, pending};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::{Client, ClientConfig, Standby, StandbyHandle, StandbyStatus, Turn};
use holdfast_cluster_tests::{Flow, HANG, LONG_TTL, is_timed, lasting, lease, millis, wait_for};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use super::site::{Site, cancel};
use super::standby::{is_logged, logged, move_to_rival};
use crate::support::wanted::Wanted;

/// The turns of a master, each with the sender whose drop ends the work. It closes when the work is cancelled.
struct Turns(mpsc::UnboundedReceiver<(Turn, oneshot::Sender<()>)>);

impl Turns {
    async fn next(&mut self) -> anyhow::Result<(Turn, oneshot::Sender<()>)> {
        timeout(HANG, self.0.recv()).await?.context("the master has ended")
    }
}

fn spawn(standby: Standby) -> (StandbyHandle, Turns) {
    let (began, turns) = mpsc::unbounded_channel();
    let master = standby.spawn(move |turn| {
        let (ending, ended) = oneshot::channel();
        began.send((turn, ending)).unwrap();
        async {
            let _ = ended.await;
            // An error need not be `Send`.
            Ok::<_, Box<dyn std::error::Error>>(())
        }
    });
    (master, Turns(turns))
}

fn standby(site: &Site, name: &str) -> Standby {
    site.client.standby("source", name).ttl(LONG_TTL)
}

async fn reaches(master: &StandbyHandle, status: StandbyStatus) -> anyhow::Result<()> {
    wait_for(status.as_str(), HANG, async || (master.status() == status).then_some(())).await
}

async fn has_error(master: &StandbyHandle, text: &str) -> anyhow::Result<()> {
    wait_for(text, HANG, async || master.last_error()?.contains(text).then_some(())).await
}

#[tokio::test]
async fn status_follows_a_move_and_an_outage() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let hasty = site.client.with_timeout(millis(1_000));
    let (master, mut turns) = spawn(hasty.standby("source", "a").ttl(lasting(millis(2_000))));
    ensure!(serde_json::to_string(&master.status())? == r#""connecting""#);
    let (_turn, ending) = turns.next().await?;
    ensure!(master.status() == StandbyStatus::Owner);
    move_to_rival(&site, LONG_TTL).await?;
    reaches(&master, StandbyStatus::Stopping).await?;
    drop(ending);
    site.has_waiters(Wanted::Source(site.source), 1).await?;
    reaches(&master, StandbyStatus::StandingBy).await?;

    site.proxy.cut().await?;
    reaches(&master, StandbyStatus::Connecting).await?;
    has_error(&master, &site.proxy.address()).await?;
    site.proxy.heal().await?;
    reaches(&master, StandbyStatus::StandingBy).await?;
    wait_for("no error", HANG, async || master.last_error().is_none().then_some(())).await?;
    site.cluster.finish().await
}

#[tokio::test]
async fn clones_wait_for_one_stop_which_outlives_its_future() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let (master, mut turns) = spawn(standby(&site, "a"));
    let (turn, ending) = turns.next().await?;
    cancel(master.stop()).await?;
    ensure!(turn.is_stopping() && master.status() == StandbyStatus::Stopping);

    let stops = [master.clone(), master.clone()].map(|clone| {
        // Any executor can wait.
        std::thread::spawn(move || {
            futures::executor::block_on(clone.stop());
            clone.status()
        })
    });
    site.stays_held(Wanted::Source(site.source), turn.fence().token).await?;
    drop(ending);
    timeout(HANG, master.stop()).await?;
    let token = Wanted::Source(site.source).token(&site.direct).await?;
    ensure!(token.is_none() || !is_timed(), "the stop has not waited for the release");
    site.is_free(Wanted::Source(site.source)).await?;
    ensure!(turns.0.is_closed(), "the work's closure is still there");
    ensure!(stops.map(|stop| stop.join().unwrap()) == [StandbyStatus::Stopped; 2]);
    timeout(HANG, master.stop()).await?;
    ensure!(master.last_error().is_none());
    site.cluster.finish().await
}

#[tokio::test]
async fn stop_cancels_the_work_after_half_of_the_ttl() -> anyhow::Result<()> {
    let (site, ttl) = (Site::start().await?, lasting(millis(1_000)));
    let (master, mut turns) = spawn(standby(&site, "a").ttl(ttl));
    let ((_turn, ending), began) = (turns.next().await?, Instant::now());
    timeout(HANG, master.stop()).await?;
    ensure!(began.elapsed() >= ttl / 2 && ending.is_closed());
    site.is_free(Wanted::Source(site.source)).await?;
    site.cluster.finish().await
}

#[tokio::test]
async fn stop_ends_every_kind_of_wait() -> anyhow::Result<()> {
    let site = Site::start().await?;
    site.rival.claim(site.source).await?;
    lease(&site.direct, "taken", LONG_TTL).await?;
    let nowhere = Client::connect(ClientConfig::new(["no port"]));
    for (standby, status) in [
        (standby(&site, "a"), StandbyStatus::Connecting),
        (standby(&site, "b"), StandbyStatus::StandingBy),
        (standby(&site, "taken"), StandbyStatus::WaitingForName),
        (nowhere.standby("source", "c"), StandbyStatus::Pausing),
    ] {
        let (master, mut turns) = spawn(standby);
        reaches(&master, status).await?;
        timeout(HANG, master.stop()).await?;
        ensure!(master.status() == StandbyStatus::Stopped && turns.next().await.is_err());
    }
    site.has_waiters(Wanted::Source(site.source), 0).await?;
    site.cluster.finish().await
}

#[tokio::test]
async fn stop_frees_the_name_of_a_lease_whose_answer_is_on_its_way() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let (masters, id) = (site.direct.masters(), site.direct.masters().find_id("a").await?);
    let has_lease = async |wanted: bool| {
        let is_so = async || (masters.get(id).await.ok()??.lease.is_some() == wanted).then_some(());
        wait_for("the lease of the name", HANG, is_so).await
    };
    site.proxy.down(Flow::Delay(millis(250)));
    let (master, _turns) = spawn(standby(&site, "a"));
    has_lease(true).await?;
    timeout(HANG, master.stop()).await?;
    has_lease(false).await?;
    site.cluster.finish().await
}

#[tokio::test]
async fn work_can_stop_its_own_master() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let own = Arc::new(OnceLock::<StandbyHandle>::new());
    let given = own.clone();
    let master = standby(&site, "a").spawn(move |_| {
        let own = given.get().unwrap().clone();
        async move {
            own.stop().await;
            anyhow::Ok(())
        }
    });
    reaches(own.get_or_init(|| master), StandbyStatus::Stopped).await?;
    site.cluster.finish().await
}

#[tokio::test]
async fn refusal_and_panic_before_the_first_poll_cause_pauses() -> anyhow::Result<()> {
    const REFUSED: &str = "master refused cannot stand by, and pauses for 2 s";
    ensure!(logged(REFUSED) == 0);
    let site = Site::start().await?;
    let (refused, _turns) = spawn(standby(&site, "refused").ttl(Duration::MAX));
    let early =
        standby(&site, "early").spawn(|_| -> Ready<anyhow::Result<()>> { panic!("at once") });
    has_error(&early, "the work panicked: at once").await?;
    has_error(&refused, "ttl").await?;
    is_logged(REFUSED).await?;
    timeout(HANG, async { tokio::join!(refused.stop(), early.stop()) }).await?;
    site.cluster.finish().await
}

#[tokio::test]
async fn master_without_a_handle_goes_on() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let (master, mut turns) = spawn(standby(&site, "a"));
    drop(master);
    drop(turns.next().await?);
    site.client.close().await?;
    let (turn, _ending) = turns.next().await?;
    ensure!(!turn.is_stopping());
    site.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn end_of_the_runtime_is_reported_and_releases() -> anyhow::Result<()> {
    const ENDED: &str = "master orphan ends without a stop: its runtime has shut down";
    ensure!(logged(ENDED) == 0);
    let site = Site::start().await?;
    let standby = site.cluster.client().standby("source", "orphan").ttl(LONG_TTL);
    let master = tokio::task::spawn_blocking(|| {
        tokio::runtime::Runtime::new()?.block_on(async {
            let master = standby.spawn(|_| pending::<anyhow::Result<()>>());
            reaches(&master, StandbyStatus::Owner).await.map(|()| master)
        })
    });
    let master = master.await??;
    ensure!(master.status() == StandbyStatus::Stopped && logged(ENDED) == 1);
    has_error(&master, "its runtime has shut down").await?;
    timeout(HANG, master.stop()).await?;
    site.is_free(Wanted::Source(site.source)).await?;
    site.cluster.finish().await
}
