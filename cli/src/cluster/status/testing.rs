//! Fake clusters for unit tests. Their nodes report a health verdict.

use holdfast_client::health::{
    ClusterHealth, Link, MemberHealth, MemberState, NodeReport, Verdict,
};

use super::{Assessment, assess};
use crate::cluster::probe::{Answers, Unseen};
use crate::cluster::testing::{member, node_status};

/// A fake cluster of three voters, which all report the same cluster health.
#[derive(Debug, Clone)]
pub(crate) struct Scene {
    pub(crate) health: ClusterHealth,
    /// The nodes that answer the caller.
    pub(crate) reached: Vec<u64>,
}

/// A link that has worked for a minute.
pub(crate) fn link(to: u64, round_trip_us: u64) -> Link {
    Link { node_id: to, round_trip_us: Some(round_trip_us), since_ms: 60_000, ..Link::default() }
}

/// Returns the client endpoint of node `id`.
pub(crate) fn endpoint(id: u64) -> String {
    member(id, true).client_endpoint
}

impl Scene {
    /// Builds a healthy cluster in which n2 leads.
    pub(crate) fn healthy() -> Self {
        let member = |node_id| MemberHealth {
            node_id,
            voter: true,
            state: MemberState::Sound.into(),
            report: Some(NodeReport {
                node_id,
                version: "0.1.0".to_owned(),
                links: (1..=3).filter(|to| *to != node_id).map(|to| link(to, 300)).collect(),
                sync_us: Some(900),
                disk_free_bytes: Some(100 << 30),
                disk_floor_bytes: 256 << 20,
                state_bytes: 1 << 20,
                quota_bytes: 2 << 30,
                settings: [("heartbeat-ms".to_owned(), "50".to_owned())].into(),
                ..NodeReport::default()
            }),
            ..MemberHealth::default()
        };
        let health = ClusterHealth {
            verdict: Verdict::Healthy.into(),
            can_lose: 1,
            leader_id: 2,
            term: 7,
            members: (1..=3).map(member).collect(),
            broken_links: Vec::new(),
        };
        Self { health, reached: vec![1, 2, 3] }
    }

    /// Marks node `id` as a node that the other nodes have been unable to reach for 45 s.
    pub(crate) fn silence(&mut self, id: u64) {
        self.set(id, MemberState::Silent, "connection refused");
        (self.member(id).silent_ms, self.member(id).report) = (45_000, None);
        let reports = self.health.members.iter_mut().flat_map(|member| &mut member.report);
        for link in reports.flat_map(|report| &mut report.links).filter(|link| link.node_id == id) {
            (link.failing, link.since_ms) = (true, 45_000);
            link.last_error = "connection refused".to_owned();
        }
    }

    /// Like [`Scene::silence`], but the caller cannot reach the node either.
    pub(crate) fn kill(&mut self, id: u64) {
        self.silence(id);
        self.reached.retain(|other| *other != id);
    }

    /// Kills every node except `id`, which leaves the cluster without a quorum.
    pub(crate) fn leave_alone(&mut self, id: u64) {
        (1..=3).filter(|other| *other != id).for_each(|other| self.kill(other));
        self.set(id, MemberState::NotReady, "no leader is known in term 7");
        (self.health.verdict, self.health.leader_id) = (Verdict::NoQuorum.into(), 0);
    }

    /// Sets one member's state and problem, which makes the cluster degraded.
    pub(crate) fn set(&mut self, id: u64, state: MemberState, problem: &str) {
        (self.member(id).state, self.member(id).problem) = (state.into(), problem.to_owned());
        (self.health.verdict, self.health.can_lose) = (Verdict::Degraded.into(), 0);
    }

    /// Returns the entry for member `id` in `self.health`, for a test to modify.
    pub(crate) fn member(&mut self, id: u64) -> &mut MemberHealth {
        self.health.members.iter_mut().find(|member| member.node_id == id).unwrap()
    }

    pub(crate) fn report(&mut self, id: u64) -> &mut NodeReport {
        self.member(id).report.as_mut().unwrap()
    }

    /// The answers that a probe would get.
    pub(crate) fn answers(&self) -> Answers {
        let members: Vec<_> = self.health.members.iter().map(|m| member(m.node_id, true)).collect();
        let mut answers = Answers::default();
        for id in members.iter().map(|member| member.node_id) {
            let seen = match self.reached.contains(&id) {
                true => Ok(node_status(id, self.health.leader_id, &members)),
                false => Err(Unseen::Failed("connection refused".to_owned())),
            };
            answers.health.extend(seen.is_ok().then(|| (endpoint(id), self.health.clone())));
            answers.seen.insert(endpoint(id), seen);
        }
        answers
    }

    /// The assessment that `status` would compute.
    pub(crate) fn assess(&self) -> Assessment {
        assess(&self.answers())
    }
}
