//! When a running node has to tell the cluster where it is.
//!
//! The model: the membership records an endpoint for each member, and only a leader can change it. A
//! leader needs voters that find each other. So while there is none, this node greets the others
//! wherever they may be, which tells them where it is, and tells those at the endpoints that it was
//! given: whoever hears it passes it on. One member that all others find is enough.
//!
//! Invariant: a node that learns that it was removed, has forgotten something, or is in a replaced cluster, stops.

use std::time::Duration;

use super::rejoin::{self, Unfit};
use crate::request::leadership::Leader;
use crate::request::node::Node;
use crate::runtime;

/// Pause between two looks at what is recorded, and two rounds of looking for the others.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Something to be told.
pub(crate) struct News {
    /// Whether the membership has this node's endpoints already, and only a leader is missing.
    pub(crate) is_recorded: bool,
    /// Whether the node is to stay a learner.
    pub(crate) learner_only: bool,
    /// The client endpoints of all other members.
    pub(crate) others: Vec<String>,
}

/// Waits until the cluster has to be told that this node's clients and peers reach it there.
///
/// An error means that it may not take part any more.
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
        // Who was just taken in hears from the leader before it hears of itself.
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
