//! Whether a node that starts may take part in its cluster again.
//!
//! A quorum keeps its promises only if each of its members remembers what it has promised. So before it
//! votes or acknowledges anything, a node asks the others what they have heard from it:
//! - whoever has forgotten something, or was removed, stops for good and joins anew as another node;
//! - whoever runs on a copy, on the operator's word that nothing else does, is *in doubt*: it may have
//!   forgotten what nobody who is there has heard. It neither votes nor stores anything until a leader
//!   was confirmed by a quorum without its help, and does not vote before it has everything that was
//!   committed by then. Whatever it may have promised before is settled by that: a quorum without this
//!   node has a member in common with each quorum that it was part of.
//!
//! What is left out: a disk that was put back in place while those who heard from the node are away.

use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::peer;
use openraft::async_runtime::WatchReceiver as _;

use crate::node::Node;
use crate::raft::distances::DIAL_TRIPS;
use crate::raft::network::Peers;
use crate::raft::roster::Trust;
use crate::runtime;

/// How long a near node may take to say what it has heard. At a start no distance is known yet, so a node that
/// neither answers nor refuses the connection holds the start up for 1.65 s.
const ANSWER_MAX: Duration = Duration::from_millis(300);
/// How long a leader may take to be confirmed by a quorum.
const CONFIRM_MAX: Duration = Duration::from_secs(1);
/// Pause between two rounds of asking who leads.
const ASK_EVERY: Duration = Duration::from_millis(100);
/// After how many rounds it is said what is waited for: two seconds at least.
const ROUNDS_UNTIL_TOLD: u32 = 20;

/// Why a node may never take part again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Unfit {
    /// It lacks something that it had promised to keep.
    Forgot(String),
    /// The cluster goes on without it.
    Removed,
    /// This other cluster was recovered from its own.
    Replaced(String),
}

/// Says so if the members are recorded at one address. Releases before level 2 took every answer from
/// there for that of each of them, and acknowledged writes of which there is one copy.
pub(crate) fn warn_of_shared_address(peers: &Peers) {
    let own = peers.own().node_id;
    let members = peers.roster().members();
    let Some(here) = members.get(&own).map(|member| &member.peer_endpoint) else { return };
    let others = members.iter().filter(|(id, member)| **id != own && member.peer_endpoint == *here);
    let others: Vec<String> = others.map(|(id, _)| format!("n{id}")).collect();
    if !others.is_empty() {
        tracing::warn!(
            "{} and this node are recorded at the same address, {here}: an earlier release counted \
             this node's answers as theirs, so writes that it acknowledged may be on this node only; \
             they count again once they are found at their own addresses",
            others.join(", ")
        );
    }
}

/// Asks all other members that can be reached, wherever any of them was: two may have traded places.
pub(crate) async fn ask(peers: &Peers) -> Result<(), Unfit> {
    let deadline = |id| peers.roster().distances.deadline(id, ANSWER_MAX, DIAL_TRIPS);
    let places = peers.roster().places();
    let asked = places.iter().map(|(endpoint, id)| peers.greet(*id, endpoint, deadline(*id)));
    let answers = futures::future::join_all(asked).await;
    for ((endpoint, id), answer) in places.iter().zip(answers) {
        let Ok(answer) = answer else { continue };
        judge(peers, &answer)?;
        peers.roster().meet(*id, endpoint, &answer);
    }
    Ok(())
}

/// What an answer means for this node.
pub(crate) fn judge(peers: &Peers, answer: &peer::HelloResponse) -> Result<(), Unfit> {
    if holdfast_proto::succeeds(&answer.cluster_id, &peers.own().cluster_id) {
        return Err(Unfit::Replaced(answer.cluster_id.clone()));
    }
    if answer.cluster_id != peers.own().cluster_id {
        return Ok(());
    }
    if answer.removed {
        return Err(Unfit::Removed);
    }
    match peers.roster().own_loss(answer.heard.as_ref()) {
        Some(lost) => Err(Unfit::Forgot(lost)),
        None => Ok(()),
    }
}

/// Greets a member wherever it may be; none if it is not found.
pub(crate) async fn greet(peers: &Peers, id: u64) -> Option<peer::HelloResponse> {
    let deadline = peers.roster().distances.deadline(id, ANSWER_MAX, DIAL_TRIPS);
    let endpoints = peers.roster().endpoints(id);
    let greeted = endpoints.iter().map(|endpoint| peers.greet(id, endpoint, deadline));
    let answers = futures::future::join_all(greeted).await;
    let incarnation = peers.roster().member(id).map(|member| member.incarnation);
    answers.into_iter().flatten().find(|answer| {
        let is_it = answer.node_id == id && answer.cluster_id == peers.own().cluster_id;
        is_it && Some(answer.incarnation) == incarnation
    })
}

/// Brings a node in doubt back to where it may vote. Runs until then.
pub(crate) async fn settle(node: Arc<Node>) {
    let roster = node.peers.roster();
    let mut rounds = 0;
    let committed = loop {
        if let Some(committed) = confirmed(&node).await {
            break committed;
        }
        rounds += 1;
        if rounds == ROUNDS_UNTIL_TOLD {
            tracing::warn!(
                "this node runs on a moved directory and does not vote until a majority of the \
                 others has a leader; start the other nodes"
            );
        }
        runtime::sleep(ASK_EVERY).await;
    };
    // What others told of the members has served its purpose; the leader sends what is so.
    let membership = Arc::clone(&node.raft.server_metrics().borrow_watched().membership_config);
    roster.set_members(membership.nodes());
    roster.set_trust(Trust::Follows);
    let mut applied = node.applied.watch();
    // An error means that the node stops.
    if applied.wait_for(|applied| *applied >= committed).await.is_err() {
        return;
    }
    roster.set_trust(Trust::Full);
    node.raft.runtime_config().elect(roster.is_trusted());
    let dir = node.dir.clone();
    match runtime::blocking(move || dir.check_place(true)).await {
        Ok(()) => tracing::info!("the moved directory is complete; this node votes again"),
        Err(error) => tracing::error!("cannot record the new place of the directory: {error}"),
    }
}

/// The index up to which everything was committed when a leader was confirmed without this node.
async fn confirmed(node: &Node) -> Option<u64> {
    let (own, roster) = (node.peers.own().node_id, node.peers.roster());
    let term = node.raft.server_metrics().borrow_watched().vote.leader_id.term;
    if node.raft.voter_ids().eq([own]) {
        // It alone is the quorum, as its log says.
        return Some(0);
    }
    let others = || roster.members().into_keys().filter(|id| *id != own);
    // The leader may have joined after this directory was copied.
    roster.learn_unlisted();
    let greeted = others().map(|id| greet(&node.peers, id));
    for answer in futures::future::join_all(greeted).await.iter().flatten() {
        roster.learn_members(answer);
    }
    let deadline = |id| roster.distances.deadline(id, CONFIRM_MAX, DIAL_TRIPS + 2);
    let asked = others().map(|id| node.peers.read_log_id(id, deadline(id)));
    let answers = futures::future::join_all(asked).await;
    // A leader of an earlier term than this node remembers is one that others have left.
    let newest = answers.into_iter().flatten().filter(|log_id| log_id.term >= term);
    newest.max_by_key(|log_id| (log_id.term, log_id.index)).map(|log_id| log_id.index)
}
