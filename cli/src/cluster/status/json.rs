//! Formats the cluster's health and its members as JSON.

use holdfast_node::diagnosis::round_trip;
use serde_json::{Value, json};

use super::{Assessment, NodeView};
use crate::cluster::probe::role_name;
use crate::words::{fine_millis, millis, node_name};

/// Returns the fields of `holdfast status`'s JSON output that describe the cluster itself.
pub(crate) fn json(assessment: &Assessment) -> Value {
    let known = assessment.reference.as_ref();
    let since = assessment.leader.map(|_| assessment.leader_since_unix_ms().to_string());
    json!({
        "schema": "holdfast.status/v1",
        "verdict": assessment.verdict.name(),
        "judged_by": assessment.judge.map(node_name),
        "can_lose": assessment.can_lose,
        "cluster_id": known.map(|k| &k.header.cluster_id),
        "leader": assessment.leader.map(node_name),
        "leader_since_unix_ms": since,
        "term": known.map(|_| assessment.term.to_string()),
        "voters": assessment.voters().count(),
        "voters_answering": assessment.voters_answering(),
        "voters_sound": assessment.voters_sound(),
        "changesources": known.map(|k| k.change_sources),
        "changesources_owned": known.map(|k| k.change_sources_owned),
        "masters_alive": known.map(|k| k.masters_alive),
        "alarms": assessment.alarms.iter().map(|(node, text)| {
            json!({ "node": node_name(*node), "text": text })
        }).collect::<Vec<_>>(),
        "nodes": assessment.nodes.iter().map(node).collect::<Vec<_>>(),
        "links": links(assessment),
        "other_clusters": assessment.strangers.iter().map(|(endpoint, cluster)| {
            json!({ "endpoint": endpoint, "cluster_id": cluster })
        }).collect::<Vec<_>>(),
        "error": assessment.failure().map(|failure| failure.to_json()),
    })
}

/// One member as JSON. `state`, `problem` and `silent_ms` are the cluster's view. The other fields are what the member
/// told the caller.
pub(crate) fn node(node: &NodeView) -> Value {
    let status = node.status.as_ref();
    json!({
        "node": node.id.map(node_name),
        "endpoint": node.endpoint,
        "voter": node.voter,
        "answers": status.is_some(),
        "role": status.map(role_name),
        "ready": status.map(|s| s.ready),
        "applied": status.map(|s| s.applied_index.to_string()),
        "revision": status.map(|s| s.header.revision.to_string()),
        "version": node.version(),
        "reason": node.reason,
        "state": node.state.name(),
        "problem": node.problem,
        "silent_ms": node.silent.map(millis),
    })
}

/// Returns JSON for each node-to-node link that the nodes reported on.
pub(crate) fn links(assessment: &Assessment) -> Value {
    let rows = assessment.links().map(|(from, link)| {
        json!({
            "from": node_name(from),
            "to": node_name(link.node_id),
            "round_trip_ms": round_trip(link).map(fine_millis),
            "failing": link.failing,
            "since_ms": link.since_ms,
            "last_error": Some(&link.last_error).filter(|error| !error.is_empty()),
        })
    });
    rows.collect()
}
