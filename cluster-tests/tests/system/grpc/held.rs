//! While there is no leader, a node queues (*holds*) calls, and executes them once there is a leader again. The node
//! limits the number of calls per connection, and the total size of the held calls.
// guarantee: any-node-serves, bounded-resources

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use holdfast_cluster_tests::{Cluster, HANG, Options, connect, http, is_timed, millis};
use holdfast_machine::grouped;
use holdfast_proto::v1;
use holdfast_proto::v1::cluster_client::ClusterClient;
use holdfast_proto::v1::pipeline_client::PipelineClient;
use holdfast_proto::v1::state_client::StateClient;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};
use tonic_types::StatusExt as _;

use crate::support::raw::Raw;
use crate::system::monitoring::metrics::Exposition;

/// Maximum total size of the calls that a node holds, in bytes.
const HELD_BYTES_MAX: u64 = 64 << 20;
/// Number of writes of `LARGE_VALUE_BYTES` that just fit into `HELD_BYTES_MAX`.
const LARGE_CALLS: u64 = 64;
const LARGE_VALUE_BYTES: usize = (1 << 20) - 512;
/// Maximum calls in flight on one connection.
const CALLS_PER_CONNECTION_MAX: u64 = 256;
/// How long to wait before a status call counts as unanswered. Such a call normally takes far less.
const NO_ANSWER_WITHIN: Duration = millis(500);

/// Test fixture: a node without a leader, together with a connection to that node and an open session.
struct Left {
    cluster: Cluster,
    node: usize,
    away: Vec<usize>,
    channel: Channel,
    session: Raw,
    object: i64,
}

impl Left {
    async fn alone() -> anyhow::Result<Left> {
        let cluster = Cluster::start_three().await?;
        let node = cluster.follower().await?;
        let mut sessions = Raw::on_leader_and_follower(&cluster).await?;
        let object = sessions[0].object("held", "Test").await?;
        let session = sessions.pop().context("there are two")?;
        let away = cluster.leave_alone(node).await?;
        if !is_timed() {
            // A restart makes the node forget the leader without waiting for the long election timeout.
            cluster.restart(node)?;
        }
        cluster
            .wait("the leader is lost", || async {
                let page = http::get(&cluster.endpoint(node), "/readyz").await.ok()?;
                (page.status == 503 && page.body.contains("no leader")).then_some(())
            })
            .await?;
        let channel = connect(&cluster.endpoint(node)).await?;
        Ok(Left { cluster, node, away, channel, session, object })
    }

    /// Makes a write that the node will hold. The request marks all earlier writes of its session as still unanswered.
    fn write(
        &mut self,
        value_bytes: usize,
    ) -> impl Future<Output = Result<Response<v1::SetStateResponse>, Status>> + use<> {
        let context = self.session.context();
        let context = context.map(|context| v1::WriteContext { first_incomplete: 1, ..context });
        let name = format!("value-{}", context.as_ref().map_or(0, |context| context.seq));
        let value = vec![b'7'; value_bytes];
        let object_id = self.object;
        let write = v1::SetStateRequest { context, object_id, name, value, ..Default::default() };
        let mut request = Request::new(write);
        request.set_timeout(HANG);
        let mut client = StateClient::new(self.channel.clone());
        async move { client.set_state(request).await }
    }

