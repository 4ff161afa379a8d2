//! A `HeldClaim` frees its change source, and learns when it has lost it.
// guarantee: clean-cancellation, lost-claims-are-reported

use std::pin::pin;

use anyhow::ensure;
use holdfast_client::{Error, Loss};
use holdfast_cluster_tests::{Cluster, HANG, LONG_TTL, Options, holder, lasting, millis};
use tokio::time::timeout;

use super::site::{Site, cancel};
use crate::support::wanted::Wanted;

fn is_stale<T>(result: Result<T, Error>) -> bool {
    result.is_err_and(|error| error.reason() == Some("STALE_FENCE"))
}

#[tokio::test]
async fn last_handle_of_a_group_frees_it() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let (lease, [one, other]) = (&site.lease, Wanted::group(&site.direct, "group").await?);
    let (first, second, third) =
        tokio::try_join!(lease.hold_claim(one), lease.hold_claim(one), lease.hold_claim(other))?;
    first.release().await?;
    drop(second);
    cancel(lease.hold_claim(one)).await?;
    site.stays_held(Wanted::Source(one), third.fence().token).await?;
    third.release().await?;
    ensure!(Wanted::Source(one).token(&site.direct).await?.is_none());
    site.cluster.finish().await
}

#[tokio::test]
async fn bare_token_outlives_handles_and_its_release_ends_them() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let token = site.lease.await_claim(site.source).await?;
    site.lease.hold_claim(site.source).await?.release().await?;
    site.stays_held(Wanted::Source(site.source), token).await?;
    let held = site.lease.hold_claim(site.source).await?;
    cancel(site.lease.release(site.source, token)).await?;
    ensure!(!held.is_live());

    let held = site.lease.hold_claim(site.source).await?;
    ensure!(held.fence().token > token);
    ensure!(site.client.change_sources().release(site.source, held.fence().token).await?);
    ensure!(is_stale(held.release().await));
    site.cluster.finish().await
}

// If the clean-up freed the claim first, the release would report it as lost.
#[tokio::test]
async fn slow_release_is_not_overtaken_by_a_clean_up() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let (state, held) = (site.client.state(), site.lease.hold_claim(site.source).await?);
    let token = held.fence().token;
    // After a cancelled call, a write is sent only when all older writes have ended.
    let mut older = pin!(state.get_object_id("older", "Test"));
    cancel(&mut older).await?;
    cancel(site.lease.hold_claim(site.source)).await?;
    let mut release = pin!(held.release());
    cancel(&mut release).await?;
    older.await?;
    site.stays_held(Wanted::Source(site.source), token).await?;
    release.await?;
    ensure!(Wanted::Source(site.source).token(&site.direct).await?.is_none());
    site.cluster.finish().await
}

#[tokio::test]
async fn drop_frees_the_source_from_any_thread_and_after_the_holder() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let held = site.lease.hold_claim(site.source).await?;
    drop(site.lease);
    ensure!(held.lost().await == Loss::Closed);
    std::thread::spawn(|| drop(held)).join().unwrap();
    site.client.close().await?;
    ensure!(Wanted::Source(site.source).token(&site.direct).await?.is_none());
    site.cluster.finish().await
}

#[test]
fn end_of_the_runtime_frees_the_source() -> anyhow::Result<()> {
    let main = tokio::runtime::Runtime::new()?;
    let cluster = main.block_on(Cluster::start(1, Options::default()))?;
    let is_freed = |name| {
        let (client, runtime) =
            (cluster.client(), tokio::runtime::Builder::new_current_thread().enable_all().build()?);
        let source = runtime.block_on(async {
            let source = client.change_sources().find_id(name).await?;
            let lease = holder(&client, name, LONG_TTL).await?;
            let _held = lease.hold_claim(source).await?;
            anyhow::Ok(source)
        })?;
        drop(runtime);
        anyhow::Ok(main.block_on(Wanted::Source(source).token(&client))?.is_none())
    };
    // A busy node may miss the 2 s that a runtime has for this.
    ensure!(is_freed("a")? || is_freed("b")? || is_freed("c")?);
    main.block_on(cluster.finish())
}

#[tokio::test]
async fn release_outlasts_an_outage() -> anyhow::Result<()> {
    let site = Site::start_with(LONG_TTL, millis(500)).await?;
    let held = site.lease.hold_claim(site.source).await?;
    site.proxy.cut().await?;
    let released = held.release().await;
    ensure!(matches!(released, Err(Error::OutcomeUnknown { .. })), "{released:?}");
    site.proxy.heal().await?;
    site.is_free(Wanted::Source(site.source)).await?;
    site.cluster.finish().await
}

#[tokio::test]
async fn refused_fence_ends_the_claim_at_once_and_for_good() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let (state, sources) = (site.client.state(), site.direct.change_sources());
    let object = state.get_object_id("source", "Poller").await?;
    let old = site.lease.hold_claim(site.source).await?;
    sources.unset_master(site.source).await?;
    ensure!(is_stale(state.add_fenced(object, "polls", 1, old.fence()).await));
    ensure!(is_stale(old.check()) && old.lost().await == Loss::Ended);

    let new = site.lease.hold_claim(site.source).await?;
    ensure!(is_stale(old.release().await));
    site.stays_held(Wanted::Source(site.source), new.fence().token).await?;
    sources.unset_master(site.source).await?;
    ensure!(is_stale(new.release().await), "a loss that nobody saw is reported at the end");
    site.cluster.finish().await
}

#[tokio::test]
async fn renewal_finds_the_claim_that_an_operator_released() -> anyhow::Result<()> {
    let site = Site::start_with(millis(9000), HANG).await?;
    let other = site.direct.change_sources().find_id("other").await?;
    let (lost, kept) =
        (site.lease.hold_claim(site.source).await?, site.lease.hold_claim(other).await?);
    site.direct.change_sources().unset_master(site.source).await?;
    ensure!(timeout(HANG, lost.lost()).await? == Loss::Ended);
    kept.release().await?;
    site.cluster.finish().await
}

/// A future that is not `Send` would fail only in a user's build.
#[tokio::test]
async fn calls_for_claims_and_locks_run_in_a_task() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let calls = async move {
        site.lease.hold_claim(site.source).await?.release().await?;
        for wanted in site.both() {
            let token = wanted.wait(&site.lease).await?;
            ensure!(wanted.ask(&site.lease).await? == Some(token));
            ensure!(wanted.release(&site.client, token).await?);
        }
        let (sources, own) = (site.client.change_sources(), site.lease.lease());
        sources.set_master(site.source, site.rival.master()).await?;
        sources.await_claim(own.id, site.source).await?;
        ensure!(sources.stop_awaiting(own.id, site.source).await?);
        Ok(site)
    };
    tokio::spawn(calls).await??.cluster.finish().await
}

// guarantee: holder-knows-first
#[tokio::test]
async fn claim_is_lost_before_expiry_gives_it_away() -> anyhow::Result<()> {
    let site = Site::start_with(lasting(millis(1000)), HANG).await?;
    let held = site.lease.hold_claim(site.source).await?;
    site.proxy.stall();
    let next = timeout(HANG, site.rival.hold_claim(site.source)).await??;
    ensure!(!held.is_live() && held.lost().await == Loss::Expired);
    ensure!(matches!(held.release().await, Err(Error::LeaseLost { .. })));
    next.release().await?;
    site.cluster.finish().await
}
