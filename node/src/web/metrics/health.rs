//! Metrics for the cluster's health as this node sees it, and for this node's connections to other members.
//!
//! Every node exports metrics about every member, so that the time series about a leader continue after it dies.

use std::fmt;
use std::time::Duration;

use holdfast_proto::v1::{BrokenLink, ClusterHealth, Link, MemberHealth, MemberState, Verdict};
use holdfast_report::diagnosis::Cluster;

use super::page::Page;
use crate::request::node::Node;

const VERDICTS: [(Verdict, &str); 3] = [
    (Verdict::Healthy, "healthy"),
    (Verdict::Degraded, "degraded"),
    (Verdict::NoQuorum, "no-quorum"),
];
const STATES: [(MemberState, &str); 3] = [
    (MemberState::Sound, "sound"),
    (MemberState::NotReady, "not-ready"),
    (MemberState::Silent, "silent"),
];

pub(super) fn write(node: &Node, page: &mut Page<'_>) -> fmt::Result {
    let health = node.health();
    let verdict = health.verdict();
    page.gauge_by(
        "cluster_verdict",
        "Whether this is the verdict of this node on the cluster",
        VERDICTS.map(|(it, name)| ([("verdict", name.to_owned())], u64::from(it == verdict))),
    )?;
    // If this node cannot judge the cluster's health, omit `cluster_can_lose` and the per-member samples.
    let judged = (verdict != Verdict::Unspecified).then_some(&health);
    page.gauge_by(
        "cluster_can_lose",
        "Voters that may fail now without stopping writes",
        judged.map(|health| ([], u64::from(health.can_lose))),
    )?;
    let states = |member: &MemberHealth| {
        STATES.map(|(state, name)| {
            let labels = [("node", member.node_id.to_string()), ("state", name.to_owned())];
            (labels, u64::from(state == member.state()))
        })
    };
    let members = judged.into_iter().flat_map(|health| &health.members);
    page.gauge_by("member_state", "Whether a member is in this state", members.flat_map(states))?;
    let ends = |link: &BrokenLink| {
        [("from", link.from_node_id.to_string()), ("to", link.to_node_id.to_string())]
    };
    page.gauge_by(
        "cluster_broken_link",
        "1 for each link that fails although the leader reaches both of its ends",
        health.broken_links.iter().map(|link| (ends(link), 1)),
    )?;
    levels(node, &health, page)?;
    let own = health.members.iter().filter(|member| member.node_id == node.peers.own().node_id);
    links(own.flat_map(|own| &own.report).flat_map(|report| &report.links).collect(), page)
}

fn levels(node: &Node, health: &ClusterHealth, page: &mut Page<'_>) -> fmt::Result {
    let cluster = Cluster::judged(node.peers.own().node_id, health, |_| String::new());
    page.gauge("feature_level", "Feature level of the state", u64::from(node.applied.level()))?;
    let upgrade = cluster.upgrade();
    page.gauge_by(
        "feature_level_possible",
        "Highest feature level that a member supports",
        upgrade.as_ref().map(|it| ([], u64::from(it.possible))),
    )?;
    let awaited = upgrade.iter().flat_map(|it| &it.awaited).filter_map(|it| it.id);
    page.gauge_by(
        "feature_level_awaited",
        "1 for each member for which a higher feature level waits",
        awaited.map(|id| ([("node", id.to_string())], 1)),
    )
}

fn links(links: Vec<&Link>, page: &mut Page<'_>) -> fmt::Result {
    let to = |link: &Link| [("node", link.node_id.to_string())];
    page.gauge_by(
        "link_failing",
        "Whether the last call of this node to another one failed",
        links.iter().map(|link| (to(link), u64::from(link.failing))),
    )?;
    let round_trip = |link: &Link| Some(Duration::from_micros(link.round_trip_us?));
    let working = links.iter().filter(|link| !link.failing);
    page.seconds_by(
        "link_round_trip",
        "Median of the last round trips from this node to another one",
        working.filter_map(|link| Some((to(link), round_trip(link)?))),
    )
}
