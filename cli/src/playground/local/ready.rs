//! Waits until a local cluster is ready: its nodes are voters, and all of them have applied a test write.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use holdfast_client::{Client, ClientConfig};

use super::spawn::Started;
use crate::cluster::local::LocalNode;
use crate::cluster::probe::{self, NODE_WITHIN, NodeStatus, Seen};
use crate::cluster::status::{Assessment, Verdict, look};
use crate::cluster::{Probe, connect, credential};
use crate::output::{Code, Failure, Outcome};
use crate::words::node_name;

/// The namespace of the test write that checks whether a local cluster is ready.
pub(crate) const NAMESPACE: &str = "_local";
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Waits for newly started nodes, and notices if one of them exits.
#[derive(Debug)]
pub(crate) struct Startup<'a> {
    endpoints: Vec<String>,
    probe: Probe,
    started: &'a mut [Started],
    deadline: Instant,
    /// Whether the command has no `--timeout` that moves the deadline.
    is_fixed: bool,
}

impl<'a> Startup<'a> {
    pub(crate) fn new(
        endpoints: Vec<String>,
        started: &'a mut [Started],
        deadline: Instant,
        is_fixed: bool,
    ) -> Self {
        Startup { probe: Probe::eager(&endpoints), endpoints, started, deadline, is_fixed }
    }

    /// Waits for a leader that can commit. Returns false as soon as the `lost` nodes are seen to leave no majority.
    pub(crate) async fn until_led(&mut self, lost: &[u64]) -> Outcome<bool> {
        let lacks_majority = |status: &NodeStatus| {
            let voters = voters(status);
            let lost = lost.iter().filter(|id| voters.contains(id)).count();
            lost > 0 && 2 * lost >= voters.len()
        };
        let is_hopeless = |seen: &[NodeStatus]| !seen.is_empty() && seen.iter().all(lacks_majority);
        let seen =
            self.until(|seen| if is_hopeless(seen) { Ok(()) } else { leading(seen).map(drop) });
        Ok(!is_hopeless(&seen.await?))
    }

    /// Waits until all these nodes are voters, and all voters answer and follow one leader.
    pub(crate) async fn until_all_vote(&mut self, wanted: &[u64]) -> Outcome<Vec<NodeStatus>> {
        self.until(|seen| all_vote(seen, wanted)).await
    }

    /// Waits until this node is a voter and follows the leader, regardless of the other nodes.
    pub(crate) async fn until_votes(&mut self, id: u64) -> Outcome<Vec<NodeStatus>> {
        self.until(|seen| follows(seen, leading(seen)?, id)).await
    }

    /// Waits until this node answers at all.
    pub(crate) async fn until_answers(&mut self, id: u64) -> Outcome<Vec<NodeStatus>> {
        self.until(|seen| match seen.iter().any(|s| s.header.node_id == id) {
            true => Ok(()),
            false => Err(format!("{} does not answer yet", node_name(id))),
        })
        .await
    }

    /// Waits until the leader lists each of these nodes at its endpoint. A member elsewhere may have the same id.
    pub(crate) async fn until_recorded(&mut self, nodes: &[LocalNode]) -> Outcome<Vec<NodeStatus>> {
        self.until(|seen| {
            let members = &leading(seen)?.members;
            let is_recorded = |node: &LocalNode| {
                members
                    .iter()
                    .any(|it| it.node_id == node.id && it.client_endpoint == node.endpoint)
            };
            match nodes.iter().find(|node| !is_recorded(node)) {
                Some(node) => Err(format!(
                    "the cluster does not list {} at {} yet",
                    node.name(),
                    node.endpoint
                )),
                None => Ok(()),
            }
        })
        .await
    }

    /// Waits until every voter has applied this revision.
    pub(crate) async fn until_all_applied(&mut self, revision: u64) -> Outcome<Vec<NodeStatus>> {
        self.until(|seen| {
            voters(leading(seen)?).into_iter().try_for_each(|id| check_applied(seen, id, revision))
        })
        .await
    }

    /// Waits until this node has applied this revision.
    pub(crate) async fn until_applied(
        &mut self,
        id: u64,
        revision: u64,
    ) -> Outcome<Vec<NodeStatus>> {
        self.until(|seen| check_applied(seen, id, revision)).await
    }

    async fn until(
        &mut self,
        is_met: impl Fn(&[NodeStatus]) -> Result<(), String>,
    ) -> Outcome<Vec<NodeStatus>> {
        loop {
            let mut ended = None;
            let seen = self.probe.until(NODE_WITHIN, |seen, _| {
                ended = self.started.iter_mut().find_map(|node| node.ended(Code::NodeFault));
                ended.is_some() || is_met(&of_cluster(&self.endpoints, seen)).is_ok()
            });
            let seen = of_cluster(&self.endpoints, &seen.await);
            if let Some(failure) = ended {
                return Err(failure);
            }
            let missing = match is_met(&seen) {
                Ok(()) => return Ok(seen),
                Err(missing) => missing,
            };
            if Instant::now() >= self.deadline {
                return Err(self.too_late(missing));
            }
        }
    }

    /// Quotes the logs, because a failed start may be undone, and `holdfast logs` then shows nothing of it.
    fn too_late(&self, missing: String) -> Failure {
        let failure = Failure::new(Code::NotReady, "the local cluster is not ready in time");
        let failure = failure.cause(missing).help(match self.is_fixed {
            true => "check whether the machine is very busy, or its disk is slow",
            false => "wait longer, for example with --timeout 5m",
        });
        self.started.iter().map(Started::describe_log).fold(failure, Failure::and_cause)
    }
}

