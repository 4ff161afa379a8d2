//! A node's metrics, as OpenMetrics text.
//!
//! Each node has its own registry; there are no globals. Events are counted where they happen
//! ([`Counters`](crate::request::counters::Counters), the log's group commits), and gauges are read from the node at
//! each scrape. `docs/reference/metrics.md` lists every name, which a test checks.
//!
//! Values are in base units. Names end in the unit (`_seconds`, `_bytes`), and the names of counters end in `_total`.

mod health;
mod load;
mod page;
mod sites;
mod sources;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use holdfast_machine::{Fault, changesources, locks, masters, objects, sessions};
use holdfast_report::alarm;
use openraft::async_runtime::WatchReceiver as _;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, text};
use prometheus_client::registry::{Registry, Unit};

use crate::request::admission::AdmissionQueue;
use crate::request::leadership::Leader;
use crate::request::node::Node;
use crate::store::sync;
use crate::tasks::members;
use page::Page;

/// The metrics of one node.
pub(crate) struct Metrics {
    registry: Registry,
}

impl Metrics {
    pub(crate) fn new(node: &Arc<Node>) -> Metrics {
        let mut registry = Registry::with_prefix("holdfast");
        let counters = &node.counters;
        registry.register(
            "writes",
            "Writes requested from this node by clients, by outcome",
            counters.writes.clone(),
        );
        registry.register_with_unit(
            "write_duration",
            "Time from the arrival of a write at this node to its answer",
            Unit::Seconds,
            counters.write_seconds.clone(),
        );
        registry.register(
            "reads",
            "Reads requested from this node by clients, by outcome",
            counters.reads.clone(),
        );
        registry.register(
            "refusals",
            "Calls refused by this node, by the reason that the caller was told",
            counters.refusals.clone(),
        );
        let commits = node.log.group_commits();
        registry.register_with_unit(
            "log_sync_duration",
            "Duration of a log sync",
            Unit::Seconds,
            commits.sync_seconds.clone(),
        );
        registry.register(
            "log_sync_entries",
            "Log entries made durable by one sync",
            commits.sync_entries.clone(),
        );
        registry.register_collector(Box::new(Now(Arc::clone(node))));
        Metrics { registry }
    }

    /// Renders all metrics as OpenMetrics text.
    ///
    /// # Errors
    /// Fails if the state is damaged. The node then stops.
    pub(crate) fn text(&self) -> Result<String, fmt::Error> {
        let mut text = String::new();
        text::encode(&mut text, &self.registry)?;
        Ok(text)
    }
}

/// The metrics that are read from the node at scrape time.
struct Now(Arc<Node>);

impl fmt::Debug for Now {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Now").field(&self.0.peers.own().node_id).finish()
    }
}

impl Collector for Now {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut page = Page(encoder);
        self.node(&mut page)?;
        health::write(&self.0, &mut page)?;
        self.raft(&mut page)?;
        self.replication(&mut page)?;
        self.writing(&mut page)?;
        self.waiting(&mut page)?;
        load::write(&self.0.load.all(), &mut page)?;
        self.quota(&mut page)?;
        self.state(&mut page)
    }
}

impl Now {
    fn node(&self, page: &mut Page<'_>) -> fmt::Result {
        let node = &self.0;
        page.gauge_by(
            "build_info",
            "Version of this node, as a label",
            [([("version", env!("CARGO_PKG_VERSION").to_owned())], 1_u64)],
        )?;
        page.bytes_by(
            "memory_resident",
            "Resident memory of this process",
            resident_bytes().map(|bytes| ([], bytes)),
        )?;
        page.counter(
            "log_lines_dropped",
            "Log lines that this process could not write",
            crate::runtime::process::log_lines_dropped(),
        )?;
        let ready = u64::from(node.readiness().is_ok());
        page.gauge("ready", "Whether this node can serve linearizable calls", ready)
    }

