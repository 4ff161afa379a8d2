//! A fake node that answers calls as a test has scripted, and records the calls that it receives.
//!
//! The node serves every call of the API on a real TCP port (`server`). Without a script, the node executes calls as a
//! small cluster would (`state`, `objects`). A script sees each request first, and may answer, refuse, delay or ignore
//! the request, or break all connections.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod objects;
mod server;
mod state;

use std::collections::{HashMap, VecDeque};
use std::net::{Shutdown, TcpStream};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use holdfast_client::{Client, ClientConfig};
use holdfast_proto::v1;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

pub(crate) use self::server::Seen;
use self::state::State;
use crate::scale::HANG;

pub(crate) const CLUSTER: &str = "0192f0c1-2c5e-7000-8000-000000000001";
/// The object id that the fake node returns for every `get_object_id` call.
pub(crate) const OBJECT: i64 = 7;
/// The id of the first session of node 1.
pub(crate) const SESSION: u64 = 1 << 40;
/// How long a busy machine may stop a test's process, at any point.
pub(crate) const PAUSE: Duration = Duration::from_millis(1500);
/// A timeout or ttl that a test lets expire. It leaves a second for the steps that must come first.
pub(crate) const SHORT: Duration = PAUSE.saturating_add(Duration::from_secs(1));

/// What a script does with a request.
#[derive(Clone)]
pub(crate) enum Action {
    /// Executes the request, as if there were no script.
    Grant,
    /// Answers with this encoded response.
    Reply(Vec<u8>),
    /// Opens a watch, and reports these events in the next revision.
    Report(Vec<v1::watch_event::Event>),
    Fail(Status),
    /// Never answers.
    Hang,
    /// Cuts all connections to the node, without an answer.
    Cut,
    /// Sends this many messages of a streamed response, and then breaks the stream.
    BreakAfter(usize),
    /// Executes the call, and then performs the boxed `Action` instead of answering.
    Applied(Box<Action>),
    /// Waits for the gate to open, and then performs the boxed `Action`.
    Wait(Gate, Box<Action>),
}

impl Action {
    pub(crate) fn applied_then(action: Action) -> Action {
        Action::Applied(Box::new(action))
    }
}

/// A gate that holds requests until it is opened. Once opened, the gate stays open.
#[derive(Clone, Default)]
pub(crate) struct Gate(watch::Sender<bool>);

impl Gate {
    pub(crate) fn then(&self, action: Action) -> Action {
        Action::Wait(self.clone(), Box::new(action))
    }

    pub(crate) fn open(&self) {
        self.0.send_replace(true);
    }
}

pub(crate) struct Node {
    /// The address at which clients reach the node.
    pub(crate) address: String,
    shared: Arc<Shared>,
    server: JoinHandle<()>,
}

type Script = Box<dyn FnMut(&Seen) -> Action + Send>;
/// The encoded responses to one request, optionally followed by an error.
type Replies = Vec<Result<Vec<u8>, Status>>;

struct Shared {
    state: Mutex<State>,
    script: Mutex<Script>,
    seen: watch::Sender<Vec<Seen>>,
    connections: Mutex<Vec<TcpStream>>,
}

impl Node {
    pub(crate) async fn start(node_id: u64) -> Node {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let shared = Arc::new(Shared {
            state: Mutex::new(State::new(node_id)),
            script: Mutex::new(Box::new(|_| Action::Grant)),
            seen: watch::Sender::default(),
            connections: Mutex::default(),
        });
        Node { address, server: server::spawn(shared.clone(), listener), shared }
    }

    /// Runs `script` on all further requests, replacing the previous script.
    pub(crate) fn script(&self, script: impl FnMut(&Seen) -> Action + Send + 'static) {
        *self.shared.script.lock().unwrap() = Box::new(script);
    }

