//! The calls between nodes that are not part of Raft.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_proto::peer;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::connection::{self, Link, Rpc};
use super::{Dialer, STEP_MAX, Traffic};
use crate::raft::peer::{Own, PeerError};
use crate::raft::roster::Roster;
use crate::raft::tracker::Tracker;
use crate::raft::tracker::meter::Meter;
use crate::runtime::{self, Instant, locked};
use crate::security::Security;

/// How long to wait before redialling an unreachable leader to forward writes. Without this pause, every retry of every
/// waiting call would dial a dead leader.
const REDIAL_FORWARD_AFTER: Duration = Duration::from_millis(20);

/// A handle for calling the other nodes of the cluster; cheap to clone.
#[derive(Clone)]
pub(crate) struct Peers {
    roster: Arc<Roster>,
    tracker: Arc<Tracker>,
    dialer: Dialer,
    links: Arc<Mutex<BTreeMap<u64, Link>>>,
}

impl Peers {
    pub(crate) fn new(roster: Roster, dialer: Dialer) -> Peers {
        Peers { roster: Arc::new(roster), tracker: Arc::default(), dialer, links: Arc::default() }
    }

    pub(crate) fn roster(&self) -> &Arc<Roster> {
        &self.roster
    }

    pub(crate) fn tracker(&self) -> &Arc<Tracker> {
        &self.tracker
    }

    pub(crate) fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    pub(crate) fn security(&self) -> &Arc<Security> {
        &self.dialer.security
    }

    pub(crate) fn own(&self) -> &Own {
        self.roster.own()
    }

    /// Creates a link to a member. Unlike the link from `shared_link`, this one has a dedicated connection.
    pub(crate) fn link(&self, to: u64) -> Link {
        Link::new(to, Arc::clone(&self.roster), Arc::clone(&self.tracker), self.dialer.clone())
    }

    /// Creates a link for large messages, which borrows the shared link's connection while it cannot connect.
    pub(crate) fn transfer_link(&self, to: u64) -> Link {
        self.link(to).metered(self.tracker.progress.meter(to)).with_spare(self.shared_link(to))
    }

    /// The link that all small calls to a member share, including votes. openraft asks for a new client at each
    /// election, and reusing this link saves the time to connect.
    pub(crate) fn shared_link(&self, to: u64) -> Link {
        locked(&self.links).entry(to).or_insert_with(|| self.link(to)).clone()
    }

    /// Makes a call on the shared link to a member.
    async fn call<M, T, F>(
        &self,
        node: u64,
        deadline: Instant,
        message: M,
        send: impl FnOnce(Rpc, tonic::Request<M>) -> F,
    ) -> Result<T, PeerError>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        answer(node, runtime::until(deadline, self.shared_link(node).call(message, send)).await)
    }

    /// Asks the leader for its term and the index that a linearizable read must see. This node counts towards the
    /// confirming quorum if it names its `term`, as it was after the read had arrived.
    pub(crate) async fn read_index(
        &self,
        leader: u64,
        term: Option<u64>,
        deadline: Instant,
    ) -> Result<peer::LogId, PeerError> {
        let timeout = deadline.saturating_duration_since(runtime::now());
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        let request = peer::ReadIndexRequest { timeout_ms, term: term.unwrap_or(0) };
        let send = async |mut rpc: Rpc, request| rpc.read_index(request).await;
        let response = self.call(leader, deadline, request, send).await?;
        response.read_log_id.ok_or_else(|| PeerError::Failed {
            node: leader,
            cause: "the answer has no log id".to_owned(),
        })
    }

    /// Asks another node for the hash of its state at log `index`. The answer omits the hash if that node lacks it.
    pub(crate) async fn digest(
        &self,
        node: u64,
        index: u64,
        deadline: Instant,
    ) -> Result<peer::DigestResponse, PeerError> {
        let send = async |mut rpc: Rpc, request| rpc.digest(request).await;
        self.call(node, deadline, peer::DigestRequest { index }, send).await
    }

    /// Fetches another node's copy of a body, if that node has an intact copy. Fails if nothing moves for `patience`.
    pub(crate) async fn body(
        &self,
        node: u64,
        hash: &[u8; 32],
        patience: Duration,
    ) -> Result<Option<bytes::Bytes>, PeerError> {
        let (request, meter) = (peer::BodyRequest { hash: hash.to_vec().into() }, Meter::default());
        let link = self.link(node).metered(meter.clone());
        let call = link.call(request, async |mut rpc: Rpc, request| rpc.body(request).await);
        Ok(answer(node, meter.while_moving(runtime::now(), patience, call).await)?.body)
    }

    /// Asks another node how much free disk space it has.
    pub(crate) async fn space(
        &self,
        node: u64,
        deadline: Instant,
    ) -> Result<peer::SpaceResponse, PeerError> {
        let send = async |mut rpc: Rpc, request| rpc.space(request).await;
        self.call(node, deadline, peer::SpaceRequest {}, send).await
    }

    /// Fetches another node's health reports, and measures the round-trip time.
    pub(crate) async fn report(
        &self,
        node: u64,
    ) -> Result<(peer::ReportResponse, Duration), String> {
        let link = self.shared_link(node);
        link.connection().await.map_err(|status| connection::cause(&status))?;
        let sent = runtime::now();
        let send = async |mut rpc: Rpc, request| rpc.report(request).await;
        // A large answer that is lost would block the heartbeats on this connection.
        let own_only = !self.tracker.links.is_wide(node);
        let called = link.call(peer::ReportRequest { own_only, ..Default::default() }, send).await;
        Ok((called.map_err(|status| connection::cause(&status))?, sent.elapsed()))
    }

    /// Sends these events to another node and returns that node's events; `None` if the call fails.
    pub(crate) async fn exchange_events(
        &self,
        node: u64,
        events: Vec<peer::Event>,
    ) -> Option<Vec<peer::Event>> {
        let send = async |mut rpc: Rpc, request| rpc.events(request).await;
        Some(self.shared_link(node).call(peer::EventsRequest { events }, send).await.ok()?.events)
    }

    /// Asks the node at `endpoint` for its identity, without introducing this node in the `Hello` message.
    pub(crate) async fn ask_who(
        &self,
        endpoint: &str,
        deadline: Instant,
    ) -> Result<peer::HelloResponse, String> {
        self.hello(endpoint, peer::HelloRequest::default(), deadline).await
    }

    /// Greets a member. The greeting has this node's identity and address, and what this node has heard from the
    /// member.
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
        let hello = connection::hello(
            &self.roster,
            &self.dialer,
            endpoint,
            greeting,
            STEP_MAX,
            Traffic::Calls,
        );
        let answered = runtime::until(deadline, hello).await;
        Ok(answered.ok_or_else(|| format!("{endpoint}: no answer in time"))??.1)
    }
}

