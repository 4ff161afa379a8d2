//! Decides whether a starting node may rejoin its cluster.
//!
//! Raft is safe only if each member remembers its votes and the entries that it acknowledged. So before a node votes or
//! acknowledges anything, it asks the other nodes what they have heard from it:
//! - A node that has lost data, or was removed, stops permanently and must join again as a new node.
//! - A node that runs on a copy of its directory is *in doubt*, even if the operator asserts that no other node runs on
//!   that directory. It may have lost data that no reachable node knows about. So it neither votes nor stores anything
//!   until a quorum of other nodes has confirmed a leader. Even then, it does not vote until it has every entry that
//!   was committed by that time. That quorum overlaps every earlier quorum that included the node, so those entries
//!   cover all the node's earlier promises.
//! - If so many voters are in doubt that the rest cannot form a quorum, the voters continue as a new cluster (`fork`).
//!   That is also the only way on for a copy that was found to lack data.
//!
//! A disk that was rolled back in place goes undetected if all nodes that had heard from its node are down.

#[cfg(not(feature = "sim"))]
pub(crate) mod fork;

use std::sync::Arc;
use std::time::Duration;

use holdfast_machine::level;
use holdfast_proto::peer;
use openraft::async_runtime::WatchReceiver as _;

use crate::raft::convert;
use crate::raft::network::Peers;
use crate::raft::roster::{Roster, Start, Trust};
use crate::raft::tracker::links::DIAL_TRIPS;
use crate::request::node::Node;
use crate::runtime;

/// Timeout for a peer to report what it has heard from this node. A default allowance for network delay is added at
/// startup, so a peer that neither answers nor refuses the connection delays the start by 1.65 s in all.
const ANSWER_MAX: Duration = Duration::from_millis(300);
/// Timeout for a quorum to confirm a leader.
const CONFIRM_MAX: Duration = Duration::from_secs(1);
/// Pause between two rounds of asking for the leader.
const ASK_EVERY: Duration = Duration::from_millis(100);
/// How often the other nodes' last log positions are saved, if they have changed. Each write costs two syncs.
const REMEMBER_EVERY: Duration = Duration::from_secs(2);

/// Why a node may not rejoin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Unfit {
    /// The node lacks data that it promised to keep.
    Forgot(String),
    /// The node was removed from the cluster.
    Removed,
    /// The node's cluster was replaced by the recovered cluster with this id.
    Replaced(String),
    /// The node runs on a copy of a data directory, and the original node still answers at this endpoint.
    Copy(String),
    /// This member runs a release below the floor, and the cluster has not gone on without it.
    OldRelease(u64),
}

/// Warns if several members are recorded at one address. Before feature level 2, one answer from that address counted
/// as an answer from each of them. The cluster may thus have acknowledged writes that only one node had stored.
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

/// Asks all reachable members whether this node may rejoin. Tries the known addresses of all members, because two
/// members may have swapped addresses.
pub(crate) async fn ask(peers: &Peers) -> Result<(), Unfit> {
    for (endpoint, answer) in greet_all(peers).await {
        judge(peers, &endpoint, &answer)?;
    }
    Ok(())
}

/// Greets every endpoint where a member may be, and returns the answers.
async fn greet_all(peers: &Peers) -> Vec<(String, peer::HelloResponse)> {
    let deadline = |id| peers.tracker().links.deadline(id, ANSWER_MAX, DIAL_TRIPS);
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

/// Fails if a peer's handshake response shows that this node must not rejoin the cluster.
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
    let is_old = answer.level < level::PEER_MIN && roster.member(answer.node_id).is_some();
    let leads = answer.standing.as_ref().is_some_and(|it| it.leader_id == answer.node_id);
    if is_old && (leads || roster.is_below_floor()) {
        return Err(Unfit::OldRelease(answer.node_id));
    }
    let is_twin = answer.incarnation == own.incarnation && answer.nonce != own.nonce;
    if is_twin && roster.trust() == Trust::None && !is_waiting_copy(answer) {
        return Err(Unfit::Copy(endpoint.to_owned()));
    }
    roster.loss_in_answer(answer).map_or(Ok(()), |lost| Err(Unfit::Forgot(lost)))
}

