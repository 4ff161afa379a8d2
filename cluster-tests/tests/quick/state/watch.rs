//! What a watch delivers: whole revisions, filtered, with its progress.

use anyhow::{Context as _, bail, ensure};
use holdfast_cluster_tests::{Cluster, HANG, LONG_TTL, connect, holder, scale};
use holdfast_proto::v1;
use holdfast_proto::v1::watch_client::WatchClient;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

/// When a lease ends, everything that the lease held is freed together. A watch gets those changes in one response.
// guarantee: ordered-watches
#[tokio::test(flavor = "multi_thread")]
async fn changes_of_one_revision_come_together() -> anyhow::Result<()> {
    let sources = scale(100, 20);
    let cluster = Cluster::shared().await?;
    let client = cluster.client();
    let holder = holder(&client, "owner", LONG_TTL).await?;
    for nth in 0..sources {
        let source = client.change_sources().find_id(&format!("source-{nth}")).await?;
        holder.claim(source).await?;
    }
    let channel = connect(&cluster.endpoint(cluster.follower().await?)).await?;
    let mut stream =
        open(&channel, v1::WatchRequest { namespace: cluster.namespace(), ..Default::default() })
            .await?;
    holder.close().await?;
    let response = next_changes(&mut stream).await?;
    let revisions: Vec<u64> = response.events.iter().map(|event| event.revision).collect();
    ensure!(revisions.len() == sources + 1, "{} events, with the master's", revisions.len());
    ensure!(revisions.iter().all(|revision| *revision == revisions[0]), "{revisions:?}");
    let header = response.header.context("every response has a header")?;
    ensure!(header.revision >= revisions[0], "{header:?} is behind its events");
    cluster.finish().await
}

// guarantee: ordered-watches, bounded-watch-history
#[tokio::test(flavor = "multi_thread")]
async fn filters_and_progress() -> anyhow::Result<()> {
    let cluster = Cluster::shared().await?;
    let client = cluster.client();
    let state = client.state();
    let object = state.get_object_id("watched", "Test").await?;
    let other = state.get_object_id("other", "Test").await?;
    let only = |what| v1::WatchRequest {
        filters: vec![v1::WatchFilter { what: Some(what) }],
        progress_ms: 200,
        namespace: cluster.namespace(),
        ..v1::WatchRequest::default()
    };
    let by_name = v1::watch_filter::What::State(v1::StateFilter {
        object_id: object,
        name_prefix: "a".to_owned(),
    });
    let sources = v1::watch_filter::What::Changesources(v1::ChangeSourceFilter::default());
    let channel = connect(&cluster.endpoint(cluster.follower().await?)).await?;
    let mut by_name = open(&channel, only(by_name)).await?;
    let mut sources = open(&channel, only(sources)).await?;
    state.set(object, "b", "1").await?;
    state.set(other, "a", "1").await?;
    client.with_namespace("elsewhere").state().get_object_id("a", "Test").await?;
    let wanted = state.set(object, "ab", "1").await?.mod_revision;
    let created = client.change_sources().find_id("repo").await?;

    let events = next_changes(&mut by_name).await?.events;
    ensure!(events.len() == 1 && events[0].revision == wanted, "{events:?}");
    let events = next_changes(&mut sources).await?.events;
    let Some(v1::watch_event::Event::ChangesourceChanged(source)) = &events[0].event else {
        bail!("{events:?}")
    };
    ensure!(events.len() == 1 && source.changesource_id == created, "{events:?}");
    // A filtered-out change produces no event, but the stream still reports its progress.
    let last = state.set(other, "c", "1").await?.mod_revision;
    loop {
        let response = tokio::time::timeout(HANG, by_name.message()).await??;
        let response = response.context("it ended")?;
        ensure!(response.events.is_empty(), "{response:?}");
        if response.header.is_some_and(|header| header.revision >= last) {
            break;
        }
    }
    for (request, field) in [
        (v1::WatchRequest { progress_ms: 99, ..Default::default() }, "progress_ms"),
        (
            v1::WatchRequest { filters: vec![v1::WatchFilter::default()], ..Default::default() },
            "filters",
        ),
        (
            v1::WatchRequest {
                filters: vec![
                    only(v1::watch_filter::What::State(v1::StateFilter::default()))
                        .filters[0]
                        .clone();
                    65
                ],
                ..Default::default()
            },
            "65 entries",
        ),
    ] {
        let status = open(&channel, request).await.err().context("it makes no sense")?;
        ensure!(status.code() == Code::InvalidArgument, "{status:?}");
        ensure!(status.message().contains(field), "{status:?}");
    }
    cluster.finish().await
}

/// Opens a stream and reads its first response.
pub(crate) async fn open(
    channel: &Channel,
    request: v1::WatchRequest,
) -> Result<Streaming<v1::WatchResponse>, Status> {
    let mut client = WatchClient::new(channel.clone());
    let mut stream = client.watch(request).await?.into_inner();
    let first = stream.message().await?;
    assert!(first.is_some_and(|first| first.events.is_empty()), "the first says where it begins");
    Ok(stream)
}

/// Returns the next response that has events, skipping empty ones.
pub(crate) async fn next_changes(
    stream: &mut Streaming<v1::WatchResponse>,
) -> anyhow::Result<v1::WatchResponse> {
    loop {
        let response = tokio::time::timeout(HANG, stream.message()).await??;
        let response = response.context("it ended")?;
        if !response.events.is_empty() {
            return Ok(response);
        }
    }
}