/// Assesses the cluster repeatedly until it is healthy and `is_enough` returns true. If that takes longer than
/// `within`, fails with the last assessment.
pub(crate) async fn until_healthy(
    probe: &Probe,
    within: Duration,
    is_enough: impl Fn(&Assessment) -> bool,
) -> Result<Assessment, Box<Assessment>> {
    let began = Instant::now();
    loop {
        let assessment = look(probe).await;
        if assessment.verdict == Verdict::Healthy && is_enough(&assessment) {
            return Ok(assessment);
        }
        if began.elapsed() >= within {
            return Err(assessment.into());
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// The error for a cluster that is not healthy again after a restart.
pub(crate) fn not_back(last: &Assessment) -> Failure {
    Failure::new(Code::NotReady, "not all nodes came back").cause(last.troubles())
}

/// The answers of the cluster at `endpoints`. Another cluster may listen at the addresses that its members once had.
pub(super) fn of_cluster(endpoints: &[String], seen: &BTreeMap<String, Seen>) -> Vec<NodeStatus> {
    let own = || endpoints.iter().filter_map(|endpoint| seen.get(endpoint)?.as_ref().ok());
    let is_ours = |it: &&NodeStatus| own().any(|own| own.header.cluster_id == it.header.cluster_id);
    seen.values().flatten().filter(is_ours).cloned().collect()
}

/// Makes a test write to prove that the cluster can commit. Returns the write's revision.
pub(crate) async fn write(endpoints: &[String], deadline: Instant) -> Outcome<u64> {
    let within = deadline.saturating_duration_since(Instant::now()).max(NODE_WITHIN);
    let client = credential::client(ClientConfig {
        namespace: NAMESPACE.to_owned(),
        call_timeout: within,
        ..ClientConfig::new(endpoints.iter().cloned())
    });
    let written = write_with(&client).await;
    connect::close(&client).await;
    written.map_err(|error| connect::failure(&error))
}

async fn write_with(client: &Client) -> Result<u64, holdfast_client::Error> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    let object = client.state().get_object_id("local", "cli").await?;
    let value = format!("\"{now}-{}\"", std::process::id());
    let written = client.state().set(object, "up", value.into_bytes()).await?;
    Ok(written.mod_revision)
}

fn all_vote(seen: &[NodeStatus], wanted: &[u64]) -> Result<(), String> {
    let leader = leading(seen)?;
    let voters = voters(leader);
    voters.iter().chain(wanted).try_for_each(|id| follows(seen, leader, *id))
}

/// Finds a leader that can commit.
fn leading(seen: &[NodeStatus]) -> Result<&NodeStatus, String> {
    let leader = probe::leader(seen).ok_or("no node leads yet")?;
    match leader.ready {
        true => Ok(leader),
        false => Err(format!("{} leads, but cannot commit yet", node_name(leader.header.node_id))),
    }
}

fn follows(seen: &[NodeStatus], leader: &NodeStatus, id: u64) -> Result<(), String> {
    let name = node_name(id);
    if !voters(leader).contains(&id) {
        return Err(format!("{name} does not vote yet"));
    }
    match seen.iter().find(|status| status.header.node_id == id) {
        None => Err(format!("{name} does not answer")),
        Some(s) if s.header.leader_id != leader.header.node_id || !s.ready => {
            Err(format!("{name} does not follow the leader yet"))
        }
        Some(_) => Ok(()),
    }
}

fn check_applied(seen: &[NodeStatus], id: u64, revision: u64) -> Result<(), String> {
    match seen.iter().any(|s| s.header.node_id == id && s.header.revision >= revision) {
        true => Ok(()),
        false => Err(format!("{} has not applied revision {revision} yet", node_name(id))),
    }
}

/// Returns the ids of the voters in the member list that one node reported.
pub(crate) fn voters(status: &NodeStatus) -> BTreeSet<u64> {
    status.members.iter().filter(|m| m.voter).map(|m| m.node_id).collect()
}

#[cfg(test)]
mod tests {
    //! Tests of when a cluster counts as ready.

    use super::*;
    use crate::cluster::testing::{member, node_status};

    fn seen(answering: &[u64], leader: u64) -> Vec<NodeStatus> {
        let members: Vec<_> = (1..=3).map(|id| member(id, id < 3)).collect();
        answering.iter().map(|id| node_status(*id, leader, &members)).collect()
    }

    #[test]
    fn all_voters_have_to_follow() {
        assert_eq!(all_vote(&seen(&[1, 2, 3], 2), &[1, 2]), Ok(()));
        assert_eq!(all_vote(&seen(&[1, 2, 3], 2), &[3]), Err("n3 does not vote yet".into()));
        assert_eq!(all_vote(&seen(&[2], 2), &[]), Err("n1 does not answer".into()));
        assert_eq!(all_vote(&seen(&[1, 2], 0), &[]), Err("no node leads yet".into()));
        let mut split = seen(&[1, 2], 2);
        split[0].header.leader_id = 1;
        assert_eq!(all_vote(&split, &[]), Err("n1 does not follow the leader yet".into()));
    }

    #[test]
    fn a_joining_node_does_not_wait_for_those_that_are_away() {
        let seen = seen(&[2], 2);
        assert_eq!(follows(&seen, leading(&seen).unwrap(), 2), Ok(()));
        assert_eq!(check_applied(&seen, 2, 40), Ok(()));
        assert_eq!(check_applied(&seen, 2, 41), Err("n2 has not applied revision 41 yet".into()));
    }
}
