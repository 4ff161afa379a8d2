//! Removal at scale, in a full cluster, and at nodes that lag.
// guarantee: safe-removal, bounded-resources

use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_client::{Client, Error, Row};
use holdfast_cluster_tests::{
    Cluster, HANG, Options, connect, is_full, millis, report, scale, wait_for,
};
use holdfast_machine::grouped;
use holdfast_proto::v1;
use tokio::time::Instant;

use crate::quick::state::watch;
use crate::system::disks::million::Probe;
use crate::system::monitoring::metrics::Exposition;

const DOOMED: &str = "doomed";
const ROWS_PER_IMPORT: usize = 1000;

/// Imports `count` values of 200 bytes into one object.
async fn load(client: &Client, count: usize) -> Result<(), Error> {
    let state = client.with_namespace(DOOMED).state();
    let object = state.get_object_id("large", "Load").await?;
    for first in (0..count).step_by(ROWS_PER_IMPORT) {
        let row = |nth| {
            let (name, bytes) = (format!("key-{nth:07}"), format!("{nth:0200}").into_bytes());
            Row::Value { object, name, bytes }
        };
        state.import((first..first + ROWS_PER_IMPORT).map(row).collect()).await?;
    }
    Ok(())
}

async fn until_removed(client: &Client) -> anyhow::Result<()> {
    let is_gone = async || client.cluster().namespace(DOOMED).await.ok()?.is_none().then_some(());
    wait_for("the namespace is gone", scale(10, 1) * HANG, is_gone).await
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_objects_leave_nothing() -> anyhow::Result<()> {
    let (count, cluster) = (scale(100_000, 500), Cluster::start_three().await?);
    let (client, leader) = (cluster.client(), cluster.leader().await?);
    let (state, removal) = (&client.state(), &client.removal());
    let state_bytes = async || {
        let metrics = Exposition::of(&cluster, leader).await?;
        anyhow::Ok(metrics.value("holdfast_state_bytes").context("no size")? as u64)
    };
    let before = state_bytes().await?;
    let make = |job| async move {
        let object = state.get_object_id(&format!("job-{job}"), "Job").await?;
        state.set(object, "result", "0").await.map(|_| object)
    };
    let objects: Vec<i64> = stream::iter(0..count).map(make).buffered(64).try_collect().await?;
    let peak = state_bytes().await? - before;
    let removals = stream::iter(objects).map(|object| removal.remove_object(object));
    removals.buffered(64).try_collect::<()>().await?;
    client.close().await?;
    let left = state_bytes().await?.saturating_sub(before);
    report(
        &format!("{} objects made and removed", grouped(count)),
        format!("{} bytes at the peak, {left} left", grouped(peak)),
    );
    ensure!(left * 100 < peak);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_namespace_is_removed_under_writers() -> anyhow::Result<()> {
    let count = scale(1_000_000, 3_000);
    let options = Options { default_timers: is_full(), ..Options::default() };
    let cluster = Cluster::start(3, options).await?;
    let (client, leader) = (cluster.client(), cluster.leader().await?);
    let term = cluster.status(leader).await?.header.term;
    let (probe, began) = (Probe::start(&cluster, "load").await?, Instant::now());
    load(&client, count).await?;
    let (loaded, loading) = (began.elapsed(), probe.stop().await?);

    let (probe, began) = (Probe::start(&cluster, "removal").await?, Instant::now());
    ensure!(!client.removal().remove_namespace(DOOMED).await?, "one step has removed it");
    until_removed(&client).await?;
    let (removed, removing) = (began.elapsed(), probe.stop().await?);
    let figure = format!(
        "{removed:.1?}, p99 of other writes {:.1?}; its import took {loaded:.1?}, p99 {:.1?}",
        removing.p99(),
        loading.p99()
    );
    report(&format!("a namespace of {} values is removed", grouped(count)), &figure);
    ensure!(cluster.status(leader).await?.header.term == term, "there was an election");
    // A small run has too few writes for a percentile.
    ensure!(!is_full() || removing.p99() <= 2 * loading.p99(), "{figure}");
    cluster.finish().await
}

// guarantee: prefix-deletes
#[tokio::test(flavor = "multi_thread")]
async fn a_large_prefix_is_deleted_under_writers_and_spares_new_values() -> anyhow::Result<()> {
    let count = scale(1_000_000, 5_000);
    let options = Options { default_timers: is_full(), ..Options::default() };
    let cluster = Cluster::start(3, options).await?;
    let (client, leader) = (cluster.client(), cluster.leader().await?);
    let term = cluster.status(leader).await?.header.term;
    load(&client, count).await?;
    let [deleter, writer] = [client, cluster.client()].map(|it| it.with_namespace(DOOMED).state());
    let object = writer.get_object_id("large", "Load").await?;
    writer.set(object, "other", "0").await?;

    let (probe, began) = (Probe::start(&cluster, "delete").await?, Instant::now());
    let delete =
        async { anyhow::Ok((deleter.delete_prefix(object, "key-").await?, began.elapsed())) };
    // The delete reaches these keys last.
    let mut kept = Vec::from_iter((count - 20..count).map(|nth| format!("key-{nth:07}")));
    let overwrite = async {
        while writer.get(object, "key-0000000").await?.is_some() {}
        try_join_all(kept.iter().map(|key| writer.set(object, key, "new"))).await?;
        anyhow::Ok(())
    };
    let ((deleted, took), ()) = tokio::try_join!(delete, overwrite)?;
    let (p99, spared) = (probe.stop().await?.p99(), count as u64 - deleted);
    let figure = format!("{took:.1?}, {spared} spared, p99 of other writes {p99:.1?}");
    report(&format!("{} values are deleted by their prefix", grouped(count)), &figure);

    // In a small run, the delete may have passed a key before its new value has arrived.
    ensure!((scale(20, 0)..=20).contains(&spared), "{figure}");
    kept.push("other".to_owned());
    assert_eq!(Vec::from_iter(writer.list(object).await?.into_iter().map(|it| it.name)), kept);
    ensure!(cluster.status(leader).await?.header.term == term, "there was an election");
    ensure!(!is_full() || p99 < millis(50), "{figure}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_cluster_removes_through_the_death_of_its_leader() -> anyhow::Result<()> {
    let args = vec!["--quota-bytes=4MiB".to_owned()];
    let cluster = Cluster::start(3, Options { args, ..Options::electing() }).await?;
    let client = cluster.client();
    let (state, removal) = (client.state(), client.removal());
    let small = state.get_object_id("small", "Test").await?;
    let source = client.change_sources().find_id("typo").await?;
    let master = client.masters().find_id("typo").await?;
    let is_full = |error: Error| error.reason() == Some("QUOTA_FULL");
    ensure!(load(&client, usize::MAX).await.is_err_and(is_full));
    let large = vec![b'1'; 1 << 20];
    ensure!(state.set(small, "large", &*large).await.is_err_and(is_full));

    removal.remove_object(small).await?;
    removal.remove_change_source(source).await?;
    removal.remove_master(master).await?;
    let leader = cluster.leader().await?;
    ensure!(!removal.remove_namespace(DOOMED).await?, "one step has removed it");
    cluster.kill(leader);
    until_removed(&client).await?;
    state.set(state.get_object_id("small", "Test").await?, "large", large).await?;
    cluster.start_node(leader)?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_notice_a_removal_that_is_under_way() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options { network: true, ..Options::default() }).await?;
    let (client, dir) = (cluster.client(), cluster.dir().display().to_string());
    let run = |line: &str| cluster.run(&format!("{line} --namespace {DOOMED}"));
    let doomed = client.with_namespace(DOOMED);
    let object = doomed.state().get_object_id("large", "Load").await?;
    run(&format!("state export {dir}/rows"))?.ok()?;
    load(&client, 10_000).await?;
    doomed.removal().remove_object(object).await?;
    run(&format!("state import {dir}/rows --overwrite"))?.ok()?;
    ensure!(doomed.state().find_object_id("large", "Load").await? == Some(object));

    // Each step of a removal takes a round trip, and without a quorum it stands still.
    load(&client, 10_000).await?;
    let leader = cluster.leader().await?;
    cluster.slow(leader, millis(200))?;
    ensure!(!client.removal().remove_namespace(DOOMED).await?, "one step has removed it");
    cluster.partition(&[leader]);
    let local = format!("--local --endpoints {}", cluster.endpoint(leader));
    run(&format!("backup {dir}/backup {local}"))?.ok()?;
    for from in [local, format!("--from-backup {dir}/backup")] {
        let ended = run(&format!("state export {dir}/part {from}"))?;
        ensure!(ended.code == Some(5) && ended.stderr.contains("is being removed"), "{ended:?}");
        ensure!(!cluster.dir().join("part").exists());
    }
    cluster.heal();
    until_removed(&client).await?;
    cluster.finish().await
}

/// A node that has not yet applied a removal must neither give out the old id, nor keep a watch on it open.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_lags_knows_no_removed_id() -> anyhow::Result<()> {
    let options = Options { network: true, hide_endpoints: true, ..Options::default() };
    let cluster = Cluster::start(3, options).await?;
    let (leader, follower) = (cluster.leader().await?, cluster.follower().await?);
    let (client, behind) = (cluster.client_only(leader), cluster.client_only(follower).state());
    let object = behind.get_object_id("job", "Test").await?;
    cluster.written_everywhere().await?;

    let channel = connect(&cluster.endpoint(follower)).await?;
    cluster.slow(follower, millis(300))?;
    client.removal().remove_object(object).await?;
    let from_revision = cluster.status(leader).await?.header.revision + 1;
    let state = v1::StateFilter { object_id: object, ..Default::default() };
    let filters = vec![v1::WatchFilter { what: Some(v1::watch_filter::What::State(state)) }];
    let request = v1::WatchRequest { from_revision, filters, ..Default::default() };
    let watching = async {
        let mut stream = watch::open(&channel, request).await?;
        while stream.message().await?.is_some() {}
        Ok::<(), tonic::Status>(())
    };
    let (found, ended) =
        tokio::join!(behind.find_object_id("job", "Test"), tokio::time::timeout(HANG, watching));
    ensure!(found?.is_none());
    let status = ended?.err().context("the watch ended without an error")?;
    // On a very slow machine, the node may lose touch with the leader first.
    ensure!(matches!(status.code(), tonic::Code::NotFound | tonic::Code::Unavailable), "{status}");
    cluster.heal();
    cluster.finish().await
}

/// A node without a leader must not give out the ids that it knows: their names may have new ones.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_calls_nothing_absent() -> anyhow::Result<()> {
    let options = Options { network: true, hide_endpoints: true, ..Options::default() };
    let cluster = Cluster::start(3, options).await?;
    let (leader, follower) = (cluster.leader().await?, cluster.follower().await?);
    let (client, behind) = (cluster.client_only(leader), cluster.client_only(follower));
    let old = behind.state().get_object_id("job", "cli").await?;
    behind.masters().find_id("alpha").await?;
    behind.change_sources().find_id("git").await?;
    cluster.written_everywhere().await?;
    cluster.partition(&[follower]);
    client.removal().remove_object(old).await?;
    client.state().object("job", "cli").set("key", &7).await?;

    let lookups = async {
        let local = behind.with_local_reads().state().find_object_id("job", "cli").await?;
        ensure!(local == Some(old), "a local read needs no leader");
        let hurried = behind.with_timeout(millis(2_000));
        let (state, masters, sources) =
            (hurried.state(), hurried.masters(), hurried.change_sources());
        let found = tokio::join!(
            state.find_object_id("job", "cli"),
            state.get_object_id("job", "cli"),
            masters.find_id("alpha"),
            sources.find_id("git"),
        );
        ensure!(matches!(found, (Err(_), Err(_), Err(_), Err(_))), "{found:?}");
        Ok(())
    };
    let get = format!("state get job key --endpoints {}", cluster.endpoint(follower));
    let (value, looked_up) = tokio::task::block_in_place(|| {
        std::thread::scope(|scope| {
            let getting = scope.spawn(|| cluster.ok(&get));
            let looked_up = tokio::runtime::Handle::current().block_on(lookups);
            cluster.heal();
            (getting.join().expect("the command does not panic"), looked_up)
        })
    });
    ensure!(value?.trim() == "7");
    looked_up?;
    cluster.finish().await
}
