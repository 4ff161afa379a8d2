//! Formats the cluster's health as text. Covers only healthy and degraded clusters, which still accept writes.

use std::time::Duration;

use holdfast_report::diagnosis::{round_trip, slow_round_trip};

use super::{Assessment, NodeView};
use crate::output::{Table, one_line, or_dash};
use crate::words::{clock_time, counted, fine, human, listed, node_name};

/// Formats the verdict, a summary line, and one line for each problem. `sources` replaces the cluster's counts of
/// owned change sources and of all.
pub(crate) fn text(assessment: &Assessment, sources: Option<(usize, usize)>) -> String {
    let cluster = assessment.cluster();
    let mut lines = vec![cluster.headline(), summary(assessment, sources)];
    for node in &assessment.nodes {
        lines.extend(node.problem.is_some().then(|| cluster.trouble(&node.member())));
    }
    for (node, alarm) in &assessment.alarms {
        lines.push(format!("alarm {}: {}", node_name(*node), alarm.line));
    }
    lines.extend(out_of_reach(assessment));
    lines.extend(cluster.upgrade().map(|upgrade| upgrade.text()));
    let mut lines: Vec<String> = lines.iter().map(|line| one_line(line)).collect();
    match assessment.links().any(|(_, link)| link.failing) {
        true => lines.push(link_table(assessment)),
        false => lines.extend(link_line(assessment)),
    }
    lines.join("\n")
}

/// Returns the line that lists the members that other nodes can reach but the caller cannot.
pub(crate) fn out_of_reach(assessment: &Assessment) -> Option<String> {
    let describe = |node: &NodeView| match &node.reason {
        Some(reason) => format!("{} ({}: {reason})", node.name(), node.endpoint),
        None => format!("{} ({})", node.name(), node.endpoint),
    };
    let nodes: Vec<String> = assessment.out_of_reach().map(describe).collect();
    (!nodes.is_empty()).then(|| {
        format!("not reachable from here, but from the cluster: {}", listed(&nodes, "and"))
    })
}

/// Returns a table of the links, showing each link's round-trip time and last error.
pub(crate) fn link_table(assessment: &Assessment) -> String {
    let rows = assessment.links().map(|(from, link)| {
        let state = if link.failing { "failing" } else { "working" };
        [
            node_name(from),
            node_name(link.node_id),
            or_dash(round_trip(link).or(slow_round_trip(link)).map(fine)),
            format!("{state} for {}", human(Duration::from_millis(link.since_ms))),
            or_dash(Some(&link.last_error).filter(|error| !error.is_empty())),
        ]
    });
    Table::new(&["FROM", "TO", "ROUND TRIP", "LINK", "LAST ERROR"], rows).text()
}

impl Assessment {
    /// When the leader was elected, or 0 if no node knows. The leader's own report is preferred.
    pub(super) fn leader_since_unix_ms(&self) -> u64 {
        let told = |node: &NodeView| node.status.as_ref().map(|s| s.leader_since_unix_ms);
        let leader = self.leader.and_then(|id| self.node(id));
        leader
            .into_iter()
            .chain(&self.nodes)
            .filter_map(told)
            .find(|since| *since != 0)
            .unwrap_or(0)
    }
}

/// The summary line, as in "leader n2 since 18:31:04 (term 7) · 3 of 3 voters · …".
fn summary(assessment: &Assessment, sources: Option<(usize, usize)>) -> String {
    let mut parts = Vec::new();
    if let Some(leader) = assessment.leader {
        let since = match assessment.leader_since_unix_ms() {
            0 => String::new(),
            since => format!(" since {}", clock_time(since)),
        };
        parts.push(format!("leader {}{since} (term {})", node_name(leader), assessment.term));
    }
    let voters = assessment.voters().count();
    parts.push(format!("{} of {voters} voters", assessment.voters_sound()));
    let learners = assessment.nodes.len() - voters;
    if learners > 0 {
        parts.push(counted(learners, "learner"));
    }
    if let Some(known) = &assessment.reference {
        let (owned, all) =
            sources.unwrap_or((known.change_sources_owned as usize, known.change_sources as usize));
        parts.push(format!("change sources {owned} of {all} owned"));
        parts.push(format!("masters {} alive", known.masters_alive));
    }
    parts.join(" · ")
}

/// Lists the round-trip time of each pair of nodes, as in "round trips n1-n2 0.3 ms · …". Both nodes of a pair measure
/// the time, and the higher value is shown.
fn link_line(assessment: &Assessment) -> Option<String> {
    let mut pairs = std::collections::BTreeMap::new();
    for (from, link) in assessment.links() {
        let Some(took) = round_trip(link) else { continue };
        let pair = pairs.entry((from.min(link.node_id), from.max(link.node_id))).or_insert(took);
        *pair = took.max(*pair);
    }
    let describe =
        |((one, other), took)| format!("{}-{} {}", node_name(one), node_name(other), fine(took));
    let pairs: Vec<String> = pairs.into_iter().map(describe).collect();
    (!pairs.is_empty()).then(|| format!("round trips {}", pairs.join(" · ")))
}
