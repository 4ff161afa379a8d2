//! For each way in which a Rust program can run code: the write of a frozen owner is refused after its successor's, and
//! the program can write once it has the grant again or has left it.
//!
//! `transcripts/node/inherited.txt` has the grants of the environment.
// guarantee: fenced-writes, fenced-locks

use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::{
    AnyFence, Client, HeldClaim, HeldLock, LeaseHolder, LockOptions, State, Turn,
};
use holdfast_cluster_tests::{HANG, LONG_TTL, holder, lasting, millis, wait_for};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::{block_in_place, spawn_blocking};
use tokio::time::timeout;

use super::site::Site;

#[derive(Debug, Clone, Copy)]
enum Way {
    Directly,
    SpawnedTask,
    Thread,
    OtherNamespace,
    OtherClient,
    /// With `with_fence`, or with the turn's state.
    FencedView,
    Unfenced,
}

const WRITTEN: Option<&str> = None;
const EXPLICIT: Option<&str> = Some("no longer holds");
const GUARD: Option<&str> = Some("are refused until it drops the guard of");
const TURN: Option<&str> = Some("are refused until the work of its turn at source has ended");
const OUTLIVED: Option<&str> = Some("this code has outlived its turn at source");

/// A way, with the refusal of a frozen owner's write beside a guard, and in the work of a turn.
type Row = (Way, Option<&'static str>, Option<&'static str>);

const WAYS: [Row; 7] = [
    (Way::Directly, GUARD, OUTLIVED),
    (Way::SpawnedTask, GUARD, TURN),
    (Way::Thread, GUARD, TURN),
    (Way::OtherNamespace, GUARD, OUTLIVED),
    (Way::OtherClient, WRITTEN, OUTLIVED),
    (Way::FencedView, EXPLICIT, OUTLIVED),
    (Way::Unfenced, WRITTEN, WRITTEN),
];

enum Guard {
    Lock(HeldLock),
    Claim { claim: HeldClaim, _lease: LeaseHolder },
}

