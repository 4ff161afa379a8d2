//! Whether a node that starts may take part in its cluster again.
//!
//! A quorum keeps its promises only if each of its members remembers what it has promised. So before it
//! votes or acknowledges anything, a node asks the others what they have heard from it:
//! - whoever has forgotten something, or was removed, stops for good and joins anew as another node;
//! - whoever runs on a copy, on the operator's word that nothing else does, is *in doubt*: it may have
//!   forgotten what nobody who is there has heard. It neither votes nor stores anything until a leader
//!   was confirmed by a quorum without its help, and does not vote before it has everything that was
//!   committed by then. Whatever it may have promised before is settled by that: a quorum without this
//!   node has a member in common with each quorum that it was part of;
//! - if too many voters are in doubt for that, they continue as a new cluster (`fork`).
//!
//! What is left out: a disk that was put back in place while those who heard from the node are away.

#[cfg(not(feature = "sim"))]
pub(crate) mod fork;

use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::peer;
use openraft::async_runtime::WatchReceiver as _;

use crate::raft::convert;
use crate::raft::network::Peers;
use crate::raft::roster::distances::DIAL_TRIPS;
use crate::raft::roster::{Roster, Start, Trust};
use crate::request::node::Node;
use crate::runtime;

/// How long a near node may take to say what it has heard. At a start no distance is known yet, so a node that
/// neither answers nor refuses the connection holds the start up for 1.65 s.
const ANSWER_MAX: Duration = Duration::from_millis(300);
/// How long a leader may take to be confirmed by a quorum.
const CONFIRM_MAX: Duration = Duration::from_secs(1);
/// Pause between two rounds of asking who leads.
const ASK_EVERY: Duration = Duration::from_millis(100);
/// How often it is written down how far the logs of the others went, if that has changed. Each time costs two syncs.
const REMEMBER_EVERY: Duration = Duration::from_secs(2);

/// Why a node may not take part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Unfit {
    /// It lacks something that it had promised to keep.
    Forgot(String),
    /// The cluster goes on without it.
    Removed,
    /// This other cluster was recovered from its own.
    Replaced(String),
    /// It runs on a copy, and the original answers at this endpoint.
    Copy(String),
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
    for (endpoint, answer) in greet_all(peers).await {
        judge(peers, &endpoint, &answer)?;
    }
    Ok(())
}

/// Who answers at each endpoint where a member may be.
async fn greet_all(peers: &Peers) -> Vec<(String, peer::HelloResponse)> {
    let deadline = |id| peers.roster().distances.deadline(id, ANSWER_MAX, DIAL_TRIPS);
    let places = peers.roster().places();
    let asked = places.iter().map(|(endpoint, id)| peers.greet(*id, endpoint, deadline(*id)));
    let answers = futures::future::join_all(asked).await;
    let mut found = Vec::new();
    for ((endpoint, id), answer) in places.into_iter().zip(answers) {
        let Ok(answer) = answer else { continue };
        peers.roster().meet(id, &endpoint, &answer);
        found.push((endpoint, answer));
    }
    found
}

/// What an answer means for this node.
fn judge(peers: &Peers, endpoint: &str, answer: &peer::HelloResponse) -> Result<(), Unfit> {
    if holdfast_proto::succeeds(&answer.cluster_id, &peers.own().cluster_id) {
        return Err(Unfit::Replaced(answer.cluster_id.clone()));
    }
    if answer.cluster_id != peers.own().cluster_id {
        return Ok(());
    }
    if answer.removed {
        return Err(Unfit::Removed);
    }
    let (own, roster) = (peers.own(), peers.roster());
    let is_twin = answer.incarnation == own.incarnation && answer.nonce != own.nonce;
    if is_twin && roster.trust() == Trust::None && !is_waiting_copy(answer) {
        return Err(Unfit::Copy(endpoint.to_owned()));
    }
    roster.loss_in_answer(answer).map_or(Ok(()), |lost| Err(Unfit::Forgot(lost)))
}