impl Link {
    /// Opens the stream that forwards writes to the leader. Connects first, so that `NotSent` reliably means that
    /// nothing was sent.
    pub(crate) async fn forward(
        &self,
        requests: mpsc::Receiver<peer::ForwardRequest>,
        deadline: Instant,
    ) -> Result<ForwardStream, PeerError> {
        let node = self.to;
        let not_sent = |cause: String| PeerError::NotSent { node, cause };
        if let Some(cause) = self.unreached_within(REDIAL_FORWARD_AFTER) {
            return Err(not_sent(cause));
        }
        match runtime::until(deadline, self.connection()).await {
            Some(Ok(_)) => {}
            Some(Err(status)) => return Err(not_sent(status.message().to_owned())),
            None => return Err(not_sent("no answer".to_owned())),
        }
        let send = async |mut rpc: Rpc, request| rpc.forward(request).await;
        let opened = runtime::until(deadline, self.call(ReceiverStream::new(requests), send)).await;
        Ok(ForwardStream { node, opened: answer(node, opened)?, _link: self.clone() })
    }

    /// Sends this many bytes, which the member sends back. Returns whether the member has answered.
    pub(crate) async fn echoes(&self, bytes: usize) -> bool {
        let request = peer::ReportRequest { own_only: true, padding: vec![0; bytes].into() };
        self.call(request, async |mut rpc: Rpc, request| rpc.report(request).await).await.is_ok()
    }
}

/// The leader's answers to forwarded writes.
pub(crate) struct ForwardStream {
    node: u64,
    opened: tonic::Streaming<peer::ForwardResponse>,
    /// Keeps the connection open.
    _link: Link,
}

impl ForwardStream {
    /// The next answer. Fails once either side has ended the stream.
    pub(crate) async fn next(&mut self) -> Result<peer::ForwardResponse, PeerError> {
        let failed = |cause| PeerError::Failed { node: self.node, cause };
        match self.opened.message().await {
            Ok(Some(response)) => Ok(response),
            Ok(None) => Err(failed("the stream ended".to_owned())),
            Err(status) => Err(failed(status.message().to_owned())),
        }
    }
}

/// The result of a call to `node`; `called` is `None` after a timeout.
fn answer<T>(node: u64, called: Option<Result<T, Status>>) -> Result<T, PeerError> {
    match called {
        Some(Ok(answer)) => Ok(answer),
        Some(Err(status)) => Err(PeerError::Failed { node, cause: connection::cause(&status) }),
        None => Err(PeerError::Failed { node, cause: "no answer in time".to_owned() }),
    }
}