    /// Returns the number of held calls, and their total size in bytes.
    async fn held(&self) -> Option<(f64, f64)> {
        let now = Exposition::of(&self.cluster, self.node).await.ok()?;
        let value = |name| now.value(&format!(r#"holdfast_{name}{{queue="held"}}"#));
        value("waiting_calls").zip(value("waiting_bytes"))
    }

    /// Waits until `calls` calls are held, and returns their total size in bytes.
    async fn all_held(&self, calls: u64) -> anyhow::Result<f64> {
        let what = format!("{calls} calls are held");
        let held = async || self.held().await.filter(|(held, _)| *held == calls as f64);
        self.cluster.wait(&what, held).await.map(|(_, bytes)| bytes)
    }

    fn others_come_back(&self) -> anyhow::Result<()> {
        self.away.iter().try_for_each(|index| self.cluster.start_electing(*index))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn at_the_limit_of_held_bytes_and_one_beyond() -> anyhow::Result<()> {
    let mut left = Left::alone().await?;
    let mut calls = FuturesUnordered::new();
    for _ in 0..LARGE_CALLS {
        calls.push(left.write(LARGE_VALUE_BYTES));
    }
    // No call is answered in the meantime.
    let bytes = tokio::select! {
        bytes = left.all_held(LARGE_CALLS) => bytes?,
        answer = calls.next() => anyhow::bail!("one was answered: {answer:?}"),
    };
    let room = HELD_BYTES_MAX as f64 - bytes;
    ensure!((0.0..LARGE_VALUE_BYTES as f64).contains(&room), "{bytes} bytes are held");

    let beyond = left.write(LARGE_VALUE_BYTES).await.err().context("one beyond")?;
    let info = beyond.get_details_error_info().context("the reason")?;
    ensure!(info.reason == "OVERLOADED" && info.metadata["applied"] == "no", "{beyond:?}");
    ensure!(beyond.message().contains(&grouped(HELD_BYTES_MAX)), "{beyond:?}");
    let now = Exposition::of(&left.cluster, left.node).await?;
    ensure!(now.value(r#"holdfast_overloaded_total{queue="held"}"#) == Some(1.0));

    left.others_come_back()?;
    while let Some(answer) = calls.next().await {
        answer.context("it was held")?;
    }
    ensure!(left.held().await == Some((0.0, 0.0)), "nothing is left behind");
    left.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn at_the_limit_of_calls_of_one_stream_and_one_beyond() -> anyhow::Result<()> {
    let mut left = Left::alone().await?;
    let mut client = PipelineClient::new(left.channel.clone());
    let (requests, stream) = futures::channel::mpsc::unbounded();
    let mut answers = client.exchange(stream).await?.into_inner();
    let calls = (0..CALLS_PER_CONNECTION_MAX).map(|_| {
        let context = left.session.context();
        let context = context.map(|context| v1::WriteContext { first_incomplete: 1, ..context });
        let id = context.as_ref().map_or(0, |context| context.seq);
        let (name, object_id) = (format!("value-{id}"), left.object);
        let write = v1::SetStateRequest { context, object_id, name, ..Default::default() };
        piped(id, "State/SetState", &write)
    });
    requests.unbounded_send(v1::ExchangeRequest { calls: calls.collect() })?;
    left.all_held(CALLS_PER_CONNECTION_MAX).await?;
    // A status call needs no leader. This one waits for a held call to end, because the in-flight limit is reached.
    let beyond = piped(0, "Cluster/Status", &v1::StatusRequest {});
    requests.unbounded_send(v1::ExchangeRequest { calls: vec![beyond] })?;
    let early = tokio::time::timeout(NO_ANSWER_WITHIN, answers.message()).await;
    ensure!(early.is_err(), "one beyond the limit was answered: {early:?}");

    left.others_come_back()?;
    let mut answered = BTreeSet::new();
    while answered.len() as u64 <= CALLS_PER_CONNECTION_MAX {
        let message = answers.message().await?.context("the stream goes on")?;
        for answer in message.answers {
            ensure!(answer.code == 0, "{answer:?}");
            ensure!(answered.insert(answer.id), "{} was answered twice", answer.id);
        }
    }
    drop(requests);
    ensure!(answers.message().await?.is_none(), "both sides have ended");
    left.cluster.finish().await
}

fn piped(id: u64, method: &str, request: &impl prost::Message) -> v1::PipedCall {
    let method = format!("/holdfast.v1.{method}");
    let timeout_ms = u64::try_from(HANG.as_millis()).unwrap_or(u64::MAX);
    v1::PipedCall { id, method, timeout_ms, message: request.encode_to_vec(), level: 0 }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_stream_of_calls_does_not_carry_is_said() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let mut client = PipelineClient::new(connect(&cluster.endpoint(0)).await?);
    let large = v1::SetStateRequest { value: vec![b'7'; 2 << 20], ..Default::default() };
    let calls = vec![
        piped(1, "Watch/Watch", &v1::WatchRequest::default()),
        piped(2, "State/Nothing", &v1::StatusRequest {}),
        piped(3, "State/SetState", &v1::SetStateRequest::default()),
        piped(4, "State/SetState", &large),
        v1::PipedCall { message: vec![255], ..piped(5, "Cluster/Status", &v1::StatusRequest {}) },
    ];
    let requests = futures::stream::iter([v1::ExchangeRequest { calls }]);
    let mut answers = client.exchange(requests).await?.into_inner();
    let mut codes = BTreeMap::new();
    while let Some(message) = answers.message().await? {
        for answer in message.answers {
            let code = tonic::Code::from(answer.code as i32);
            let status = Status::with_details(code, answer.error, answer.details.into());
            let reason = status.get_details_error_info().map(|info| info.reason);
            codes.insert(answer.id, (code, reason));
        }
    }
    let bad = Some("BAD_REQUEST".to_owned());
    let expected = BTreeMap::from([
        (1, (tonic::Code::Unimplemented, None)),
        (2, (tonic::Code::Unimplemented, None)),
        (3, (tonic::Code::InvalidArgument, bad.clone())),
        (4, (tonic::Code::InvalidArgument, bad)),
        (5, (tonic::Code::Internal, None)),
    ]);
    ensure!(codes == expected, "{codes:?}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn at_the_limit_of_calls_of_one_connection_and_one_beyond() -> anyhow::Result<()> {
    let mut left = Left::alone().await?;
    let mut calls = FuturesUnordered::new();
    for _ in 0..CALLS_PER_CONNECTION_MAX - 1 {
        calls.push(left.write(1));
    }
    let mut same = ClusterClient::new(left.channel.clone());
    let last = tokio::select! {
        held = left.all_held(CALLS_PER_CONNECTION_MAX - 1) => {
            held?;
            // The connection is still below its limit of calls in flight, so a status call is answered at once.
            same.status(v1::StatusRequest {}).await?;
            left.write(1)
        }
        answer = calls.next() => anyhow::bail!("one was answered: {answer:?}"),
    };
    calls.push(last);
    tokio::select! {
        held = left.all_held(CALLS_PER_CONNECTION_MAX) => held?,
        answer = calls.next() => anyhow::bail!("one was answered: {answer:?}"),
    };
    let mut beyond = tokio::spawn(async move { same.status(v1::StatusRequest {}).await });
    let early = tokio::time::timeout(NO_ANSWER_WITHIN, &mut beyond).await;
    ensure!(early.is_err(), "one beyond the limit was answered: {early:?}");
    // The limit blocks only this connection.
    let mut other = ClusterClient::new(connect(&left.cluster.endpoint(left.node)).await?);
    other.status(v1::StatusRequest {}).await?;

    left.others_come_back()?;
    while let Some(answer) = calls.next().await {
        answer.context("it was held")?;
    }
    beyond.await?.context("it waited in its connection")?;
    left.cluster.finish().await
}
