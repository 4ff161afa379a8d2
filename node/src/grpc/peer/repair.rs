//! Repairs corrupt bodies of stored objects with copies from other members. Implements both ends of `Peer.Body`.
//!
//! The store reports a damaged body when that body is read. The alarm `copy-damaged` stays raised until every damaged
//! body is repaired or no longer referenced by a row.
//!
//! Invariant: bytes from another node are used only if they match the requested hash.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_machine::{Hash, State, objects};
use holdfast_proto::peer;
use holdfast_proto::v1::AlarmKind;
use tokio::sync::oneshot;

use crate::raft::tracker::links::DIAL_TRIPS;
use crate::request::node::Node;
use crate::runtime::{self, watch};

/// How long a nearby member may take to read a body, or pause while it sends it.
const FETCH_MAX: Duration = Duration::from_secs(2);
/// The pause before asking again for bodies that no member has sent.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Starts a background task that repairs each body that the store reports as damaged.
pub(crate) fn start(node: &Arc<Node>) {
    let (met, mut damage) = watch::channel(String::new());
    node.store.on_damage(Box::new(move |text| {
        met.send_replace(text.to_owned());
    }));
    let (tasks, node) = (&node.tasks, Arc::clone(node));
    tasks.spawn(async move {
        while damage.changed().await.is_ok() {
            while !damaged(&node).is_empty() {
                let text = format!("{}; {}", *damage.borrow_and_update(), help(&node));
                node.alarms.raise(AlarmKind::CopyDamaged, text);
                if !mend_all(&node).await {
                    runtime::sleep(RETRY_AFTER).await;
                }
            }
            node.alarms.clear(AlarmKind::CopyDamaged);
        }
    });
}

impl Node {
    /// Answers `Peer.Body`.
    pub(super) async fn body_for_peer(&self, request: &peer::BodyRequest) -> peer::BodyResponse {
        let (state, _pin) = self.applied.pinned();
        // Read only bodies that the state refers to. The store would report any other body as missing.
        let hash = request.hash.as_ref().try_into().ok().map(Hash);
        let Some(hash) = hash.filter(|hash| is_named(self, &state, *hash)) else {
            return peer::BodyResponse { body: None };
        };
        // Ignore a read error here, because the store itself reports damage and faults.
        peer::BodyResponse { body: read(self, hash).await.ok().map(Bytes::from_owner) }
    }
}

/// Reads a body, blocking the thread. If the local copy is damaged, fetches the body from another member. The caller
/// must hold a pin, which keeps the body from being deleted.
pub(crate) fn body(node: &Arc<Node>, hash: Hash) -> io::Result<Arc<[u8]>> {
    match node.store.body(&hash.0) {
        Err(damage) if damage.kind() == io::ErrorKind::InvalidData => {
            let ((found, fetched), node) = (oneshot::channel(), Arc::clone(node));
            // The send cannot fail, because the receiver waits below.
            runtime::spawn(async move { drop(found.send(fetch(&node, hash).await)) });
            fetched.blocking_recv().ok().flatten().map(|(_, body)| body).ok_or(damage)
        }
        read => read,
    }
}

/// Fetches an intact copy of a body, and returns it with the id of the member that sent it.
async fn fetch(node: &Node, hash: Hash) -> Option<(u64, Arc<[u8]>)> {
    let (roster, own) = (node.peers.roster(), node.peers.own().node_id);
    for member in roster.members().into_keys().filter(|member| *member != own) {
        let patience = node.peers.tracker().links.patience(member, FETCH_MAX, DIAL_TRIPS);
        match node.peers.body(member, &hash.0, patience).await {
            Ok(Some(body)) if Hash::of(&body) == hash => return Some((member, Arc::from(&*body))),
            Ok(_) => tracing::debug!("n{member} has no intact copy of body {hash}"),
            Err(error) => tracing::debug!("cannot fetch body {hash}: {error}"),
        }
    }
    None
}

fn help(node: &Node) -> &'static str {
    match node.peers.roster().members().len() {
        1 => "there is no other copy: remove the object, and save it again",
        _ => "the node is asking the other members for an intact copy",
    }
}

/// Returns the hashes of the damaged bodies that the state still refers to.
fn damaged(node: &Node) -> Vec<Hash> {
    let (state, known) = (node.applied.state(), node.store.damaged().into_iter().map(Hash));
    known.filter(|hash| is_named(node, &state, *hash)).collect()
}

fn is_named(node: &Node, state: &State, hash: Hash) -> bool {
    objects::has_chunk(state, hash).unwrap_or_else(|fault| {
        node.stop_for(format!("read the state: {fault}"));
        false
    })
}

/// Tries to repair each damaged body once. Returns whether all were repaired.
async fn mend_all(node: &Node) -> bool {
    let mut is_mended = true;
    for hash in damaged(node) {
        // Do not restore a body that was removed in the meantime, because the restored copy would never be deleted.
        let (state, _pin) = node.applied.pinned();
        if !is_named(node, &state, hash) || read(node, hash).await.is_ok() {
            continue;
        }
        let Some((member, body)) = fetch(node, hash).await else {
            is_mended = false;
            continue;
        };
        match store(node, hash, body).await {
            Ok(()) => tracing::warn!("body {hash} was replaced from n{member}. Check the disk"),
            Err(error) => {
                tracing::error!("cannot store body {hash} again: {error}");
                is_mended = false;
            }
        }
    }
    is_mended
}

/// Overwrites a damaged body with an intact copy, and reads it back to verify the repair.
async fn store(node: &Node, hash: Hash, body: Arc<[u8]>) -> io::Result<()> {
    let (done, written) = oneshot::channel();
    // The receiver is gone only when the node stops.
    node.store.mend_body(body, Box::new(move |result| drop(done.send(result))));
    written.await.map_err(io::Error::other)??;
    read(node, hash).await.map(drop)
}

async fn read(node: &Node, hash: Hash) -> io::Result<Arc<[u8]>> {
    let store = node.store.clone();
    runtime::blocking(move || store.body(&hash.0)).await
}
