//! The remedy for each finding.

use holdfast_proto::v1::AlarmKind;

use super::{Cluster, Member};
use crate::alarm;

pub(super) const BACKUP: &str = "run holdfast backup FILE, and have a timer do it daily";
pub(super) const SETTINGS: &str = "give all nodes the same value, or the cluster behaves differently \
     under each leader; holdfast config show --origin says where a value comes from";
pub(super) const SLOW_DISK: &str =
    "give the data directory a faster disk, or one that no other program keeps busy";
pub(super) const SMALL_DISK: &str = "free or add disk space, or lower --quota-bytes on all nodes";
pub(super) const SMALL_MEMORY: &str =
    "give all machines the same memory, or set a --quota-bytes that fits the smallest on all nodes";
pub(super) const SPARE: &str = "join nodes until there are three: see holdfast help members invite, \
     or holdfast local join for a local cluster";
pub(super) const TOO_FAR: &str =
    "check the network and the load of both machines, or replace one node by a nearer one";
pub(super) const VERSIONS: &str = "finish the upgrade, one node at a time; before each, wait until \
     holdfast status says that one more node can fail. Upgrading or removing the last old node can end \
     the way back to its release";

/// The remedy for a running node that another node cannot reach.
pub(super) fn link(to: &Member) -> String {
    // A node without space holds back the leader's entries, so calls to it time out.
    if to.has_low_disk() {
        return free_space(&to.name);
    }
    // A node whose log hangs holds back its answers.
    if to.alarm(alarm::SLOW_DISK).is_some() {
        return alarm(&to.name, AlarmKind::DiskSlow);
    }
    format!(
        "let the nodes reach each other in both directions; {} is at {}. Check firewalls, routes and \
         --advertise-peer",
        to.name, to.peer_endpoint
    )
}

/// The remedy for nodes that answer too late.
pub(super) fn slow_link(nodes: &str) -> String {
    format!(
        "check the network to {nodes}, and the load at both ends. Answers arrive, but too late: Holdfast \
         supports round trips of up to 300 ms"
    )
}

/// The remedy for a node whose calls have only just begun to time out.
pub(super) fn slow_or_down(node: &Member) -> String {
    let Member { name, peer_endpoint, .. } = node;
    format!(
        "{name} may be down, or only slow: check the network to {peer_endpoint}, and look again in 20 s"
    )
}

/// The remedy for a node that does not answer at all.
pub(super) fn silent(cluster: &Cluster, node: &Member) -> String {
    let name = &node.name;
    let start = format!("start {name}, or check its log and the network to {}", node.peer_endpoint);
    let price = match cluster.upgrade().is_some_and(|it| it.awaits(node)) {
        true => ". That ends the way back to the previous release, if no other node still runs it",
        false => "",
    };
    match cluster.leader {
        Some(_) => format!("{start}. If its disk is lost: holdfast members replace {name}{price}"),
        None => start,
    }
}

pub(super) fn not_ready(node: &Member) -> String {
    format!("wait, and stop no other node meanwhile. If it lasts, read the log of {}", node.name)
}

fn free_space(node: &str) -> String {
    format!("free disk space on {node}; see holdfast help disk-full")
}

/// The remedy for an alarm.
pub(super) fn alarm(node: &str, kind: AlarmKind) -> String {
    match kind {
        AlarmKind::DiskUnreadable => format!("check the disk of {node}"),
        AlarmKind::DiskLow => free_space(node),
        AlarmKind::DiskSlow | AlarmKind::DiskSilent => {
            format!("check the disk of {node}, and {SLOW_DISK}")
        }
        AlarmKind::QuotaNear | AlarmKind::QuotaFull => {
            "delete data, or raise --quota-bytes; see holdfast help quota-full".to_owned()
        }
        AlarmKind::CopyDamaged => format!(
            "check the disk of {node}, and bring back the members that are away; if they are all \
             there, see holdfast help degraded"
        ),
        AlarmKind::Diverged => {
            "keep the data directories of all nodes, and report this as a bug".to_owned()
        }
        AlarmKind::Unspecified => format!("read the log of {node}; see holdfast help degraded"),
    }
}