#[tokio::test(flavor = "multi_thread")]
async fn beside_a_guard() -> anyhow::Result<()> {
    let site = Site::start().await?;
    for is_lock in [true, false] {
        let take =
            async |name, client: &Client, ttl| Guard::take(&site, is_lock, name, client, ttl).await;
        let old = take("old", &site.client, short_ttl()).await?;
        let successor = freeze(&site, take("successor", &site.direct, LONG_TTL)).await?;
        judge(&site, &old.view(&site), |(_, refusal, _)| refusal).await?;

        drop(successor);
        let again = take("again", &site.client, LONG_TTL).await?;
        judge(&site, &again.view(&site), |_| WRITTEN).await?;
        drop(again);
        judge(&site, &site.client.state(), |_| WRITTEN).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn in_a_turn() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let (first, (ended, mut turns)) = (Mutex::new(None), mpsc::unbounded_channel());
    let work = async |turn: Turn| -> anyhow::Result<()> {
        if first.lock().unwrap().is_some() {
            ended.send(judge(&site, &turn.state(), |_| WRITTEN).await).unwrap();
            turn.wait_stopping(Duration::MAX).await;
            return Ok(());
        }
        // Only work that blocks outlasts its claim, because the standby cancels any other.
        let frozen = async {
            let successor =
                freeze(&site, async { Ok(site.rival.hold_claim(site.source).await?) }).await?;
            *first.lock().unwrap() = Some((turn.clone(), Some(successor)));
            judge(&site, &turn.state(), |(.., refusal)| refusal).await
        };
        ended.send(block_in_place(|| Handle::current().block_on(frozen))).unwrap();
        Ok(())
    };
    let mut story = None;
    let tell = async {
        turns.recv().await.context("no turn")??;
        let stands_by =
            async || write(&site, &site.client.state(), Way::Directly, "free").await.ok();
        wait_for("the turn is left", HANG, stands_by).await?;
        judge(&site, &site.client.state(), |_| WRITTEN).await?;
        let old = first
            .lock()
            .unwrap()
            .as_mut()
            .map(|(turn, successor)| (turn.state(), successor.take()));
        let (old, successor) = old.context("no first turn")?;
        drop(successor);
        turns.recv().await.context("no second turn")??;
        is_refused(write(&site, &old, Way::FencedView, "late").await, OUTLIVED)
    };
    let standby = site.client.standby("source", "a").ttl(short_ttl());
    timeout(HANG, standby.run(async { story = Some(tell.await) }, &work)).await??;
    story.context("the standby has ended early")?
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guard_counts_from_a_known_loss_until_it_is_given_up() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let (state, sources) = (site.client.state(), site.client.change_sources());
    let next_write =
        async |refusal| is_refused(write(&site, &state, Way::Directly, "x").await, refusal);

    let claim = site.lease.hold_claim(site.source).await?;
    next_write(WRITTEN).await?;
    site.direct.change_sources().release(site.source, claim.fence().token).await?;
    ensure!(write(&site, &state.with_fence(claim.fence()), Way::FencedView, "x").await.is_err());
    next_write(GUARD).await?;
    drop(claim);
    next_write(WRITTEN).await?;

    let claim = site.lease.hold_claim(site.source).await?;
    sources.release(site.source, claim.fence().token).await?;
    next_write(WRITTEN).await?;

    let lease = holder(&site.client, "closed", LONG_TTL).await?;
    let _claim = lease.hold_claim(sources.find_id("other").await?).await?;
    lease.close().await?;
    next_write(WRITTEN).await?;

    let held = site
        .client
        .locks()
        .hold("lock", &LockOptions { ttl: short_ttl(), ..Default::default() })
        .await?;
    site.direct.locks().release("lock", held.grant().token).await?;
    timeout(HANG, held.lost()).await?;
    next_write(GUARD).await?;
    ensure!(held.release().await.is_err());
    next_write(WRITTEN).await
}

fn short_ttl() -> Duration {
    lasting(millis(1000))
}

/// Cuts the owner off until `successor` has its grant, and has written in each way.
async fn freeze<T>(
    site: &Site,
    successor: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    site.proxy.stall();
    let successor = timeout(HANG, successor).await??;
    for (way, ..) in WAYS {
        set(plain(site, way), way, "successor").await?;
    }
    site.proxy.pass();
    Ok(successor)
}

/// Writes in each way, and checks the refusal and what is stored.
async fn judge(
    site: &Site,
    view: &State,
    expected: fn(Row) -> Option<&'static str>,
) -> anyhow::Result<()> {
    for row @ (way, ..) in WAYS {
        is_refused(write(site, view, way, "owner").await, expected(row))
            .with_context(|| format!("{way:?}"))?;
        let stored: Option<String> =
            plain(site, way).object("o", "cli").get(&format!("{way:?}")).await?;
        let last_writer = if expected(row) == WRITTEN { "owner" } else { "successor" };
        ensure!(stored.as_deref() == Some(last_writer), "{way:?}: {stored:?}");
    }
    Ok(())
}

fn is_refused(written: anyhow::Result<()>, refusal: Option<&str>) -> anyhow::Result<()> {
    let Some(refusal) = refusal else { return written };
    let said = written.err().context("it was written")?.to_string();
    let is_explicit = Some(refusal) == EXPLICIT;
    ensure!(said.contains(refusal) && (is_explicit || said.contains("unfenced()")), "{said}");
    Ok(())
}

async fn write(site: &Site, view: &State, way: Way, value: &'static str) -> anyhow::Result<()> {
    let own = site.client.state();
    match way {
        Way::Directly => set(own, way, value).await,
        Way::SpawnedTask => tokio::spawn(set(own, way, value)).await?,
        Way::Thread => {
            spawn_blocking(move || Handle::current().block_on(set(own, way, value))).await?
        }
        Way::OtherNamespace => set(site.client.with_namespace("jobs").state(), way, value).await,
        Way::OtherClient => set(site.cluster.client().state(), way, value).await,
        Way::FencedView => tokio::spawn(set(view.clone(), way, value)).await?,
        Way::Unfenced => set(site.client.unfenced().state(), way, value).await,
    }
}

/// The namespace to which a way writes, without any fence.
fn plain(site: &Site, way: Way) -> State {
    let namespace = if matches!(way, Way::OtherNamespace) { "jobs" } else { "" };
    site.direct.unfenced().with_namespace(namespace).state()
}

async fn set(state: State, way: Way, value: &str) -> anyhow::Result<()> {
    state.object("o", "cli").set(&format!("{way:?}"), &value).await?;
    Ok(())
}

impl Guard {
    async fn take(
        site: &Site,
        is_lock: bool,
        master: &str,
        client: &Client,
        ttl: Duration,
    ) -> anyhow::Result<Guard> {
        if is_lock {
            return Ok(Guard::Lock(
                client.locks().hold("lock", &LockOptions { ttl, ..Default::default() }).await?,
            ));
        }
        let lease = holder(client, master, ttl).await?;
        Ok(Guard::Claim { claim: lease.hold_claim(site.source).await?, _lease: lease })
    }

    fn view(&self, site: &Site) -> State {
        let fence: AnyFence = match self {
            Guard::Lock(held) => held.fence().into(),
            Guard::Claim { claim, .. } => claim.fence().into(),
        };
        site.client.state().with_fence(fence)
    }
}
