//! A `Standby` works only as the owner, releases after its work has ended, and stands by again.
// guarantee: work-stops-first

use std::future::pending;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use holdfast_client::{
    Client, ClientConfig, Error, ExclusiveError, ExclusiveOptions, JsonError, Move, MoveStage,
    Standby, Turn,
};
use holdfast_cluster_tests::{
    Cluster, HANG, LONG_TTL, Options, holder, http, is_timed, lasting, lease, millis, wait_for,
};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::site::{Site, during};
use crate::quick::trust;
use crate::support::wanted::Wanted;

/// A standby in a task, whose work does nothing until the test ends it.
struct Master {
    run: JoinHandle<anyhow::Result<Option<u32>>>,
    turns: mpsc::UnboundedReceiver<(Turn, Ending)>,
    /// Taking it shuts the master down.
    alive: Option<oneshot::Sender<()>>,
}

/// Gives the work its result, and closes when the work is cancelled. Dropping it makes the work panic.
type Ending = oneshot::Sender<anyhow::Result<u32>>;

impl Master {
    fn start(standby: Standby) -> Master {
        let ((began, turns), (alive, shutdown)) = (mpsc::unbounded_channel(), oneshot::channel());
        let run = tokio::spawn(standby.run(shutdown, move |turn| {
            let (ending, result) = oneshot::channel();
            began.send((turn, ending)).unwrap();
            async { result.await.unwrap() }
        }));
        Master { run, turns, alive: Some(alive) }
    }

    fn at(site: &Site, name: &str) -> Master {
        Master::start(site.client.standby("source", name).ttl(LONG_TTL))
    }

    async fn turn(&mut self) -> anyhow::Result<(Turn, Ending)> {
        timeout(HANG, self.turns.recv()).await?.context("the master has ended")
    }

    async fn result(self) -> anyhow::Result<Option<u32>> {
        timeout(HANG, self.run).await??
    }

    async fn refusal(self) -> anyhow::Result<String> {
        let error: Error = self.result().await.err().context("no error")?.downcast()?;
        Ok(error.reason().context("no refusal")?.to_owned())
    }
}

/// How often the standbys of this process have logged `text` since the first call.
pub(super) fn logged(text: &str) -> usize {
    struct Lines(Arc<Mutex<Vec<u8>>>);
    impl std::io::Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }
        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    static LOG: LazyLock<Arc<Mutex<Vec<u8>>>> = LazyLock::new(|| {
        let log = tracing_subscriber::fmt().with_env_filter("holdfast_client::lease::standby");
        log.with_writer(|| Lines(LOG.clone())).init();
        Arc::default()
    });
    String::from_utf8_lossy(&LOG.lock().unwrap()).matches(text).count()
}

pub(super) async fn is_logged(text: &str) -> anyhow::Result<()> {
    wait_for(text, HANG, async || (logged(text) > 0).then_some(())).await
}

pub(super) async fn move_to_rival(site: &Site, wait: Duration) -> anyhow::Result<Move> {
    let (sources, rival) = (site.direct.change_sources(), site.rival.lease().id);
    sources.await_claim(rival, site.source).await?;
    sources.begin_move(site.source, rival, wait).await?.context("the rival does not wait")
}

#[tokio::test]
async fn failed_work_is_a_failover_and_finished_work_a_handover() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let start = |name| Master::start(cluster.client().standby("source", name).ttl(LONG_TTL));
    for (name, result) in [("a", Err(anyhow!("broken"))), ("b", Ok(0)), ("c", Ok(0))] {
        let mut master = start(name);
        master.turn().await?.1.send(result).unwrap();
        ensure!(master.result().await.is_ok() == (name != "a"));
    }
    let page = http::get(&cluster.endpoint(0), "/").await?.body;
    let page = page.replace("<b><bdi>", "").replace("</bdi></b>", "");
    let events = ["Failover: source went from a to b", "Handover: source went from b to c"];
    ensure!(events.iter().all(|event| page.contains(event)), "{page}");
    Ok(())
}

