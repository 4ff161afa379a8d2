//! The checks of `holdfast doctor` that need only information from the cluster itself.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_proto::v1::{Link, NodeReport, Security};

use super::Level::{Note, Problem, Warning};
use super::{
    Alarm, Backup, Cluster, Finding, Level, Member, State, remedies, round_trip, slow_round_trip,
    too_slow,
};
use crate::words::{counted, fine, human, listed, node_name, size};
use holdfast_machine::disk_space;

/// If a round trip between nodes takes at most this long, even the shortest allowed lease TTL is long enough.
const NEAR_MAX: Duration = Duration::from_millis(50);
/// The longest supported round trip (300 ms), plus a tenth for processing on the nodes.
const FAR_MAX: Duration = Duration::from_millis(330);
/// A younger link has too few measurements to tell distance from load, in milliseconds.
const LINK_AGE_MS_MIN: u64 = 10_000;
/// The minimum lease duration, in round trips. To survive a leader failure, a lease must last `FAIL_OVER_TRIPS` round
/// trips plus `FAIL_OVER_FIXED`.
const LEASE_TRIPS: u32 = 10;
const FAIL_OVER_TRIPS: u32 = 30;
const FAIL_OVER_FIXED: Duration = Duration::from_millis(1500);
/// Maximum mean time of a disk sync. With a higher mean, the slowest syncs reach the default election timeout.
const SYNC_MAX: Duration = Duration::from_millis(50);
/// The setting that a node reports if its machine's memory limits its rows. It differs a little between equal machines.
const ROWS_MEMORY: &str = "rows-memory-bytes";
/// The memory that the smallest values take for each of their bytes, rounded up.
const MEMORY_PER_ROW_BYTE: u64 = 6;
/// Maximum age of the last backup. Allows for a daily backup that takes two hours.
const BACKUP_AGE_MAX: Duration = Duration::from_secs(26 * 3600);

/// Runs all checks on the cluster, and returns their findings, most severe first.
pub fn findings(cluster: &Cluster, last_backup: Backup, network: Security) -> Vec<Finding> {
    let mut found: Vec<_> = cluster.nodes.iter().filter_map(|node| member(cluster, node)).collect();
    found.extend(cluster.alarms.iter().map(|(node, raised)| alarm(*node, raised)));
    found.extend(links(cluster));
    found.extend(spare(cluster));
    found.extend(distance(cluster));
    found.extend(far_leader(cluster));
    found.extend(cluster.nodes.iter().filter_map(sync));
    found.extend(versions(cluster));
    found.extend(settings(cluster));
    found.extend(reports(cluster).filter_map(|report| disk(cluster, report)));
    found.extend(reports(cluster).filter_map(|report| memory(cluster, report)));
    found.extend(backup(last_backup));
    found.extend(security(network));
    found.sort_by_key(|finding| finding.level);
    found
}

fn finding(
    level: Level,
    check: &'static str,
    what: impl Into<String>,
    help: impl Into<String>,
) -> Finding {
    Finding { level, check, what: what.into(), help: help.into() }
}

fn member(cluster: &Cluster, node: &Member) -> Option<Finding> {
    let help = match node.state {
        State::Sound => return None,
        // Without a quorum no node is ready, so do not report each node separately.
        State::NotReady if cluster.leader.is_none() => return None,
        State::NotReady => remedies::not_ready(node),
        State::Silent if cluster.slow_link_to(node).is_some() => remedies::slow_link(&node.name),
        State::Silent if node.answers_caller => remedies::link(node),
        State::Silent if cluster.may_be_slow(node) => remedies::slow_or_down(node),
        State::Silent => remedies::silent(cluster, node),
    };
    Some(finding(Problem, "member", cluster.trouble(node), help))
}

fn alarm(node: u64, Alarm { kind, line }: &Alarm) -> Finding {
    let name = node_name(node);
    finding(Problem, "alarm", format!("alarm {name}: {line}"), remedies::alarm(&name, *kind))
}

/// Reports failing connections between nodes, except those to or from a node that does not answer at all.
fn links(cluster: &Cluster) -> impl Iterator<Item = Finding> {
    let answers = |id| cluster.node(id).filter(|node| node.state != State::Silent);
    cluster.links().filter(|(_, link)| link.failing).filter_map(move |(from, link)| {
        let (caller, to) = (answers(from)?, answers(link.node_id)?);
        if let Some(took) = slow_round_trip(link) {
            let help = remedies::slow_link(&to.name);
            return Some(finding(Warning, "link", too_slow(from, to, took), help));
        }
        let since = human(Duration::from_millis(link.since_ms));
        let what =
            format!("{} cannot reach {} for {since}: {}", caller.name, to.name, link.last_error);
        Some(finding(Warning, "link", what, remedies::link(to)))
    })
}