    /// Scripts the method named `call`: its first request gets the first action, its second request the second, and so
    /// on. The last action is repeated for all later requests.
    pub(crate) fn on(&self, call: &'static str, actions: impl IntoIterator<Item = Action>) {
        let mut actions = VecDeque::from_iter(actions);
        self.script(move |seen| match actions.len() {
            _ if seen.call != call => Action::Grant,
            1 => actions[0].clone(),
            _ => actions.pop_front().unwrap(),
        });
    }

    /// Makes the node take `action` for every further request.
    pub(crate) fn always(&self, action: Action) {
        self.script(move |_| action.clone());
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state()
    }

    /// Makes this node act as a member of a new, empty cluster with the id `cluster`.
    pub(crate) fn replace(&self, cluster: &str) {
        self.state().replace(cluster);
    }

    /// Cuts all connections.
    pub(crate) fn cut(&self) {
        self.shared.cut();
    }

    /// Reports this leader in the header of all further responses.
    pub(crate) fn hint(&self, leader: &Node, term: u64) {
        let leader_id = leader.state().header.node_id;
        let header = &mut self.state().header;
        (header.leader_id, header.term) = (leader_id, term);
        header.leader_endpoint.clone_from(&leader.address);
    }

    /// Returns an action that refuses a request. The refusal carries the node's current header.
    pub(crate) fn refusal(&self, code: Code, reason: &str) -> Action {
        let reach = match (code, reason) {
            (Code::Unavailable, _) => "node",
            (_, "SESSION_EXPIRED" | "STALE_SEQ") => "forgotten",
            (Code::NotFound | Code::FailedPrecondition, _) => "outcome",
            _ => "copy",
        };
        let fields = [("detail", "17"), ("reach", reach)];
        Action::Fail(status(&self.state().header, code, reason, &fields))
    }

    pub(crate) fn no_leader(&self) -> Action {
        self.refusal(Code::Unavailable, "NO_LEADER")
    }

    /// Returns the requests received so far for this method.
    pub(crate) fn seen(&self, call: &str) -> Vec<Seen> {
        self.shared.seen.borrow().iter().filter(|seen| seen.call == call).cloned().collect()
    }

    /// Waits until the node has received `count` requests for this method, and returns the requests.
    pub(crate) async fn await_seen(&self, call: &str, count: usize) -> Vec<Seen> {
        let is_enough = |all: &Vec<Seen>| all.iter().filter(|it| it.call == call).count() >= count;
        drop(in_time(self.shared.seen.subscribe().wait_for(is_enough)).await);
        self.seen(call)
    }

