//! The streams of one connection do not block each other.
//!
//! Neither the requests of waiting calls nor the response streams that a client leaves unread may fill the connection's
//! flow-control window.
// guarantee: bounded-resources

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use futures::{StreamExt as _, stream};
use holdfast_client::{LockOptions, WatchOptions};
use holdfast_cluster_tests::{Cluster, HANG, Options, connect, scale, wait_for};
use holdfast_proto::v1;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Channel;

use crate::support::raw::Raw;

const STATUS: &str = "/holdfast.v1.Cluster/Status";

async fn one_node() -> anyhow::Result<(Cluster, Channel)> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let channel = connect(&cluster.endpoint(0)).await?;
    Ok((cluster, channel))
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_that_are_cancelled_during_a_pause_leave_the_connection_open() -> anyhow::Result<()> {
    const PING: [u8; 17] = *b"\0\0\x08\x06\0\0\0\0\0holdfast";
    let (cluster, _) = one_node().await?;
    for endpoint in [cluster.endpoint(0), cluster.peer_endpoint(0)] {
        let mut stream = TcpStream::connect(endpoint).await?;
        let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
        // After a pause, the node reads each call together with its reset: `POST http /`, and CANCEL.
        for id in (1_u32..).step_by(2).take(5376).map(u32::to_be_bytes) {
            bytes.extend([&[0, 0, 3, 1, 4][..], &id, &[0x83, 0x86, 0x84]].concat());
            bytes.extend([&[0, 0, 4, 3, 0][..], &id, &[0, 0, 0, 8]].concat());
        }
        stream.write_all(&[&bytes[..], &PING].concat()).await?;
        let mut seen = Vec::new();
        while !seen.windows(8).any(|it| it == b"holdfast") {
            let count = timeout(HANG, stream.read_buf(&mut seen)).await??;
            ensure!(count > 0, "closed after {}", seen.escape_ascii());
        }
    }
    cluster.finish().await
}

/// Opens a call, but holds back its request message until the returned sender is dropped.
async fn begin(
    channel: &Channel,
    calls: &mut JoinSet<Result<(), Status>>,
    path: &'static str,
    request: impl prost::Message + 'static,
) -> anyhow::Result<oneshot::Sender<()>> {
    let ((end, ended), (begin, begun)) = (oneshot::channel(), oneshot::channel());
    let mut grpc = tonic::client::Grpc::new(channel.clone());
    let request = stream::once(async move {
        let _ = begin.send(());
        let _ = ended.await;
        request
    });
    calls.spawn(async move {
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let (request, codec) =
            (tonic::Request::new(request.boxed()), tonic_prost::ProstCodec::<_, ()>::default());
        grpc.client_streaming(request, path.parse().unwrap(), codec).await.map(drop)
    });
    begun.await?;
    Ok(end)
}

/// Returns a server's HTTP/2 settings (RFC 9113, section 6.5). Key 0 holds the connection's flow-control window.
async fn announced(endpoint: &str) -> anyhow::Result<BTreeMap<u16, u32>> {
    const SETTINGS: u8 = 4;
    const WINDOW_UPDATE: u8 = 8;
    let mut stream = TcpStream::connect(endpoint).await?;
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await?;
    let mut settings = BTreeMap::new();
    while !settings.contains_key(&0) {
        let [length @ .., kind] = stream.read_u32().await?.to_be_bytes();
        stream.read_exact(&mut [0; 5]).await?;
        let length = u32::from_be_bytes([0, length[0], length[1], length[2]]);
        if kind == WINDOW_UPDATE {
            settings.insert(0, 65_535 + stream.read_u32().await?);
        } else {
            ensure!(kind == SETTINGS, "a frame of kind {kind}");
            for _ in 0..length / 6 {
                settings.insert(stream.read_u16().await?, stream.read_u32().await?);
            }
        }
    }
    Ok(settings)
}