fn spare(cluster: &Cluster) -> Option<Finding> {
    let voters = cluster.voters().count();
    let what = format!("with {}, one failure stops writes", counted(voters, "voter"));
    (1..3).contains(&voters).then(|| finding(Warning, "spare", what, remedies::SPARE))
}

fn distance(cluster: &Cluster) -> Option<Finding> {
    let measured = |(from, link)| Some((round_trip(link)?, from, link.node_id));
    let (longest, from, to) = cluster.links().filter_map(measured).max()?;
    let mut what = format!("{} is {} away from {}", node_name(to), fine(longest), node_name(from));
    if let Some(shortest) = shortest(cluster, from, to).filter(|it| *it * 2 < longest) {
        what += &format!(", but was {} just before, so a machine may be busy", fine(shortest));
    }
    if longest > FAR_MAX {
        let what = format!("{what}; Holdfast supports round trips of up to 300 ms");
        return Some(finding(Warning, "distance", what, remedies::TOO_FAR));
    }
    let help = format!(
        "give leases and locks at least {}, or {} to outlast the death of a leader",
        human(longest * LEASE_TRIPS),
        human(FAIL_OVER_FIXED + longest * FAIL_OVER_TRIPS)
    );
    (longest > NEAR_MAX).then(|| finding(Note, "distance", what, help))
}

/// The shortest recent round trip between two nodes, in either direction.
fn shortest(cluster: &Cluster, one: u64, other: u64) -> Option<Duration> {
    let ends = [(one, other), (other, one)];
    let links = cluster.links().filter(|(from, link)| ends.contains(&(*from, link.node_id)));
    let least = |link: &Link| {
        round_trip(link).map(|usual| link.round_trip_min_us.map_or(usual, Duration::from_micros))
    };
    links.filter_map(|(_, link)| least(link)).min()
}

/// Reports a badly placed leader: another voter could reach a majority in a much shorter round-trip time.
fn far_leader(cluster: &Cluster) -> Option<Finding> {
    let can_vote = |id| cluster.node(id).is_some_and(|n| n.voter && n.state == State::Sound);
    let to_majority = |id: u64, measure: &dyn Fn(&Link) -> Option<Duration>| {
        let links = cluster.links().filter(|(from, link)| *from == id && can_vote(link.node_id));
        let mut trips: Vec<Duration> = links.filter_map(|(_, link)| measure(link)).collect();
        trips.push(Duration::ZERO);
        trips.sort_unstable();
        trips.get(cluster.quorum() - 1).copied()
    };
    let leader = cluster.leader?;
    // The leader is the busiest node, and its load would move with the lead. So count only its distance.
    let distance = |link: &Link| match link.since_ms < LINK_AGE_MS_MIN {
        true => Some(Duration::ZERO),
        false => round_trip(link).and(shortest(cluster, leader, link.node_id)),
    };
    let now = to_majority(leader, &distance)?;
    let voters = cluster.voters().filter_map(|node| node.id).filter(|id| can_vote(*id));
    let (best, heir) = voters.filter_map(|id| Some((to_majority(id, &round_trip)?, id))).min()?;
    let (leader, heir) = (node_name(leader), node_name(heir));
    let what = format!(
        "each write waits {} for a majority while {leader} leads; under {heir} it would wait {}",
        fine(now),
        fine(best)
    );
    (now > best + NEAR_MAX)
        .then(|| finding(Warning, "leader", what, format!("holdfast members lead {heir}")))
}

fn sync(node: &Member) -> Option<Finding> {
    let took = node.sync_time().filter(|took| *took > SYNC_MAX)?;
    let what = format!("a sync of the log takes {} on {}", fine(took), node.name);
    Some(finding(Warning, "sync", what, remedies::SLOW_DISK))
}

fn versions(cluster: &Cluster) -> Option<Finding> {
    let versions =
        cluster.nodes.iter().filter_map(|node| Some((node.version.as_deref()?, node.name.clone())));
    let differ = differing(versions).map(|it| format!("the nodes run different releases: {it}"));
    let waits = cluster.upgrade().filter(|it| !it.awaited.is_empty());
    let waits = waits.map(|it| format!("the cluster is at {}", it.text()));
    let what =
        differ.into_iter().chain(waits).reduce(|differ, waits| format!("{differ}; {waits}"))?;
    Some(finding(Warning, "version", what, remedies::VERSIONS))
}

