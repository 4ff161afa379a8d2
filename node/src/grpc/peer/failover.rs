//! Taking over at once from a leader whose process has ended.
//!
//! The kernel closes the connections of a process that ends. A follower that sees this asks at the leader's
//! addresses: if nobody accepts there, or the node has been started again, the follower stops waiting for the
//! leader and stands for election. A leader that has only lost a connection answers. One that is cut off, or whose
//! machine has gone, says nothing: then the election time-out decides.
//!
//! All voters see the same, so they take turns. A vote asked for in vain changes nothing (pre-vote).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::TransferLeaderRequest;

use super::gate::Gate;
use crate::raft::types::LeaderId;
use crate::request::leadership::{Lead, Leader};
use crate::request::node::Node;
use crate::runtime;

/// A near leader that does not refuse within this time may still lead.
const ANSWER_MAX: Duration = Duration::from_millis(50);
/// What distance adds at most. A connection that times out must not pass for a refusal, and that takes a second.
const FAR_MAX: Duration = Duration::from_millis(700);
/// How much later each further voter stands: an election between machines of one site takes less.
const TURN: Duration = Duration::from_millis(20);
/// How often a voter stands before it leaves that to the election time-out.
const TRIES: u32 = 4;

/// Whether this node is about to succeed a leader; clones share it.
#[derive(Clone, Default)]
pub(crate) struct Failover(Arc<AtomicBool>);

impl Failover {
    /// A stream of appends has ended that came from this process, as the leader of a term.
    pub(crate) fn stream_ended(&self, gate: &Gate, nonce: u64, led: LeaderId) {
        let Ok(node) = gate.node().cloned() else { return };
        if self.0.swap(true, Ordering::Relaxed) {
            return;
        }
        let is_busy = Arc::clone(&self.0);
        runtime::spawn(async move {
            succeed(&node, nonce, led).await;
            is_busy.store(false, Ordering::Relaxed);
        });
    }
}

async fn succeed(node: &Node, nonce: u64, led: LeaderId) {
    let mut lead = node.lead.clone();
    let (term, leader) = (led.term, led.voted_for);
    // Streams of a machine that has gone end long after others have elected its successor.
    let leads = |lead: &Lead| matches!(lead.leader, Leader::Other(id) if id == leader);
    if lead.borrow().term != term || !leads(&lead.borrow()) {
        return;
    }
    if !has_ended(node, leader, nonce).await || !node.peers.roster().is_trusted() {
        return;
    }
    let (vote, membership) = {
        let metrics = node.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        (metrics.vote, Arc::clone(&metrics.membership_config))
    };
    if vote.leader_id.term != term {
        return;
    }
    // Another node is named, so that this one only forgets its promise to wait for the leader.
    let release = TransferLeaderRequest::new(vote, leader, None);
    if node.raft.handle_transfer_leader(release).await.is_err() {
        return;
    }
    node.peers.roster().candidacy.leader_ended();
    let own = node.peers.own().node_id;
    let mut heirs = membership.membership().voter_ids().filter(|voter| *voter != leader);
    let Some(place) = heirs.position(|voter| voter == own) else { return };
    tracing::info!(term, "n{leader} has ended, looking for another leader");
    let mut turn = runtime::now() + TURN * u32::try_from(place).unwrap_or(u32::MAX);
    for _ in 0..TRIES {
        let succeeded =
            lead.wait_for(|lead| lead.term > term && !matches!(lead.leader, Leader::None));
        // An error of either means that this node stops.
        if runtime::until(turn, succeeded).await.is_some()
            || node.raft.trigger().elect(true).await.is_err()
        {
            return;
        }
        turn = runtime::now() + TURN * 2;
    }
}

/// Whether nobody accepts where the leader was, or its next process. Another node that answers proves nothing:
/// they may share an address.
async fn has_ended(node: &Node, leader: u64, nonce: u64) -> bool {
    let deadline =
        runtime::now() + ANSWER_MAX + node.peers.roster().distances.trips(leader, 2).min(FAR_MAX);
    let endpoints = node.peers.roster().endpoints(leader);
    for endpoint in &endpoints {
        match node.peers.ask_who(endpoint, deadline).await {
            Ok(hello) if hello.node_id == leader && hello.nonce != nonce => {}
            Err(_) if runtime::now() < deadline => {}
            Ok(_) | Err(_) => return false,
        }
    }
    !endpoints.is_empty()
}