// guarantee: fenced-writes
#[tokio::test]
async fn work_writes_under_its_claim_through_any_client() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let (other, (done, mut sums)) = (&site.direct, mpsc::unbounded_channel());
    let id = other.state().get_object_id("o", "cli").await?;
    let work = async |turn: Turn| -> anyhow::Result<()> {
        other.state().add(id, "n", 1).await?;
        // The master does not learn of its loss.
        site.proxy.stall();
        other.change_sources().release(site.source, turn.fence().token).await?;
        let refused = other.state().add(id, "n", 10).await.err().context("it passed")?;
        ensure!(refused.to_string().contains("outlived its turn at source"), "{refused}");
        done.send(other.unfenced().state().add(id, "n", 1).await?)?;
        site.proxy.pass();
        Ok(())
    };
    let standby = site.client.standby("source", "a").ttl(LONG_TTL);
    let shutdown = async { assert_eq!(sums.recv().await, Some(2)) };
    timeout(HANG, standby.run(shutdown, &work)).await??;
    ensure!(other.state().add(id, "n", 1).await? == 3);
    Ok(())
}

#[tokio::test]
async fn move_waits_for_the_work_and_the_master_stands_by_again() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let mut master = Master::at(&site, "a");
    let (turn, ending) = master.turn().await?;
    let object = turn.state().object("source", "Poller");
    ensure!(!turn.wait_stopping(millis(1)).await);
    move_to_rival(&site, LONG_TTL).await?;
    ensure!(timeout(HANG, turn.wait_stopping(Duration::MAX)).await?);
    site.stays_held(Wanted::Source(site.source), turn.fence().token).await?;
    object.set("last", &1).await?;

    ending.send(Err(anyhow!("only logged"))).unwrap();
    timeout(HANG, site.rival.hold_claim(site.source)).await??.release().await?;
    let (next, _ending) = master.turn().await?;
    let late = object.set("last", &2).await;
    ensure!(matches!(late, Err(JsonError::Call(error)) if error.reason() == Some("STALE_FENCE")));
    ensure!(turn.is_stopping() && !next.is_stopping());
    site.cluster.finish().await
}

#[tokio::test]
async fn work_that_ignores_a_move_is_cancelled_before_the_release() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let mut master = Master::at(&site, "a");
    let (_turn, ending) = master.turn().await?;
    let moving = move_to_rival(&site, millis(500)).await?;
    let _claim = timeout(HANG, site.rival.hold_claim(site.source)).await??;
    ensure!(ending.is_closed());
    ensure!(matches!(moving.stage().await?, MoveStage::Done { has_killed: true, .. }));
    site.cluster.finish().await
}

#[tokio::test]
async fn work_is_cancelled_when_its_claim_or_its_lease_is_taken() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let mut master = Master::at(&site, "a");
    for line in ["changesource release source --force", "master expire a"] {
        let (_turn, mut ending) = master.turn().await?;
        site.cluster.ok(line)?;
        timeout(HANG, ending.closed()).await?;
    }
    let _turn = master.turn().await?;
    site.cluster.finish().await
}

#[tokio::test]
async fn owner_that_is_cut_off_stops_before_the_next_starts() -> anyhow::Result<()> {
    let short = lasting(millis(1_000));
    let cut_off = async |ttl, grace| {
        let site = Site::start().await?;
        let mut master = Master::start(site.client.standby("source", "a").ttl(ttl).grace(grace));
        let (turn, ending) = master.turn().await?;
        site.outlast_clean_up().await?;
        site.proxy.cut().await?;
        ensure!(turn.wait_stopping(HANG).await);
        ensure!(!ending.is_closed() || !is_timed(), "the work had no time to stop");
        let claim = timeout(HANG, site.rival.hold_claim(site.source)).await??;
        ensure!(ending.is_closed() && turn.is_stopping());
        site.proxy.heal().await?;
        claim.release().await?;
        master.turn().await?.1.send(Ok(0)).ok();
        site.cluster.finish().await
    };
    tokio::try_join!(cut_off(short, Duration::ZERO), cut_off(short * 5, short)).map(drop)
}

#[tokio::test]
async fn shutdown_leaves_the_queue_and_waits_for_the_work() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let (mut owner, source) = (Master::at(&site, "a"), Wanted::Source(site.source));
    let (turn, ending) = owner.turn().await?;
    let mut waiter = Master::at(&site, "b");
    site.has_waiters(source, 1).await?;
    waiter.alive.take();
    ensure!(waiter.result().await?.is_none());
    site.has_waiters(source, 0).await?;

    owner.alive.take();
    ensure!(turn.wait_stopping(HANG).await);
    site.stays_held(source, turn.fence().token).await?;
    ending.send(Ok(7)).unwrap();
    ensure!(owner.result().await? == Some(7));
    site.is_free(source).await?;
    site.cluster.finish().await
}