fn settings(cluster: &Cluster) -> Vec<Finding> {
    let mut values: BTreeMap<&str, Vec<(&str, String)>> = BTreeMap::new();
    for report in reports(cluster) {
        for (name, value) in &report.settings {
            values.entry(name).or_default().push((value, node_name(report.node_id)));
        }
    }
    values.remove(ROWS_MEMORY);
    let unsynced = values.remove("unsafe-no-sync").unwrap_or_default().into_iter();
    let unsynced = unsynced.filter(|(value, _)| *value == "true").map(|(_, node)| {
        let what = format!("{node} runs with --unsafe-no-sync: a power cut loses its writes");
        finding(Warning, "settings", what, "restart it without that flag")
    });
    let differs = |(name, values): (&str, Vec<_>)| {
        let what = format!("--{name} differs: {}", differing(values.into_iter())?);
        Some(finding(Warning, "settings", what, remedies::SETTINGS))
    };
    unsynced.chain(values.into_iter().filter_map(differs)).collect()
}

/// Lists the nodes' values, as in "50 on n1 and n2; 200 on n3". `None` if all nodes have the same value.
fn differing<'a>(values: impl Iterator<Item = (&'a str, String)>) -> Option<String> {
    // The numbers in a value decide the order, because 0.10.0 sorts before 0.9.0 as text.
    let mut nodes: BTreeMap<(Vec<u64>, &str), Vec<String>> = BTreeMap::new();
    for (value, node) in values {
        let numbers: Vec<u64> = value.split('.').map_while(|part| part.parse().ok()).collect();
        nodes.entry((numbers, value)).or_default().push(node);
    }
    let parts =
        nodes.iter().map(|((_, value), nodes)| format!("{value} on {}", listed(nodes, "and")));
    (nodes.len() > 1).then(|| parts.collect::<Vec<_>>().join("; "))
}

/// Reports a disk that is smaller than a full quota needs. It is a warning once the state has 80 % of what the disk holds.
fn disk(cluster: &Cluster, report: &NodeReport) -> Option<Finding> {
    let leader = reports(cluster).find(|report| Some(report.node_id) == cluster.leader);
    let quota = leader.unwrap_or(report).quota_bytes;
    let used = report.disk_used_bytes.max(report.state_bytes);
    let needed_for = |bytes| {
        disk_space::for_quota(bytes, report.body_bytes, report.disk_floor_bytes)
            .saturating_sub(used)
    };
    let needed = needed_for(quota);
    let free = report.disk_free_bytes.filter(|free| *free < needed)?;
    let what = format!(
        "{} has {} of disk space free, and needs {} for a full quota of {}",
        node_name(report.node_id),
        size(free),
        size(needed),
        size(quota)
    );
    let is_near = free < needed_for(report.state_bytes.saturating_add(report.state_bytes / 4));
    Some(finding(if is_near { Warning } else { Note }, "disk", what, remedies::SMALL_DISK))
}

/// Reports a machine with much less memory than another, whose limit applies when it leads. It is a warning once the
/// rows may have outgrown the smaller machine.
fn memory(cluster: &Cluster, report: &NodeReport) -> Option<Finding> {
    let limit = |it: &NodeReport| it.settings.get(ROWS_MEMORY)?.parse::<u64>().ok();
    let own = limit(report)?;
    let (most, other) = reports(cluster).filter_map(|it| Some((limit(it)?, it.node_id))).max()?;
    let may_exceed = |row_bytes: u64| row_bytes.saturating_mul(MEMORY_PER_ROW_BYTE) > own;
    if own >= most - most / 4 || !may_exceed(report.quota_bytes) {
        return None;
    }
    let what = format!(
        "{} has memory for {} of rows, but {} admits {} when it leads",
        node_name(report.node_id),
        size(own),
        node_name(other),
        size(most)
    );
    let is_near = may_exceed(report.state_bytes.saturating_sub(report.body_bytes));
    Some(finding(if is_near { Warning } else { Note }, "memory", what, remedies::SMALL_MEMORY))
}

fn backup(backup: Backup) -> Option<Finding> {
    let what = match backup {
        Backup::Age(age) if age <= BACKUP_AGE_MAX => return None,
        Backup::Age(age) => format!("the last backup is {} old", human(age)),
        Backup::Never => "the cluster knows of no backup".to_owned(),
        Backup::Unknown => {
            let help = "run holdfast doctor again";
            return Some(finding(Note, "backup", "the age of the last backup is unknown", help));
        }
    };
    Some(finding(Warning, "backup", what, remedies::BACKUP))
}

fn security(security: Security) -> Option<Finding> {
    let what = "the network is insecure: no TLS and no credentials";
    (security == Security::Insecure)
        .then(|| finding(Warning, "security", what, "see holdfast help trust secure"))
}

fn reports(cluster: &Cluster) -> impl Iterator<Item = &NodeReport> {
    cluster.nodes.iter().flat_map(|node| &node.report)
}
