//! Watches deliver every change once and in order, whatever happens to nodes and readers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use holdfast_client::{Client, Error, Event, Watch, WatchFilter, WatchOptions};
use holdfast_cluster_tests::{
    Chaos, Cluster, HANG, Memory, Options, bound, connect, millis, report, scale, wait_for,
};
use holdfast_proto::v1;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::{Status, Streaming};
use tonic_types::StatusExt as _;

use crate::quick::state::watch::open;

/// One write as (revision, key, value), either acknowledged to a writer or seen by a watcher.
type Put = (u64, String, Vec<u8>);

// guarantee: ordered-watches, bounded-watch-history
#[tokio::test(flavor = "multi_thread")]
async fn every_watcher_sees_every_change_once_while_leaders_die() -> anyhow::Result<()> {
    let cluster = Arc::new(Cluster::start(3, Options::electing()).await?);
    let chaos = Chaos::start(cluster.clone(), millis(scale(2_000, 1_000)), millis(500));
    workload(&cluster, chaos).await?;
    cluster.finish().await
}

/// Writes during several kills, and compares what each watcher saw with the acknowledged writes.
pub(crate) async fn workload(cluster: &Cluster, chaos: Chaos) -> anyhow::Result<()> {
    const WRITERS: usize = 4;
    const WRITE_EVERY: Duration = millis(100);
    let watchers = scale(1000, 12);
    let kills_min = scale(20, 3);
    let client = cluster.client();
    let object = client.state().get_object_id("watched", "Test").await?;

    // Several watches share a client, as they would in a program.
    let clients: Vec<Client> = (0..scale(50, 3)).map(|nth| cluster.client_on(nth % 3)).collect();
    let mut watching = JoinSet::new();
    for nth in 0..watchers {
        let watch = clients[nth % clients.len()].watch(of_object(object)).await?;
        watching.spawn(async move {
            see_until_end(watch).await.with_context(|| format!("watcher {nth}"))
        });
    }

    let over = Arc::new(AtomicBool::new(false));
    let mut writing = JoinSet::new();
    for nth in 0..WRITERS {
        let (client, over) = (cluster.client(), over.clone());
        writing.spawn(async move {
            let mut acknowledged = Vec::new();
            for count in 0.. {
                if over.load(Ordering::Relaxed) {
                    break;
                }
                let (name, value) = (format!("writer-{nth}"), format!("{count}").into_bytes());
                let written = client.state().set(object, &name, value.clone()).await?;
                acknowledged.push((written.mod_revision, name, value));
                tokio::time::sleep(WRITE_EVERY).await;
            }
            anyhow::Ok(acknowledged)
        });
    }
    chaos.wait_for_kills(kills_min).await?;
    over.store(true, Ordering::Relaxed);
    let mut expected: Vec<Put> = Vec::new();
    while let Some(written) = writing.join_next().await {
        expected.extend(written??);
    }
    let kills = chaos.stop().await?;
    let end = client.state().set(object, END, "").await?;
    expected.push((end.mod_revision, END.to_owned(), Vec::new()));
    expected.sort();

    let ended = Instant::now();
    while let Some(seen) = tokio::time::timeout(HANG, watching.join_next()).await? {
        let seen = seen??;
        if let Some(at) =
            (0..expected.len().max(seen.len())).find(|at| seen.get(*at) != expected.get(*at))
        {
            bail!("change {at} was {:?}, written {:?}", seen.get(at), expected.get(at));
        }
    }
    report(
        "watchers under leader kills",
        format!(
            "{watchers} watchers on three nodes saw all {} changes once and in order over {} \
             kills; the last {} ms after the last write",
            expected.len(),
            kills.len(),
            ended.elapsed().as_millis()
        ),
    );
    drop(clients);
    Ok(())
}

/// The value that tells watchers to stop.
const END: &str = "end";

fn of_object(object: i64) -> WatchOptions {
    let filter = WatchFilter::State { object: Some(object), name_prefix: String::new() };
    WatchOptions { filters: vec![filter], ..WatchOptions::default() }
}

