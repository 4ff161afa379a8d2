//! openraft's network in a simulation, in the place of `network`: the same calls and streams between
//! nodes, carried by a [`World`] instead of gRPC.
//!
//! A message is on its way by itself: it arrives even if its sender has given up or died. What comes
//! in is carried out in the receiver's process, and dies with it. Whom a call reaches, who may call and
//! whose answer counts is decided as in `network` and `grpc` (`sim::way`, `sim::door`).

use std::collections::BTreeMap;
use std::future::Future;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, Stream, StreamExt as _};
use holdfast_machine::State;
use holdfast_proto::peer;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend};
use tokio::sync::mpsc;

use super::convert;
use super::followed::Unanswered;
use super::image::Image;
use super::notices::Notices;
use super::peer::{Own, PeerError, SnapshotCounters};
use super::roster::{Asks, Roster};
use super::types::{Member, Snapshot, TypeConfig, Vote};
use crate::node::Node;
use crate::runtime::{self, Host, Instant, Pace};
use crate::sim::World;
use crate::sim::way::{self, Inlet, Outlet, Way, pipe};

/// How long an append may go unanswered, as in `network`.
const APPEND_SILENCE_MAX: Duration = Duration::from_secs(3);
/// How long a node that could not be reached is not dialled again, as in `network`.
pub(crate) const REDIAL_AFTER: Duration = Duration::from_millis(100);
const REDIAL_FORWARD_AFTER: Duration = Duration::from_millis(20);
/// What a row of a snapshot takes on its way.
const ROW_TIME: Duration = Duration::from_micros(5);

type AppendStream<'a> = BoxStream<'a, Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>>;

/// All other nodes; see `network::Peers`.
#[derive(Clone)]
pub(crate) struct Peers {
    roster: Arc<Roster>,
    world: Arc<World>,
    /// Where this node runs.
    machine: u64,
    ways: Arc<Mutex<BTreeMap<u64, Way>>>,
}

impl Peers {
    /// Those of the node whose process this is.
    pub(crate) fn new(roster: Roster, _source: Option<IpAddr>) -> Peers {
        let host = Host::current().expect("a node runs in a host");
        let (world, machine) = (host.world(), host.node());
        Peers { roster: Arc::new(roster), world, machine, ways: Arc::default() }
    }

    pub(crate) fn roster(&self) -> &Arc<Roster> {
        &self.roster
    }

    pub(crate) fn own(&self) -> &Own {
        self.roster.own()
    }

    fn way(&self, to: u64) -> Way {
        Way::new(&self.world, self.machine, to, &self.roster)
    }

    /// The way to a member that all small calls share.
    fn shared_way(&self, to: u64) -> Way {
        let mut ways = self.ways.lock().expect("no code panics while it holds this lock");
        ways.entry(to).or_insert_with(|| self.way(to)).clone()
    }

    async fn call<T, F>(
        &self,
        node: u64,
        kind: &'static str,
        deadline: Instant,
        carry_out: impl FnOnce(Arc<Node>) -> F + Send + 'static,
    ) -> Result<T, PeerError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, String>> + Send + 'static,
    {
        let way = self.shared_way(node);
        let failed = |cause| PeerError::Failed { node, cause };
        match runtime::until(deadline, way.call(kind, Asks::Other, carry_out)).await {
            Some(called) => called.map_err(|failure| failed(failure.to_string())),
            None => Err(failed("no answer in time".to_owned())),
        }
    }

    pub(crate) async fn read_index(
        &self,
        leader: u64,
        deadline: Instant,
    ) -> Result<u64, PeerError> {
        self.read_log_id(leader, deadline).await.map(|log_id| log_id.index)
    }

    pub(crate) async fn read_log_id(
        &self,
        leader: u64,
        deadline: Instant,
    ) -> Result<peer::LogId, PeerError> {
        let timeout = deadline.saturating_duration_since(runtime::now());
        self.call(leader, "read index", deadline, async move |node: Arc<Node>| {
            let (term, index) = node.read_index(runtime::now() + timeout).await?;
            Ok(peer::LogId { term, index })
        })
        .await
    }

