//! Describes the health of a cluster: the verdict, its causes, and findings with their remedies.
//!
//! `holdfast status`, `holdfast doctor` and the status page each build a [`Cluster`], so their output agrees.
//! Everything here is a pure function of that value. The verdict itself comes from `health/verdict.rs`.

mod checks;
mod remedies;
mod upgrade;
mod verdict;

use std::time::Duration;

use holdfast_proto::v1::{
    AlarmKind, ClusterHealth, Link, MemberHealth, MemberState, NodeReport, Verdict,
};
use holdfast_proto::{are_kin, succeeds};

pub use super::alarm::Alarm;
use super::words::{detail, fine, node_name};
pub use checks::findings;
pub use upgrade::Upgrade;
pub use verdict::Outage;

/// The header of the status page that has its verdict, as the name of a [`Verdict`]. `holdfast ui` reads it.
pub const VERDICT_HEADER: &str = "holdfast-verdict";

/// A failing link with a shorter round trip than this fails for another reason, such as lost packets.
const SLOW_MIN: Duration = Duration::from_millis(500);
/// The nodes need up to this long to measure a link that is too slow.
const SLOW_KNOWN_AFTER: Duration = Duration::from_secs(20);

/// The overall health of a cluster (the verdict), and the facts that it is based on.
#[derive(Debug, Clone)]
pub struct Cluster {
    /// The overall health.
    pub verdict: Verdict,
    /// The node that computed the verdict; `None` if no node could.
    pub judge: Option<u64>,
    /// The leader's id; `None` if the cluster cannot commit writes.
    pub leader: Option<u64>,
    /// Number of voters that can fail now without stopping writes.
    pub can_lose: usize,
    /// The members, sorted by id.
    pub nodes: Vec<Member>,
    /// The alarms, each with the id of its node.
    pub alarms: Vec<(u64, Alarm)>,
    /// Number of failing links between two nodes, counted only if the leader can still reach those nodes.
    pub broken_links: usize,
}

/// A member of the cluster.
#[derive(Debug, Clone)]
pub struct Member {
    /// The member's id; `None` for an endpoint that does not answer.
    pub id: Option<u64>,
    /// The member's name, such as "n2". Falls back to the member's endpoint.
    pub name: String,
    /// Where other nodes reach the member.
    pub peer_endpoint: String,
    /// Whether the member is a voter.
    pub voter: bool,
    /// The member's state as seen by the cluster.
    pub state: State,
    /// Whether the member answered the program that shows this diagnosis, such as `holdfast status`.
    pub answers_caller: bool,
    /// Why the member is in this state.
    pub problem: Option<String>,
    /// How long the member has not answered, if known.
    pub silent: Option<Duration>,
    /// The member's release version, if known.
    pub version: Option<String>,
    /// The latest health report that the member sent about itself.
    pub report: Option<NodeReport>,
}

/// The state of a member as seen by the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// The member is the leader, or a follower that has caught up.
    Sound,
    /// The member answers, but cannot serve linearizable calls.
    NotReady,
    /// The member does not answer the observer. The observer is the leader if there is one, otherwise the node that
    /// computed the verdict. If no node computed a verdict, the observer is the program that asked.
    Silent,
}

/// What is known about the last backup.
#[derive(Debug, Clone, Copy)]
pub enum Backup {
    /// No node answered the query for the last backup before the timeout.
    Unknown,
    /// No backup has been taken.
    Never,
    /// The age of the last backup.
    Age(Duration),
}

/// The severity of a finding, worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// The finding makes the cluster unhealthy.
    Problem,
    /// The reported problem puts the cluster or its data at risk.
    Warning,
    /// The finding may be intentional.
    Note,
}

/// Something that an operator should know.
#[derive(Debug)]
pub struct Finding {
    /// The severity.
    pub level: Level,
    /// The name of the check that produced the finding. The name is stable, so that scripts can match on it.
    pub check: &'static str,
    /// What was found.
    pub what: String,
    /// What the operator can do about it.
    pub help: String,
}

impl Cluster {
    /// Builds a `Cluster` from `health` alone. `judge` is the id of the node that computed `health`.
    pub fn judged(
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
        let alarms = reports.flat_map(|it| Alarm::of(it).map(|alarm| (it.node_id, alarm)));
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

    /// The member with this id.
    pub fn node(&self, id: u64) -> Option<&Member> {
        self.nodes.iter().find(|node| node.id == Some(id))
    }

    /// The members that vote.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.nodes.iter().filter(|node| node.voter)
    }

    /// Returns the node-to-node connections from all health reports, each paired with the id of the calling node.
    pub fn links(&self) -> impl Iterator<Item = (u64, &Link)> {
        let reports = self.nodes.iter().flat_map(|node| &node.report);
        reports.flat_map(|report| report.links.iter().map(|link| (report.node_id, link)))
    }

    /// A link to a member that fails for its delay, with the id of the calling node. Prefers the leader's link.
    fn slow_link_to(&self, node: &Member) -> Option<(u64, Duration)> {
        let links = self.links().filter(|(_, link)| Some(link.node_id) == node.id);
        let slow = links.filter_map(|(from, link)| Some((from, slow_round_trip(link)?)));
        slow.min_by_key(|(from, _)| Some(*from) != self.leader)
    }

    /// Whether the calls to a silent member time out, and not for long enough to tell a slow link from a dead node.
    fn may_be_slow(&self, node: &Member) -> bool {
        let mut links =
            self.links().filter(|(_, link)| Some(link.node_id) == node.id && link.failing);
        node.silent.is_some_and(|silent| silent < SLOW_KNOWN_AFTER)
            && links.next().is_some_and(|first| first.1.timed_out && links.all(|it| it.1.timed_out))
    }

    /// The number of voters that form a majority.
    pub fn quorum(&self) -> usize {
        self.voters().count() / 2 + 1
    }
}

impl Member {
    /// The mean duration of the node's recent log syncs.
    pub fn sync_time(&self) -> Option<Duration> {
        self.report.as_ref()?.sync_us.map(Duration::from_micros)
    }

    /// The text of an alarm of one of these kinds, if the node has raised one.
    fn alarm(&self, kinds: &[AlarmKind]) -> Option<String> {
        let found = Alarm::of(self.report.as_ref()?).find(|alarm| kinds.contains(&alarm.kind))?;
        Some(detail(&found.line).to_owned())
    }

    fn has_low_disk(&self) -> bool {
        self.alarm(&[AlarmKind::DiskLow]).is_some()
    }
}

impl State {
    /// The name used in JSON and metrics.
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
    /// The name used in text and JSON.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Problem => "problem",
            Self::Warning => "warning",
            Self::Note => "note",
        }
    }
}

/// Whether two different cluster ids have a fork between them, so that neither cluster replaces the other.
pub fn are_forked(one: &str, other: &str) -> bool {
    are_kin(one, other) && !succeeds(one, other) && !succeeds(other, one)
}

/// The round-trip time of a link that fails because its answers come too late.
pub fn slow_round_trip(link: &Link) -> Option<Duration> {
    link.round_trip_us.map(Duration::from_micros).filter(|took| link.failing && *took > SLOW_MIN)
}

/// Names a link that fails because its answers come too late.
fn too_slow(from: u64, to: &Member, round_trip: Duration) -> String {
    let (from, to, took) = (node_name(from), &to.name, fine(round_trip));
    format!("the link from {from} to {to} is too slow, with a round trip of {took}")
}

/// The round-trip time of a working link.
pub fn round_trip(link: &Link) -> Option<Duration> {
    link.round_trip_us.filter(|_| !link.failing).map(Duration::from_micros)
}
