//! What a `Standby` costs: the pause between two turns, and processor time at its start and while it is idle.

use std::future::pending;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::{Client, StandbyHandle, Turn};
use holdfast_cluster_tests::{
    Cluster, HANG, LONG_TTL, Percentiles, bound, holder, millis, report, scale, timed,
};
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it measures time, so scripts/dev/full-size runs it"]
async fn next_turn_starts_within_100_ms() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let (note, mut moments) = mpsc::unbounded_channel();
    for name in ["a", "b"] {
        let note = note.clone();
        tokio::spawn(cluster.client().standby("source", name).run(pending::<()>(), move |turn| {
            let note = note.clone();
            async move {
                note.send((name, Instant::now()))?;
                turn.wait_stopping(Duration::MAX).await;
                anyhow::Ok(note.send((name, Instant::now()))?)
            }
        }));
    }
    let mut next = async || timeout(HANG, moments.recv()).await?.context("no master");
    let (mut owner, mut pauses) = (next().await?.0, Vec::new());
    for _ in 0..scale(100, 20) {
        await_waiter(&cluster, "source").await?;
        owner = if owner == "a" { "b" } else { "a" };
        cluster.ok(&format!("changesource move source {owner}"))?;
        let ((_, ended), (name, began)) = (next().await?, next().await?);
        ensure!(name == owner, "the turns overlap");
        pauses.push(began - ended);
    }
    let pauses = Percentiles::of(pauses);
    report("Rust standby: end of a turn to the next", &pauses);
    ensure!(pauses.worst() < bound(millis(100)), "{pauses}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it measures time, so scripts/dev/full-size runs it"]
async fn idle_standby_costs_no_more_than_hold_claim() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let standby = |client: Client, source: String, name: String| async move {
        let work = async |turn: Turn| anyhow::Ok(turn.wait_stopping(Duration::MAX).await);
        client.standby(&source, &name).run(pending::<()>(), work).await.map(drop)
    };
    let held = |client: Client, source: String, name: String| async move {
        let lease = holder(&client, &name, Duration::from_secs(10)).await?;
        lease.hold_claim(client.change_sources().find_id(&source).await?).await?.lost().await;
        Ok(())
    };
    // Both at once, so that they share the noise.
    let (standby, held) = std::thread::scope(|scope| {
        let standby = scope.spawn(|| idle_time(&cluster, "standby", standby));
        let held = scope.spawn(|| idle_time(&cluster, "held", held));
        anyhow::Ok((standby.join().unwrap()?, held.join().unwrap()?))
    })?;
    let figure = format!("standby {standby:.0?}, hold_claim {held:.0?}");
    report("idle Rust master: processor time a second", &figure);
    ensure!(standby < held.mul_f64(1.25), "{figure}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it measures time, so scripts/dev/full-size runs it"]
async fn start_among_500_masters_costs_at_most_twice_that_among_50() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let (mut few, mut many) = (Vec::new(), Vec::new());
    for round in 0..3 {
        for (count, costs) in [(50, &mut few), (500, &mut many)] {
            let client = cluster.client().with_namespace(&format!("{count}-{round}"));
            costs.push(tokio::task::spawn_blocking(move || start_time(&client, count)).await??);
        }
    }
    let [few, many] = [few, many].map(|costs| Percentiles::of(costs).median());
    let ratio = many.div_duration_f64(few);
    let figure = format!("{few:.2?} among 50, {many:.2?} among 500, ratio {ratio:.2}");
    report("start of a Rust master: processor time", &figure);
    ensure!(ratio <= 2.0, "{figure}");
    cluster.finish().await
}

/// Starts masters of as many change sources on this thread. Returns the processor time for each, until all work.
#[tokio::main(flavor = "current_thread")]
async fn start_time(client: &Client, count: u32) -> anyhow::Result<Duration> {
    let ((began, mut turns), before) = (mpsc::unbounded_channel(), thread_time()?);
    let masters = Vec::from_iter((0..count).map(|nth| {
        let (name, began) = (nth.to_string(), began.clone());
        // Only an optimised client can renew so many short leases on one thread.
        let ttl = timed(Duration::from_secs(10), LONG_TTL);
        client.standby(&name, &name).ttl(ttl).spawn(move |turn| {
            let sent = began.send(turn.clone());
            async move {
                turn.wait_stopping(Duration::MAX).await;
                sent
            }
        })
    }));
    let mut first_turns = Vec::new();
    for _ in 0..count {
        first_turns.push(timeout(HANG, turns.recv()).await?.context("no master")?);
    }
    let used = thread_time()? - before;
    ensure!(!first_turns.iter().any(Turn::is_stopping), "a master has lost its lease");
    futures::future::join_all(masters.iter().map(StandbyHandle::stop)).await;
    Ok(used / count)
}

/// Runs pairs of an owner and a waiter on this thread. Returns the processor time of one master in a second.
#[tokio::main(flavor = "current_thread")]
async fn idle_time<F: Future<Output = anyhow::Result<()>> + Send + 'static>(
    cluster: &Cluster,
    kind: &str,
    master: impl Fn(Client, String, String) -> F,
) -> anyhow::Result<Duration> {
    const PAIRS: u32 = 10;
    let (seconds, mut masters) = (scale(60, 20), tokio::task::JoinSet::new());
    for source in (0..PAIRS).map(|nth| format!("{kind}-{nth}")) {
        for name in ["a", "b"] {
            masters.spawn(master(cluster.client(), source.clone(), format!("{source}-{name}")));
        }
        await_waiter(cluster, &source).await?;
    }
    let before = thread_time()?;
    sleep(Duration::from_secs(seconds.into())).await;
    ensure!(masters.try_join_next().is_none(), "a master has ended");
    Ok((thread_time()? - before) / (2 * PAIRS * seconds))
}

fn thread_time() -> anyhow::Result<Duration> {
    Ok(clock_gettime(ClockId::ThreadCPUTime).try_into()?)
}

async fn await_waiter(cluster: &Cluster, source: &str) -> anyhow::Result<()> {
    let sources = cluster.client().change_sources();
    let source = sources.find_id(source).await?;
    cluster
        .wait("a master waits", async || sources.waiting(source).await.ok()??.pop().map(drop))
        .await
}