    fn raft(&self, page: &mut Page<'_>) -> fmt::Result {
        let node = &self.0;
        let lead = node.lead.borrow().clone();
        let (leads, leader) = match lead.leader {
            Leader::None => (0, 0),
            Leader::Me(_) => (1, node.peers.own().node_id),
            Leader::Other(id) => (0, id),
        };
        let campaigns = node.peers.tracker().candidacy.campaigns();
        let voters = node.raft.voter_ids().count();
        let learners = node.peers.roster().members().len().saturating_sub(voters);
        let metrics = node.raft.metrics();
        let metrics = metrics.borrow_watched();
        let index = |log_id: &Option<crate::raft::types::LogId>| {
            log_id.as_ref().map_or(0, |log_id| log_id.index)
        };
        page.gauge("raft_term", "Current term of this node", lead.term)?;
        page.gauge("raft_is_leader", "Whether this node is the leader and ready for calls", leads)?;
        page.gauge("raft_leader_id", "Id of the leader known to this node; 0 if unknown", leader)?;
        page.counter(
            "raft_leader_changes",
            "Leaders that this node has come to know",
            lead.changes,
        )?;
        page.counter("raft_elections", "Elections in which this node has stood", campaigns)?;
        page.gauge("raft_voters", "Voters in the cluster", voters)?;
        page.gauge("raft_learners", "Non-voting members of the cluster", learners)?;
        page.gauge(
            "raft_last_log_index",
            "Index of the last entry in the log of this node",
            metrics.last_log_index.unwrap_or(0),
        )?;
        page.gauge(
            "raft_committed_index",
            "Index of the last entry known to this node as committed",
            index(&metrics.local_committed),
        )?;
        page.gauge(
            "raft_applied_index",
            "Index of the last entry applied by this node",
            *node.applied.watch().borrow(),
        )?;
        page.gauge(
            "raft_snapshot_index",
            "Index of the last entry in the newest snapshot of this node",
            index(&metrics.snapshot),
        )?;
        page.gauge(
            "raft_purged_index",
            "Index of the last entry purged from the log of this node",
            index(&metrics.purged),
        )
    }

    /// Writes the replication metrics of each other member. Only the leader emits samples.
    fn replication(&self, page: &mut Page<'_>) -> fmt::Result {
        let node = &self.0;
        let own = node.peers.own().node_id;
        let silent = members::silent(node);
        let silent = silent.into_iter().filter(|(id, _)| *id != own);
        page.seconds_by(
            "raft_peer_silence",
            "Time since the leader last heard from another node; reported by the leader",
            silent.map(|(id, silent)| ([("node", id.to_string())], silent)),
        )?;
        let metrics = node.raft.metrics();
        let metrics = metrics.borrow_watched();
        let others = metrics.replication.iter().flatten().filter(|(id, _)| **id != own);
        page.gauge_by(
            "raft_peer_matched_index",
            "Index of the last entry known to be on another node; reported by the leader",
            others.map(|(id, matched)| {
                ([("node", id.to_string())], matched.map_or(0, |log_id| log_id.index))
            }),
        )
    }

    fn writing(&self, page: &mut Page<'_>) -> fmt::Result {
        let node = &self.0;
        let proposed = &node.proposer.counters;
        page.counter(
            "requests_proposed",
            "Requests proposed by this node as leader",
            proposed.requests.load(Ordering::Relaxed),
        )?;
        page.counter(
            "entries_proposed",
            "Log entries proposed by this node as leader, each with one or more requests",
            proposed.entries.load(Ordering::Relaxed),
        )?;
        page.counter(
            "snapshots_sent",
            "Snapshots sent by this node to other nodes",
            node.snapshots.sent.load(Ordering::Relaxed),
        )?;
        page.counter(
            "snapshots_installed",
            "Snapshots from other nodes installed by this node",
            node.snapshots.installed.load(Ordering::Relaxed),
        )?;
        page.counter("syncs", "Syncs of all databases in this process", sync::count())
    }

    fn waiting(&self, page: &mut Page<'_>) -> fmt::Result {
        let node = &self.0;
        let admission = [
            ("held", &node.held),
            ("proposed", &node.proposer.admission),
            ("forwarded", &node.forwarder.admission),
        ];
        let by_queue = |value: fn(&AdmissionQueue) -> u64| {
            admission.map(|(name, admission)| ([("queue", name.to_owned())], value(admission)))
        };
        page.gauge_by(
            "waiting_calls",
            "Writes waiting for a leader (held), to be proposed, or for the leader's answer (forwarded)",
            by_queue(|admission| admission.taken() as u64),
        )?;
        page.bytes_by(
            "waiting",
            "Size of the names and values of the waiting writes",
            by_queue(|admission| admission.taken_bytes() as u64),
        )?;
        let in_flight = node.budget.used() as u64;
        page.bytes(
            "in_flight",
            "Size of the requests and answers that count towards the budget",
            in_flight,
        )?;
        page.counters_by(
            "overloaded",
            "Writes refused because too many were already waiting",
            by_queue(AdmissionQueue::turned_away),
        )?;
        page.gauge(
            "reads_waiting",
            "Reads waiting for a quorum to confirm the leader",
            node.reads.waiting(),
        )?;
        page.gauge("watches", "Open watches on this node", node.applied.watches())
    }

