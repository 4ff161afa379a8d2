//! The peer protocol in a simulation, in the place of `network`: the same calls and streams between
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

use futures::{FutureExt as _, StreamExt as _, stream};
use holdfast_machine::State;
use holdfast_proto::peer;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

pub(crate) use super::connection::Way;
use super::connection::{self, Outlet, pipe};
use crate::raft::peer::{Own, PeerError};
use crate::raft::replication::appends::{Answers, Append};
use crate::raft::roster::{Asks, Roster};
use crate::raft::storage::image::Image;
use crate::raft::types::{Snapshot, TypeConfig, Vote};
use crate::request::node::Node;
use crate::runtime::{self, Host, Instant};
use crate::sim::World;

/// How long a leader that could not be reached is not dialled again, as in `network`.
const REDIAL_FORWARD_AFTER: Duration = Duration::from_millis(20);
/// What a row of a snapshot takes on its way.
const ROW_TIME: Duration = Duration::from_micros(5);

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

    pub(crate) fn way(&self, to: u64) -> Way {
        Way::new(&self.world, self.machine, to, &self.roster)
    }

    /// The way to a member that all small calls share.
    pub(crate) fn shared_way(&self, to: u64) -> Way {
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
                version: crate::tasks::divergence::DIGEST_VERSION,
            })
        })
        .await
    }

    /// See `network::Peers::report`.
    pub(crate) async fn report(
        &self,
        node: u64,
    ) -> Result<(peer::ReportResponse, Duration), String> {
        let way = self.shared_way(node);
        way.line().await.map_err(|failure| failure.to_string())?;
        let sent = runtime::now();
        let called =
            way.call("report", Asks::Other, async |node: Arc<Node>| Ok(node.reports_for_peer()));
        Ok((called.await.map_err(|failure| failure.to_string())?, sent.elapsed()))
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
        let hello = connection::hello(&self.world, self.machine, endpoint, greeting);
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

/// Raft's own calls; see `network::consensus`.
impl Way {
    pub(crate) fn appends(&self, mut requests: mpsc::Receiver<Append>) -> Answers {
        let way = self.clone();
        let opened = async move {
            let leader = way.machine();
            let (sending, waiting) = mpsc::unbounded_channel();
            let roster = Arc::clone(way.roster());
            let Own { node_id, nonce, .. } = *roster.own();
            // As with hyper, appends are taken by a task of their own, also before the stream is open.
            runtime::spawn(async move {
                while let Some(request) = requests.recv().await
                    && let synced = roster.synced(request.vote.leader_id.term)
                    && sending.send((runtime::since_start(), (request, synced))).is_ok()
                {
                }
            });
            let opened = way.call("append", Asks::Store, async move |node: Arc<Node>| {
                let Peers { world, machine: own, .. } = &node.peers;
                let arriving = connection::carry_all(world, leader, *own, "append", waiting);
                let (answering, answers) = pipe(world, *own, leader, "appended");
                let roster = Arc::clone(node.peers.roster());
                let arriving =
                    UnboundedReceiverStream::new(arriving).map(move |(request, last)| {
                        let term = request.vote.leader_id.term;
                        roster.note_had(node_id, nonce, peer::Progress { term, last });
                        request
                    });
                let mut answered = node.inbox.append(arriving);
                runtime::spawn(async move {
                    while let Some(Ok(answer)) = answered.next().await {
                        answering.put(answer);
                    }
                });
                Ok((answers, node.peers.own().nonce))
            });
            let (answers, nonce) = match opened.await {
                Ok(opened) => opened,
                Err(failure) => return stream::iter([Err(failure.to_string())]).boxed(),
            };
            let replaced = async move { way.replaced(nonce).await };
            UnboundedReceiverStream::new(answers).map(Ok).take_until(replaced).boxed()
        };
        opened.flatten_stream().boxed()
    }

    pub(crate) async fn vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, String> {
        let called = self.call("vote", Asks::Vote, async move |node: Arc<Node>| {
            node.inbox.vote(request).await.map_err(|error| error.to_string())
        });
        called.await.map_err(|failure| failure.to_string())
    }

    pub(crate) async fn pre_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, String> {
        let called = self.call("pre-vote", Asks::Vote, async move |node: Arc<Node>| {
            node.inbox.pre_vote(request).await.map_err(|error| error.to_string())
        });
        called.await.map_err(|failure| failure.to_string())
    }

    pub(crate) async fn transfer_leader(
        &self,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> Result<(), String> {
        let called = self.call("transfer", Asks::Stand, async move |node: Arc<Node>| {
            let taken = node.raft.handle_transfer_leader(request).await;
            taken.map_err(|fatal| fatal.to_string())?.map_err(|refused| refused.to_string())
        });
        called.await.map_err(|failure| failure.to_string())
    }

    pub(crate) async fn install_snapshot(
        &self,
        vote: Vote,
        sent: Snapshot,
    ) -> Result<Vote, String> {
        let called = self.call("snapshot", Asks::Store, async move |node: Arc<Node>| {
            take_snapshot(&node, vote, sent).await
        });
        called.await.map_err(|failure| failure.to_string())
    }
}

/// The receiver's side of a snapshot.
async fn take_snapshot(node: &Node, vote: Vote, snapshot: Snapshot) -> Result<Vote, String> {
    let Snapshot { meta, snapshot: image } = snapshot;
    node.inbox.lag.awaits_snapshot(meta.last_log_id.map_or(0, |id| id.index));
    let state = image.state();
    runtime::sleep(ROW_TIME * u32::try_from(state.len()).unwrap_or(u32::MAX)).await;
    let rows = state.rows().map(|(key, value)| (Arc::clone(key), Arc::clone(value)));
    let state =
        State::from_rows(rows.chain([state.header_row()])).map_err(|fault| fault.to_string())?;
    let mut building = node.store.build().map_err(|error| error.to_string())?;
    let arrived = image.for_each_body(|bytes| building.put_body(&bytes).map(drop));
    let image = arrived.and_then(|()| Image::arrived(state, building));
    let image = image.map_err(|error: std::io::Error| error.to_string())?;
    let installed = node.inbox.install(vote, Snapshot { meta, snapshot: image }).await;
    node.snapshots.installed.fetch_add(1, Ordering::Relaxed);
    installed.map(|response| response.vote).map_err(|fatal| fatal.to_string())
}
