//! Connections between simulated nodes that lead to whom they were made for: in the place of
//! `raft::network::line`, with the same rules.
//!
//! The model: a call goes to an endpoint, and arrives at whichever process is found there. A line is a
//! connection to one process and breaks with it. Where several machines share an endpoint, there is a
//! proxy, which hands each call to any of them.

use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use holdfast_machine::plant::{self, Plant};
use holdfast_proto::peer;
use tokio::sync::{mpsc, oneshot};

use super::World;
use super::gate::Gate;
use crate::raft::roster::distances::DIAL_TRIPS;
use crate::raft::roster::{Asks, Caller, Roster};
use crate::request::node::Node;
use crate::runtime::{self, Instant};

/// How long it may take until somebody says who is there, as in `raft::network::line`.
const DIAL_MAX: Duration = Duration::from_millis(500);
/// An address that nobody has is silent, and given up after this time, as in `serve::identity`.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// Why a call has no answer that counts.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// The node has said no: the line is good.
    #[error("{0}")]
    Refused(String),
    /// Nobody knows what came of it.
    #[error("{0}")]
    Lost(String),
}

fn lost<T>(cause: &str) -> Result<T, Failure> {
    Err(Failure::Lost(cause.to_owned()))
}

/// The way to one member for one purpose; clones share its line.
#[derive(Clone)]
pub(crate) struct Way {
    world: Arc<World>,
    from: u64,
    to: u64,
    roster: Arc<Roster>,
    /// Held while it is dialled, so that there is one.
    line: Arc<tokio::sync::Mutex<Option<Connection>>>,
    /// When and why it was last out of reach.
    unreached: Arc<Mutex<Option<(Instant, String)>>>,
}

/// A connection to one process.
#[derive(Clone)]
pub(crate) struct Connection {
    endpoint: String,
    incarnation: u64,
    nonce: u64,
}

impl Way {
    /// From a machine to a member.
    pub(crate) fn new(world: &Arc<World>, from: u64, to: u64, roster: &Arc<Roster>) -> Way {
        let (world, roster) = (Arc::clone(world), Arc::clone(roster));
        Way { world, from, to, roster, line: Arc::default(), unreached: Arc::default() }
    }

    /// The machine that calls.
    pub(crate) fn machine(&self) -> u64 {
        self.from
    }

    pub(crate) async fn line(&self) -> Result<Connection, Failure> {
        let mut line = self.line.lock().await;
        if let Some(open) = &*line
            && self.is_newest(open.nonce)
        {
            return Ok(open.clone());
        }
        *line = None;
        match self.dial().await {
            Ok(open) => Ok(line.insert(open).clone()),
            Err(cause) => {
                let (from, to) = (self.from, self.to);
                self.world.note(format_args!("n{from} does not reach n{to}: {cause}"));
                *self.unreached() = Some((runtime::now(), cause.clone()));
                Err(Failure::Lost(cause))
            }
        }
    }

    /// Whether no newer start of the member was heard of than the one with this nonce.
    fn is_newest(&self, nonce: u64) -> bool {
        plant::is(Plant::TargetNotChecked)
            || self.roster.nonce(self.to).is_none_or(|newest| newest == nonce)
    }

    async fn dial(&self) -> Result<Connection, String> {
        let endpoints = self.roster.endpoints(self.to);
        let mut causes = Vec::new();
        for endpoint in &endpoints {
            match self.dial_at(endpoint).await {
                Ok(line) => return Ok(line),
                Err(cause) => causes.push(cause),
            }
        }
        match endpoints.is_empty() {
            true => Err(format!("n{} is not a member of this cluster", self.to)),
            false => Err(causes.join("; ")),
        }
    }

    async fn dial_at(&self, endpoint: &str) -> Result<Connection, String> {
        let greeting = self.roster.greeting(Some(self.to));
        let greeted = hello(&self.world, self.from, endpoint, greeting);
        let deadline = self.roster.distances.deadline(self.to, DIAL_MAX, DIAL_TRIPS);
        let answer = runtime::until(deadline, greeted).await;
        let hello = answer.unwrap_or_else(|| Err(format!("{endpoint}: no answer")))?;
        if !plant::is(Plant::TargetNotChecked) {
            let recognised = self.roster.recognise(self.to, endpoint, &hello);
            recognised.map_err(|stranger| stranger.to_string())?;
        }
        let (incarnation, nonce) = (hello.incarnation, hello.nonce);
        Ok(Connection { endpoint: endpoint.to_owned(), incarnation, nonce })
    }

    /// Has something carried out by the member and waits for what comes of it.
    pub(crate) async fn call<T, F>(
        &self,
        kind: &'static str,
        asks: Asks,
        carry_out: impl FnOnce(Arc<Node>) -> F + Send + 'static,
    ) -> Result<T, Failure>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, String>> + Send + 'static,
    {
        let line = self.line().await?;
        let caller = self.caller(&line);
        let carry_out = async move |gate: Gate| {
            let node = gate.check(&caller, asks).await?;
            let own = node.peers.own();
            let by = (own.node_id, own.incarnation);
            carry_out(node).await.map(|answer| (by, answer)).map_err(Failure::Lost)
        };
        let (world, connected) = (&self.world, Some(line.nonce));
        let called = carry(world, self.from, &line.endpoint, connected, kind, carry_out).await;
        let answered = called.and_then(|(by, answer)| {
            let is_it = by == (self.to, line.incarnation) || plant::is(Plant::TargetNotChecked);
            if is_it { Ok(answer) } else { lost("another node has answered in its place") }
        });
        match &answered {
            Ok(_) => {}
            Err(Failure::Refused(why)) => {
                let (from, to) = (self.from, self.to);
                self.world.note(format_args!("n{from} is refused by n{to}: {why}"));
            }
            Err(Failure::Lost(_)) => {
                self.line.lock().await.take_if(|open| open.nonce == line.nonce);
            }
        }
        answered
    }

