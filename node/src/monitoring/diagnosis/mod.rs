//! The health of a cluster in words: the verdict, its causes, and findings with their remedies.
//!
//! `holdfast status`, `holdfast doctor` and the status page each fill in a [`Cluster`], so they say the same.
//! Everything here is a pure function of it. The verdict itself comes from `health/verdict.rs`.

mod checks;
mod remedies;
mod verdict;

use std::time::Duration;

use holdfast_proto::v1::{ClusterHealth, Link, MemberHealth, MemberState, NodeReport, Verdict};

use super::words::node_name;
pub use checks::findings;
pub use verdict::Outage;

/// A verdict, and the facts that it rests on.
#[derive(Debug, Clone)]
pub struct Cluster {
    /// In one word.
    pub verdict: Verdict,
    /// The node whose verdict this is; `None` if no node could judge.
    pub judge: Option<u64>,
    /// The leader, if writes work.
    pub leader: Option<u64>,
    /// How many voters may fail now.
    pub can_lose: usize,
    /// The members in order of their ids.
    pub nodes: Vec<Member>,
    /// The alarms, each with the id of its node.
    pub alarms: Vec<(u64, String)>,
    /// How many links fail although the leader reaches both ends.
    pub broken_links: usize,
}

/// A member of the cluster.
#[derive(Debug, Clone)]
pub struct Member {
    /// `None` for an endpoint at which nobody answers.
    pub id: Option<u64>,
    /// "n2", or else its endpoint.
    pub name: String,
    /// Where other nodes reach it.
    pub peer_endpoint: String,
    /// Whether it votes.
    pub voter: bool,
    /// How the cluster sees it.
    pub state: State,
    /// Whether it has answered the program that shows the verdict.
    pub answers_caller: bool,
    /// The cause of its state.
    pub problem: Option<String>,
    /// For how long it has been silent, if that is known.
    pub silent: Option<Duration>,
    /// Its release, if it has told anybody.
    pub version: Option<String>,
    /// Its latest report.
    pub report: Option<NodeReport>,
}

/// How a member is, as the cluster sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// It leads, or follows the leader and has caught up.
    Sound,
    /// It answers, but cannot serve linearizable calls.
    NotReady,
    /// It does not answer the leader; without a leader, the node that judges; without that, the caller.
    Silent,
}

/// What is known of the last backup.
#[derive(Debug, Clone, Copy)]
pub enum Backup {
    /// No node told it in time.
    Unknown,
    /// None was taken.
    Never,
    /// It was taken so long ago.
    Age(Duration),
}

/// How much a finding matters; the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// The cluster is not healthy because of it.
    Problem,
    /// It puts the cluster or its data at risk.
    Warning,
    /// It may be intended.
    Note,
}

/// Something that an operator should know.
#[derive(Debug)]
pub struct Finding {
    /// How much it matters.
    pub level: Level,
    /// A stable name for scripts.
    pub check: &'static str,
    /// What was found.
    pub what: String,
    /// The remedy.
    pub help: String,
}

impl Cluster {
    /// The cluster as the node `judge` alone sees it.
    pub(crate) fn judged(
        judge: u64,
        health: &ClusterHealth,
        peer_endpoint: impl Fn(u64) -> String,
    ) -> Cluster {
        let member = |it: &MemberHealth| Member {
            id: Some(it.node_id),
            name: node_name(it.node_id),
            peer_endpoint: peer_endpoint(it.node_id),
            voter: it.voter,
            state: it.state().into(),
            answers_caller: it.node_id == judge,
            problem: Some(it.problem.clone()).filter(|problem| !problem.is_empty()),
            silent: (it.state() == MemberState::Silent)
                .then(|| Duration::from_millis(it.silent_ms)),
            version: it.report.as_ref().map(|report| report.version.clone()),
            report: it.report.clone(),
        };
        let reports = health.members.iter().flat_map(|member| &member.report);
        let alarms = reports.flat_map(|it| it.alarms.iter().map(|text| (it.node_id, text.clone())));
        let can_write = matches!(health.verdict(), Verdict::Healthy | Verdict::Degraded);
        Cluster {
            verdict: health.verdict(),
            judge: Some(judge),
            leader: can_write.then_some(health.leader_id),
            can_lose: health.can_lose as usize,
            nodes: health.members.iter().map(member).collect(),
            alarms: alarms.collect(),
            broken_links: health.broken_links.len(),
        }
    }

    pub(crate) fn node(&self, id: u64) -> Option<&Member> {
        self.nodes.iter().find(|node| node.id == Some(id))
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &Member> {
        self.nodes.iter().filter(|node| node.voter)
    }

    /// Every link that is reported, with the id of the node that calls.
    pub(crate) fn links(&self) -> impl Iterator<Item = (u64, &Link)> {
        let reports = self.nodes.iter().flat_map(|node| &node.report);
        reports.flat_map(|report| report.links.iter().map(|link| (report.node_id, link)))
    }

    /// How many voters are a majority.
    pub(crate) fn quorum(&self) -> usize {
        self.voters().count() / 2 + 1
    }
}

impl Member {
    /// The mean duration of its recent log syncs.
    pub fn sync_time(&self) -> Option<Duration> {
        self.report.as_ref()?.sync_us.map(Duration::from_micros)
    }
}

impl State {
    /// As JSON and the metrics spell it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sound => "sound",
            Self::NotReady => "not-ready",
            Self::Silent => "silent",
        }
    }
}

impl From<MemberState> for State {
    fn from(state: MemberState) -> State {
        match state {
            MemberState::Sound => State::Sound,
            MemberState::NotReady | MemberState::Unspecified => State::NotReady,
            MemberState::Silent => State::Silent,
        }
    }
}

impl Level {
    /// As text and JSON spell it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Problem => "problem",
            Self::Warning => "warning",
            Self::Note => "note",
        }
    }
}

/// The round trip of a link that works.
pub fn round_trip(link: &Link) -> Option<Duration> {
    link.round_trip_us.filter(|_| !link.failing).map(Duration::from_micros)
}
