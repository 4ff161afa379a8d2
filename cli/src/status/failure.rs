//! The errors that a verdict can be: no quorum, nobody there, or two clusters.
//!
//! Invariant: the help mentions lost disks, which leads to `recover`, only if moved nodes are waiting, or if a majority
//! of the voters answers neither the caller nor the node that judges, and the caller reaches that node at its own address.

use std::collections::{BTreeMap, BTreeSet};

use super::text::unreachable;
use super::{Assessment, NodeView, Verdict};
use crate::codes::Code;
use crate::errors::Failure;
use crate::names::node_name;
use crate::roles::listed;

/// What to do when nobody answers.
pub(crate) const UNREACHABLE_HELP: &str =
    "start a local cluster with holdfast up, or say where the cluster is: --endpoints host:port";

impl Assessment {
    /// The error that this is, if it is one.
    pub(crate) fn failure(&self) -> Option<Failure> {
        if !self.strangers.is_empty() {
            return Some(self.two_clusters());
        }
        match self.verdict {
            Verdict::Healthy | Verdict::Degraded => None,
            Verdict::NoQuorum => Some(self.moved().unwrap_or_else(|| self.no_quorum())),
            Verdict::Unreachable => Some(self.unreachable()),
        }
    }

    fn two_clusters(&self) -> Failure {
        let mut clusters: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        let ours = self.reference.as_ref().map_or("", |known| &known.header.cluster_id);
        let answering = self.nodes.iter().filter(|node| node.status.is_some());
        for (cluster, endpoint) in answering
            .map(|node| (ours, &node.endpoint))
            .chain(self.strangers.iter().map(|(endpoint, cluster)| (&**cluster, endpoint)))
        {
            clusters.entry(cluster).or_default().push(endpoint.clone());
        }
        let causes = clusters.iter().map(|(cluster, endpoints)| {
            let verb = if endpoints.len() == 1 { "belongs" } else { "belong" };
            format!("{} {verb} to cluster {cluster}", listed(endpoints, "and"))
        });
        let causes: Vec<String> = causes.collect();
        Failure::new(Code::ForeignCluster, "nodes of different clusters answer")
            .cause(causes.join("; "))
            .help(
                "name endpoints of one cluster only. If a node was meant to be in the other cluster, start \
                 it with an empty --data-dir and --join HOST:PORT of a member",
            )
    }

    /// Nodes answer that know of no member, not even themselves.
    fn heard_from_nobody(&self) -> Failure {
        let answering = self.nodes.iter().filter(|node| node.status.is_some());
        let answering: Vec<String> =
            answering.map(|node| format!("{} ({})", node.name(), node.endpoint)).collect();
        let (verb, it) = if answering.len() == 1 { ("has", "it") } else { ("have", "them") };
        Failure::new(Code::NoQuorum, "the cluster cannot commit writes")
            .cause(format!("{} {verb} not heard from any member", listed(&answering, "and")))
            .help(format!(
                "start the other nodes of the cluster, or start {it} with --join HOST:PORT of a member"
            ))
    }

    /// Nodes on moved directories wait, and say for what.
    fn moved(&self) -> Option<Failure> {
        let reports = self.nodes.iter().flat_map(|node| &node.report);
        let waits: BTreeSet<&str> =
            reports.filter_map(|report| report.not_ready.strip_prefix("moved: ")).collect();
        let help = "start all voters, the copies with --moved, and at new addresses with --join HOST:PORT \
                    of another one. To go back, stop the copies, then start the originals. If disks are \
                    lost: holdfast help no-quorum";
        let failure =
            Failure::new(Code::NoQuorum, "the cluster cannot commit writes while it is moved");
        (!waits.is_empty()).then(|| failure.cause(Vec::from_iter(waits).join("; ")).help(help))
    }

    fn no_quorum(&self) -> Failure {
        if self.voters().count() == 0 {
            return self.heard_from_nobody();
        }
        let failure = Failure::new(Code::NoQuorum, "the cluster cannot commit writes");
        let (running, missing): (Vec<_>, Vec<_>) = self.voters().partition(|node| node.runs());
        let names = |nodes: &[&NodeView]| nodes.iter().map(|node| node.name()).collect::<Vec<_>>();
        let (running_names, missing_names) = (names(&running), names(&missing));
        let verb = if running.len() == 1 { "answers" } else { "answer" };
        let (count, who) = (self.voters().count(), running_names.join(", "));
        let cause = format!("{} of {count} voters {verb} ({who})", running.len());
        if running.len() >= self.quorum() {
            let mut help = "look again in a second; holdfast doctor shows the links between the \
                            nodes. Stale reads work with --local."
                .to_owned();
            if !missing.is_empty() {
                help += &format!(
                    " If this lasts, bring back {}: an unfinished change of the members also needs a \
                     majority of the voters before it.",
                    listed(&missing_names, "and")
                );
            }
            let why =
                "none of them leads, so an election is under way or they cannot reach each other";
            return failure.cause(format!("{cause}; {why}")).help(help);
        }
        let away: Vec<String> = missing.iter().map(|node| unreachable(node)).collect();
        let whom = match self.quorum() - running.len() {
            1 => listed(&missing_names, "or"),
            all if all == missing.len() => listed(&missing_names, "and"),
            some => format!("{some} of {}", listed(&missing_names, "and")),
        };
        let help = match self.doubt() {
            Some(doubt) => format!(
                "{doubt}: run holdfast status where the other nodes can be reached. If they are \
                 down, bring back {whom}. Stale reads work with --local."
            ),
            None => format!(
                "bring back {whom}. Stale reads work with --local. If disks are lost: holdfast help \
                 no-quorum"
            ),
        };
        failure.cause(format!("{cause}; {}", away.join(", "))).help(help)
    }

    /// Why the missing voters may have a quorum that the caller cannot see.
    fn doubt(&self) -> Option<String> {
        let known = self.reference.as_ref()?;
        let (id, leader) = (known.header.node_id, known.header.leader_id);
        let name = node_name(id);
        if self.judge.is_none() && known.ready && leader != id {
            let leader = node_name(leader);
            return Some(format!("{name} follows {leader}, but an older release cannot tell more"));
        }
        let is_direct = self.nodes.iter().any(|node| self.answering.contains(&node.endpoint));
        (!is_direct).then(|| format!("{name} answers through a proxy, and may only be cut off"))
    }

    fn unreachable(&self) -> Failure {
        let tried: Vec<String> = self
            .nodes
            .iter()
            .map(|node| format!("{}: {}", node.endpoint, node.reason.clone().unwrap_or_default()))
            .collect();
        Failure::new(Code::Unreachable, "no node answered")
            .cause(tried.join("; "))
            .help(UNREACHABLE_HELP)
    }
}
