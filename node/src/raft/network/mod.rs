//! openraft's network on the peer protocol.
//!
//! One connection for replication, one for heartbeats and votes, one for snapshots, so that a
//! large transfer never delays a sign of life. The first append of each of openraft's streams goes
//! alone, on a stream that stays open ([`beat`]); those behind it are pipelined on another.
//!
//! Trap: openraft awaits its back-off *inside* the request stream, before each request, until it has
//! seen an answer. A transport that fails before it has polled that stream is retried in a hot loop
//! (0.8 of a core with one follower down), so the first request is pulled before anything is dialled.
//! One that pulls the second before the first is answered keeps a node that is back waiting for
//! another back-off.

mod beat;
mod dial;
mod line;
mod peers;
mod snapshot;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, Stream, StreamExt as _};
use holdfast_proto::peer;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
    TransferLeaderRequest, VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend};

use super::convert;
use super::followed::Unanswered;
use super::image::Image;
use super::notices::Notices;
use super::peer::SnapshotCounters;
use super::roster::Roster;
use super::types::{Member, Snapshot, TypeConfig, Vote};
use crate::runtime::{self, Instant, Pace};
pub(crate) use dial::{Dialer, Expected};
use line::{Line, Way};
pub(crate) use line::{keys, number};
pub(crate) use peers::{ForwardStream, Peers};
pub(crate) use snapshot::Received;

/// What peers accept in one message: an entry of 9 MiB, or a read of the log, with its envelope.
pub(crate) const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// How long an append may go unanswered before the stream is given up. A batch of 9 MiB with its
/// sync takes a fraction of it.
const APPEND_SILENCE_MAX: Duration = Duration::from_secs(3);

/// How long a node that could not be reached is not dialled again by the same sender: heartbeats go
/// out every 50 ms, and a node that is down answers none of them. Shorter than the shortest
/// election time-out, so that a node that comes back hears of its leader before it stands.
pub(crate) const REDIAL_AFTER: Duration = Duration::from_millis(100);

/// Why a leader sends nothing more.
const RESIGNED: &str = "this node has handed over the lead";

type AppendStream<'a> = BoxStream<'a, Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>>;

/// Makes one [`Network`] for each node and purpose.
pub(crate) struct Factory {
    pub(crate) peers: Peers,
    pub(crate) counters: Arc<SnapshotCounters>,
    pub(crate) pace: Arc<Pace>,
    pub(crate) notices: Notices,
}

impl RaftNetworkFactory<TypeConfig> for Factory {
    type Network = Network;

    async fn new_client(&mut self, target: u64, node: &Member) -> Network {
        self.peers.roster().add_member(target, node);
        Network {
            way: self.peers.way(target),
            shared: self.peers.shared_way(target),
            acknowledged: Acknowledged { roster: Arc::clone(self.peers.roster()), target },
            target,
            counters: Arc::clone(&self.counters),
            beats: beat::Beats::default(),
            pace: Arc::clone(&self.pace),
            notices: self.notices.clone(),
        }
    }
}

/// The way to one node for one purpose.
pub(crate) struct Network {
    /// For replication, heartbeats or snapshots: openraft has a client for each.
    way: Way,
    /// For everything else.
    shared: Way,
    acknowledged: Acknowledged,
    target: u64,
    counters: Arc<SnapshotCounters>,
    beats: beat::Beats,
    pace: Arc<Pace>,
    notices: Notices,
}

