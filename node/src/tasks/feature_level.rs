//! Raises the state's feature level, and enables the peer checks that depend on it.
//!
//! The state may only use features that all members, including learners, can read. The leader asks the members, and
//! raises the level as soon as they all support the new level. From then on, no older release can participate. All
//! releases at the new level send the target node's id with each peer call. So once a node sees that level in its
//! applied state, it requires the id.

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

/// Raises the feature level once all members support it. Ends when the state has this release's newest level.
pub(crate) async fn raise(node: Arc<Node>) {
    let mut lead = node.lead.clone();
    let mut applied = node.applied.watch();
    loop {
        let present = node.applied.state().header().level;
        if present >= level::SESSION_IDS {
            node.peers.roster().be_strict();
        }
        if present >= level::KNOWN {
            return;
        }
        let leads = matches!(lead.borrow_and_update().leader, Leader::Me(_));
        if leads && all_know(&node, present + 1).await {
            propose(&node, present + 1).await;
            continue;
        }
        let pause = runtime::sleep(ASK_EVERY);
        runtime::select! {
            () = pause => {}
            changed = lead.changed() => if changed.is_err() { return },
            changed = applied.wait_for(|_| node.applied.state().header().level > present) => {
                if changed.is_err() {
                    return;
                }
            }
        }
    }
}

impl Node {
    /// Waits until the state is at the newest level that this release supports, or until the deadline.
    pub(crate) async fn reach_newest_level(&self, deadline: Instant) {
        let mut applied = self.applied.watch();
        let newest = |_: &u64| self.applied.state().header().level >= level::KNOWN;
        // A timeout is not an error here: the caller then finds the state still at the old feature level.
        let _ = runtime::until(deadline, applied.wait_for(newest)).await;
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
            "raised the feature level of the state to {to}: all members support it; nodes of older \
             releases can no longer take part"
        ),
        Some(Err(failed)) => tracing::debug!("cannot raise the feature level to {to}: {failed:?}"),
        None => {}
    }
}
