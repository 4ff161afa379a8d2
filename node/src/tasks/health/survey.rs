//! Asks every other member for its report, and uses that call to measure the round-trip time.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use super::changes::Changes;
use crate::liveness::timers::{SURVEY_AGAIN_EVERY, SURVEY_ANSWER_MAX, SURVEY_EVERY};
use crate::raft::tracker::links::DIAL_TRIPS;
use crate::request::node::Node;
use crate::runtime;

/// Polls all other members for their reports until the node stops. A hung member does not delay the other calls.
pub(crate) async fn run(node: Arc<Node>) {
    let (mut visits, mut visited) = (FuturesUnordered::new(), BTreeSet::new());
    let mut changes = Changes::default();
    loop {
        let members = node.peers.roster().others().into_iter();
        visits.extend(members.filter(|id| visited.insert(*id)).map(|id| visit(&node, id)));
        if visits.is_empty() {
            runtime::next_period(SURVEY_EVERY).await;
        } else if let Some(Some(id)) =
            runtime::until(runtime::now() + SURVEY_EVERY, visits.next()).await
        {
            visited.remove(&id);
        }
        changes.log(node.peers.own().node_id, &node.health());
    }
}

async fn visit(node: &Node, id: u64) -> u64 {
    let has_answered = ask(node, id).await;
    runtime::next_period(if has_answered { SURVEY_EVERY } else { SURVEY_AGAIN_EVERY }).await;
    if node.peers.roster().member(id).is_none() {
        node.peers.tracker().links.forget(id);
    }
    id
}

/// Calls a member once, and returns whether it has answered.
pub(super) async fn ask(node: &Node, id: u64) -> bool {
    let (links, began) = (&node.peers.tracker().links, runtime::now());
    // Allow for two connection setups: the member may call back to verify that this node is not a copy of another.
    let deadline = links.deadline(id, SURVEY_ANSWER_MAX, 2 * DIAL_TRIPS + 1);
    let answer = runtime::until(deadline, node.peers.report(id)).await;
    match answer.unwrap_or_else(|| Err("no answer".to_owned())) {
        Ok((reports, round_trip)) => {
            links.answered(id, began, round_trip);
            node.peers.tracker().progress.meter(id).confirm(reports.received_bytes);
            node.peers.tracker().reports.take_in(reports, round_trip);
            true
        }
        Err(cause) => {
            links.failed(id, began, cause);
            false
        }
    }
}
