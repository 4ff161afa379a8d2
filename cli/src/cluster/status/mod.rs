//! The verdict on a cluster: healthy, degraded, no quorum or unreachable.
//!
//! Each node can report the verdict, so one answer is enough. If several nodes answer, this module picks one verdict.
//! It adds what only the caller knows: which nodes the caller reaches, and whether they belong to different clusters.
//!
//! The nodes answer without waiting for a quorum, so checking a local cluster takes under a second. If the cluster has
//! just lost its leader, we poll for most of a second, which gives an election (half a second) time to finish.
//!
//! Invariants:
//! - The verdict depends only on the answers ([`assess`] is pure).
//! - The exit code is 0 for healthy, 6 for degraded, 4 for no quorum and 3 for unreachable.
//! - If nodes of two clusters answer, the exit code is 8, regardless of the verdict.

mod failure;
pub(crate) mod json;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
pub(crate) mod text;

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_client::health::{self, AlarmKind, BrokenLink, ClusterHealth, Link, NodeReport};
use holdfast_report::diagnosis::{self, Alarm, Cluster};

use super::probe::{self, Answers, Member, NodeStatus, Probe, Seen, Unseen};
use crate::output::Exit;
use crate::words::node_name;

pub(crate) use holdfast_report::diagnosis::State;

pub(crate) use failure::unreachable_help;

/// Total time limit for polling the nodes on a low-latency network.
const LOOK_WITHIN: Duration = Duration::from_millis(850);

/// The overall health of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Every member follows the leader and has caught up, and no alarm is raised.
    Healthy,
    /// Writes work, but something is wrong.
    Degraded,
    /// Nodes answer, but the cluster cannot write.
    NoQuorum,
    /// No node answers.
    Unreachable,
}

/// A member of the cluster, or an endpoint that does not answer.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct NodeView {
    /// The node's id, or `None` if we do not know which node belongs to this endpoint.
    pub(crate) id: Option<u64>,
    /// The endpoint at which the node was asked.
    pub(crate) endpoint: String,
    /// Where other nodes reach this node. Empty if unknown.
    pub(crate) peer_endpoint: String,
    pub(crate) voter: bool,
    /// The status that the node reported to the caller.
    pub(crate) status: Option<NodeStatus>,
    /// Why the node did not answer the caller.
    pub(crate) reason: Option<Unseen>,
    /// The node's state, as the cluster sees it.
    pub(crate) state: State,
    /// What is wrong with this node, if the cluster reports a cause.
    pub(crate) problem: Option<String>,
    /// The time since the cluster last heard from this node, if known.
    pub(crate) silent: Option<Duration>,
    /// The member's latest health report about itself. The caller may have received the report through another node.
    pub(crate) report: Option<NodeReport>,
}

/// The verdict and the facts behind it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Assessment {
    pub(crate) verdict: Verdict,
    /// The node that gave this verdict, or `None` if no node could give one.
    pub(crate) judge: Option<u64>,
    /// The members, ordered by id. If no node answers, this lists the endpoints that were asked instead.
    pub(crate) nodes: Vec<NodeView>,
    /// The leader's status. Without a leader, the status of the node with the highest term and applied index.
    pub(crate) reference: Option<NodeStatus>,
    /// The leader's node id, or `None` if the cluster cannot accept writes.
    pub(crate) leader: Option<u64>,
    /// The latest term; 0 if no node answers.
    pub(crate) term: u64,
    /// Number of voters that may now fail without stopping writes.
    pub(crate) can_lose: usize,
    /// Active alarms, each with the id of its node.
    pub(crate) alarms: Vec<(u64, Alarm)>,
    /// The connections that fail between two nodes although the leader can reach both nodes.
    pub(crate) broken_links: Vec<BrokenLink>,
    /// Nodes of other clusters that answered, as (endpoint, cluster).
    pub(crate) strangers: Vec<(String, String)>,
    /// The endpoints at which this cluster's nodes answered. With a proxy, they differ from those in the member list.
    pub(crate) answering: Vec<String>,
}

/// Asks all nodes and returns the verdict.
pub(crate) async fn look(probe: &Probe) -> Assessment {
    let is_settled = |answers: &Answers, has_all| has_all && assess(answers).is_settled();
    assess(&probe.verdicts(LOOK_WITHIN, is_settled).await)
}