    fn quota(&self, page: &mut Page<'_>) -> fmt::Result {
        let node = &self.0;
        page.bytes("quota", "Size limit of the state", node.quota.quota_bytes())?;
        // Emit no samples before the first disk check.
        let space = node.quota.space();
        page.bytes_by(
            "disk_free",
            "Free space on the disk of the data directory",
            space.map(|space| ([], space.free_bytes)),
        )?;
        page.bytes_by(
            "disk_floor",
            "Free space below which writes that add data are refused",
            space.map(|space| ([], space.floor_bytes)),
        )?;
        // Emit no samples if the file system has no inode limit.
        let inodes = space.filter(|space| space.free_inodes != u64::MAX);
        page.gauge_by(
            "disk_free_inodes",
            "Free inodes on the disk of the data directory",
            inodes.map(|space| ([], space.free_inodes)),
        )?;
        page.gauge_by(
            "disk_floor_inodes",
            "Free inodes below which writes that add data are refused",
            inodes.map(|space| ([], space.floor_inodes)),
        )?;
        page.seconds_by(
            "disk_wait",
            "Time that the oldest pending write of this node has been waiting for the disk",
            [([], node.waits_for_disk().write)],
        )?;
        page.counter(
            "state_rewrites",
            "Times that this node wrote its state anew to free disk space",
            node.store.rewrites(),
        )?;
        let (quota, disk) = node.quota.refused();
        let refused = [("quota", quota), ("disk", disk)];
        page.counters_by(
            "growth_refused",
            "Writes refused by this node as leader for lack of quota or disk space",
            refused.map(|(reason, count)| ([("reason", reason.to_owned())], count)),
        )?;
        let raised = |kinds| u64::from(node.alarms.text(kinds).is_some());
        page.gauge_by(
            "alarm",
            "Whether an alarm is raised on this node",
            alarm::NAMES.map(|(name, kinds)| ([("name", name.to_owned())], raised(kinds))),
        )
    }

    fn state(&self, page: &mut Page<'_>) -> fmt::Result {
        let state = self.0.applied.state();
        let counts = self.checked(changesources::counts(&state))?;
        let leases = self.checked(masters::alive_count(&state))?;
        let sessions = self.checked(sessions::count(&state))?;
        let uploads = self.checked(objects::upload_count(&state))?;
        page.gauge("state_revision", "Revision of the state", state.header().revision)?;
        page.gauge("state_rows", "Rows in the state", state.len())?;
        page.bytes("state", "Size of all rows and stored object bodies", state.bytes())?;
        page.seconds_by(
            "cluster_clock",
            "Cluster clock",
            [([], Duration::from_millis(state.header().clock_ms))],
        )?;
        let backup_ms = self.checked(holdfast_machine::backups::last_wall_ms(&state))?;
        page.seconds_by(
            "last_backup_timestamp",
            "Time of the last backup since 1970; 0 if there is none",
            [([], Duration::from_millis(backup_ms))],
        )?;
        let is_insecure = self.0.peers.security().in_effect() == crate::store::Network::Insecure;
        page.gauge(
            "insecure_network",
            "1 if this node speaks plain text beyond loopback",
            u64::from(is_insecure),
        )?;
        page.gauge("sessions", "Open client sessions", sessions)?;
        page.gauge("leases", "Live leases of masters", leases)?;
        page.gauge("changesources", "Change sources", counts.total)?;
        page.gauge("claims", "Change sources owned by a master", counts.owned)?;
        page.gauge("queue_places", "Places in the queues for change sources", counts.places)?;
        sources::write(&self.checked(sources::read(&state))?, page)?;
        sites::write(&self.checked(crate::monitoring::buildbot::all_sites(&state))?, page)?;
        let locks = locks::counts(&state);
        page.gauge("locks", "Locks that are held or waited for", locks.locks)?;
        page.gauge("lock_holders", "Slots of locks that are held", locks.held)?;
        page.gauge("lock_waiters", "Places in the queues for locks", locks.places)?;
        page.gauge("uploads", "Uploads of stored objects that have not been cleaned up", uploads)
    }

    /// Unwraps a query's result. A fault means that the state is damaged, and stops the node.
    fn checked<T>(&self, result: Result<T, Fault>) -> Result<T, fmt::Error> {
        result.map_err(|fault| {
            self.0.stop_for(format!("read the state: {fault}"));
            fmt::Error
        })
    }
}

/// The resident memory of this process in bytes; `None` without `/proc`. See proc_pid_status(5).
fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
}
