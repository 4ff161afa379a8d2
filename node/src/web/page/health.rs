//! The cluster's part of the page: the verdict, the findings, the nodes and their links.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_proto::v1::{ClusterHealth, Link, Security, Verdict};
use holdfast_report::diagnosis::{
    self, Backup, Cluster, Finding, Level, Member, State, round_trip, slow_round_trip,
};
use holdfast_report::words::{ago, can_fail, fine, human, node_name, role, size};

use super::text::Clock;
use crate::raft::types;

/// The data from which the health section of the status page is rendered.
#[derive(Clone)]
pub(super) struct Facts {
    pub(super) own: u64,
    pub(super) cluster_id: String,
    pub(super) health: ClusterHealth,
    pub(super) members: BTreeMap<u64, types::Member>,
    /// The time since the node heard from a leader or led a quorum; `None` if it has done neither since startup.
    pub(super) last_contact: Option<Duration>,
    /// Time of the last backup, in milliseconds since 1970; 0 if no backup was taken.
    pub(super) backup_unix_ms: u64,
    pub(super) security: Security,
    pub(super) now_ms: u64,
}

pub(super) struct Health {
    pub(super) at: Clock,
    pub(super) own: String,
    pub(super) cluster_id: String,
    pub(super) headline: Headline,
    pub(super) leader: Option<String>,
    pub(super) term: u64,
    /// The feature level, and for which nodes a higher one waits.
    pub(super) level: Option<String>,
    /// How many voters are working, out of all voters, for example "2 of 3".
    pub(super) voters: String,
    /// A warning that says why and how far this node's lists of masters, change sources and locks may be out of date.
    pub(super) behind: Option<String>,
    pub(super) findings: Vec<Finding>,
    /// The age of the last backup, and the time at which it was taken.
    pub(super) backup: Option<(String, Clock)>,
    pub(super) nodes: Vec<NodeRow>,
}

pub(super) struct Headline {
    /// The CSS class that sets the colour and shape.
    pub(super) tone: &'static str,
    pub(super) word: &'static str,
    /// The verdict in the past tense. When the page is out of date, it shows "The cluster" followed by this text.
    pub(super) was: &'static str,
    /// A sentence that says how many nodes may fail without stopping writes.
    pub(super) spare: String,
    pub(super) cause: Option<String>,
    pub(super) help: Option<String>,
}

pub(super) struct NodeRow {
    pub(super) name: String,
    pub(super) role: &'static str,
    pub(super) state: &'static str,
    pub(super) tone: &'static str,
    /// Where clients reach it. The port has its colon, and stays on one line.
    pub(super) host: String,
    pub(super) port: String,
    pub(super) version: String,
    pub(super) sync: String,
    pub(super) data: String,
    pub(super) disk_free: String,
    /// The state of this node's connection to each member, in the order of the rows in the node table.
    pub(super) links: Vec<LinkCell>,
}

pub(super) enum LinkCell {
    Own,
    Unknown,
    /// The link works, with this round-trip time.
    Works(String),
    /// The link has been failing for this long.
    Fails(String),
    /// The link fails, because a round trip takes this long.
    Slow(String),
}

impl Health {
    pub(super) fn new(facts: &Facts) -> Health {
        let address = |id| facts.members.get(&id).map(|it| it.peer_endpoint.clone());
        let cluster =
            Cluster::judged(facts.own, &facts.health, |id| address(id).unwrap_or_default());
        let now = Duration::from_millis(facts.now_ms);
        let backup_ms = Some(facts.backup_unix_ms).filter(|unix_ms| *unix_ms != 0);
        let age = |unix_ms| Backup::Age(now.saturating_sub(Duration::from_millis(unix_ms)));
        let backup = backup_ms.map_or(Backup::Never, age);
        // Without a leader no voter can be `Sound` (leading or caught up), so count the voters that answer instead.
        let counts = |node: &&Member| match cluster.leader {
            Some(_) => node.state == State::Sound,
            None => node.state != State::Silent,
        };
        let voters = (cluster.voters().filter(counts).count(), cluster.voters().count());
        Health {
            at: Clock(facts.now_ms),
            own: node_name(facts.own),
            cluster_id: facts.cluster_id.clone(),
            headline: Headline::new(&cluster, facts.own, voters.0),
            leader: cluster.leader.map(node_name),
            term: facts.health.term,
            level: cluster.upgrade().map(|upgrade| upgrade.text()),
            voters: format!("{} of {}", voters.0, voters.1),
            behind: behind(&cluster, facts),
            findings: diagnosis::findings(&cluster, backup, facts.security),
            backup: backup_ms.map(|unix_ms| (ago(unix_ms, now), Clock(unix_ms))),
            nodes: cluster.nodes.iter().map(|node| NodeRow::new(&cluster, node, facts)).collect(),
        }
    }
}