    pub(crate) fn roster(&self) -> &Arc<Roster> {
        &self.roster
    }

    fn caller(&self, line: &Connection) -> Caller {
        let own = self.roster.own();
        Caller {
            cluster_id: own.cluster_id.clone(),
            node_id: own.node_id,
            incarnation: own.incarnation,
            start: self.roster.start(),
            to: Some((self.to, line.incarnation)),
        }
    }

    /// Returns once a newer start of the member was heard of than the one with this nonce.
    pub(crate) async fn replaced(&self, nonce: u64) {
        while self.is_newest(nonce) {
            self.roster.renewed().await;
        }
    }

    /// Why the member could not be reached, if that was not longer ago than this.
    pub(crate) fn unreached_within(&self, pause: Duration) -> Option<String> {
        let unreached = self.unreached();
        let (at, cause) = unreached.as_ref()?;
        (runtime::now() < *at + pause).then(|| cause.clone())
    }

    fn unreached(&self) -> MutexGuard<'_, Option<(Instant, String)>> {
        self.unreached.lock().expect("no code panics while it holds this lock")
    }
}

/// Who is found at an endpoint, whoever it is.
pub(crate) async fn hello(
    world: &Arc<World>,
    from: u64,
    endpoint: &str,
    greeting: peer::HelloRequest,
) -> Result<peer::HelloResponse, String> {
    // The handshakes of TCP and TLS. Near links are not worth their messages.
    if let Some(listener) = world.listener(endpoint) {
        runtime::sleep(world.round_trip(from, listener.machine) * (DIAL_TRIPS - 1)).await;
    }
    let greeted =
        carry(world, from, endpoint, None, "hello", async move |gate| Ok(gate.hello(&greeting)));
    greeted.await.map_err(|failure| format!("{endpoint}: {failure}"))
}

/// Has something carried out by the process that is found at an endpoint, on a new connection or on
/// one to the process with this nonce. The call is on its way by itself, whether or not its caller lives.
pub(super) async fn carry<T, F>(
    world: &Arc<World>,
    from: u64,
    endpoint: &str,
    connected: Option<u64>,
    kind: &'static str,
    carry_out: impl FnOnce(Gate) -> F + Send + 'static,
) -> Result<T, Failure>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Failure>> + Send + 'static,
{
    let (answer, wait) = oneshot::channel();
    let (world, listener) = (Arc::clone(world), world.listener(endpoint));
    runtime::spawn_outside(async move {
        let Some(listener) = listener else {
            runtime::sleep(SILENCE_MAX).await;
            let _ = answer.send(lost("no answer"));
            return;
        };
        let to = listener.machine;
        let sent = runtime::since_start();
        let result = match world.cross(from, to, kind, sent).await {
            Err(_) => lost("the connection broke"),
            Ok(()) => match world.gate(to) {
                None => lost("nobody listens"),
                Some(gate) if !listener.is_shared && !is_it(&gate, connected) => {
                    lost("the connection broke")
                }
                Some(gate) => {
                    let host = Arc::clone(gate.host());
                    let carried_out = host.spawn(async move { carry_out(gate).await }).await;
                    carried_out.unwrap_or_else(|_| lost("the connection broke"))
                }
            },
        };
        let back = world.cross(to, from, kind, runtime::since_start()).await;
        // Nobody waits any more: the caller has given up, or is dead.
        let _ = answer.send(if back.is_ok() { result } else { lost("the connection broke") });
    });
    wait.await.unwrap_or_else(|_| lost("the simulation ends"))
}

/// Whether a connection leads to the process behind a door; a new one does.
fn is_it(gate: &Gate, connected: Option<u64>) -> bool {
    connected.is_none_or(|nonce| nonce == gate.peers().own().nonce)
}

/// One direction of an open stream between two machines: what is put in comes out in order, each after
/// its delay. When either end is gone, or a message is lost, so is the rest.
pub(crate) fn pipe<T: Send + 'static>(
    world: &Arc<World>,
    from: u64,
    to: u64,
    kind: &'static str,
) -> (Inlet<T>, Outlet<T>) {
    let (put, taken) = mpsc::unbounded_channel();
    (Inlet(put), carry_all(world, from, to, kind, taken))
}

/// The far end of a [`pipe`] whose messages come with the times at which they were sent.
pub(crate) fn carry_all<T: Send + 'static>(
    world: &Arc<World>,
    from: u64,
    to: u64,
    kind: &'static str,
    mut taken: mpsc::UnboundedReceiver<(Duration, T)>,
) -> Outlet<T> {
    let (arrived, out) = mpsc::unbounded_channel();
    let world = Arc::clone(world);
    runtime::spawn_outside(async move {
        while let Some((sent, message)) = taken.recv().await {
            let crossed = world.cross(from, to, kind, sent).await;
            if crossed.is_err() || arrived.send(message).is_err() {
                return;
            }
        }
        // That it has ended is a message as well; if that is lost, silence says it.
        let _ = world.cross(from, to, kind, runtime::since_start()).await;
    });
    out
}

/// The end of a stream where messages are put in.
pub(crate) struct Inlet<T>(mpsc::UnboundedSender<(Duration, T)>);
/// The end where they come out.
pub(crate) type Outlet<T> = mpsc::UnboundedReceiver<T>;

impl<T> Clone for Inlet<T> {
    fn clone(&self) -> Inlet<T> {
        Inlet(self.0.clone())
    }
}

impl<T> Inlet<T> {
    pub(crate) fn put(&self, message: T) {
        // The connection is gone: so is the message.
        let _ = self.0.send((runtime::since_start(), message));
    }
}
