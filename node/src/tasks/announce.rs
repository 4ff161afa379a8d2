//! Decides when a running node must announce its address to the cluster.
//!
//! The membership records an endpoint for each member, and only a leader can change the membership. But to elect a
//! leader, the voters must first find each other. So while there is no leader, this node sends its address to the other
//! nodes, trying all their possible addresses. It also sends its address to the endpoints in its configuration, and
//! each receiver passes the address on. The nodes therefore find each other if they can all reach one common member.
//!
//! Invariant: a node stops if it learns that it was removed, that it has lost data, or that its cluster was replaced.

use std::time::Duration;

use super::rejoin::{self, Unfit};
use crate::request::leadership::Leader;
use crate::request::node::Node;
use crate::runtime;

/// Pause between two checks of the membership, and between two rounds of looking for the other nodes.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// What this node needs to know when it is time to announce its address to the cluster.
pub(crate) struct News {
    /// Whether the membership already has this node's endpoints. If so, the node announces them for lack of a leader.
    pub(crate) is_recorded: bool,
    /// Whether the node should stay a learner.
    pub(crate) learner_only: bool,
    /// The client endpoints of all other members.
    pub(crate) others: Vec<String>,
}

/// Waits until this node must announce `client` and `peer` as its endpoints.
///
/// An error means that the node may no longer participate in the cluster.
pub(crate) async fn news(node: &Node, client: &str, peer: &str) -> Result<News, Unfit> {
    let own = node.peers.own().node_id;
    loop {
        runtime::next_period(LOOK_EVERY).await;
        if let Some(successor) = node.peers.roster().successor.get() {
            return Err(Unfit::Replaced(successor.clone()));
        }
        if let Some(lost) = node.dir.forgot() {
            return Err(Unfit::Forgot(lost));
        }
        let has_leader = !matches!(node.lead.borrow().leader, Leader::None);
        if !has_leader {
            rejoin::ask(&node.peers).await?;
        }
        let mut members = node.peers.roster().members();
        let recorded = members.remove(&own);
        // A missing membership row needs no announcement: a new node hears from the leader before that row arrives.
        let is_recorded = recorded
            .as_ref()
            .is_none_or(|member| member.client_endpoint == client && member.peer_endpoint == peer);
        if !has_leader || !is_recorded {
            return Ok(News {
                is_recorded,
                learner_only: recorded.is_some_and(|member| !member.promote),
                others: members
                    .into_values()
                    .map(|member| member.client_endpoint)
                    .filter(|endpoint| !endpoint.is_empty())
                    .collect(),
            });
        }
    }
}