    pub(crate) async fn digest(
        &self,
        node: u64,
        index: u64,
        deadline: Instant,
    ) -> Result<peer::DigestResponse, PeerError> {
        self.call(node, "digest", deadline, async move |node: Arc<Node>| {
            let remembered = node.applied.digests();
            let digest = remembered.into_iter().find(|(at, _)| *at == index);
            Ok(peer::DigestResponse {
                digest: digest.map(|(_, digest)| bytes::Bytes::copy_from_slice(&digest)),
                version: crate::digests::DIGEST_VERSION,
            })
        })
        .await
    }

    /// See `network::Peers::ask_who`.
    pub(crate) async fn ask_who(
        &self,
        endpoint: &str,
        deadline: Instant,
    ) -> Result<peer::HelloResponse, String> {
        self.hello(endpoint, peer::HelloRequest::default(), deadline).await
    }

    /// See `network::Peers::greet`.
    pub(crate) async fn greet(
        &self,
        member: u64,
        endpoint: &str,
        deadline: Instant,
    ) -> Result<peer::HelloResponse, String> {
        self.hello(endpoint, self.roster.greeting(Some(member)), deadline).await
    }

    async fn hello(
        &self,
        endpoint: &str,
        greeting: peer::HelloRequest,
        deadline: Instant,
    ) -> Result<peer::HelloResponse, String> {
        let hello = way::hello(&self.world, self.machine, endpoint, greeting);
        let answered = runtime::until(deadline, hello).await;
        answered.unwrap_or_else(|| Err(format!("{endpoint}: no answer in time")))
    }

    /// See `network::Peers::forward`.
    pub(crate) async fn forward(
        &self,
        leader: u64,
        mut requests: mpsc::Receiver<peer::ForwardRequest>,
        deadline: Instant,
    ) -> Result<ForwardStream, PeerError> {
        let not_sent = |cause| PeerError::NotSent { node: leader, cause };
        let way = self.shared_way(leader);
        if let Some(cause) = way.unreached_within(REDIAL_FORWARD_AFTER) {
            return Err(not_sent(cause));
        }
        let follower = self.machine;
        let connected = way.call("connect", Asks::Other, async move |node: Arc<Node>| {
            let Peers { world, machine: own, .. } = &node.peers;
            let (sending, mut arriving) = pipe(world, follower, *own, "forward");
            let (answering, answers) = pipe(world, *own, follower, "forwarded");
            runtime::spawn(async move {
                while let Some(request) = arriving.recv().await {
                    let (node, answering) = (Arc::clone(&node), answering.clone());
                    runtime::spawn(async move {
                        let response = node.take_forwarded(request).await;
                        answering.put(response);
                    });
                }
            });
            Ok((sending, answers))
        });
        let connected = runtime::until(deadline, connected).await;
        let connected = connected.ok_or_else(|| not_sent("no answer".to_owned()))?;
        let (sending, answers) = connected.map_err(|failure| not_sent(failure.to_string()))?;
        runtime::spawn(async move {
            while let Some(request) = requests.recv().await {
                sending.put(request);
            }
        });
        Ok(ForwardStream { node: leader, answers })
    }
}

/// Answers of the leader to forwarded writes.
pub(crate) struct ForwardStream {
    node: u64,
    answers: Outlet<peer::ForwardResponse>,
}

impl ForwardStream {
    pub(crate) async fn next(&mut self) -> Result<peer::ForwardResponse, PeerError> {
        let ended = || PeerError::Failed { node: self.node, cause: "the stream ended".to_owned() };
        self.answers.recv().await.ok_or_else(ended)
    }
}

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
            acknowledged: Acknowledged { roster: Arc::clone(self.peers.roster()), target },
            target,
            counters: Arc::clone(&self.counters),
            pace: Arc::clone(&self.pace),
            notices: self.notices.clone(),
        }
    }
}

/// The way to one node for one purpose.
pub(crate) struct Network {
    way: Way,
    acknowledged: Acknowledged,
    target: u64,
    counters: Arc<SnapshotCounters>,
    pace: Arc<Pace>,
    notices: Notices,
}