// Each round needs the name and the change source that the last one has freed.
#[tokio::test]
async fn result_error_panic_and_cancellation_release_and_propagate() -> anyhow::Result<()> {
    const LINES: [&str; 3] = [
        "master ending ends, because its work has returned",
        "master ending has failed in its work, and ends: broken",
        "master ending has failed in its work, and ends: the work panicked: called `Result::unwrap",
    ];
    ensure!(LINES.map(logged) == [0; 3]);
    let site = Site::start().await?;
    for end in ["Ok(Some(7))", "broken", "panicked", "cancelled"] {
        let mut master = Master::at(&site, "ending");
        let (turn, ending) = master.turn().await?;
        match end {
            "broken" => ending.send(Err(anyhow!(end))).unwrap(),
            "panicked" => drop(ending),
            "cancelled" => master.run.abort(),
            _ => ending.send(Ok(7)).unwrap(),
        }
        let result = format!("{:?}", master.result().await);
        ensure!(result.contains(end) && turn.is_stopping(), "{result}");
    }
    ensure!(LINES.map(logged) == [1; 3], "the log must tell of a task that nobody awaits");
    let source = Wanted::Source(site.source);
    let _claim = timeout(HANG, site.rival.hold_claim(site.source)).await??;
    let waiter = site.client.standby("source", "a").ttl(LONG_TTL);
    during(waiter.run(pending::<()>(), async |_| anyhow::Ok(())), site.has_waiters(source, 1))
        .await?;
    site.has_waiters(source, 0).await?;
    site.cluster.finish().await
}

#[tokio::test]
async fn shutdown_ends_work_that_follows_values_after_a_second() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let object = site.direct.state().get_object_id("jobs", "Queue").await?;
    site.direct.state().set(object, "first", "1").await?;
    let (seen, mut batches) = mpsc::unbounded_channel();
    let work = async |turn: Turn| -> anyhow::Result<()> {
        let mut follower = turn.state().follow(object, None);
        loop {
            seen.send(follower.next().await.context("follow the jobs")?)?;
        }
    };
    let mut asked_at = None;
    let shutdown = async {
        batches.recv().await;
        asked_at = Some(Instant::now());
    };
    let run = site.client.standby("source", "a").ttl(LONG_TTL).run(shutdown, work);
    ensure!(timeout(HANG, run).await??.is_none());
    let waited = asked_at.context("no batch")?.elapsed();
    ensure!(waited > millis(900), "work with a timeout had no time to see the stop");
    site.cluster.finish().await
}

#[tokio::test]
async fn error_that_only_reads_like_the_end_of_a_wait_is_returned() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let (began, mut has_begun) = mpsc::unbounded_channel();
    let work = async |turn: Turn| -> anyhow::Result<()> {
        began.send(())?;
        turn.wait_stopping(HANG).await;
        anyhow::bail!("the report is lost, because the master's turn is over")
    };
    let run = site.client.standby("source", "a").ttl(LONG_TTL).run(has_begun.recv(), work);
    let ended = timeout(HANG, run).await?;
    ensure!(ended.is_err_and(|error| error.to_string().starts_with("the report is lost")));
    site.cluster.finish().await
}

