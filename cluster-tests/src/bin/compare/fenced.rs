//! Fenced puts, each in the form that its node's own release sends.
//!
//! The client library would ask a node of the previous release twice for each put, which would make that release look
//! slow. So this small client speaks the pipeline itself, in the same way to both.

use anyhow::{Context as _, ensure};
use holdfast_client::{Client, Code, HeldLock};
use holdfast_cluster_tests::connect;
use holdfast_proto::v1;
use prost::Message as _;
use tokio::sync::mpsc;
use tonic::Streaming;

const STRICT: &str = "/holdfast.v1.Strict/SetState";
const PLAIN: &str = "/holdfast.v1.State/SetState";

/// A client that holds a lock, and writes under its fence.
pub(crate) struct Writer {
    calls: mpsc::UnboundedSender<v1::ExchangeRequest>,
    answers: Streaming<v1::ExchangeResponse>,
    method: &'static str,
    session_id: u64,
    seq: u64,
    object_id: i64,
    fence: v1::Fence,
    _held: HeldLock,
}

impl Writer {
    /// Takes a new lock through `client`, and connects to the node at `endpoint`.
    pub(crate) async fn open(
        client: &Client,
        endpoint: &str,
        object_id: i64,
    ) -> anyhow::Result<Writer> {
        let lock = format!("{:016x}", rand::random::<u64>());
        let (held, channel) = (client.locks().lock(&lock).hold().await?, connect(endpoint).await?);
        let mut cluster = v1::cluster_client::ClusterClient::new(channel.clone());
        let session = cluster.open_session(v1::OpenSessionRequest::default()).await?;
        let (calls, mut queue) = mpsc::unbounded_channel();
        let requests = futures::stream::poll_fn(move |context| queue.poll_recv(context));
        let answers = v1::pipeline_client::PipelineClient::new(channel).exchange(requests).await?;
        let mut writer = Writer {
            calls,
            answers: answers.into_inner(),
            method: STRICT,
            session_id: session.into_inner().session_id,
            seq: 0,
            object_id,
            fence: v1::Fence { token: held.grant().token, lock, ..Default::default() },
            _held: held,
        };
        if writer.send("fenced", Vec::new()).await?.code == Code::Unimplemented as u32 {
            writer.method = PLAIN;
        }
        Ok(writer)
    }

    pub(crate) async fn put(&mut self, key: &str, value: Vec<u8>) -> anyhow::Result<()> {
        let answer = self.send(key, value).await?;
        ensure!(answer.code == 0, "a fenced put failed: {}", answer.error);
        Ok(())
    }

    async fn send(&mut self, key: &str, value: Vec<u8>) -> anyhow::Result<v1::PipedAnswer> {
        self.seq += 1;
        let Writer { session_id, seq, object_id, method, .. } = *self;
        let context = v1::WriteContext { session_id, seq, first_incomplete: seq, resent: false };
        let fence = Some(self.fence.clone());
        let (fence, fences) =
            if method == PLAIN { (fence, Vec::new()) } else { (None, Vec::from_iter(fence)) };
        let request = v1::SetStateRequest {
            context: Some(context),
            object_id,
            name: key.to_owned(),
            value,
            fence,
            fences,
            ..Default::default()
        };
        let (method, message) = (method.to_owned(), request.encode_to_vec());
        let call = v1::PipedCall { id: seq, method, timeout_ms: 0, message, level: 0 };
        self.calls.send(v1::ExchangeRequest { calls: vec![call] })?;
        let answered = self.answers.message().await?.and_then(|mut it| it.answers.pop());
        answered.context("the pipeline has ended")
    }
}
