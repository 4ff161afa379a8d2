//! Connections that lead to whom they were made for.
//!
//! The model: a [`Way`] is the way to one member for one purpose. It looks for the member wherever the
//! [`Roster`] says that it may be, names looked up anew each time, and asks who answers before anything
//! else is said. A [`Connection`] is one TCP connection and never another: tonic would make a new one
//! unseen, to whoever listens there then. So whoever has answered once answers on that line for good,
//! but for a proxy that hands each call to another node; that is what the names in each call and
//! each answer are for.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_proto::peer;
use holdfast_proto::peer::peer_client::PeerClient;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::dial::deepest_cause;
use super::{Dialer, MESSAGE_BYTES_MAX};
use crate::raft::roster::Roster;
use crate::runtime::{self, Instant};

/// How long each step of a new connection to a near node may take, `Hello` among them.
const STEP_MAX: Duration = Duration::from_millis(500);

/// The metadata keys by which calls say who calls whom, and answers who gives them.
pub(crate) mod keys {
    pub(crate) const CLUSTER: &str = "holdfast-cluster";
    pub(crate) const NODE: &str = "holdfast-node";
    pub(crate) const INCARNATION: &str = "holdfast-incarnation";
    pub(crate) const NONCE: &str = "holdfast-nonce";
    pub(crate) const STARTS: &str = "holdfast-starts";
    pub(crate) const TO_NODE: &str = "holdfast-to-node";
    pub(crate) const TO_INCARNATION: &str = "holdfast-to-incarnation";
}

/// The way to one member; clones share its connection.
#[derive(Clone)]
pub(crate) struct Way {
    pub(super) to: u64,
    pub(super) roster: Arc<Roster>,
    dialer: Dialer,
    /// Held while it is dialled, so that there is one connection.
    line: Arc<tokio::sync::Mutex<Option<Connection>>>,
    /// When and why it was last out of reach.
    unreached: Arc<Mutex<Option<(Instant, String)>>>,
}

/// One connection to one process.
#[derive(Clone)]
pub(crate) struct Connection {
    channel: Channel,
    roster: Arc<Roster>,
    to: u64,
    incarnation: u64,
    nonce: u64,
    /// Whether the node's release names itself in each answer.
    names_itself: bool,
    /// Whether this node was secured when it dialled.
    is_secured: bool,
}

impl Way {
    pub(crate) fn new(to: u64, roster: Arc<Roster>, dialer: Dialer) -> Way {
        Way { to, roster, dialer, line: Arc::default(), unreached: Arc::default() }
    }

    /// The connection to the member, made now if there is none.
    pub(crate) async fn line(&self) -> Result<Connection, Status> {
        let mut line = self.line.lock().await;
        if let Some(open) = &*line
            && self.leads_there(open)
            && open.is_secured == self.dialer.security.is_secured()
        {
            return Ok(open.clone());
        }
        *line = None;
        match self.dial().await {
            Ok(open) => Ok(line.insert(open).clone()),
            Err(cause) => {
                self.note_unreached(cause.clone());
                Err(Status::unavailable(cause))
            }
        }
    }

    /// Whether the process at the other end of a line is the member's newest start. Of releases that
    /// do not name themselves no start is heard.
    fn leads_there(&self, line: &Connection) -> bool {
        let newest = self.roster.nonce(self.to);
        !line.names_itself || newest.is_none_or(|newest| newest == line.nonce)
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
        let is_secured = self.dialer.security.is_secured();
        let greeting = self.roster.greeting(Some(self.to));
        let step = self.roster.distances.patience(self.to, STEP_MAX, 1);
        let (channel, hello) = hello(&self.roster, &self.dialer, endpoint, greeting, step).await?;
        let (roster, to, said, place) =
            (Arc::clone(&self.roster), self.to, hello.clone(), endpoint.to_owned());
        let recognised = runtime::blocking(move || roster.recognise(to, &place, &said)).await;
        recognised.map_err(|stranger| {
            self.roster.tell(self.to, &stranger);
            stranger.to_string()
        })?;
        Ok(Connection {
            channel,
            roster: Arc::clone(&self.roster),
            to: self.to,
            incarnation: hello.incarnation,
            nonce: hello.nonce,
            names_itself: hello.level >= 2,
            is_secured,
        })
    }

    /// Carries out a call, and returns its answer if the member has given it.
    pub(super) async fn call<T, F>(&self, call: impl FnOnce(Connection) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let line = self.line().await?;
        let called = call(line.clone()).await.and_then(|response| line.answered(response));
        if let Err(status) = &called {
            self.ended(&line, status).await;
        }
        called
    }

    /// Takes note of how a call on a line ended: one that may be broken is not used again.
    pub(crate) async fn ended(&self, line: &Connection, status: &Status) {
        let said_by_the_node = matches!(
            status.code(),
            Code::FailedPrecondition | Code::InvalidArgument | Code::Unimplemented
        );
        if said_by_the_node {
            return;
        }
        let mut present = self.line.lock().await;
        present.take_if(|open| open.nonce == line.nonce);
    }

