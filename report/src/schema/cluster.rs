//! The cluster's status and its members as JSON.

use holdfast_proto::v1::{Security, Verdict};
use serde_json::{Value, json};

use super::{STATUS, number};
use crate::diagnosis::{self, Alarm, Cluster, State, round_trip};
use crate::words::{fine_millis, millis, node_name, role};

/// The status of a cluster.
pub struct Status<'a> {
    /// The verdict and its facts.
    pub cluster: &'a Cluster,
    /// `None` if no node answers.
    pub totals: Option<Totals<'a>>,
    /// When the leader was elected, or 0 if the leader was not asked.
    pub leader_since_unix_ms: u64,
    /// Each member, from [`Node::json`].
    pub nodes: Vec<Value>,
}

/// What any one node knows of the whole cluster.
pub struct Totals<'a> {
    /// The cluster's id.
    pub cluster_id: &'a str,
    /// The latest term.
    pub term: u64,
    /// The change sources of all namespaces.
    pub changesources: u32,
    /// How many of them have an owner.
    pub changesources_owned: u32,
    /// The masters that have a lease.
    pub masters_alive: u32,
}

/// A member in the status. The optional fields are `None` if the member has not told them.
pub struct Node<'a> {
    /// The member as the cluster sees it.
    pub member: &'a diagnosis::Member,
    /// Where clients reach it.
    pub endpoint: Option<&'a str>,
    /// Its role in Raft.
    pub role: Option<&'a str>,
    /// Whether it can serve linearizable calls.
    pub ready: Option<bool>,
    /// The last log index that it has applied.
    pub applied: Option<u64>,
}

/// A member in the list of members.
pub struct Member<'a> {
    /// The node's id.
    pub id: u64,
    /// Whether it leads.
    pub is_leader: bool,
    /// Whether it votes.
    pub voter: bool,
    /// Where clients reach it.
    pub address: &'a str,
    /// Where other nodes reach it.
    pub peer_address: &'a str,
    /// The last log index that it has applied, if it has told that.
    pub applied: Option<u64>,
    /// The last log index that the leader knows it to have, or 0.
    pub matched: u64,
    /// Its state, if a node can judge that.
    pub state: Option<State>,
}

impl Status<'_> {
    /// The status, without the fields that the `add_` functions add.
    pub fn json(self) -> Value {
        let (cluster, totals) = (self.cluster, self.totals.as_ref());
        let verdict = match cluster.verdict {
            _ if totals.is_none() => Some("unreachable"),
            Verdict::Healthy => Some("healthy"),
            Verdict::Degraded => Some("degraded"),
            Verdict::NoQuorum => Some("no-quorum"),
            Verdict::Unspecified => None,
        };
        let alarm =
            |(node, alarm): &(u64, Alarm)| json!({ "node": node_name(*node), "text": alarm.line });
        let sound = cluster.voters().filter(|voter| voter.state == State::Sound).count();
        let upgrade = cluster.upgrade();
        let awaited = upgrade.iter().flat_map(|it| &it.awaited);
        json!({
            "schema": STATUS,
            "verdict": verdict,
            "judged_by": cluster.judge.map(node_name),
            "can_lose": verdict.map(|_| cluster.can_lose),
            "cluster_id": totals.map(|it| it.cluster_id),
            "leader": cluster.leader.map(node_name),
            "leader_since_unix_ms": cluster.leader.map(|_| number(self.leader_since_unix_ms)),
            "term": totals.map(|it| number(it.term)),
            "voters": cluster.voters().count(),
            "voters_sound": verdict.map(|_| sound),
            "changesources": totals.map(|it| it.changesources),
            "changesources_owned": totals.map(|it| it.changesources_owned),
            "masters_alive": totals.map(|it| it.masters_alive),
            "feature_level": upgrade.as_ref().map(|it| it.level),
            "feature_level_possible": upgrade.as_ref().map(|it| it.possible),
            "feature_level_waits_for": Value::from_iter(awaited.map(|node| node.name.clone())),
            "alarms": Value::from_iter(cluster.alarms.iter().map(alarm)),
            "nodes": self.nodes,
            "links": links(cluster),
        })
    }
}

impl Node<'_> {
    /// The member's row in `nodes`.
    pub fn json(&self) -> Value {
        json!({
            "node": self.member.id.map(node_name),
            "endpoint": self.endpoint,
            "voter": self.member.voter,
            "role": self.role,
            "ready": self.ready,
            "applied": self.applied.map(number),
            "version": self.member.version,
            "state": self.member.state.name(),
            "problem": self.member.problem,
            "silent_ms": self.member.silent.map(millis),
        })
    }
}

impl Member<'_> {
    /// The member's row in `members`.
    pub fn json(&self) -> Value {
        json!({
            "node": node_name(self.id),
            "role": role(self.is_leader, self.voter),
            "voter": self.voter,
            "address": self.address,
            "peer_address": self.peer_address,
            // Scripts expect a number even if it is unknown.
            "applied": number(self.applied.unwrap_or(self.matched)),
            "applied_known": self.applied.is_some(),
            "state": self.state.map(State::name),
        })
    }
}

/// Adds to a status how the cluster is protected.
pub fn add_security(status: &mut Value, security: Security) {
    status["security"] = match security {
        Security::Unspecified => Value::Null,
        Security::Secured => json!("secured"),
        Security::Loopback => json!("loopback"),
        Security::Insecure => json!("insecure"),
    };
}

/// Adds the time of the last backup to a status.
pub fn add_backup(status: &mut Value, unix_ms: Option<u64>) {
    status["last_backup_unix_ms"] = unix_ms.map(number).into();
}

/// Returns JSON for each node-to-node link that the nodes reported on.
pub fn links(cluster: &Cluster) -> Value {
    let rows = cluster.links().map(|(from, link)| {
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