#[tokio::test]
async fn waits_of_other_tasks_end_with_the_turn() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let mut master = Master::at(&site, "a");
    let (turn, ending) = master.turn().await?;
    let (state, direct) = (turn.state(), site.direct.state());
    let object = state.get_object_id("jobs", "Queue").await?;
    direct.set(object, "first", "1").await?;
    let mut follower = state.follow(object, None);
    timeout(HANG, follower.next()).await??;
    let options = ExclusiveOptions { ttl: HANG, wait: LONG_TTL };
    let (began, has_begun) = oneshot::channel();
    let creator = direct.create_exclusive(object, "slow", options, |_| {
        began.send(()).unwrap();
        pending::<anyhow::Result<Vec<u8>>>()
    });
    during(creator, async {
        timeout(HANG, has_begun).await??;
        let waiter = state.create_exclusive(object, "slow", options, async |_| anyhow::Ok("2"));
        let mut waiter = std::pin::pin!(waiter);
        during(&mut waiter, move_to_rival(&site, LONG_TTL)).await?;
        ensure!(turn.wait_stopping(HANG).await);
        ending.send(Ok(0)).unwrap();
        let Err(ExclusiveError::Call(error)) = timeout(HANG, waiter).await? else {
            anyhow::bail!("the wait has not failed")
        };
        ensure!(error.reason() == Some("STALE_FENCE"), "{error}");
        Ok(())
    })
    .await?;
    direct.set(object, "second", "2").await?;
    let late = timeout(HANG, follower.next()).await?;
    ensure!(late.as_ref().is_err_and(|it| it.reason() == Some("STALE_FENCE")), "{late:?}");
    site.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn work_that_blocks_is_logged_and_keeps_the_claim() -> anyhow::Result<()> {
    const OVERDUE: &str = "master blocked has not stopped its work";
    ensure!(logged(OVERDUE) == 0);
    let site = Site::start().await?;
    let ((began, mut turns), (unblock, blocked)) = (mpsc::channel(1), std::sync::mpsc::channel());
    let standby = site.client.standby("source", "blocked").ttl(LONG_TTL);
    let run = standby.run(pending::<()>(), move |turn| {
        began.try_send(turn).unwrap();
        std::future::ready(tokio::task::block_in_place(|| blocked.recv().context("no test")))
    });
    tokio::spawn(run);
    let turn = timeout(HANG, turns.recv()).await?.context("no turn")?;
    move_to_rival(&site, millis(100)).await?;
    is_logged(OVERDUE).await?;
    site.stays_held(Wanted::Source(site.source), turn.fence().token).await?;
    unblock.send(())?;
    timeout(HANG, site.rival.await_claim(site.source)).await??;
    ensure!(logged(OVERDUE) == 1);
    site.cluster.finish().await
}

#[tokio::test]
async fn start_outwaits_an_outage_and_a_dead_lease_of_its_name() -> anyhow::Result<()> {
    const OUTAGE: &str = "master early waits for the cluster";
    ensure!(logged(OUTAGE) == 0);
    let site = Site::start().await?;
    let dead = lease(&site.direct, "early", LONG_TTL).await?;
    site.proxy.cut().await?;
    let hasty = site.client.with_timeout(millis(1_000));
    let mut master = Master::start(hasty.standby("source", "early"));
    is_logged(OUTAGE).await?;
    // This call outlasts the master's next attempt.
    ensure!(hasty.with_timeout(millis(1_300)).masters().list().await.is_err());
    ensure!(logged(OUTAGE) == 1);
    site.proxy.heal().await?;
    is_logged("master early waits for the end of an earlier lease").await?;
    site.direct.masters().close_lease(dead.id).await?;
    let _turn = master.turn().await?;
    site.cluster.finish().await
}

#[tokio::test]
async fn name_in_use_and_bad_settings_are_errors() -> anyhow::Result<()> {
    const REFUSED: &str = "master a cannot stand by, and ends: master a already runs";
    ensure!(logged(REFUSED) == 0);
    let cluster = Cluster::start(1, Options::default()).await?;
    let client = cluster.client();
    let other = holder(&client, "a", millis(6_000)).await?;
    for (standby, reason) in [
        (client.standby("source", "a"), "LEASE_HELD"),
        (client.standby("source", ""), "NAME_EMPTY"),
        (client.standby("source", "b").ttl(Duration::ZERO), "BAD_TTL"),
        (client.standby("source", "b").grace(Duration::MAX), "OUT_OF_BOUNDS"),
    ] {
        assert_eq!(Master::start(standby).refusal().await?, reason);
    }
    ensure!(logged(REFUSED) == 1);
    let nowhere = Client::connect(ClientConfig::new(["no port"])).standby("source", "b");
    ensure!(format!("{:?}", Master::start(nowhere).result().await).contains("host:port"));
    other.close().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_credential_is_an_error() -> anyhow::Result<()> {
    let cluster = Cluster::start_secured(1).await?;
    let credential = trust::add(&cluster, "gone", &[])?;
    cluster.ok("clients remove gone")?;
    let client = Client::connect_with(ClientConfig::new(cluster.endpoints()), Some(credential));
    assert_eq!(Master::start(client.standby("source", "a")).refusal().await?, "UNAUTHENTICATED");
    let foreign = Cluster::start_secured(1).await?;
    let client = Client::connect_with(ClientConfig::new(cluster.endpoints()), foreign.credential());
    assert_eq!(Master::start(client.standby("source", "a")).refusal().await?, "UNTRUSTED");
    foreign.finish().await?;
    cluster.finish().await
}
