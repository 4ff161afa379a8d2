//! Who answers on the port for peers, from the first moment on.
//!
//! The model: a node can be called before it knows its cluster. Then it answers who it is, which is how
//! a cluster sees that it dials the newcomer that asked to join and nobody else. Everything else is
//! refused, and remembered: who calls a node that belongs to no cluster takes it for somebody.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use axum::http::{HeaderValue, Response};
use holdfast_machine::level;
use holdfast_proto::peer;
use tokio::sync::Notify;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::raft::network::{Peers, keys, number};
use crate::raft::roster::{Caller, Start};
use crate::request::node::Node;
use crate::runtime::{self, Instant, locked};
use crate::security::Security;
use crate::tasks::rejoin;

/// How long a directory that is to found a cluster listens whether it belongs to one. A leader dials its
/// members again 100 ms after a refusal, so its connection is there within that and two round trips.
pub(crate) const LISTEN: Duration = Duration::from_secs(1);

/// What is behind the peer port; clones share it.
#[derive(Clone)]
pub(crate) struct Gate(Arc<Inner>, Arc<Security>);

#[derive(Default)]
struct Inner {
    /// The data directory of a node without a cluster, and the nonce of its process.
    newcomer: Mutex<(u64, u64)>,
    peers: OnceLock<Peers>,
    node: OnceLock<Arc<Node>>,
    /// The last caller that took this node for a member of its cluster while it was none, and when.
    mistaken: Mutex<Option<(Caller, Instant)>>,
    somebody_is: Notify,
    /// Whether a connection has arrived.
    was_knocked: AtomicBool,
}

impl Gate {
    pub(crate) fn new(security: Arc<Security>) -> Gate {
        Gate(Arc::default(), security)
    }

    pub(crate) fn security(&self) -> &Arc<Security> {
        &self.1
    }

    /// What a node without a cluster says of itself.
    pub(crate) fn introduce(&self, incarnation: u64, nonce: u64) {
        *locked(&self.0.newcomer) = (incarnation, nonce);
    }

    /// From now on the node says whose it is, and whom it knows.
    pub(crate) fn belongs(&self, peers: Peers) {
        // A process has one node.
        let _ = self.0.peers.set(peers);
    }

    /// From now on the node takes calls.
    pub(crate) fn open(&self, node: &Arc<Node>) {
        let _ = self.0.node.set(Arc::clone(node));
    }

    /// Takes note of a connection, whose caller may still have to say who it is.
    pub(crate) fn knock(&self) {
        self.0.was_knocked.store(true, Ordering::Relaxed);
    }

    pub(crate) fn was_knocked(&self) -> bool {
        self.0.was_knocked.load(Ordering::Relaxed)
    }

    /// Returns as soon as somebody takes this node, which belongs to no cluster, for a member.
    pub(crate) async fn mistaken(&self) -> Caller {
        loop {
            let notified = self.0.somebody_is.notified();
            if let Some((caller, _)) = self.last_mistaken() {
                return caller;
            }
            notified.await;
        }
    }

    /// The last such caller, and when it called.
    pub(crate) fn last_mistaken(&self) -> Option<(Caller, Instant)> {
        locked(&self.0.mistaken).clone()
    }

    pub(crate) fn peers(&self) -> Option<&Peers> {
        self.0.peers.get()
    }

    /// The node, once it takes calls.
    pub(crate) fn node(&self) -> Result<&Arc<Node>, Status> {
        self.0.node.get().ok_or_else(|| Status::unavailable("this node is starting"))
    }

    /// The answer to a greeting. It says more as the start of the node proceeds.
    pub(crate) fn answer(&self, greeting: &peer::HelloRequest) -> peer::HelloResponse {
        if let Some(peers) = self.0.peers.get() {
            let answer = peers.roster().answer(greeting);
            let standing = self.0.node.get().map(|node| rejoin::describe(node));
            return peer::HelloResponse {
                key: self.security().key.clone(),
                standing: standing.or(answer.standing),
                ..answer
            };
        }
        let (incarnation, nonce) = *locked(&self.0.newcomer);
        peer::HelloResponse { incarnation, nonce, level: level::KNOWN, ..Default::default() }
    }

    /// Names this node in an answer, if it belongs to a cluster.
    pub(crate) fn sign<B>(&self, mut response: Response<B>) -> Response<B> {
        if let Some(own) = self.peers().map(Peers::own) {
            response.headers_mut().insert(keys::NODE, HeaderValue::from(own.node_id));
            response.headers_mut().insert(keys::INCARNATION, HeaderValue::from(own.incarnation));
        }
        response
    }

    /// Takes note of a call to a node that belongs to no cluster yet.
    pub(crate) fn note(&self, caller: Caller) {
        let takes_us_for_a_member =
            !caller.cluster_id.is_empty() && caller.to.is_none_or(|to| to.0 != 0);
        if self.0.peers.get().is_none() && takes_us_for_a_member {
            *locked(&self.0.mistaken) = Some((caller, runtime::now()));
            self.0.somebody_is.notify_waiters();
        }
    }
}

/// The cluster that a caller belongs to; empty if it does not say.
pub(crate) fn cluster(metadata: &MetadataMap) -> &str {
    metadata.get(keys::CLUSTER).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Who calls, by the metadata of the call.
pub(crate) fn caller(metadata: &MetadataMap) -> Result<Caller, Status> {
    let needed = |key| {
        number(metadata, key).ok_or_else(|| Status::invalid_argument(format!("{key} is missing")))
    };
    let to = number(metadata, keys::TO_NODE);
    Ok(Caller {
        cluster_id: cluster(metadata).to_owned(),
        node_id: needed(keys::NODE)?,
        incarnation: needed(keys::INCARNATION)?,
        start: Start {
            starts: number(metadata, keys::STARTS).unwrap_or(0),
            nonce: needed(keys::NONCE)?,
        },
        to: to.zip(number(metadata, keys::TO_INCARNATION)),
    })
}