fn unreachable(cause: impl std::fmt::Display) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&AnyError::error(cause)))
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
    async fn unary<T, F>(
        &self,
        kind: &'static str,
        option: &RPCOption,
        carry_out: impl FnOnce(Arc<Node>) -> F + Send + 'static,
    ) -> Result<T, RPCError<TypeConfig>>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, String>> + Send + 'static,
    {
        let deadline = runtime::now() + option.soft_ttl();
        match runtime::until(deadline, self.way.call(kind, Asks::Vote, carry_out)).await {
            Some(called) => called.map_err(unreachable),
            None => Err(unreachable("no answer in time")),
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
            None => Err(unreachable("the peer closed the stream")),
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
        let (way, acknowledged) = (self.way.clone(), self.acknowledged.clone());
        let pace = Arc::clone(&self.pace);
        let mut input = Box::pin(self.notices.merged(input));
        async move {
            let responses = stream::once(async move {
                let Some(first) = input.next().await else { return stream::empty().boxed() };
                let term = first.vote.leader_id.term;
                if !pace.may_send(term) {
                    return stream::iter([Err(unreachable("it has resigned"))]).boxed();
                }
                if first.entries.is_empty() {
                    pace.sent();
                }
                let sent = runtime::now();
                let answer = beat(&way, first).await;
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
        self.unary("vote", &option, async move |node: Arc<Node>| {
            node.raft.vote(rpc).await.map_err(|error| error.to_string())
        })
        .await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.unary("pre-vote", &option, async move |node: Arc<Node>| {
            node.raft.pre_vote(rpc).await.map_err(|error| error.to_string())
        })
        .await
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
        let _under_way = self.counters.transfers.begin(self.target, index);
        let sending = self.way.call("snapshot", Asks::Store, async move |node: Arc<Node>| {
            take_snapshot(&node, vote, snapshot).await
        });
        runtime::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sending => sent.map_err(|cause| {
                StreamingError::Unreachable(Unreachable::new(&AnyError::error(cause)))
            }),
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.unary("transfer", &option, async move |node: Arc<Node>| {
            let taken = node.raft.handle_transfer_leader(req).await;
            taken.map_err(|fatal| fatal.to_string())?.map_err(|refused| refused.to_string())
        })
        .await?;
        Ok(Ok(()))
    }
}

/// The receiver's side of a snapshot.
async fn take_snapshot(
    node: &Node,
    vote: Vote,
    snapshot: Snapshot,
) -> Result<SnapshotResponse<TypeConfig>, String> {
    let Snapshot { meta, snapshot: image } = snapshot;
    let state = image.state();
    runtime::sleep(ROW_TIME * u32::try_from(state.len()).unwrap_or(u32::MAX)).await;
    let rows = state.rows().map(|(key, value)| (Arc::clone(key), Arc::clone(value)));
    let state =
        State::from_rows(rows.chain([state.header_row()])).map_err(|fault| fault.to_string())?;
    let mut building = node.store.build().map_err(|error| error.to_string())?;
    let arrived = image.for_each_body(|bytes| building.put_body(&bytes).map(drop));
    let image = arrived.and_then(|()| Image::arrived(state, building));
    let image = image.map_err(|error: std::io::Error| error.to_string())?;
    let installed = node.raft.install_full_snapshot(vote, Snapshot { meta, snapshot: image }).await;
    node.snapshots.installed.fetch_add(1, Ordering::Relaxed);
    installed.map_err(|fatal| fatal.to_string())
}

/// Sends one append, and waits for its answer.
async fn beat(
    way: &Way,
    request: AppendEntriesRequest<TypeConfig>,
) -> Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>> {
    if let Some(cause) = way.unreached_within(REDIAL_AFTER) {
        return Err(unreachable(cause));
    }
    let deadline = runtime::now() + APPEND_SILENCE_MAX;
    let called = way.call("beat", Asks::Store, async move |node: Arc<Node>| {
        heard(&node.pace, &request);
        let mut answers = Box::pin(node.raft.stream_append(stream::iter([request]).boxed()));
        let answer = answers.next().await.ok_or("the peer closed the stream")?;
        answer.map_err(|fatal| fatal.to_string())
    });
    match runtime::until(deadline, called).await {
        Some(called) => called.map_err(unreachable),
        None => Err(unreachable("no answer")),
    }
}

fn heard(pace: &Pace, request: &AppendEntriesRequest<TypeConfig>) {
    pace.heard();
    pace.heard_leader(request.vote.leader_id.term, request.vote.leader_id.voted_for);
}

/// The sender's ends of an open stream of appends.
struct Opened {
    sending: Inlet<AppendEntriesRequest<TypeConfig>>,
    answers: Outlet<StreamAppendResult<TypeConfig>>,
    /// Of the receiving process.
    nonce: u64,
}

/// Opens a stream with its first request and yields the answers in order, until either side ends it
/// or an answer is overdue; see `network::append`.
async fn append<S>(
    way: Way,
    first: AppendEntriesRequest<TypeConfig>,
    mut rest: S,
    acknowledged: Acknowledged,
) -> AppendStream<'static>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    if let Some(cause) = way.unreached_within(REDIAL_AFTER) {
        return stream::iter([Err(unreachable(cause))]).boxed();
    }
    let term = first.vote.leader_id.term;
    let unanswered = Unanswered::default();
    unanswered.sends();
    let Opened { sending, answers, nonce } = match open(&way, first).await {
        Ok(opened) => opened,
        Err(error) => return stream::iter([Err(error)]).boxed(),
    };
    let noted = unanswered.clone();
    let feeding = runtime::spawn(async move {
        while let Some(request) = rest.next().await {
            noted.sends();
            sending.put(request);
        }
    });
    let feeding = Feeding(feeding);
    let answers = stream::unfold(Some((answers, feeding)), move |state| {
        let (way, acknowledged) = (way.clone(), acknowledged.clone());
        let unanswered = unanswered.clone();
        async move {
            let (mut answers, feeding) = state?;
            let next = runtime::select! {
                next = next_answer(&mut answers, &unanswered) => next,
                () = way.replaced(nonce) => Err(unreachable("it has restarted")),
            };
            match next {
                Ok(Some(result)) => {
                    acknowledged.note(term, &result, unanswered.answered());
                    let goes_on = result.is_ok();
                    Some((Ok(result), goes_on.then_some((answers, feeding))))
                }
                Ok(None) => None,
                Err(error) => Some((Err(error), None)),
            }
        }
    });
    answers.boxed()
}

async fn open(
    way: &Way,
    first: AppendEntriesRequest<TypeConfig>,
) -> Result<Opened, RPCError<TypeConfig>> {
    let leader = way.machine();
    let opened = way.call("append", Asks::Store, async move |node: Arc<Node>| {
        let Peers { world, machine: own, .. } = &node.peers;
        let (sending, arriving) = pipe(world, leader, *own, "append");
        let (answering, answers) = pipe(world, *own, leader, "appended");
        let nonce = node.peers.own().nonce;
        runtime::spawn(take_appends(node, first, arriving, answering));
        Ok(Opened { sending, answers, nonce })
    });
    match runtime::until(runtime::now() + APPEND_SILENCE_MAX, opened).await {
        Some(opened) => opened.map_err(unreachable),
        None => Err(unreachable("no answer")),
    }
}

/// The task that feeds a stream ends with it.
struct Feeding(runtime::JoinHandle<()>);

impl Drop for Feeding {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn next_answer(
    answers: &mut Outlet<StreamAppendResult<TypeConfig>>,
    unanswered: &Unanswered,
) -> Result<Option<StreamAppendResult<TypeConfig>>, RPCError<TypeConfig>> {
    loop {
        let deadline = runtime::now() + APPEND_SILENCE_MAX;
        let outstanding = !unanswered.is_empty();
        match runtime::until(deadline, answers.recv()).await {
            Some(Some(answer)) => return Ok(Some(answer)),
            Some(None) if outstanding => return Err(unreachable("the connection broke")),
            Some(None) => return Ok(None),
            None if outstanding => return Err(unreachable("no answer")),
            None => {}
        }
    }
}

/// The follower's side of an append stream.
async fn take_appends(
    node: Arc<Node>,
    first: AppendEntriesRequest<TypeConfig>,
    arriving: Outlet<AppendEntriesRequest<TypeConfig>>,
    answering: Inlet<StreamAppendResult<TypeConfig>>,
) {
    let pace = Arc::clone(&node.pace);
    let requests = stream::unfold((Some(first), arriving), move |(first, mut arriving)| {
        let pace = Arc::clone(&pace);
        async move {
            let request = match first {
                Some(first) => first,
                None => arriving.recv().await?,
            };
            heard(&pace, &request);
            Some((request, (None, arriving)))
        }
    });
    let mut answers = Box::pin(node.raft.stream_append(requests.boxed()));
    while let Some(Ok(answer)) = answers.next().await {
        answering.put(answer);
    }
}