fn unreachable(cause: &(impl std::error::Error + 'static)) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(cause))
}

/// Remembers what a node has acknowledged.
#[derive(Clone)]
struct Acknowledged {
    roster: Arc<Roster>,
    target: u64,
}

impl Acknowledged {
    /// Looks at an answer to what the leader of that term has sent then.
    fn note(&self, term: u64, answer: &StreamAppendResult<TypeConfig>, sent: Option<Instant>) {
        if let (Ok(_), Some(sent)) = (answer, sent) {
            self.roster.followed.note(self.target, term, sent);
        }
        if let Ok(Some(last)) = answer {
            let last = Some(convert::log_id_to_wire(*last));
            self.roster.note_acknowledged(self.target, peer::Progress { term, last });
        }
    }
}

impl Network {
    /// Runs a unary call within openraft's time to live.
    async fn unary<T, F>(
        &self,
        option: &RPCOption,
        call: impl FnOnce(Line) -> F,
    ) -> Result<T, RPCError<TypeConfig>>
    where
        F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    {
        let deadline = runtime::now() + option.soft_ttl();
        let carried_out = async {
            let line = self.shared.line().await?;
            let called = call(line.clone()).await.and_then(|response| line.answered(response));
            if let Err(status) = &called {
                self.shared.ended(&line, status).await;
            }
            called
        };
        match runtime::until(deadline, carried_out).await {
            Some(Ok(response)) => Ok(response),
            Some(Err(status)) => Err(unreachable(&status)),
            None => {
                let cause = AnyError::error(format!("n{} does not answer", self.target));
                Err(unreachable(&cause))
            }
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Network {
    type SnapshotData = Image;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RPCError<TypeConfig>> {
        let mut responses = self.stream_append(stream::iter([rpc]), option).await?;
        match responses.next().await {
            Some(result) => Ok(result?.into()),
            None => Err(unreachable(&AnyError::error("the peer closed the stream"))),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendStream<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let (way, beats) = (self.way.clone(), self.beats.clone());
        let (pace, acknowledged) = (Arc::clone(&self.pace), self.acknowledged.clone());
        let mut input = Box::pin(self.notices.merged(input));
        async move {
            let responses = stream::once(async move {
                // Before dialling: openraft's back-off is awaited in here.
                let Some(first) = input.next().await else { return stream::empty().boxed() };
                let term = first.vote.leader_id.term;
                if !pace.may_send(term) {
                    return stream::iter([Err(unreachable(&AnyError::error(RESIGNED)))]).boxed();
                }
                if first.entries.is_empty() {
                    pace.sent();
                }
                let sent = runtime::now();
                let answer = beat(&way, &beats, first).await;
                if let Ok(answer) = &answer {
                    acknowledged.note(term, answer, Some(sent));
                }
                let goes_on = matches!(&answer, Ok(Ok(_)));
                let rest = stream::once(async move {
                    match input.next().await.filter(|_| goes_on) {
                        Some(next) => append(way, next, input, acknowledged).await,
                        None => stream::empty().boxed(),
                    }
                });
                stream::iter([answer]).chain(rest.flatten()).boxed()
            });
            Ok(responses.flatten().boxed())
        }
        .boxed()
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = convert::vote_request_to_wire(&rpc);
        let call = async |line: Line| line.rpc().vote(line.request(request)).await;
        let response = self.unary(&option, call).await?;
        convert::vote_response_from_wire(response).map_err(|e| unreachable(&e))
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = convert::vote_request_to_wire(&rpc);
        let call = async |line: Line| line.rpc().pre_vote(line.request(request)).await;
        let response = self.unary(&option, call).await?;
        convert::vote_response_from_wire(response).map_err(|e| unreachable(&e))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        self.counters.sent.fetch_add(1, Ordering::Relaxed);
        let index = snapshot.meta.last_log_id.map_or(0, |id| id.index);
        let (began, target) = (runtime::now(), self.target);
        let _under_way = self.counters.transfers.begin(target, index);
        tracing::info!(
            index,
            rows = snapshot.snapshot.state().len(),
            "sending n{target} a snapshot"
        );
        let frames = snapshot::frames(vote, &snapshot);
        let (frames, taken) = snapshot::watched(frames);
        let sending = async {
            let line = self.way.line().await?;
            let sent = line.rpc().install_snapshot(line.request(frames)).await;
            let answered = sent.and_then(|response| line.answered(response));
            if let Err(status) = &answered {
                self.way.ended(&line, status).await;
            }
            answered
        };
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            stalled = taken.stalls(snapshot::FRAME_MAX, snapshot::INSTALL_MAX) => {
                tracing::warn!("n{target} has stopped receiving the snapshot: {stalled}");
                Err(StreamingError::Unreachable(Unreachable::new(&AnyError::error(stalled))))
            }
            sent = sending => {
                let response = sent
                    .map_err(|status| StreamingError::Unreachable(Unreachable::new(&status)))?;
                let vote = convert::vote_from_wire(response.vote)
                    .map_err(|e| StreamingError::Unreachable(Unreachable::new(&e)))?;
                tracing::info!(index, took = ?began.elapsed(), "n{target} has installed the snapshot");
                Ok(SnapshotResponse::new(vote))
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<openraft::raft::TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = peer::TransferLeaderRequest {
            from: Some(convert::vote_to_wire(*req.from_leader())),
            to: *req.to_node_id(),
            last_log_id: req.last_log_id().copied().map(convert::log_id_to_wire),
        };
        let call = async |line: Line| line.rpc().transfer_leader(line.request(request)).await;
        self.unary(&option, call).await?;
        Ok(Ok(()))
    }
}

/// Sends one append, and waits for its answer.
async fn beat(
    way: &Way,
    beats: &beat::Beats,
    request: AppendEntriesRequest<TypeConfig>,
) -> Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>> {
    if let Some(cause) = way.unreached_within(REDIAL_AFTER) {
        return Err(unreachable(&AnyError::error(cause)));
    }
    let deadline = runtime::now() + APPEND_SILENCE_MAX;
    match runtime::until(deadline, beats.send(way, request)).await {
        Some(answer) => answer.map_err(|status| failed(way, &status)),
        None => Err(unreachable(&silent())),
    }
}

/// What a call has come to; remembers a node that could not be reached.
fn failed(way: &Way, status: &tonic::Status) -> RPCError<TypeConfig> {
    if status.code() == tonic::Code::Unavailable {
        way.note_unreached(status.message().to_owned());
    }
    unreachable(status)
}

/// Opens the stream with its first request and yields the answers in order, until either side
/// ends it or an answer is overdue.
async fn append<S>(
    way: Way,
    first: AppendEntriesRequest<TypeConfig>,
    rest: S,
    acknowledged: Acknowledged,
) -> AppendStream<'static>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    if let Some(cause) = way.unreached_within(REDIAL_AFTER) {
        return stream::iter([Err(unreachable(&AnyError::error(cause)))]).boxed();
    }
    let term = first.vote.leader_id.term;
    let unanswered = Unanswered::default();
    let noted = unanswered.clone();
    let requests = stream::iter([first]).chain(rest).map(move |request| {
        noted.sends();
        convert::append_to_wire(request)
    });
    let opened =
        match runtime::until(runtime::now() + APPEND_SILENCE_MAX, open(&way, requests)).await {
            Some(Ok(opened)) => opened,
            Some(Err(status)) => return stream::iter([Err(failed(&way, &status))]).boxed(),
            None => return stream::iter([Err(unreachable(&silent()))]).boxed(),
        };
    let answers = stream::unfold(Some(opened), move |state| {
        let (way, acknowledged) = (way.clone(), acknowledged.clone());
        let unanswered = unanswered.clone();
        async move {
            let (line, mut answers) = state?;
            let next = runtime::select! {
                next = next_answer(&mut answers, &unanswered) => next,
                () = way.replaced(&line) => Err(unreachable(&AnyError::error("it has restarted"))),
            };
            match next {
                Ok(Some(result)) => {
                    acknowledged.note(term, &result, unanswered.answered());
                    let goes_on = result.is_ok();
                    Some((Ok(result), goes_on.then_some((line, answers))))
                }
                Ok(None) => None,
                Err(error) => Some((Err(error), None)),
            }
        }
    });
    answers.boxed()
}

/// Opens a stream of appends on the way to a node.
async fn open(
    way: &Way,
    requests: impl Stream<Item = peer::AppendRequest> + Send + 'static,
) -> Result<(Line, tonic::Streaming<peer::AppendResponse>), tonic::Status> {
    let line = way.line().await?;
    let opened = line.rpc().stream_append(line.request(requests)).await;
    match opened.and_then(|response| line.answered(response)) {
        Ok(answers) => Ok((line, answers)),
        Err(status) => {
            way.ended(&line, &status).await;
            Err(status)
        }
    }
}

/// Waits for one answer: for ever while nothing is outstanding, else for a bounded time.
async fn next_answer(
    opened: &mut tonic::Streaming<peer::AppendResponse>,
    unanswered: &Unanswered,
) -> Result<Option<StreamAppendResult<TypeConfig>>, RPCError<TypeConfig>> {
    loop {
        let deadline = runtime::now() + APPEND_SILENCE_MAX;
        let outstanding = !unanswered.is_empty();
        match runtime::until(deadline, opened.message()).await {
            Some(Ok(Some(answer))) => {
                return convert::appended_from_wire(answer).map(Some).map_err(|e| unreachable(&e));
            }
            Some(Ok(None)) => return Ok(None),
            Some(Err(status)) => return Err(unreachable(&status)),
            None if outstanding => return Err(unreachable(&silent())),
            None => {}
        }
    }
}

fn silent() -> AnyError {
    AnyError::error(format!("no answer for {} s", APPEND_SILENCE_MAX.as_secs()))
}