/// Computes the verdict from the endpoints' answers.
pub(crate) fn assess(answers: &Answers) -> Assessment {
    let mut assessment = collect(&answers.seen);
    let verdicts: Vec<(u64, &ClusterHealth)> = (assessment.answering.iter())
        .filter_map(|at| Some((answers.seen.get(at)?.as_ref().ok()?, answers.health.get(at)?)))
        .map(|(status, health)| (status.header.node_id, health))
        .collect();
    for node in &mut assessment.nodes {
        let members = verdicts.iter().flat_map(|(_, health)| &health.members);
        let reports = members.filter(|m| Some(m.node_id) == node.id).flat_map(|m| &m.report);
        node.report = reports.min_by_key(|report| report.age_ms).cloned();
    }
    if let Some((judge, health)) = best(&verdicts)
        && assessment.voters().count() > 0
    {
        assessment.adopt(judge, health);
    }
    // A judge of level 7 passes no levels on.
    let reports =
        || verdicts.iter().flat_map(|(_, health)| &health.members).flat_map(|it| &it.report);
    for report in assessment.nodes.iter_mut().flat_map(|node| &mut node.report) {
        let told = reports().filter(|it| it.node_id == report.node_id);
        let levels = told.map(|it| (it.cluster_level, it.supported_level)).max();
        (report.cluster_level, report.supported_level) = levels.unwrap_or_default();
    }
    assessment.add_alarms();
    assessment
}

/// Picks the verdict to trust, and returns it together with the node that gave it. Prefers a verdict with a quorum, and
/// then the highest term.
fn best<'a>(verdicts: &[(u64, &'a ClusterHealth)]) -> Option<(u64, &'a ClusterHealth)> {
    let given = || verdicts.iter().copied().filter(|(_, health)| judges(health));
    // A leader notices the loss of its majority before its followers do, so prefer the leader's verdict to theirs.
    let is_hearsay = |(judge, health): &(u64, &ClusterHealth)| {
        let leader = given().find(|(id, _)| *id == health.leader_id && id != judge);
        leader.is_some_and(|(_, own)| own.term >= health.term)
    };
    given().max_by_key(|verdict @ (_, health)| {
        (!is_hearsay(verdict), health.verdict() != health::Verdict::NoQuorum, health.term)
    })
}

fn judges(health: &ClusterHealth) -> bool {
    health.verdict() != health::Verdict::Unspecified
}

/// Groups the answers by cluster and member, without judging them yet.
fn collect(seen: &BTreeMap<String, Seen>) -> Assessment {
    let statuses = || seen.values().flatten();
    let ready: Vec<NodeStatus> = statuses().filter(|status| status.ready).cloned().collect();
    let knows_most = || statuses().max_by_key(|s| (s.header.term, s.applied_index));
    let reference = probe::leader(&ready).or_else(knows_most);
    let is_ours =
        |s: &NodeStatus| reference.is_some_and(|r| r.header.cluster_id == s.header.cluster_id);
    let (ours, strangers): (Vec<_>, Vec<_>) = seen
        .iter()
        .filter_map(|(endpoint, answer)| Some((endpoint, answer.as_ref().ok()?)))
        .partition(|(_, status)| is_ours(status));
    let view = |member: &Member| {
        let status = ours.iter().find(|(_, status)| status.header.node_id == member.node_id);
        let reason = seen.get(&member.client_endpoint).and_then(|seen| seen.as_ref().err());
        NodeView::of_member(member, status.map(|(_, status)| *status), reason)
    };
    let mut nodes: Vec<NodeView> = reference.iter().flat_map(|r| &r.members).map(view).collect();
    if nodes.is_empty() {
        // A node that has never heard from a peer does not even list itself as a member.
        nodes = seen.iter().map(|(endpoint, answer)| NodeView::at(endpoint, answer)).collect();
    }
    nodes.sort_by_key(|node| node.id);
    let foreign = |s: &NodeStatus| Alarm {
        kind: AlarmKind::Unspecified,
        line: format!("answers for another cluster, {}", s.header.cluster_id),
    };
    Assessment {
        verdict: if reference.is_some() { Verdict::NoQuorum } else { Verdict::Unreachable },
        judge: None,
        nodes,
        leader: None,
        term: reference.map_or(0, |status| status.header.term),
        reference: reference.cloned(),
        can_lose: 0,
        alarms: strangers.iter().map(|(_, s)| (s.header.node_id, foreign(s))).collect(),
        broken_links: Vec::new(),
        strangers: (strangers.into_iter())
            .map(|(endpoint, status)| (endpoint.clone(), status.header.cluster_id.clone()))
            .collect(),
        answering: ours.into_iter().map(|(endpoint, _)| endpoint.clone()).collect(),
    }
}

