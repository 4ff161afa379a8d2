//! The cost of a grant or a write does not grow with the number of waiters and watches.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures::future::try_join_all;
use holdfast_client::{WatchFilter, WatchOptions};
use holdfast_cluster_tests::{
    Cluster, HANG, Options, Percentiles, connect, cpu_time, report, wait_for,
};
use holdfast_proto::v1;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::quick::locks::named::{enqueue, granted, lasting_lock};
use crate::quick::state::watch::{next_changes, open};

// guarantee: lock-slots, ordered-watches
#[tokio::test(flavor = "multi_thread")]
#[ignore = "it measures time, so scripts/dev/full-size runs it"]
async fn waiters_and_watches_cost_others_nothing() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let (few, many) = (cpu_of_grant(&cluster, 10).await?, cpu_of_grant(&cluster, 1000).await?);
    let share = share_of_put_rate(&cluster, 1000).await?;
    ensure!(many <= 2 * few, "a grant costs {many:?} instead of {few:?}");
    ensure!(share >= 0.9, "watches leave {share:.2} of the rate");
    cluster.finish().await
}

/// Measures the CPU time that the node and the clients use per lock grant, with `waiters` tasks in the lock's queue.
async fn cpu_of_grant(cluster: &Cluster, waiters: usize) -> anyhow::Result<Duration> {
    let (client, name, grants) = (cluster.client(), format!("queue-{waiters}"), 2000);
    let lock = client.locks().lock(&name);
    let first = lock.hold().await?;
    let (count, mut tasks) = (Arc::new(watch::Sender::new(0_u32)), JoinSet::new());
    for _ in 0..waiters {
        let (lock, count) = (lock.clone(), count.clone());
        tasks.spawn(async move {
            while *count.borrow() < grants {
                lock.hold().await?.release().await?;
                count.send_modify(|count| *count += 1);
            }
            anyhow::Ok(())
        });
    }
    let locks = client.locks();
    let all_wait = async || (locks.get(&name).await.ok()??.waiting.len() == waiters).then_some(());
    wait_for("all wait", HANG, all_wait).await?;
    let pids = [cluster.pid(0).context("it runs")?, std::process::id()];
    let used = || anyhow::Ok((cpu_time(&pids[..1])?, cpu_time(&pids[1..])?));
    let (before, mut counted) = (used()?, count.subscribe());
    first.release().await?;
    tokio::time::timeout(HANG, counted.wait_for(|count| *count >= grants)).await??;
    let after = used()?;
    let (node, clients) = ((after.0 - before.0) / grants, (after.1 - before.1) / grants);
    tokio::time::timeout(HANG, tasks.join_all())
        .await?
        .into_iter()
        .collect::<anyhow::Result<()>>()?;
    let figure = format!("{node:.2?} in the node, {clients:.2?} in the clients");
    report(&format!("CPU for a grant with {waiters} waiters"), figure);
    Ok(node + clients)
}

/// Measures write throughput with `watches` watches on unrelated values, as a fraction of the throughput without them.
async fn share_of_put_rate(cluster: &Cluster, watches: usize) -> anyhow::Result<f64> {
    let (client, watcher) = (cluster.client(), cluster.client());
    let state = client.state();
    let object = state.get_object_id("written", "Test").await?;
    let puts = async || {
        let began = Instant::now();
        let put = async |writer| {
            for nth in 0..500 {
                state.set(object, &format!("put-{writer}"), nth.to_string()).await?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..16).map(put)).await.map(|_| began.elapsed())
    };
    let watch = |nth| {
        let name_prefix = format!("watched-{nth}");
        let filters = vec![WatchFilter::State { object: Some(object), name_prefix }];
        watcher.watch(WatchOptions { filters, from_revision: None })
    };
    let (mut without, mut with) = (Vec::new(), Vec::new());
    // The medians of a few rounds vary by more than the tenth that the watches may cost.
    for _ in 0..41 {
        let have_ended = async || (cluster.status(0).await.ok()?.watches == 0).then_some(());
        wait_for("all watches have ended", HANG, have_ended).await?;
        without.push(puts().await?);
        let mut open = try_join_all((0..watches).map(watch)).await?;
        with.push(puts().await?);
        let written = state.set(object, "watched-0", with.len().to_string()).await?;
        let change = tokio::time::timeout(HANG, open[0].next()).await??;
        ensure!(change.revision == written.mod_revision, "{change:?}");
    }
    let share = Percentiles::of(without).median().div_duration_f64(Percentiles::of(with).median());
    report(&format!("put rate beside {watches} watches"), format!("{share:.2} of that without"));
    Ok(share)
}

// guarantee: lock-slots, ordered-watches
#[tokio::test(flavor = "multi_thread")]
async fn waiter_is_sent_only_its_own_grant() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let client = cluster.client();
    let lock = lasting_lock(&client, "own");
    let held = lock.hold().await?;
    let (second, third) = (enqueue(&client, lock.clone()).await?, enqueue(&client, lock).await?);
    held.release().await?;
    let second = granted(second).await?;
    let (lease_id, token) = (second.lease().lease().id, second.grant().token);
    second.release().await?;
    granted(third).await?.release().await?;

    let what = v1::watch_filter::What::Locks(v1::LockFilter { name: "own".to_owned(), lease_id });
    let filters = vec![v1::WatchFilter { what: Some(what) }];
    let request = v1::WatchRequest { filters, from_revision: lease_id, ..Default::default() };
    let channel = connect(&cluster.endpoint(0)).await?;
    let events = next_changes(&mut open(&channel, request).await?).await?.events;
    let [v1::WatchEvent { event: Some(v1::watch_event::Event::LockChanged(grant)), .. }] =
        &events[..]
    else {
        bail!("{events:?}")
    };
    ensure!((grant.lease_id, grant.token) == (lease_id, token), "{grant:?}");
    cluster.finish().await
}

/// A lease does not open and close a session of its own, which would take two more writes. Nor does a client open a
/// second session between its first lease and that lease's grant.
#[tokio::test(flavor = "multi_thread")]
async fn lock_and_unlock_are_three_writes() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let (lock, mut tokens) = (lasting_lock(&cluster.client(), "alone"), Vec::new());
    for _ in 0..5 {
        let held = lock.hold().await?;
        ensure!(held.grant().token == held.lease().lease().id + 1, "{held:?}");
        tokens.push(held.grant().token);
        held.release().await?;
    }
    // Tokens are revisions, so their difference counts writes. Expiring sessions can add to it, so take the minimum.
    let writes = tokens.windows(2).map(|pair| pair[1] - pair[0]).min();
    ensure!(writes == Some(3), "{tokens:?}");
    cluster.finish().await
}
