//! Slow readers get through, and stalled or idle ones keep nothing from other callers.
// guarantee: requests-are-isolated, follow

use std::io::Read as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use axum::http::{Request, Response};
use holdfast_cluster_tests::{HANG, bound, is_full, report, scale};
use holdfast_proto::v1;
use prost::Message;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint};
use tower::ServiceExt as _;

use super::budget::{BUDGET_MIB, LIMIT_BYTES, MIB, Site, VALUE, WAITING_MAX, large};
use crate::quick::http_api::claims::{QUEUE, Turn};
use crate::quick::http_api::expect;
use crate::support::raw::Raw;
use crate::support::wire::Wire;
use crate::system::grpc::oversized::memory::{Cgroup, Peak};

const STREAMS_PER_CONNECTION: usize = 20;
/// A node cuts a reader off after 10 s.
const WRITTEN_WITHIN: Duration = Duration::from_secs(15);

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_on_a_slow_link_gets_past_a_large_value() -> anyhow::Result<()> {
    /// 256 kbit/s.
    const BYTES_PER_SECOND: f64 = 32_000.0;
    let Some(site) = Site::start(1, "max").await? else { return Ok(()) };
    let mut link = site.caller.begin("GET /v1/state/follow?object=o")?;
    rustix::net::sockopt::set_socket_recv_buffer_size(&link, 64 << 10)?;
    link.set_read_timeout(Some(HANG))?;
    let (began, mut read, mut buffer) = (Instant::now(), 0, [0; 4096]);
    // The object has two values of 1 MiB. Buffers still hold some of the first after a cut, but none of the second.
    while read < 2 * MIB {
        let bytes = link.read(&mut buffer)?;
        ensure!(bytes > 0, "the stream has ended after {read} bytes");
        read += bytes;
        if read < MIB {
            let due = began + Duration::from_secs_f64(read as f64 / BYTES_PER_SECOND);
            tokio::time::sleep_until(due.into()).await;
        }
    }
    site.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_object_is_refused_before_its_stream_begins() -> anyhow::Result<()> {
    let Some(site) = Site::start(1, &LIMIT_BYTES.to_string()).await? else { return Ok(()) };
    site.add_small_values().await?;
    let slow = Wire::plain(&site.caller.endpoint).await?;
    let all = site.many(BUDGET_MIB);
    let _unread = slow.open::<v1::GetStateManyResponse>("v1.State/GetStateMany", all).await?;
    site.in_flight(BUDGET_MIB).await?;
    let follow = "GET /v1/state/follow?object=small";
    assert_eq!(expect(&site.caller, 503, follow, &[], "")?.refusal(503)?, "overloaded");
    // After any other status, an `EventSource` would close for good.
    let answer = site.caller.ask(follow, &["Accept: text/event-stream"], "")?;
    assert_eq!(answer.status, 200);
    assert_eq!(answer.header("content-type"), Some("text/event-stream; charset=utf-8"));
    let [comment, "retry: 1000"] = Vec::from_iter(answer.body.lines())[..] else {
        anyhow::bail!("{answer:?}")
    };
    ensure!(comment.starts_with(": {") && comment.contains("OVERLOADED"), "{comment}");
    site.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_master_can_wait_while_readers_have_all_their_places() -> anyhow::Result<()> {
    let (limit, places) = (LIMIT_BYTES / 4, WAITING_MAX / 4);
    let Some(site) = Site::start(1, &limit.to_string()).await? else { return Ok(()) };
    let mut polls = site.polls(places + 1)?;
    assert_eq!(polls.ended(1).await?[0].status, Some(503));
    Turn::new(&site.caller, "crowded", "owner").take("ttl=1h")?.fence()?;
    Turn::new(&site.caller, "crowded", "standby").take(QUEUE)?.conflict()?;
    drop(polls);
    site.cluster.finish().await
}

/// In CI, all kinds stall together, so that the test waits for the cut-off once.
#[tokio::test(flavor = "multi_thread")]
async fn stalled_readers_of_each_kind_give_their_memory_back() -> anyhow::Result<()> {
    let Some(site) = Site::start(1, &LIMIT_BYTES.to_string()).await? else { return Ok(()) };
    let kinds = site.kinds_of_stream().await?;
    let cgroup = is_full().then(|| Cgroup::limit(site.pid, LIMIT_BYTES).ok()).flatten();
    let limit = if cgroup.is_some() { "in a cgroup" } else { "without a cgroup" };
    for together in kinds.chunks(scale(1, kinds.len())) {
        let (peak, mut readers) = (Peak::from_now(site.pid)?, Vec::new());
        for kind in together {
            readers.push(kind.stall(&site, scale(2000, 2)).await?);
        }
        let began = Instant::now();
        let write = async || {
            let answer = site.caller.ask(&format!("PUT {VALUE}"), &[], &large('b')).ok();
            answer.filter(|answer| answer.status == 200)
        };
        site.cluster.wait("a large write succeeds", write).await?;
        let took = began.elapsed();
        site.in_flight(0).await?;
        let (peak, _) = peak.bytes_and_growth()?;
        let figures = format!("{limit}, peak {} MiB; a write after {took:?}", peak / MIB);
        report(&format!("stalled readers, {}", together[0].name), figures);
        ensure!(peak < LIMIT_BYTES && took < bound(WRITTEN_WITHIN));
    }
    site.cluster.finish().await
}

/// A kind of request with a long answer.
struct Kind {
    name: &'static str,
    path: String,
    over: Over,
}

enum Over {
    Http1,
    Http2,
    /// With this request.
    Grpc(Vec<u8>),
}

/// Open requests whose answers nobody reads.
#[derive(Default)]
struct Stalled {
    connections: Vec<std::net::TcpStream>,
    streams: Vec<(Channel, Response<Body>)>,
}

impl Kind {
    fn grpc(name: &'static str, request: &impl Message) -> Kind {
        let bytes = u32::try_from(request.encoded_len()).unwrap().to_be_bytes();
        let framed = [&[0][..], &bytes, &request.encode_to_vec()].concat();
        Kind { name, path: format!("/holdfast.v1.{name}"), over: Over::Grpc(framed) }
    }

    async fn stall(&self, site: &Site, count: usize) -> anyhow::Result<Stalled> {
        let (mut stalled, origin) =
            (Stalled::default(), format!("http://{}", site.caller.endpoint));
        for nth in 0..count {
            let request = Request::builder().uri(format!("{origin}{}", self.path));
            let request = match &self.over {
                Over::Http1 => {
                    let connection = site.caller.begin(&format!("GET {}", self.path))?;
                    rustix::net::sockopt::set_socket_recv_buffer_size(&connection, 4096)?;
                    stalled.connections.push(connection);
                    continue;
                }
                Over::Http2 => request.body(Body::empty())?,
                Over::Grpc(message) => request
                    .method("POST")
                    .header("content-type", "application/grpc")
                    .body(Body::new(axum::body::Body::from(message.clone())))?,
            };
            let channel = match stalled.streams.last() {
                Some((channel, _)) if nth % STREAMS_PER_CONNECTION > 0 => channel.clone(),
                _ => {
                    Endpoint::new(origin.clone())?
                        .initial_stream_window_size(1 << 16)
                        .connect()
                        .await?
                }
            };
            stalled.streams.push((channel.clone(), channel.oneshot(request).await?));
        }
        // The node has seen the requests of HTTP/1 once each has the head of an answer.
        for connection in &stalled.connections {
            connection.set_read_timeout(Some(HANG))?;
            connection.peek(&mut [0])?;
        }
        Ok(stalled)
    }
}

impl Site {
    /// Adds the object `small`, with 600 kB in values that are too small for the budget to count.
    async fn add_small_values(&self) -> anyhow::Result<()> {
        let state = self.cluster.client().state();
        let object = state.get_object_id("small", "cli").await?;
        for page in 0..3 {
            let row = |nth| {
                let (name, bytes) = (format!("{page}-{nth}"), vec![b'7'; 200]);
                holdfast_client::Row::Value { object, name, bytes }
            };
            state.import((0..1000).map(row).collect()).await?;
        }
        Ok(())
    }

    /// Stores something large of each kind, and returns the requests that read it.
    async fn kinds_of_stream(&self) -> anyhow::Result<Vec<Kind>> {
        use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
        let maximum = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
        self.add_small_values().await?;
        let mut raw =
            Raw::on(holdfast_cluster_tests::connect(&self.caller.endpoint).await?).await?;
        let (codec, value) = (v1::Codec::Bytes.into(), vec![7; MIB]);
        let writes = vec![v1::VariableWrite { key: vec![1], delete: false, codec, value }];
        let commit = v1::CommitRequest { context: raw.context(), writes, ..Default::default() };
        raw.stm.commit(commit).await?;
        // Noise, so that a backup cannot shrink it.
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, Vec::from_iter((0..2 * MIB).map(|_| rand::random::<u8>())))?;
        let saved =
            self.cluster.succeed(&["object", "save", file.path().to_str().context("text")?])?;
        let ids = vec![saved.stdout.trim().parse()?];
        let http = |name, path: &str, over| Kind { name, path: path.to_owned(), over };
        Ok(vec![
            Kind::grpc("Backups/TakeBackup", &v1::TakeBackupRequest::default()),
            Kind::grpc("Watch/Watch", &v1::WatchRequest { from_revision: 1, ..Default::default() }),
            Kind::grpc("State/Export", &v1::ExportRequest::default()),
            Kind::grpc("State/GetStateMany", &self.many(1)),
            Kind::grpc("Stm/ListVariables", &v1::ListVariablesRequest::default()),
            Kind::grpc(
                "Objects/LoadObjects",
                &v1::LoadObjectsRequest { ids, ..Default::default() },
            ),
            http("follow, small values", "/v1/state/follow?object=small", Over::Http1),
            http("follow, large values", "/v1/state/follow?object=o", Over::Http1),
            http("follow over HTTP/2", "/v1/state/follow?object=o", Over::Http2),
            http("a long poll", &format!("{VALUE}&after=0&wait=1m"), Over::Http1),
            http("a long poll over HTTP/2", &format!("{VALUE}&after=0&wait=1m"), Over::Http2),
        ])
    }
}