impl Verdict {
    /// The name used in JSON.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::NoQuorum => "no-quorum",
            Self::Unreachable => "unreachable",
        }
    }

    /// Returns the code with which `holdfast status` exits for this verdict.
    const fn exit(self) -> Exit {
        match self {
            Self::Healthy => Exit::Done,
            Self::Degraded => Exit::Degraded,
            Self::NoQuorum => Exit::CannotWrite,
            Self::Unreachable => Exit::Unreachable,
        }
    }
}

impl Assessment {
    /// The exit code of `status`.
    pub(crate) fn exit(&self) -> Exit {
        self.failure().map_or(self.verdict.exit(), |failure| failure.code.exit())
    }

    /// Converts this assessment to a `Cluster`, which the `diagnosis` module uses to build its messages.
    pub(crate) fn cluster(&self) -> Cluster {
        Cluster {
            verdict: match self.verdict {
                Verdict::Healthy => health::Verdict::Healthy,
                Verdict::Degraded => health::Verdict::Degraded,
                Verdict::NoQuorum | Verdict::Unreachable => health::Verdict::NoQuorum,
            },
            judge: self.judge,
            leader: self.leader,
            can_lose: self.can_lose,
            nodes: self.nodes.iter().map(NodeView::member).collect(),
            alarms: self.alarms.clone(),
            broken_links: self.broken_links.len(),
        }
    }

    /// A short description of why the cluster is degraded.
    pub(crate) fn troubles(&self) -> String {
        self.cluster().troubles()
    }

