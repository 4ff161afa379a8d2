//! A cancelled call for a claim or a lock undoes itself, and nothing else.
// guarantee: clean-cancellation

use std::pin::pin;

use anyhow::ensure;
use holdfast_cluster_tests::{Flow, HANG, LONG_TTL, lease, millis};
use tokio::time::timeout;

use super::site::{Site, cancel, during};
use crate::support::wanted::Wanted;

#[tokio::test]
async fn wait_that_is_repeated_at_once_gets_the_grant() -> anyhow::Result<()> {
    let site = Site::start().await?;
    for wanted in site.both() {
        let token = wanted.wait(&site.rival).await?;
        during(wanted.wait(&site.lease), site.has_waiters(wanted, 1)).await?;
        let mut again = pin!(wanted.wait(&site.lease));
        during(&mut again, site.outlast_clean_up()).await?;
        ensure!(wanted.queue(&site.direct).await?.len() == 1, "{wanted:?}: its place is gone");
        wanted.release(&site.direct, token).await?;
        site.stays_held(wanted, timeout(HANG, again).await??).await?;
    }
    site.cluster.finish().await
}

/// The second call begins at each step of the first call's clean-up in turn.
#[tokio::test]
async fn grant_to_a_cancelled_wait_is_handed_out_or_given_back() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let object = site.client.state().get_object_id("steps", "Test").await?;
    for (wanted, steps) in (0..4).flat_map(|steps| site.both().map(|wanted| (wanted, steps))) {
        let token = wanted.wait(&site.rival).await?;
        let mut first = Box::pin(wanted.wait(&site.lease));
        during(&mut first, site.has_waiters(wanted, 1)).await?;
        wanted.release(&site.direct, token).await?;
        site.is_held(wanted).await?;
        drop(first);
        for _ in 0..steps {
            site.client.state().add(object, "steps", 1).await?;
        }
        let token = timeout(HANG, wanted.wait(&site.lease)).await??;
        site.stays_held(wanted, token).await?;
        wanted.release(&site.client, token).await?;
    }
    site.cluster.finish().await
}

#[tokio::test]
async fn owner_that_asks_again_and_cancels_keeps_its_grant() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let [one, other] = Wanted::group(&site.direct, "group").await?.map(Wanted::Source);
    for (held, asked) in site.both().map(|it| (it, it)).into_iter().chain([(one, other)]) {
        let token = held.wait(&site.lease).await?;
        cancel(asked.wait(&site.lease)).await?;
        cancel(asked.ask(&site.lease)).await?;
        site.stays_held(held, token).await?;
    }
    let held = site.client.locks().lock("own").hold().await?;
    cancel(Wanted::Lock("own").wait(held.lease())).await?;
    site.stays_held(Wanted::Lock("own"), held.grant().token).await?;
    held.release().await?;
    site.cluster.finish().await
}

#[tokio::test]
async fn grants_and_places_of_low_level_calls_are_spared() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let (sources, own) = (site.client.change_sources(), site.lease.lease());
    let (source, wanted) = (site.source, Wanted::Source(site.source));
    let is_spared = async || {
        let token = site.is_held(wanted).await?;
        cancel(wanted.wait(&site.lease)).await?;
        site.stays_held(wanted, token).await?;
        anyhow::Ok(sources.release(source, token).await?)
    };
    sources.claim(own.id, source).await?;
    is_spared().await?;
    sources.await_claim(own.id, source).await?;
    is_spared().await?;
    sources.set_master(source, own.master).await?;
    is_spared().await?;

    let token = wanted.wait(&site.rival).await?;
    sources.await_claim(own.id, source).await?;
    cancel(wanted.wait(&site.lease)).await?;
    site.outlast_clean_up().await?;
    site.rival.release(source, token).await?;
    is_spared().await?;

    // After that release, a cancelled wait leaves the queue again.
    wanted.wait(&site.rival).await?;
    during(wanted.wait(&site.lease), site.has_waiters(wanted, 1)).await?;
    site.has_waiters(wanted, 0).await?;
    site.cluster.finish().await
}