impl Headline {
    /// `healthy` is the number of voters that the card counts.
    fn new(cluster: &Cluster, own: u64, healthy: usize) -> Headline {
        let (tone, word, was) = match cluster.verdict {
            Verdict::Healthy => ("good", "Healthy", "was healthy"),
            Verdict::Degraded => ("warn", "Degraded", "was degraded"),
            Verdict::NoQuorum => ("bad", "No quorum", "had no quorum"),
            Verdict::Unspecified => ("off", "No verdict", "could not be judged"),
        };
        let (spare, own) = (can_fail(cluster.can_lose, " more"), node_name(own));
        let (spare, cause, help) = match cluster.verdict {
            Verdict::Healthy => (spare, None, None),
            Verdict::Degraded => match cluster.refusal() {
                Some(refusal) => {
                    (format!("{refusal} {spare}"), Some(cluster.troubles() + "."), None)
                }
                // The leader has a quorum, but calls wait at nodes that are not ready, as just after an election.
                None if healthy < cluster.quorum() => {
                    (spare, Some(cluster.troubles() + ". Writes may stall."), None)
                }
                None => (spare, Some(cluster.troubles() + ". Writes work."), None),
            },
            Verdict::NoQuorum => {
                // Unlike the command line, a single node cannot tell whether it is cut off or the other nodes have
                // failed.
                let outage = cluster.outage(Some(format!("{own} may only be cut off")));
                let (cause, help) = outage.map(|it| (it.cause + ".", it.help)).unzip();
                ("The cluster cannot commit writes.".to_owned(), cause, help)
            }
            Verdict::Unspecified => {
                let cause =
                    "It does not know the members yet, or the leader has just been elected.";
                let help = "If this lasts, run holdfast status, which asks every node.";
                let spare = format!("{own} cannot judge the cluster.");
                (spare, Some(cause.to_owned()), Some(help.to_owned()))
            }
        };
        Headline { tone, word, was, spare, cause, help }
    }
}

impl NodeRow {
    fn new(cluster: &Cluster, node: &Member, facts: &Facts) -> NodeRow {
        let report = node.report.as_ref();
        let (state, tone) = match node.state {
            // Show "unknown": member states are derived from the leader's report, which this node does not have.
            State::NotReady if cluster.verdict == Verdict::Unspecified => ("unknown", "off"),
            State::Sound => ("healthy", "good"),
            State::NotReady => ("not ready", "warn"),
            State::Silent => ("unreachable", "bad"),
        };
        let link_to = |other: &Member| {
            let link =
                report.and_then(|it| it.links.iter().find(|it| Some(it.node_id) == other.id));
            if other.id == node.id { LinkCell::Own } else { link.map_or(LinkCell::Unknown, cell) }
        };
        let member = node.id.and_then(|id| facts.members.get(&id));
        let address = member.map_or("", |member| &member.client_endpoint);
        let (host, port) = address.split_at(address.rfind(':').unwrap_or(address.len()));
        let data = report.map(|it| format!("{} of {}", size(it.state_bytes), size(it.quota_bytes)));
        NodeRow {
            name: node.name.clone(),
            role: match cluster.leader {
                None if node.voter => "voter",
                None | Some(_) => role(node.voter && node.id == cluster.leader, node.voter),
            },
            state,
            tone,
            host: host.to_owned(),
            port: port.to_owned(),
            version: node.version.clone().unwrap_or_default(),
            sync: node.sync_time().map(fine).unwrap_or_default(),
            data: data.unwrap_or_default(),
            disk_free: report.and_then(|it| it.disk_free_bytes).map(size).unwrap_or_default(),
            links: cluster.nodes.iter().map(link_to).collect(),
        }
    }
}

fn cell(link: &Link) -> LinkCell {
    if let Some(took) = slow_round_trip(link) {
        return LinkCell::Slow(fine(took));
    }
    match link.failing {
        true => LinkCell::Fails(human(Duration::from_millis(link.since_ms))),
        false => LinkCell::Works(round_trip(link).map_or_else(|| "works".to_owned(), fine)),
    }
}

/// How stale this node's copy of the state is; `None` if it keeps up with a quorum.
fn behind(cluster: &Cluster, facts: &Facts) -> Option<String> {
    let own = cluster.node(facts.own).and_then(|own| own.report.as_ref());
    let not_ready = own.map(|report| &*report.not_ready).filter(|why| !why.is_empty());
    if not_ready.is_none() && cluster.verdict != Verdict::NoQuorum {
        return None;
    }
    // This node may still hear from a leader that has lost its quorum. So also measure how long a majority is silent.
    let mut silences: Vec<_> = cluster.voters().map(|it| it.silent.unwrap_or_default()).collect();
    silences.sort_unstable();
    let without_majority = silences.get(cluster.quorum() - 1).copied().unwrap_or_default();
    let own = node_name(facts.own);
    Some(match (facts.last_contact, not_ready.filter(|_| cluster.leader.is_some())) {
        (_, Some(why)) => format!("The lists are the copy of {own}, which may be behind: {why}."),
        (Some(age), None) => format!(
            "The lists are as {own} knew them {} ago, at its last contact with a quorum.",
            human(age.max(without_majority))
        ),
        (None, None) => format!(
            "The lists are from before {own} started. It has had no contact with a quorum since."
        ),
    })
}

/// The CSS class that sets the colour and shape of a level.
pub(super) const fn tone(level: &Level) -> &'static str {
    match level {
        Level::Problem => "bad",
        Level::Warning => "warn",
        Level::Note => "plain",
    }
}
