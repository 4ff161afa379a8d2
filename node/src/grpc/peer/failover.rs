//! Fast failover when the leader's process exits.
//!
//! When a process exits, the kernel closes its connections. So when the leader's connection closes, a follower probes
//! the leader's addresses. If the probe is refused or the leader has restarted, the follower stops waiting for the
//! leader and stands for election. If only the connection broke, the leader answers the probe. If the leader is
//! partitioned or its machine is down, the probe gets no response, and the usual election timeout applies.
//!
//! All voters notice the leader's exit at the same time. To avoid a split vote, they stand for election one after
//! another. Thanks to Raft's pre-vote, a failed candidacy does not raise the term.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::TransferLeaderRequest;
use tokio::sync::oneshot;

use super::gate::Gate;
use crate::raft::types::LeaderId;
use crate::request::leadership::{Lead, Leader};
use crate::request::node::Node;
use crate::runtime;

/// Timeout for probing a nearby leader's address. A timeout does not prove that the leader has exited.
const ANSWER_MAX: Duration = Duration::from_millis(50);
/// Maximum extra time for probing a distant leader. The probe must give up before the one-second connect timeout,
/// because that timeout would be mistaken for a refused connection.
const FAR_MAX: Duration = Duration::from_millis(700);
/// The delay between one voter's candidacy and the next voter's. An election within one site takes less time.
const TURN: Duration = Duration::from_millis(20);
/// How many times a voter stands for election before it falls back to the election timeout.
const TRIES: u32 = 4;

/// Whether a failover attempt is running on this node. Clones share the flag.
#[derive(Clone, Default)]
pub(crate) struct Failover(Arc<AtomicBool>);

impl Failover {
    /// Checks the leader when the returned value is dropped, so keep it with the leader's stream of appends. openraft
    /// may drop a broken stream without reading its end. `nonce` identifies the sending process.
    pub(crate) fn after_stream(
        &self,
        gate: &Gate,
        nonce: u64,
        led: LeaderId,
    ) -> oneshot::Sender<()> {
        let (open, ended) = oneshot::channel();
        let (gate, is_busy) = (gate.clone(), Arc::clone(&self.0));
        runtime::spawn(async move {
            let _dropped = ended.await;
            if let Ok(node) = gate.node()
                && !is_busy.swap(true, Ordering::Relaxed)
            {
                succeed(node, nonce, led).await;
                is_busy.store(false, Ordering::Relaxed);
            }
        });
        open
    }
}

async fn succeed(node: &Node, nonce: u64, led: LeaderId) {
    let mut lead = node.lead.clone();
    let (term, leader) = (led.term, led.voted_for);
    // Ignore a former leader's stream. If that leader's machine died, the stream ends long after the next election.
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
    // Make openraft stop waiting for the leader, by simulating a leadership transfer. Name the old leader as the target
    // of the transfer, so that this node does not stand for election yet.
    let release = TransferLeaderRequest::new(vote, leader, None);
    if node.raft.handle_transfer_leader(release).await.is_err() {
        return;
    }
    node.peers.tracker().candidacy.leader_ended();
    let own = node.peers.own().node_id;
    let mut heirs = membership.membership().voter_ids().filter(|voter| *voter != leader);
    let Some(place) = heirs.position(|voter| voter == own) else { return };
    tracing::info!(term, "n{leader} has ended, looking for another leader");
    let mut turn = runtime::now() + TURN * u32::try_from(place).unwrap_or(u32::MAX);
    for _ in 0..TRIES {
        let succeeded =
            lead.wait_for(|lead| lead.term > term && !matches!(lead.leader, Leader::None));
        // An error from either call below means that this node is stopping.
        if runtime::until(turn, succeeded).await.is_some()
            || node.raft.trigger().elect(true).await.is_err()
        {
            return;
        }
        turn = runtime::now() + TURN * 2;
    }
}

/// Whether the leader's process has exited: its addresses refuse connections, or it has restarted. Nodes may share an
/// address, so an answer from a different node does not prove that the leader has exited.
async fn has_ended(node: &Node, leader: u64, nonce: u64) -> bool {
    let deadline =
        runtime::now() + ANSWER_MAX + node.peers.tracker().links.trips(leader, 2).min(FAR_MAX);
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