/// Whether a caller must give way to the process that has answered as the same member. An original does not give way
/// to a copy that nobody has vouched for.
pub(crate) fn are_rivals(caller: Start, answer: &peer::HelloResponse) -> bool {
    answer.nonce != caller.nonce && (caller.starts == 0 || !is_waiting_copy(answer))
}

fn is_waiting_copy(answer: &peer::HelloResponse) -> bool {
    answer.began_at.is_none() && answer.standing.as_ref().is_some_and(|standing| standing.in_doubt)
}

/// What this node tells others of its standing.
pub(crate) fn describe(node: &Node) -> peer::Standing {
    let roster = node.peers.roster();
    let (term, membership) = {
        let metrics = node.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        (metrics.vote.leader_id.term, Arc::clone(&metrics.membership_config))
    };
    let last = node.raft.data_metrics().borrow_watched().last_log.map(convert::log_id_to_wire);
    let voters = membership.membership().get_joint_config().iter();
    let voters = voters.filter(|_| roster.trust() != Trust::Votes);
    peer::Standing {
        in_doubt: roster.is_in_doubt(),
        ticket: roster.own().ticket,
        leader_id: node.live_leader().unwrap_or(0),
        progress: Some(peer::Progress { term, last }),
        voters: voters
            .map(|ids| peer::Voters { node_ids: ids.iter().copied().collect() })
            .collect(),
    }
}

/// Writes down now and then how far the logs of the other members went. Runs for the node's life.
pub(crate) async fn remember(roster: Arc<Roster>) {
    let mut has_failed = false;
    loop {
        runtime::next_period(REMEMBER_EVERY).await;
        let roster = Arc::clone(&roster);
        let saved = runtime::blocking(move || roster.save_logs()).await;
        if !std::mem::replace(&mut has_failed, saved.is_err())
            && let Err(error) = saved
        {
            tracing::warn!("cannot write HEARD: {error}");
        }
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

/// Brings a node to where it votes and stands for election. Runs until then.
pub(crate) async fn settle(node: Arc<Node>, first_term: u64) {
    let roster = node.peers.roster();
    match roster.trust() {
        Trust::None | Trust::Follows => resolve_doubt(&node).await,
        Trust::Votes => {
            let mut applied = node.applied.watch();
            let term = || node.applied.state().header().applied.map_or(0, |at| at.term);
            while term() < first_term {
                // An error means that the node stops.
                if applied.changed().await.is_err() {
                    return;
                }
            }
            roster.set_trust(Trust::Full);
            node.raft.runtime_config().elect(roster.is_trusted());
        }
        Trust::Full => {}
    }
}

async fn resolve_doubt(node: &Node) {
    let roster = node.peers.roster();
    let committed = loop {
        if let Some(committed) = confirmed(node).await {
            break committed;
        }
        runtime::sleep(ASK_EVERY).await;
    };
    // What others told of the members has served its purpose; the leader sends what is so.
    let membership = Arc::clone(&node.raft.server_metrics().borrow_watched().membership_config);
    roster.set_members(membership.nodes());
    roster.set_trust(Trust::Follows);
    let is_alone = node.raft.voter_ids().eq([roster.own().node_id]);
    // No leader can tell the only voter that it is an old copy, but its learners can.
    if is_alone
        && roster.members().len() > 1
        && let Err(Unfit::Forgot(lost)) = ask(&node.peers).await
    {
        return node.has_forgotten(lost);
    }
    let mut applied = node.applied.watch();
    // An error means that the node stops.
    if applied.wait_for(|applied| *applied >= committed).await.is_err() {
        return;
    }
    roster.set_trust(Trust::Full);
    node.raft.runtime_config().elect(roster.is_trusted());
    if is_alone {
        tracing::warn!(
            "the only voter cannot tell whether its directory is an old copy, which would give out ids \
             and fences again; for such a copy, use holdfast recover"
        );
    }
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
    let others = || roster.others().into_iter();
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