#[tokio::test(flavor = "multi_thread")]
async fn four_hundred_large_calls_are_answered_beside_all_watches() -> anyhow::Result<()> {
    let (cluster, channel) = one_node().await?;
    let (mut watches, mut watch) =
        (Vec::new(), v1::watch_client::WatchClient::new(channel.clone()));
    for _ in 0..scale(1024, 16) {
        let request = v1::WatchRequest { namespace: "quiet".to_owned(), ..Default::default() };
        watches.push(watch.watch(request).await?);
    }
    let (mut calls, mut ends, mut raw) =
        (JoinSet::new(), Vec::new(), Raw::on(channel.clone()).await?);
    let object_id = raw.object("streams", "Test").await?;
    // Use two sessions, because a session has at most 256 writes in flight.
    let first = raw.session;
    raw.open_session(0).await?;
    for (session_id, seq) in
        [first, raw.session].into_iter().flat_map(|id| (2..202).map(move |seq| (id, seq)))
    {
        let context =
            Some(v1::WriteContext { session_id, seq, first_incomplete: 2, resent: false });
        let (name, value) = ("key".to_owned(), vec![b'1'; 100_000]);
        let request = v1::SetStateRequest { context, object_id, name, value, ..Default::default() };
        ends.push(begin(&channel, &mut calls, "/holdfast.v1.State/SetState", request).await?);
    }
    // A client may send requests in any order. The worst case is to send those of the waiting calls first.
    ends.into_iter().rev().for_each(drop);
    for answer in timeout(HANG, calls.join_all()).await.context("the calls hang")? {
        answer?;
    }

    let (client, peer) =
        (announced(&cluster.endpoint(0)).await?, announced(&cluster.peer_endpoint(0)).await?);
    let (connection_window, streams, stream_window) = (0, 3, 4);
    ensure!(client[&streams] == 256 + 1024 + 4096, "{client:?}");
    ensure!(client[&connection_window] > client[&stream_window], "{client:?}");
    ensure!([peer[&connection_window], peer[&stream_window]] == [16 << 20; 2], "{peer:?}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_above_256_wait_and_their_requests_have_a_limit() -> anyhow::Result<()> {
    let (cluster, channel) = one_node().await?;
    let raw = Raw::on(channel.clone()).await?;
    let status =
        async |within| timeout(within, raw.cluster.clone().status(v1::StatusRequest {})).await;
    let (mut in_progress, mut ends) = (JoinSet::new(), Vec::new());
    for _ in 0..255 {
        ends.push(begin(&channel, &mut in_progress, STATUS, ()).await?);
    }
    status(HANG).await.context("call 256 waits")??;
    ends.push(begin(&channel, &mut in_progress, STATUS, ()).await?);
    wait_for("call 257 waits", HANG, async || status(Duration::from_millis(300)).await.err())
        .await?;

    // 129 of these requests fit into 128 MiB.
    let mut waiting = JoinSet::new();
    for _ in 0..130 {
        let (mut state, name) = (raw.state.clone(), "n".repeat(1_040_000));
        waiting.spawn(async move {
            state.get_state(v1::GetStateRequest { name, ..Default::default() }).await
        });
    }
    let is_overloaded = |answer: &Result<_, Status>| {
        answer.as_ref().is_err_and(|status| status.message().ends_with("the limit is 134,217,728"))
    };
    let first = timeout(HANG, waiting.join_next())
        .await
        .context("no call is refused")?
        .context("a call")??;
    ensure!(is_overloaded(&first), "{first:?}");
    drop(ends);
    let (rest, ended) =
        timeout(HANG, async { tokio::join!(waiting.join_all(), in_progress.join_all()) }).await?;
    ended.into_iter().collect::<Result<(), _>>()?;
    // Allow a few more refusals: other calls may hit the limit before the first refused call has released its bytes.
    let refused = rest.iter().filter(|answer| is_overloaded(answer)).count();
    ensure!(refused < 8, "{refused} more calls were refused");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_watches_hold_up_no_answer_of_a_rust_client() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let client = cluster.client();
    let (state, options) = (client.state(), LockOptions::default());
    let (object, held) =
        (state.get_object_id("streams", "Test").await?, client.locks().hold("a", &options).await?);
    let _unread =
        try_join_all((0..scale(256, 16)).map(|_| client.watch(WatchOptions::default()))).await?;
    let mut read = client.watch(WatchOptions::default()).await?;
    // Write twice as many bytes as fit into the flow-control window of one watch.
    for digit in b"123" {
        let value = vec![*digit; 1 << 20];
        state.set(object, "large", value.clone()).await?;
        timeout(HANG, read.next()).await.context("the watch that is read gets nothing")??;
        ensure!(state.get(object, "large").await?.is_some_and(|got| got.bytes == value));
    }
    // Lease renewals take the same path as this release. If the release succeeds, renewals are not blocked either.
    held.release().await?;
    cluster.finish().await
}
