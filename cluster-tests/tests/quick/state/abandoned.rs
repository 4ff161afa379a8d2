//! A write that its caller gave up is not applied after a later write was answered.
// guarantee: no-late-write

use std::pin::pin;

use anyhow::{Context as _, bail, ensure};
use futures::FutureExt as _;
use holdfast_client::{Client, Error, ExclusiveOptions, Written};
use holdfast_cluster_tests::{
    Cluster, HANG, LONG_TTL, Options, Proxy, holder, lasting, lease, millis, wait_for,
};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::support::wanted::Wanted;

#[tokio::test]
async fn abandoned_set_does_not_follow_a_later_one() -> anyhow::Result<()> {
    let paths = TwoPaths::start().await?;
    let (state, object) = (paths.client.state(), paths.object);
    let older = paths.abandon(state.set(object, "key", "old")).await?;
    paths.overtake(older, state.set(object, "key", "new")).await?;
    let value = state.get(object, "key").await?.context("no value")?.bytes;
    ensure!(value == b"new", "the value is {}", String::from_utf8_lossy(&value));
    paths.cluster.finish().await
}

#[tokio::test]
async fn abandoned_release_does_not_free_a_later_claim() -> anyhow::Result<()> {
    let paths = TwoPaths::start().await?;
    let lease = holder(&paths.client, "master", LONG_TTL).await?;
    let wanted = Wanted::Source(paths.client.change_sources().find_id("source").await?);
    let token = wanted.wait(&lease).await?;
    let older = paths.abandon(wanted.release(&paths.client, token)).await?;
    let token = paths.overtake(older, wanted.wait(&lease)).await?;
    ensure!(wanted.token(&paths.client).await? == Some(token), "the claim was released");
    paths.cluster.finish().await
}

#[tokio::test]
async fn renewals_do_not_wait_for_older_writes() -> anyhow::Result<()> {
    let paths = TwoPaths::start().await?;
    let (state, object) = (paths.client.state(), paths.object);
    let lease = lease(&paths.client, "master", LONG_TTL).await?;
    let options = ExclusiveOptions { ttl: lasting(millis(2000)), ..ExclusiveOptions::default() };
    let create = async |creator: holdfast_client::Creator| {
        let older = paths.abandon(state.set(object, "key", "old")).await?;
        // More writes wait than a session has sequence numbers for.
        let mut later: Vec<_> = (0..300).map(|_| state.add(object, "sum", 1).boxed()).collect();
        for write in &mut later {
            ensure!(write.now_or_never().is_none());
            tokio::task::yield_now().await;
        }
        timeout(HANG, paths.client.masters().keep_alive(lease.id)).await??;
        ensure!(timeout(options.ttl, creator.lost()).await.is_err(), "the right was not renewed");
        ensure!(!older.is_finished(), "nothing was in the way");
        paths.stalled.pass();
        older.await??;
        anyhow::Ok("1")
    };
    let created = state.create_exclusive(object, "made", options, create).await;
    ensure!(created.as_ref().is_ok_and(|created| created.created), "{created:?}");
    paths.cluster.finish().await
}

/// The body of a loop over a stream of writes runs while nothing polls those writes.
#[tokio::test]
async fn write_that_nobody_polls_holds_up_no_other() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let state = cluster.client().state();
    let object = state.get_object_id("order", "Test").await?;
    let mut parked = pin!(state.set(object, "parked", "1"));
    ensure!((&mut parked).now_or_never().is_none());
    wait_for("it is applied", HANG, async || state.get(object, "parked").await.ok()?).await?;
    ensure!(state.set(object, "key", "old").now_or_never().is_none());
    timeout(HANG, state.set(object, "key", "new")).await??;
    ensure!(parked.await?.written);
    cluster.finish().await
}

type Older = JoinHandle<Result<Written, Error>>;

/// A client with two connections to one node, which is slow to give up on either.
struct TwoPaths {
    cluster: Cluster,
    stalled: Proxy,
    client: Client,
    object: i64,
}

impl TwoPaths {
    async fn start() -> anyhow::Result<TwoPaths> {
        let options = Options { hide_endpoints: true, ..Options::default() };
        let cluster = Cluster::start(1, options).await?;
        let stalled = Proxy::start(&cluster.endpoint(0)).await?;
        let client = cluster.client_with(|config| {
            config.endpoints.insert(0, stalled.address());
            (config.call_timeout, config.attempt_timeout) = (5 * HANG, 5 * HANG);
            (config.keepalive_interval, config.connect_timeout) = (5 * HANG, HANG);
        });
        let object = client.state().get_object_id("order", "Test").await?;
        Ok(TwoPaths { cluster, stalled, client, object })
    }

    /// Leaves an older write and then `write` in the stalled connection, and gives up `write`.
    async fn abandon(&self, write: impl Future) -> anyhow::Result<Older> {
        self.stalled.stall();
        let (state, object) = (self.client.state(), self.object);
        let older = tokio::spawn(async move { state.set(object, "older", [7; 1000]).await });
        let held = self.holds_more_than(1000).await?;
        tokio::select! {
            biased;
            _ = write => bail!("the write took the other connection"),
            held = self.holds_more_than(held) => held?,
        };
        // A call with a short time-out soon tries the other connection, and later calls follow it.
        let hasty = self.client.with_timeout(millis(400)).masters();
        wait_for("the other connection answers", HANG, async || hasty.list().await.ok()).await?;
        Ok(older)
    }

    /// Gives `later` time to get ahead, and then ends the stall.
    async fn overtake<T>(
        &self,
        older: Older,
        later: impl Future<Output = Result<T, Error>>,
    ) -> anyhow::Result<T> {
        let (answer, ()) = tokio::join!(later, async {
            tokio::time::sleep(millis(500)).await;
            self.stalled.pass();
        });
        older.await??;
        // The abandoned write came with the older one, so this write follows both.
        self.client.state().add(self.object, "marker", 1).await?;
        Ok(answer?)
    }

    async fn holds_more_than(&self, bytes: usize) -> anyhow::Result<usize> {
        let held = async || Some(self.stalled.held_up()).filter(|held| *held > bytes);
        wait_for("the proxy has the write", HANG, held).await
    }
}
