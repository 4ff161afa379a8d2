//! Which cluster a client talks to, and when another one has replaced it.
//!
//! The first cluster that answers is the client's. Calls name it, and any other cluster refuses them. When a
//! new cluster was formed at the addresses of the old one, the client changes over: most of the configured
//! endpoints answer for the new cluster, one of them at least answered for the old one before, and the old
//! one answers nowhere. As long as the old cluster may only be out of reach, the client stays with it.
//! Of a recovered cluster and the one that it replaces, a client always takes the recovered one.
//!
//! Invariants:
//! - A client never goes back to a cluster that it has left. So it does not hop between two clusters that
//!   share an address, say behind a load balancer.
//! - A call that belongs to one cluster is never carried out in another one.

use std::sync::Arc;

use holdfast_proto::{succeeds, v1 as proto};
use tonic::Code;

use super::ClusterId;
use super::numbers::{KnownNumbers, Numbered};
use crate::engine::endpoint::Endpoint;
use crate::ground::{Error, Header};

/// Most clusters that are remembered as left; further ones take the place of the oldest.
const LEFT_MAX: usize = 64;

/// The cluster that a client talks to.
#[derive(Debug, Default)]
pub(crate) struct Tracker {
    /// None until a node has answered.
    present: Option<ClusterId>,
    left: Vec<ClusterId>,
    /// What the present cluster has told; kept only once another one was left.
    known: KnownNumbers,
}

/// What the answer of a node means for the client.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Heard {
    /// The node belongs to the client's cluster.
    Ours,
    /// Its cluster has replaced the client's, just now.
    ChangedOver,
    /// It belongs to another cluster, as this text says.
    Foreign(String),
}

impl Tracker {
    /// As if this cluster had answered first.
    pub(crate) fn at(cluster: Option<ClusterId>) -> Tracker {
        Tracker { present: cluster, ..Tracker::default() }
    }

    pub(crate) fn present(&self) -> Option<&ClusterId> {
        self.present.as_ref()
    }

    /// Forgets the cluster, which was the first one: the next answer decides anew.
    pub(crate) fn forget(&mut self) {
        self.present = None;
    }

    /// A node at `source`, one of `endpoints`, has answered for this cluster.
    pub(crate) fn hear(
        &mut self,
        cluster: &str,
        source: &Endpoint,
        endpoints: &[Arc<Endpoint>],
    ) -> Heard {
        let Some(present) = &self.present else {
            let cluster = ClusterId::from(cluster);
            source.note_cluster(&cluster, true);
            self.present = Some(cluster);
            return Heard::Ours;
        };
        if **present == *cluster {
            source.note_cluster(present, true);
            return Heard::Ours;
        }
        let cluster = ClusterId::from(cluster);
        let is_news = source.note_cluster(&cluster, false);
        if !self.left.contains(&cluster) && is_replaced(present, &cluster, endpoints) {
            self.change_over(cluster);
            return Heard::ChangedOver;
        }
        let address = source.address();
        let text = format!("belongs to cluster {cluster}, but this client uses cluster {present}");
        if is_news {
            tracing::warn!("{address} {text}; use endpoints of one cluster only");
        }
        Heard::Foreign(text)
    }

    /// The only cluster that a request may go to, because of the numbers in it; none if it has none.
    ///
    /// # Errors
    /// Refused as `OTHER_CLUSTER` if the numbers are of a cluster that was replaced.
    pub(crate) fn of(&self, request: &impl Numbered) -> Result<Option<ClusterId>, Error> {
        let mut has_numbers = false;
        request.numbers(&mut |_, _, _| has_numbers = true);
        match (&self.present, self.left.last()) {
            (Some(present), Some(left)) if has_numbers && !self.known.covers(request) => {
                Err(other_cluster(left, present))
            }
            (present, _) => Ok(present.clone().filter(|_| has_numbers)),
        }
    }

    /// The cluster that a watch is to go to, which has watched this one before, if any.
    ///
    /// # Errors
    /// Refused as `COMPACTED` if what it is to go on behind is of a cluster that was replaced, and as
    /// `OTHER_CLUSTER` if its filters are.
    pub(crate) fn of_watch(
        &self,
        watched: Option<&ClusterId>,
        request: &proto::WatchRequest,
    ) -> Result<Option<ClusterId>, Error> {
        let Some(present) = &self.present else { return Ok(None) };
        let from = request.from_revision;
        let lost = match (watched, self.left.last()) {
            (Some(watched), _) => Some(watched).filter(|watched| *watched != present),
            (None, left) => left.filter(|_| from > 1 && !self.known.has_revision(from)),
        };
        match lost {
            Some(lost) => Err(watched_other(lost, present)),
            None => self.of(request).map(|_| Some(present.clone())),
        }
    }

    /// Remembers the numbers in an answer.
    pub(crate) fn learn(&mut self, header: &Header, answer: &impl Numbered) {
        let is_ours = self.present.as_ref().is_some_and(|present| **present == *header.cluster_id);
        if is_ours && !self.left.is_empty() {
            self.known.take_in(header.revision, answer);
        }
    }

    fn change_over(&mut self, cluster: ClusterId) {
        if let Some(left) = self.present.replace(cluster.clone()) {
            tracing::warn!("cluster {cluster} has replaced cluster {left}; switching to it");
            if self.left.len() >= LEFT_MAX {
                self.left.remove(0);
            }
            self.left.push(left);
        }
        self.known = KnownNumbers::default();
    }
}

/// Whether `new` is where `old` was, and `old` nowhere; or whether it was recovered from `old`.
fn is_replaced(old: &ClusterId, new: &ClusterId, endpoints: &[Arc<Endpoint>]) -> bool {
    if succeeds(new, old) || succeeds(old, new) {
        return succeeds(new, old);
    }
    let is_there = |endpoint: &&Arc<Endpoint>| endpoint.cluster().as_ref() == Some(new);
    let configured = || endpoints.iter().filter(|endpoint| !endpoint.is_learned());
    // The others might be a quorum that is out of reach for a moment.
    2 * configured().filter(is_there).count() > configured().count()
        && endpoints.iter().any(|e| is_there(&e) && e.own_cluster().as_ref() == Some(old))
        && endpoints.iter().all(|endpoint| is_there(&endpoint) || endpoint.is_avoided())
}

/// The error of a watch of cluster `watched`, when the client talks to cluster `present`. Whoever watches has
/// to do what is to be done after any gap, and so gets the same reason.
fn watched_other(watched: &str, present: &str) -> Error {
    let message = format!(
        "the watched cluster {watched} has been replaced by cluster {present}; read the state and \
         watch from its revision"
    );
    let fields = [("meant", watched), ("present", present)];
    Error::refused("COMPACTED", Code::OutOfRange, message, &fields)
}

/// The error of a call that belongs to cluster `meant`, when the client talks to cluster `present`.
pub(crate) fn other_cluster(meant: &str, present: &str) -> Error {
    let message = format!(
        "call is for cluster {meant}, which has been replaced by cluster {present}; look up ids \
         again by name"
    );
    let fields = [("meant", meant), ("present", present)];
    Error::refused("OTHER_CLUSTER", Code::FailedPrecondition, message, &fields)
}