async fn see_until_end(mut watch: Watch) -> anyhow::Result<Vec<Put>> {
    let mut seen = Vec::new();
    loop {
        let change = match watch.next().await {
            Ok(change) => change,
            Err(Error::Unavailable { .. }) => continue,
            Err(error) => return Err(error.into()),
        };
        let Event::StatePut { name, value, .. } = change.event else {
            bail!("nobody does that: {change:?}");
        };
        let is_end = name == END;
        seen.push((change.revision, name, value));
        if is_end {
            return Ok(seen);
        }
    }
}

/// Readers on one node stop reading, while far more is written than their buffers hold.
// guarantee: bounded-watch-history, bounded-resources
#[tokio::test(flavor = "multi_thread")]
async fn reader_that_stops_is_cut_off_and_goes_on_where_it_was() -> anyhow::Result<()> {
    const GROWTH_MAX: u64 = 160 << 20;
    // If the node buffered the 24 MiB of changes once per reader, it would exceed this test's memory limit.
    let readers = scale(200, 8);
    let (writes, value_bytes) = scale((1500, 16 << 10), (375, 64 << 10));
    let cluster = Cluster::start(1, Options::default()).await?;
    let client = cluster.client();
    let object = client.state().get_object_id("watched", "Test").await?;
    let mut streams = Vec::new();
    for _ in 0..readers {
        // Give each reader its own connection. Otherwise the readers would share one flow-control window.
        streams.push(open(&connect(&cluster.endpoint(0)).await?, from(object, 0)).await?);
    }
    let pid = cluster.pid(0).context("it runs")?;
    let before = Memory::of(pid)?.now_kib;
    let mut last = 0;
    for nth in 0..writes {
        let value = vec![u8::try_from(nth % 251)?; value_bytes];
        last = client.state().set(object, "key", value).await?.mod_revision;
    }
    // A watch that is being read still works meanwhile.
    let mut lively =
        client.watch(WatchOptions { from_revision: Some(last), ..of_object(object) }).await?;
    ensure!(lively.next().await?.revision == last, "another change");
    // The unread watches did not delay `lively`. The node ends them after ten seconds, which leaves only `lively`.
    let cut = "watches are cut off";
    wait_for(cut, bound(Duration::from_secs(15)), || async {
        (cluster.status(0).await.ok()?.watches == 1).then_some(())
    })
    .await?;
    let grown = Memory::of(pid)?.now_kib.saturating_sub(before) << 10;
    report(
        "readers that stopped reading",
        format!(
            "{readers} cut off after {} MiB of changes; the node grew by {} MiB",
            (writes * value_bytes) >> 20,
            grown >> 20
        ),
    );
    ensure!(grown < GROWTH_MAX, "the node grew by {} MiB", grown >> 20);
    for stream in &mut streams {
        let (mut revisions, status) = drain(stream).await?;
        let (reason, fields) = reason(&status)?;
        ensure!(reason == "SLOW_READER", "{status:?}");
        let cut_at: u64 = fields.get("last").context("the last revision is missing")?.parse()?;
        ensure!(revisions.last().is_none_or(|sent| *sent <= cut_at), "{cut_at}: {revisions:?}");
        let mut resumed =
            open(&connect(&cluster.endpoint(0)).await?, from(object, cut_at + 1)).await?;
        while revisions.last() != Some(&last) {
            let response = resumed.message().await?.context("it ended")?;
            revisions.extend(response.events.iter().map(|event| event.revision));
        }
        ensure!(revisions.len() == writes, "{} of {writes} changes", revisions.len());
        ensure!(revisions.is_sorted_by(|one, next| one < next), "out of order: {revisions:?}");
    }
    cluster.finish().await
}

/// A partitioned node receives no changes, so it must end its watches rather than appear idle.
// guarantee: ordered-watches
#[tokio::test(flavor = "multi_thread")]
async fn node_without_a_leader_ends_its_watches() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let client = cluster.client();
    let object = client.state().get_object_id("watched", "Test").await?;
    let left = cluster.follower().await?;
    let channel = connect(&cluster.endpoint(left)).await?;
    let mut stream = open(&channel, from(object, 0)).await?;
    let others: Vec<usize> = cluster.running().into_iter().filter(|index| *index != left).collect();
    for index in &others {
        cluster.pause(*index)?;
    }
    let (revisions, status) = drain(&mut stream).await?;
    ensure!(revisions.is_empty() && reason(&status)?.0 == "NO_LEADER", "{status:?}");
    let refused = open(&channel, from(object, 1)).await.err().context("it knows nothing new")?;
    ensure!(reason(&refused)?.0 == "NO_LEADER", "{refused:?}");
    for index in others {
        cluster.resume(index)?;
    }
    cluster.written_everywhere().await?;
    open(&channel, from(object, 1)).await?;
    cluster.finish().await
}

