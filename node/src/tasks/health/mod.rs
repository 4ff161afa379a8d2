//! Computes a health verdict for the cluster, on any node.
//!
//! Each node writes a [`report`] of what it knows first-hand. Once a second, its [`survey`] fetches from every other
//! node that node's own report and the reports that it has collected. So a node gets the leader's report even if it
//! reaches the leader only through a third node. The [`verdict`] is a pure function of the reports.
//! A [`probe`] finds the links that carry these small calls, but lose large packets.
//!
//! Invariant: no step waits for a quorum or a disk.

mod changes;
mod probe;
mod report;
mod survey;
#[cfg(not(feature = "sim"))]
pub(crate) mod timeline;
mod verdict;

use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::v1;
use holdfast_report::words::millis;
use openraft::async_runtime::WatchReceiver as _;

use crate::request::node::Node;
pub(crate) use probe::probe_links;
pub(crate) use survey::run;

/// Timeout for fetching a node's report while a caller waits for the verdict, not counting network delay.
const FRESH_MAX: Duration = Duration::from_millis(400);

impl Node {
    /// Computes the cluster's health from the reports already collected, without contacting other nodes.
    pub(crate) fn health(&self) -> v1::ClusterHealth {
        self.judge(self.report())
    }

    /// Computes the cluster's health from new reports. If a node does not answer in time, uses its previous report.
    pub(crate) async fn fresh_health(&self) -> v1::ClusterHealth {
        let links = &self.peers.tracker().links;
        let ask = async |id| {
            let patience = FRESH_MAX + links.trips(id, 2);
            let asked = survey::ask(self, id);
            let is_late =
                crate::runtime::until(crate::runtime::now() + patience, asked).await.is_none();
            is_late.then_some((id, patience))
        };
        let late =
            futures::future::join_all(self.peers.roster().others().into_iter().map(ask)).await;
        let mut own = self.report();
        for (id, waited) in late.into_iter().flatten() {
            let error = format!("no answer within {} ms", waited.as_millis());
            for link in own.links.iter_mut().filter(|link| link.node_id == id && !link.failing) {
                (link.failing, link.timed_out, link.since_ms) = (true, true, millis(waited));
                link.last_error.clone_from(&error);
            }
            // A follower that answered neither this call nor the leader's appends is hung, so report it as failing.
            for follower in own.followers.iter_mut().filter(|follower| follower.node_id == id) {
                let is_unheard = follower.matched_index.is_none();
                if follower.error.is_empty() && (is_unheard || follower.silent_ms >= millis(waited))
                {
                    follower.error.clone_from(&error);
                }
            }
        }
        self.judge(own)
    }

    fn judge(&self, own: v1::NodeReport) -> v1::ClusterHealth {
        let membership = Arc::clone(&self.raft.server_metrics().borrow_watched().membership_config);
        let members: Vec<u64> = membership.nodes().map(|(id, _)| *id).collect();
        let (own_id, mut reports) = (own.node_id, self.peers.tracker().recent_reports());
        reports.insert(own_id, own);
        let voters = membership.membership().get_joint_config();
        verdict::Facts { own: own_id, members: &members, voters, reports: &reports }.judge()
    }
}
