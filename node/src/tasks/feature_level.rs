//! Raises the state's feature level.
//!
//! The state may only use features that all members, including learners, can read. A member that does not support the
//! floor ([`level::PEER_MIN`]) cannot take part, so the leader raises the level that far at once, even while members are
//! down. Above the floor, it asks the members, and raises the level as soon as they all support the new one.

use std::sync::Arc;
use std::time::Duration;

use holdfast_machine::{Request, level};

use super::rejoin;
use crate::request::leadership::Leader;
use crate::request::node::Node;
use crate::runtime::{self, Instant};

/// Pause between polls while some members are too old or unreachable.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// Timeout for one attempt to raise the level. After a timeout, the leader tries again.
const RAISE_MAX: Duration = Duration::from_secs(5);

/// Raises the feature level while this node leads. Ends when the state has this release's newest level.
pub(crate) async fn raise(node: Arc<Node>) {
    let mut lead = node.lead.clone();
    let mut applied = node.applied.watch();
    loop {
        let present = node.applied.level();
        if present >= level::KNOWN {
            return;
        }
        let leads = matches!(lead.borrow_and_update().leader, Leader::Me(_));
        if leads && (present < level::PEER_MIN || all_know(&node, present + 1).await) {
            propose(&node, present + 1).await;
            continue;
        }
        let pause = runtime::sleep(ASK_EVERY);
        runtime::select! {
            () = pause => {}
            changed = lead.changed() => if changed.is_err() { return },
            changed = applied.wait_for(|_| node.applied.level() > present) => {
                if changed.is_err() {
                    return;
                }
            }
        }
    }
}

impl Node {
    /// Waits until the state is at `level`, or until the deadline. Returns whether it is.
    pub(crate) async fn reach_level(&self, level: u32, deadline: Instant) -> bool {
        let mut applied = self.applied.watch();
        let reached = applied.wait_for(|_| self.applied.level() >= level);
        runtime::until(deadline, reached).await.is_some_and(|reached| reached.is_ok())
    }
}

/// Whether all members report that they support a level.
async fn all_know(node: &Node, level: u32) -> bool {
    let asked = node.peers.roster().others().into_iter().map(|id| rejoin::greet(&node.peers, id));
    let answers = futures::future::join_all(asked).await;
    answers.into_iter().all(|answer| answer.is_some_and(|answer| answer.level >= level))
}

async fn propose(node: &Node, to: u32) {
    // `random` sets the first session id. It is a hash of the cluster id, so all nodes of one cluster agree on it.
    let random = blake3::hash(node.peers.own().cluster_id.as_bytes());
    let random = random.as_bytes().first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    let proposed = node.proposer.propose(Request::raise(to, random));
    match runtime::until(runtime::now() + RAISE_MAX, proposed).await {
        Some(Ok(_)) => tracing::info!(
            "raised the feature level of the state to {to}; releases without it can no longer take part"
        ),
        Some(Err(failed)) => tracing::debug!("cannot raise the feature level to {to}: {failed:?}"),
        None => {}
    }
}