    pub(crate) fn node(&self, id: u64) -> Option<&NodeView> {
        self.nodes.iter().find(|node| node.id == Some(id))
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &NodeView> {
        self.nodes.iter().filter(|node| node.voter)
    }

    /// How many voters answered the caller.
    pub(crate) fn voters_answering(&self) -> usize {
        self.voters().filter(|node| node.status.is_some()).count()
    }

    /// Number of voters that are either the leader or a caught-up follower.
    pub(crate) fn voters_sound(&self) -> usize {
        self.voters().filter(|node| node.state == State::Sound).count()
    }

    /// Returns every node-to-node link in the reports, each paired with the id of the link's source node.
    pub(crate) fn links(&self) -> impl Iterator<Item = (u64, &Link)> {
        let reports = self.nodes.iter().flat_map(|node| &node.report);
        reports.flat_map(|report| report.links.iter().map(|link| (report.node_id, link)))
    }

    /// The members that other nodes can reach but the caller cannot.
    pub(crate) fn out_of_reach(&self) -> impl Iterator<Item = &NodeView> {
        self.nodes.iter().filter(|node| node.status.is_none() && node.state != State::Silent)
    }

    /// Number of voters needed for a majority.
    pub(crate) fn quorum(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// Adds each member's own alarms to `self.alarms`.
    fn add_alarms(&mut self) {
        let own = self.nodes.iter().filter_map(|node| Some((node.id?, node.alarms())));
        let own = own.flat_map(|(id, alarms)| alarms.into_iter().map(move |alarm| (id, alarm)));
        self.alarms.splice(..0, own);
        if self.verdict == Verdict::Healthy && !self.alarms.is_empty() {
            self.verdict = Verdict::Degraded;
        }
    }

    /// Copies the verdict and the member states that node `judge` reported into this assessment.
    fn adopt(&mut self, judge: u64, health: &ClusterHealth) {
        for node in &mut self.nodes {
            // A member that has only just joined may be missing from `health`. Keep the state that the caller saw.
            let Some(member) = health.members.iter().find(|m| Some(m.node_id) == node.id) else {
                continue;
            };
            node.voter = member.voter;
            node.state = member.state().into();
            node.problem = Some(member.problem.clone()).filter(|problem| !problem.is_empty());
            node.silent =
                (node.state == State::Silent).then(|| Duration::from_millis(member.silent_ms));
            // Prefer the report on which the verdict was based, so that the alarms shown match the verdict.
            node.report = member.report.clone().or(node.report.take());
        }
        self.can_lose = health.can_lose as usize;
        self.verdict = match health.verdict() {
            health::Verdict::Healthy => Verdict::Healthy,
            health::Verdict::Degraded => Verdict::Degraded,
            health::Verdict::NoQuorum | health::Verdict::Unspecified => Verdict::NoQuorum,
        };
        self.leader = (self.verdict != Verdict::NoQuorum).then_some(health.leader_id);
        (self.judge, self.term) = (Some(judge), health.term);
        self.broken_links.clone_from(&health.broken_links);
    }

    /// Whether the verdict is final, so that polling again is unlikely to improve it.
    fn is_settled(&self) -> bool {
        // A failing link may lead to a dead node. The leader notices that only at its next heartbeat, so keep polling.
        let fails = |node: &NodeView| {
            self.links().any(|(_, link)| link.failing && Some(link.node_id) == node.id)
        };
        match self.verdict {
            Verdict::Healthy | Verdict::Degraded if self.out_of_reach().any(fails) => false,
            Verdict::Healthy | Verdict::Unreachable => true,
            // A node that has just started or been reconnected will follow the leader shortly.
            Verdict::Degraded => {
                !self.nodes.iter().any(|node| node.runs() && node.state != State::Sound)
            }
            // Just after an election, a follower gives no verdict.
            Verdict::NoQuorum if self.judge.is_none() && self.voters().count() > 0 => false,
            // If enough voters are running, they may be about to elect a leader.
            Verdict::NoQuorum => self.voters().filter(|node| node.runs()).count() < self.quorum(),
        }
    }
}

impl NodeView {
    /// The node's name, or its endpoint if the node is unknown.
    pub(crate) fn name(&self) -> String {
        self.id.map_or_else(|| self.endpoint.clone(), node_name)
    }

    /// Returns whether the node is known to be up: either the caller or another node gets answers from it.
    pub(crate) fn runs(&self) -> bool {
        self.status.is_some() || self.state != State::Silent
    }

    /// The node's release, if the node has reported it to the caller or to another node.
    pub(crate) fn version(&self) -> Option<&str> {
        let reported = self.report.as_ref().map(|report| &*report.version);
        self.status.as_ref().map(|status| &*status.version).or(reported)
    }

    /// Converts this view to a `Member`, which the `diagnosis` module uses to build its messages.
    pub(crate) fn member(&self) -> diagnosis::Member {
        diagnosis::Member {
            id: self.id,
            name: self.name(),
            peer_endpoint: self.peer_endpoint.clone(),
            voter: self.voter,
            state: self.state,
            answers_caller: self.status.is_some(),
            problem: self.problem.clone().or_else(|| self.reason.as_ref().map(Unseen::to_string)),
            silent: self.silent,
            version: self.version().map(str::to_owned),
            report: self.report.clone(),
        }
    }

    fn alarms(&self) -> Vec<Alarm> {
        if let Some(report) = &self.report {
            return Alarm::of(report).collect();
        }
        // A status has no kinds. It stands in for a report that has not arrived in time.
        let lines = self.status.iter().flat_map(|status| &status.alarms);
        lines.map(|line| Alarm { kind: AlarmKind::Unspecified, line: line.clone() }).collect()
    }

    fn of_member(member: &Member, status: Option<&NodeStatus>, reason: Option<&Unseen>) -> Self {
        Self {
            id: Some(member.node_id),
            endpoint: member.client_endpoint.clone(),
            peer_endpoint: member.peer_endpoint.clone(),
            voter: member.voter,
            status: status.cloned(),
            reason: reason.filter(|_| status.is_none()).cloned(),
            state: if status.is_some() { State::NotReady } else { State::Silent },
            problem: None,
            silent: member.silent.filter(|_| status.is_none()),
            report: None,
        }
    }

    /// Creates the view of an endpoint that is not in any member list.
    fn at(endpoint: &str, answer: &Seen) -> Self {
        Self {
            id: answer.as_ref().ok().map(|status| status.header.node_id),
            endpoint: endpoint.to_owned(),
            peer_endpoint: String::new(),
            voter: false,
            status: answer.as_ref().ok().cloned(),
            reason: answer.as_ref().err().cloned(),
            state: if answer.is_ok() { State::NotReady } else { State::Silent },
            problem: None,
            silent: None,
            report: None,
        }
    }
}
