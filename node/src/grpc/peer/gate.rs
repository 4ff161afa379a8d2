//! The `Gate` holds the state that the peer port needs to answer calls, even before the node has finished starting.
//!
//! A node can be called before it belongs to a cluster. Such a node only tells callers its identity. A cluster uses
//! that answer to verify that it has reached the node that asked to join. Any other call means that the caller has
//! mistaken this node for a member, so the node refuses the call and records it.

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

/// Before forming a new cluster, a node waits this long in case an existing cluster calls it. A leader redials a member
/// 100 ms after a refused connection, so its call would arrive within 100 ms plus two round trips.
pub(crate) const LISTEN: Duration = Duration::from_secs(1);

/// The state that the peer port's handlers use, filled in as the node starts. Clones share it.
#[derive(Clone)]
pub(crate) struct Gate(Arc<Inner>, Arc<Security>);

#[derive(Default)]
struct Inner {
    /// The node's identity until it has a cluster: the ids of its data directory (incarnation) and process (nonce).
    newcomer: Mutex<(u64, u64)>,
    peers: OnceLock<Peers>,
    node: OnceLock<Arc<Node>>,
    /// The last caller that mistook this node for a member of the caller's cluster, and the time of the call.
    mistaken: Mutex<Option<(Caller, Instant)>>,
    somebody_is: Notify,
    /// Whether the peer port has received any connection.
    was_knocked: AtomicBool,
}

impl Gate {
    pub(crate) fn new(security: Arc<Security>) -> Gate {
        Gate(Arc::default(), security)
    }

    pub(crate) fn security(&self) -> &Arc<Security> {
        &self.1
    }

    /// Sets the identity that a node without a cluster reports.
    pub(crate) fn introduce(&self, incarnation: u64, nonce: u64) {
        *locked(&self.0.newcomer) = (incarnation, nonce);
    }

    /// Records that the node belongs to a cluster. Later answers to `Hello` include the cluster and the known peers.
    pub(crate) fn belongs(&self, peers: Peers) {
        // The peers are set only once, because a process runs only one node.
        let _ = self.0.peers.set(peers);
    }

    /// Makes the node accept calls from now on.
    pub(crate) fn open(&self, node: &Arc<Node>) {
        let _ = self.0.node.set(Arc::clone(node));
    }

    /// Records that a connection has arrived on the peer port, even if the caller has not identified itself yet.
    pub(crate) fn knock(&self) {
        self.0.was_knocked.store(true, Ordering::Relaxed);
    }

    pub(crate) fn was_knocked(&self) -> bool {
        self.0.was_knocked.load(Ordering::Relaxed)
    }

    /// Waits until a caller mistakes this node, which has no cluster, for a member.
    pub(crate) async fn mistaken(&self) -> Caller {
        loop {
            let notified = self.0.somebody_is.notified();
            if let Some((caller, _)) = self.last_mistaken() {
                return caller;
            }
            notified.await;
        }
    }

    /// The last caller that mistook this node for a member, and when it called.
    pub(crate) fn last_mistaken(&self) -> Option<(Caller, Instant)> {
        locked(&self.0.mistaken).clone()
    }

    pub(crate) fn peers(&self) -> Option<&Peers> {
        self.0.peers.get()
    }

    /// Returns the node, or an error if the node does not accept calls yet.
    pub(crate) fn node(&self) -> Result<&Arc<Node>, Status> {
        self.0.node.get().ok_or_else(|| Status::unavailable("this node is starting"))
    }

    /// Answers a peer's `Hello` call. The further the node's startup has got, the more fields are filled in.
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

    /// Adds this node's identity to an answer, if the node belongs to a cluster.
    pub(crate) fn sign<B>(&self, mut response: Response<B>) -> Response<B> {
        if let Some(own) = self.peers().map(Peers::own) {
            response.headers_mut().insert(keys::NODE, HeaderValue::from(own.node_id));
            response.headers_mut().insert(keys::INCARNATION, HeaderValue::from(own.incarnation));
        }
        response
    }

    /// Remembers `caller` if this node has no cluster yet, but the caller has addressed it as a member.
    pub(crate) fn note(&self, caller: Caller) {
        let takes_us_for_a_member =
            !caller.cluster_id.is_empty() && caller.to.is_none_or(|to| to.0 != 0);
        if self.0.peers.get().is_none() && takes_us_for_a_member {
            *locked(&self.0.mistaken) = Some((caller, runtime::now()));
            self.0.somebody_is.notify_waiters();
        }
    }
}

/// The cluster id in a call's metadata; empty if the caller sent no id.
pub(crate) fn cluster(metadata: &MetadataMap) -> &str {
    metadata.get(keys::CLUSTER).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Identifies the caller from the call's metadata.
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
        level: number(metadata, keys::LEVEL).unwrap_or(0),
        to: to.zip(number(metadata, keys::TO_INCARNATION)),
    })
}