    /// Runs a call that times out, and lets it make only `count` attempts of `method`. Otherwise a [`PAUSE`] could
    /// leave an attempt unanswered at the deadline, which rightly makes the outcome of a write unknown.
    pub(crate) async fn limit_attempts<T>(
        &self,
        method: &str,
        count: usize,
        call: impl Future<Output = T>,
    ) -> T {
        let mut call = pin!(call);
        let seen = tokio::select! {
            biased;
            seen = self.await_seen(method, count) => seen,
            _ = &mut call => panic!("the call has ended before attempt {count}"),
        };
        // A call sends nothing while it is not polled, but its connection still receives the answer.
        tokio::time::sleep(seen[count - 1].timeout).await;
        in_time(call).await
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.server.abort();
        self.cut();
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn cut(&self) {
        for connection in self.connections.lock().unwrap().drain(..) {
            // The client may have closed the connection.
            let _ = connection.shutdown(Shutdown::Both);
        }
    }

    fn record(&self, seen: &Seen) {
        self.seen.send_modify(|all| all.push(seen.clone()));
    }

    /// Handles one request as the script says.
    async fn reply(&self, seen: &Seen) -> Result<Replies, Status> {
        let mut action = self.decide(seen);
        self.record(seen);
        loop {
            action = match action {
                Action::Grant => return self.state().grant(seen),
                Action::Reply(response) => return Ok(vec![Ok(self.state().headed(response))]),
                Action::Report(events) => return Ok(self.state().report(events)),
                Action::Fail(status) => return Err(status),
                Action::Hang => std::future::pending().await,
                Action::Cut => {
                    self.cut();
                    Action::Hang
                }
                Action::BreakAfter(count) => {
                    let parts = self.state().grant(seen)?.into_iter().take(count);
                    return Ok(parts.chain([Err(Status::unavailable("broken off"))]).collect());
                }
                Action::Applied(then) => {
                    self.state().grant(seen)?;
                    *then
                }
                Action::Wait(gate, then) => {
                    gate.0.subscribe().wait_for(|is_open| *is_open).await.unwrap();
                    *then
                }
            };
        }
    }

    fn decide(&self, seen: &Seen) -> Action {
        let header = self.state().header.clone();
        if seen.cluster.as_ref().is_some_and(|cluster| *cluster != header.cluster_id) {
            let (code, fields) = (Code::FailedPrecondition, [("reach", "node")]);
            return Action::Fail(status(&header, code, "OTHER_CLUSTER", &fields));
        }
        self.script.lock().unwrap()(seen)
    }
}

/// Builds a gRPC error like a real node's. Unless `fields` overrides it, the error says that nothing was applied.
pub(crate) fn status(
    header: &v1::ResponseHeader,
    code: Code,
    reason: &str,
    fields: &[(&str, &str)],
) -> Status {
    let mut metadata = HashMap::from([
        ("applied".to_owned(), "no".to_owned()),
        ("cluster_id".to_owned(), header.cluster_id.clone()),
        ("node_id".to_owned(), header.node_id.to_string()),
        ("revision".to_owned(), header.revision.to_string()),
        ("term".to_owned(), header.term.to_string()),
        ("leader_id".to_owned(), header.leader_id.to_string()),
        ("leader_endpoint".to_owned(), header.leader_endpoint.clone()),
    ]);
    metadata.extend(fields.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())));
    let details = ErrorDetails::with_error_info(reason, "holdfast", metadata);
    Status::with_error_details(code, format!("{reason} said node {}", header.node_id), details)
}

/// Returns a client of these nodes, with time-outs long enough for a slow test machine.
pub(crate) fn client(nodes: &[&Node]) -> Client {
    client_of(nodes.iter().map(|node| node.address.clone()).collect())
}

pub(crate) fn client_of(endpoints: Vec<String>) -> Client {
    Client::connect(patient(endpoints))
}

/// A client that soon sends a second attempt if a node does not answer a call.
pub(crate) fn hedging_client(nodes: &[&Node]) -> Client {
    let endpoints = nodes.iter().map(|node| node.address.clone()).collect();
    Client::connect(ClientConfig { attempt_timeout: SHORT, ..patient(endpoints) })
}

pub(crate) fn patient(endpoints: Vec<String>) -> ClientConfig {
    // A client resends after at most a quarter of `call_timeout`. Use `4 * HANG`, so that it waits a full `HANG`.
    ClientConfig {
        endpoints,
        call_timeout: 4 * HANG,
        attempt_timeout: HANG,
        connect_timeout: HANG,
        keepalive_timeout: HANG,
        ..ClientConfig::default()
    }
}

/// An address where nothing listens.
pub(crate) fn closed_address() -> String {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    // Keep the port bound for the whole test, so that no other process can listen on it.
    std::mem::forget(socket);
    address
}

/// Waits until a condition holds.
pub(crate) async fn until(holds: impl AsyncFn() -> bool) {
    in_time(async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

/// Waits until the client's calls use exactly these nodes.
pub(crate) async fn await_known(client: &Client, nodes: &[&Node]) {
    until(async || {
        let known = client.confirmed_endpoints().await;
        known.len() == nodes.len() && nodes.iter().all(|node| known.contains(&node.address))
    })
    .await;
}

/// Awaits a future, and panics if it takes longer than `HANG`.
pub(crate) async fn in_time<T>(wait: impl Future<Output = T>) -> T {
    tokio::time::timeout(HANG, wait).await.expect("it takes too long")
}