/// Whether `caller` must give way to another process that answered with the same node id. A node on its original
/// directory does not give way to a copy that the cluster has not confirmed yet.
pub(crate) fn are_rivals(caller: Start, answer: &peer::HelloResponse) -> bool {
    answer.nonce != caller.nonce && (caller.starts == 0 || !is_waiting_copy(answer))
}

fn is_waiting_copy(answer: &peer::HelloResponse) -> bool {
    answer.began_at.is_none() && answer.standing.as_ref().is_some_and(|standing| standing.in_doubt)
}

/// Builds the rejoin status that this node reports to others, including its log position and whether it is in doubt.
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

/// Periodically saves the last log positions of the other members. Runs until the node stops.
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

/// Greets a member at each of its possible addresses; `None` if it is not found.
pub(crate) async fn greet(peers: &Peers, id: u64) -> Option<peer::HelloResponse> {
    let deadline = peers.tracker().links.deadline(id, ANSWER_MAX, DIAL_TRIPS);
    let endpoints = peers.roster().endpoints(id);
    let greeted = endpoints.iter().map(|endpoint| peers.greet(id, endpoint, deadline));
    let answers = futures::future::join_all(greeted).await;
    let incarnation = peers.roster().member(id).map(|member| member.incarnation);
    answers.into_iter().flatten().find(|answer| {
        let is_it = answer.node_id == id && answer.cluster_id == peers.own().cluster_id;
        is_it && Some(answer.incarnation) == incarnation
    })
}

/// Runs until the node may vote and stand for election.
pub(crate) async fn settle(node: Arc<Node>, first_term: u64) {
    let roster = node.peers.roster();
    match roster.trust() {
        Trust::None | Trust::Follows => resolve_doubt(&node).await,
        Trust::Votes => {
            let mut applied = node.applied.watch();
            let term = || node.applied.state().header().applied.map_or(0, |at| at.term);
            while term() < first_term {
                // An error means that the node is stopping.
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
    if let Some(lost) = &roster.outdated {
        return node.stop_for_lost_data(lost.clone());
    }
    // Forget the members that other nodes reported, because the leader now sends the real membership.
    let membership = Arc::clone(&node.raft.server_metrics().borrow_watched().membership_config);
    roster.set_members(membership.nodes());
    roster.set_trust(Trust::Follows);
    let is_alone = node.raft.voter_ids().eq([roster.own().node_id]);
    // A sole voter may run on an outdated copy of its directory. No leader can detect that, so ask the learners.
    if is_alone
        && roster.members().len() > 1
        && let Err(Unfit::Forgot(lost)) = ask(&node.peers).await
    {
        return node.stop_for_lost_data(lost);
    }
    let mut applied = node.applied.watch();
    // An error means that the node is stopping.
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
    match runtime::blocking(move || dir.check_original(true)).await {
        Ok(()) => tracing::info!("the moved directory is complete; this node votes again"),
        Err(error) => tracing::error!("cannot record the new place of the directory: {error}"),
    }
}

/// Asks for a leader's commit index, confirmed by a quorum that excludes this node.
async fn confirmed(node: &Node) -> Option<u64> {
    let (own, roster) = (node.peers.own().node_id, node.peers.roster());
    let term = node.raft.server_metrics().borrow_watched().vote.leader_id.term;
    if node.raft.voter_ids().eq([own]) {
        // This node's log says that this node is the only voter, so it is a quorum by itself.
        return Some(0);
    }
    let others = || roster.others().into_iter();
    // Look beyond the stored membership, because the leader may have joined after this directory was copied.
    roster.learn_unlisted();
    let greeted = others().map(|id| greet(&node.peers, id));
    for answer in futures::future::join_all(greeted).await.iter().flatten() {
        roster.learn_members(answer);
    }
    let deadline = |id| node.peers.tracker().links.deadline(id, CONFIRM_MAX, DIAL_TRIPS + 2);
    let asked = others().map(|id| node.peers.read_index(id, None, deadline(id)));
    let answers = futures::future::join_all(asked).await;
    // Ignore a leader whose term is older than the term this node remembers. Such a leader has been deposed.
    let newest = answers.into_iter().flatten().filter(|log_id| log_id.term >= term);
    newest.max_by_key(|log_id| (log_id.term, log_id.index)).map(|log_id| log_id.index)
}
