//! One node, a master behind a proxy, and its rival.

use std::fmt::Debug;
use std::time::Duration;

use anyhow::{bail, ensure};
use holdfast_client::{Client, Instance, LeaseHolder, Opened};
use holdfast_cluster_tests::{Cluster, HANG, LONG_TTL, Options, Proxy, holder, wait_for};

use crate::support::wanted::Wanted;

pub(super) struct Site {
    pub(super) cluster: Cluster,
    pub(super) proxy: Proxy,
    /// The client of `lease`, behind the proxy.
    pub(super) client: Client,
    pub(super) lease: LeaseHolder,
    /// The client of `rival`.
    pub(super) direct: Client,
    pub(super) rival: LeaseHolder,
    pub(super) source: i64,
}

impl Site {
    pub(super) async fn start() -> anyhow::Result<Site> {
        Site::start_with(LONG_TTL, HANG).await
    }

    /// The ttl and the time-out of calls apply to `lease`.
    pub(super) async fn start_with(ttl: Duration, timeout: Duration) -> anyhow::Result<Site> {
        let options = Options { hide_endpoints: true, ..Options::default() };
        let cluster = Cluster::start(1, options).await?;
        let proxy = Proxy::start(&cluster.endpoint(0)).await?;
        let client = cluster.client_behind(std::slice::from_ref(&proxy));
        let (hasty, instance) = (client.with_timeout(timeout), Instance::random());
        let open = async || LeaseHolder::open(&hasty, "master", &instance, ttl).await.ok();
        let Opened::Granted(lease) = wait_for("a lease", HANG, open).await? else {
            bail!("the name is taken")
        };
        let direct = cluster.client();
        let rival = holder(&direct, "rival", LONG_TTL).await?;
        let source = client.change_sources().find_id("source").await?;
        Ok(Site { cluster, proxy, client, lease, direct, rival, source })
    }

    pub(super) fn both(&self) -> [Wanted; 2] {
        [Wanted::Source(self.source), Wanted::Lock("lock")]
    }

    /// Makes twice as many calls as a clean-up needs, so that a wrong one would have done its harm.
    pub(super) async fn outlast_clean_up(&self) -> anyhow::Result<()> {
        let state = self.client.state();
        let object = state.get_object_id("time", "Test").await?;
        for _ in 0..10 {
            state.add(object, "calls", 1).await?;
        }
        Ok(())
    }

    pub(super) async fn stays_held(&self, wanted: Wanted, token: u64) -> anyhow::Result<()> {
        self.outlast_clean_up().await?;
        let found = wanted.token(&self.direct).await?;
        ensure!(found == Some(token), "{wanted:?}: the caller has {token}, the cluster {found:?}");
        Ok(())
    }

    pub(super) async fn is_held(&self, wanted: Wanted) -> anyhow::Result<u64> {
        let token = async || wanted.token(&self.direct).await.ok()?;
        wait_for(&format!("{wanted:?} is held"), HANG, token).await
    }

    pub(super) async fn is_free(&self, wanted: Wanted) -> anyhow::Result<()> {
        let is_so = async || wanted.token(&self.direct).await.ok()?.is_none().then_some(());
        wait_for(&format!("{wanted:?} is free"), HANG, is_so).await
    }

    pub(super) async fn has_waiters(&self, wanted: Wanted, count: usize) -> anyhow::Result<()> {
        let is_so = async || (wanted.queue(&self.direct).await.ok()?.len() == count).then_some(());
        wait_for(&format!("{count} leases wait for {wanted:?}"), HANG, is_so).await
    }
}

/// Runs `call`, which must not end, until `step` has ended. Cancels the call unless it is passed by reference.
pub(super) async fn during<T>(
    call: impl Future<Output: Debug>,
    step: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    tokio::select! {
        biased;
        ended = call => bail!("the call has ended early: {ended:?}"),
        done = step => done,
    }
}

/// Begins a call and cancels it. On a runtime with one thread, no answer can arrive in between.
pub(super) async fn cancel(call: impl Future<Output: Debug>) -> anyhow::Result<()> {
    during(call, async { Ok(()) }).await
}