    /// Returns once the process at the other end of a line has been replaced by a new start.
    pub(crate) async fn replaced(&self, line: &Connection) {
        while self.leads_there(line) {
            self.roster.renewed().await;
        }
    }

    /// Notes that the node cannot be reached now, and why.
    fn note_unreached(&self, cause: String) {
        let mut unreached = self.unreached.lock().expect("no code panics while it holds this lock");
        *unreached = Some((runtime::now(), cause));
    }

    /// Why the node could not be reached, if that was not longer ago than this: then it is pointless
    /// to dial it again.
    pub(crate) fn unreached_within(&self, pause: Duration) -> Option<String> {
        let unreached = self.unreached.lock().expect("no code panics while it holds this lock");
        let (at, cause) = unreached.as_ref()?;
        (runtime::now() < *at + pause).then(|| cause.clone())
    }
}

impl Connection {
    pub(crate) fn rpc(&self) -> PeerClient<Channel> {
        limited(self.channel.clone())
    }

    /// A request that says who sends it, and whom it is for.
    pub(crate) fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = signed(&self.roster, message);
        let metadata = request.metadata_mut();
        metadata.insert(keys::TO_NODE, MetadataValue::from(self.to));
        metadata.insert(keys::TO_INCARNATION, MetadataValue::from(self.incarnation));
        request
    }

    /// What was answered, if the member has answered and nobody else.
    pub(crate) fn answered<T>(&self, response: tonic::Response<T>) -> Result<T, Status> {
        if self.names_itself {
            let by = (number(response.metadata(), keys::NODE), self.to);
            let directory = (number(response.metadata(), keys::INCARNATION), self.incarnation);
            if by.0 != Some(by.1) || directory.0 != Some(directory.1) {
                let other = by.0.map_or_else(|| "nobody".to_owned(), |id| format!("n{id}"));
                let text = format!("{other} answered instead of n{}", self.to);
                return Err(Status::unavailable(text));
            }
        }
        Ok(response.into_inner())
    }
}

/// Why a call failed, for people. tonic's own messages only name the layer.
pub(super) fn cause(status: &Status) -> String {
    match std::error::Error::source(status) {
        Some(source) => format!("the connection broke: {}", deepest_cause(source)),
        None => status.message().to_owned(),
    }
}

/// A number in the metadata of a call or an answer.
pub(crate) fn number(metadata: &MetadataMap, key: &str) -> Option<u64> {
    metadata.get(key)?.to_str().ok()?.parse().ok()
}

/// A request that says who sends it.
fn signed<T>(roster: &Roster, message: T) -> tonic::Request<T> {
    let own = roster.own();
    let mut request = tonic::Request::new(message);
    let metadata = request.metadata_mut();
    let cluster = MetadataValue::try_from(&own.cluster_id);
    metadata.insert(keys::CLUSTER, cluster.expect("a UUID, or nothing, is plain ASCII"));
    metadata.insert(keys::NODE, MetadataValue::from(own.node_id));
    metadata.insert(keys::INCARNATION, MetadataValue::from(own.incarnation));
    metadata.insert(keys::NONCE, MetadataValue::from(own.nonce));
    metadata.insert(keys::STARTS, MetadataValue::from(roster.start().starts));
    request
}

/// Asks who is at the other end of a connection.
async fn greet(
    channel: &Channel,
    roster: &Roster,
    greeting: peer::HelloRequest,
    step: Duration,
) -> Result<peer::HelloResponse, String> {
    let mut rpc = limited(channel.clone());
    let hello = rpc.hello(signed(roster, greeting));
    match runtime::until(runtime::now() + step, hello).await {
        Some(Ok(answer)) => Ok(answer.into_inner()),
        Some(Err(status)) => Err(cause(&status)),
        None => Err("connected, but the node does not say who it is".to_owned()),
    }
}

/// A new connection, and who listens there. A secured node takes no answer from a stranger.
pub(super) async fn hello(
    roster: &Roster,
    dialer: &Dialer,
    endpoint: &str,
    greeting: peer::HelloRequest,
    step: Duration,
) -> Result<(Channel, peer::HelloResponse), String> {
    let (channel, key) =
        dialer.peer(endpoint, step).await.map_err(|error| format!("{endpoint}: {error}"))?;
    let answer = greet(&channel, roster, greeting, step).await;
    let mut answer = answer.map_err(|cause| format!("{endpoint}: {cause}"))?;
    if let Some(key) = key {
        answer.key = key;
        if !roster.believe(&answer) {
            let why = format!("it does not have the key of n{}", answer.node_id);
            crate::security::audit::refused(format_args!("the answer from {endpoint}"), &why);
            return Err(format!("{endpoint}: {why}"));
        }
    }
    Ok((channel, answer))
}

fn limited(channel: Channel) -> PeerClient<Channel> {
    PeerClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}