// guarantee: bounded-watch-history
#[tokio::test(flavor = "multi_thread")]
async fn history_is_bounded_and_says_where_it_begins() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let client = cluster.client();
    let object = client.state().get_object_id("watched", "Test").await?;
    let first = client.state().set(object, "key", "first").await?.mod_revision;
    let whole = WatchOptions { from_revision: Some(first), ..of_object(object) };
    ensure!(client.watch(whole.clone()).await?.next().await?.revision == first, "not the first");
    let mut last = first;
    for nth in 0..70_u8 {
        last = client.state().set(object, "key", vec![nth; 1 << 20]).await?.mod_revision;
    }
    // The stream may open successfully and fail only afterwards.
    let compacted = match client.watch(whole).await {
        Ok(mut watch) => watch.next().await.err(),
        Err(error) => Some(error),
    };
    let compacted = compacted.context("64 MiB are remembered, and 70 were written")?;
    let Error::Refused { reason, fields, .. } = &compacted else { bail!("{compacted:?}") };
    ensure!(reason == "COMPACTED", "{compacted:?}");
    let oldest: u64 = fields.get("oldest").context("oldest is missing")?.parse()?;
    ensure!(first < oldest && oldest <= last, "{oldest} is not between {first} and {last}");
    for (from_revision, is_kept) in [(oldest, true), (oldest - 1, false)] {
        let options = WatchOptions { from_revision: Some(from_revision), ..of_object(object) };
        let next = match client.watch(options).await {
            Ok(mut watch) => watch.next().await,
            Err(error) => Err(error),
        };
        ensure!(next.is_ok() == is_kept, "from {from_revision}: {next:?}");
    }
    cluster.finish().await
}

// guarantee: bounded-resources
#[tokio::test(flavor = "multi_thread")]
async fn connection_has_1024_watches_and_no_more() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let channel = connect(&cluster.endpoint(0)).await?;
    let mut streams = Vec::new();
    for _ in 0..1024 {
        streams.push(open(&channel, v1::WatchRequest::default()).await?);
    }
    let refused = open(&channel, v1::WatchRequest::default()).await;
    let status = refused.err().context("one watch too many")?;
    let (reason, fields) = reason(&status)?;
    ensure!(reason == "TOO_MANY_WATCHES" && fields["allowed"] == "1024", "{status:?}");
    streams.pop();
    wait_for("there is room for another one", HANG, || async {
        open(&channel, v1::WatchRequest::default()).await.ok()
    })
    .await?;
    cluster.finish().await
}

fn from(object_id: i64, from_revision: u64) -> v1::WatchRequest {
    let filter = v1::StateFilter { object_id, ..v1::StateFilter::default() };
    let what = Some(v1::watch_filter::What::State(filter));
    let filters = vec![v1::WatchFilter { what }];
    v1::WatchRequest { from_revision, filters, ..v1::WatchRequest::default() }
}

/// Reads a stream to its end. Returns the revisions received, and the stream's final status.
async fn drain(stream: &mut Streaming<v1::WatchResponse>) -> anyhow::Result<(Vec<u64>, Status)> {
    let mut revisions = Vec::new();
    loop {
        match tokio::time::timeout(HANG, stream.message()).await? {
            Ok(Some(response)) => {
                revisions.extend(response.events.iter().map(|event| event.revision));
            }
            Ok(None) => bail!("it ended without a word"),
            Err(status) => return Ok((revisions, status)),
        }
    }
}

fn reason(status: &Status) -> anyhow::Result<(String, BTreeMap<String, String>)> {
    let info = status.get_details_error_info().with_context(|| format!("{status:?}"))?;
    Ok((info.reason, info.metadata.into_iter().collect()))
}