#[tokio::test]
async fn other_wait_of_the_lease_keeps_its_place() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let third = lease(&site.direct, "third", LONG_TTL).await?;
    let [one, other] = Wanted::group(&site.direct, "group").await?.map(Wanted::Source);
    for (kept, given_up) in site.both().map(|it| (it, it)).into_iter().chain([(one, other)]) {
        let token = kept.wait(&site.rival).await?;
        let mut waiting = pin!(kept.wait(&site.lease));
        during(&mut waiting, site.has_waiters(kept, 1)).await?;
        if let Wanted::Source(source) = kept {
            site.direct.change_sources().await_claim(third.id, source).await?;
        }
        cancel(given_up.wait(&site.lease)).await?;
        during(&mut waiting, site.outlast_clean_up()).await?;
        let queue = kept.queue(&site.direct).await?;
        ensure!(queue.first() == Some(&site.lease.lease().id), "{kept:?}: {queue:?}");
        kept.release(&site.direct, token).await?;
        site.stays_held(kept, timeout(HANG, waiting).await??).await?;
    }
    site.cluster.finish().await
}

#[tokio::test]
async fn cancelled_claim_is_given_back() -> anyhow::Result<()> {
    let site = Site::start().await?;
    for wanted in site.both() {
        site.outlast_clean_up().await?;
        site.proxy.down(Flow::Stall);
        during(wanted.ask(&site.lease), site.is_held(wanted)).await?;
        site.proxy.pass();
        site.is_free(wanted).await?;
    }
    site.cluster.finish().await
}

#[tokio::test]
async fn clean_up_and_cancelled_release_outlast_an_outage() -> anyhow::Result<()> {
    let site = Site::start_with(LONG_TTL, millis(500)).await?;
    let owned = site.direct.change_sources().find_id("owned").await?;
    let token = site.lease.await_claim(owned).await?;
    let mut waits = Vec::new();
    for wanted in site.both() {
        wanted.wait(&site.rival).await?;
        let mut wait = Box::pin(wanted.wait(&site.lease));
        during(&mut wait, site.has_waiters(wanted, 1)).await?;
        waits.push(wait);
    }
    site.proxy.cut().await?;
    drop(waits);
    cancel(site.lease.release(owned, token)).await?;
    ensure!(site.client.with_timeout(millis(1000)).masters().list().await.is_err());
    site.proxy.heal().await?;
    for wanted in site.both() {
        site.has_waiters(wanted, 0).await?;
    }
    site.is_free(Wanted::Source(owned)).await?;
    site.cluster.finish().await
}

/// `holdfast changesource move` takes a waiter out of the queue, and may be killed before it puts the waiter back.
#[tokio::test]
async fn waiter_whose_place_was_taken_gets_the_free_source() -> anyhow::Result<()> {
    let site = Site::start().await?;
    let wanted = Wanted::Source(site.source);
    let token = wanted.wait(&site.rival).await?;
    let mut waiting = pin!(wanted.wait(&site.lease));
    during(&mut waiting, site.has_waiters(wanted, 1)).await?;
    site.direct.change_sources().stop_awaiting(site.lease.lease().id, site.source).await?;
    wanted.release(&site.direct, token).await?;
    site.stays_held(wanted, timeout(HANG, waiting).await??).await?;
    site.cluster.finish().await
}

#[tokio::test]
async fn cancelled_wait_spares_the_grant_of_another_lease() -> anyhow::Result<()> {
    let site = Site::start().await?;
    for wanted in site.both() {
        let token = wanted.wait(&site.rival).await?;
        during(wanted.wait(&site.lease), site.has_waiters(wanted, 1)).await?;
        site.has_waiters(wanted, 0).await?;
        site.stays_held(wanted, token).await?;
    }
    site.cluster.finish().await
}
