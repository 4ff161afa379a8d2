//! What the Buildbot plug-in tells operators: why a master is idle, its layout, schedulers and last take-over,
//! and the polls of each change source.
//!
//! The plug-in stores this as object state. `read` fetches it, `records` parses it, this file decides what is still
//! true, and `text` and `json` show it.
//!
//! Invariants: no stored value fails a command; the lists and the overdue poll of a master without a lease are never
//! shown as current; text output is unchanged for a namespace without such records.

pub(crate) mod json;
pub(crate) mod read;
mod records;
#[cfg(test)]
mod tests;
pub(crate) mod text;

use std::collections::{BTreeMap, BTreeSet};

use holdfast_client::{ChangeSource, Master};

use records::{Layout, Poll, Status, Takeover};

/// The masters and change sources of a namespace, as `status` shows them.
#[derive(Debug)]
pub(crate) struct Report {
    /// All masters, with or without the plug-in.
    pub(crate) masters: Vec<MasterReport>,
    sources: Vec<SourceReport>,
    /// False if some polls could not be read in time.
    has_all_polls: bool,
}

/// A master, and what its plug-in has stored.
#[derive(Debug)]
pub(crate) struct MasterReport {
    /// As the cluster knows it.
    pub(crate) master: Master,
    /// Why it owns nothing.
    pub(crate) idle: Option<String>,
    status: Option<Status>,
}

/// A change source of either layout.
#[derive(Debug)]
pub(crate) struct SourceReport {
    /// Its name in Buildbot.
    pub(crate) name: String,
    /// The master that runs it now.
    pub(crate) master: Option<String>,
    /// Whether it is claimed in the masters' shared database instead of the cluster.
    pub(crate) is_shared: bool,
    /// Its `overdue_since_unix_ms` is set only while the poll may still run.
    poll: Option<Poll>,
}

/// Polls by the names of their change sources.
type Polls = BTreeMap<String, Poll>;

impl MasterReport {
    /// A master that has stored nothing.
    pub(crate) const fn new(master: Master) -> Self {
        Self { master, idle: None, status: None }
    }

    /// Whether it has stored its layout, which older plug-ins do not.
    pub(crate) const fn has_status(&self) -> bool {
        self.status.is_some()
    }

    fn layout(&self) -> Option<Layout> {
        self.status.as_ref().map(|status| status.layout)
    }

    fn takeover(&self) -> Option<&Takeover> {
        self.status.as_ref()?.takeover.as_ref()
    }

    /// The schedulers that are active there now, if that is known.
    fn schedulers(&self) -> Option<&[String]> {
        self.master.lease.and(self.status.as_ref())?.schedulers.as_deref()
    }

    /// The change sources of the shared layout that are active there now, if that is known.
    fn change_sources(&self) -> Option<&[String]> {
        self.master.lease.and(self.last_change_sources())
    }

    /// The change sources that it listed last, even if its lease has ended since.
    fn last_change_sources(&self) -> Option<&[String]> {
        self.status.as_ref()?.change_sources.as_deref()
    }
}

impl SourceReport {
    /// Whether the plug-in has stored the state of its polls.
    pub(crate) const fn has_poll(&self) -> bool {
        self.poll.is_some()
    }

    fn finished_unix_ms(&self) -> Option<u64> {
        self.poll.as_ref()?.finished_unix_ms
    }

    fn overdue_since_unix_ms(&self) -> Option<u64> {
        self.poll.as_ref()?.overdue_since_unix_ms
    }
}

/// The change sources that the cluster has a record of, or that a master has listed.
fn source_names(masters: &[MasterReport], recorded: &[ChangeSource]) -> BTreeSet<String> {
    let listed = masters.iter().filter_map(MasterReport::last_change_sources).flatten();
    recorded.iter().map(|source| &source.name).chain(listed).cloned().collect()
}

/// One report for each change source, in order of their names.
fn sources(
    masters: &[MasterReport],
    recorded: &[ChangeSource],
    mut polls: Polls,
) -> Vec<SourceReport> {
    let mut names = source_names(masters, recorded);
    names.extend(polls.keys().cloned());
    let recorded: BTreeMap<&str, &ChangeSource> =
        recorded.iter().map(|source| (source.name.as_str(), source)).collect();
    let by_name: BTreeMap<&str, &MasterReport> =
        masters.iter().map(|report| (report.master.name.as_str(), report)).collect();
    let mut listed_by: BTreeMap<&str, &str> = BTreeMap::new();
    for report in masters {
        for source in report.change_sources().unwrap_or_default() {
            listed_by.insert(source, &report.master.name);
        }
    }
    let describe = |name: String| {
        let mut poll = polls.remove(&name);
        let writer = poll.as_ref().and_then(|poll| by_name.get(poll.master.as_deref()?).copied());
        let record = recorded.get(name.as_str());
        let claimant = record.and_then(|source| source.claimant.as_ref());
        // Two masters list a source for a moment while it moves; the one that polled last counts.
        let lister = writer
            .filter(|writer| may_run(writer, &name))
            .map(|writer| writer.master.name.as_str())
            .or_else(|| listed_by.get(name.as_str()).copied());
        let master = claimant.map(|claimant| claimant.master_name.as_str()).or(lister);
        if let Some(poll) = &mut poll {
            let is_running = writer.is_some_and(|writer| still_polls(&writer.master, poll, master));
            poll.overdue_since_unix_ms = poll.overdue_since_unix_ms.filter(|_| is_running);
        }
        let is_shared = claimant.is_none() && (lister.is_some() || record.is_none());
        SourceReport { master: master.map(str::to_owned), name, is_shared, poll }
    };
    names.into_iter().map(describe).collect()
}

/// Whether a master lists a change source as active, or its list was cut and cannot tell.
fn may_run(master: &MasterReport, source: &str) -> bool {
    let names = master.change_sources().unwrap_or_default();
    names.len() >= records::NAMES_MAX || names.iter().any(|name| name == source)
}

/// Whether the poll that `writer` has reported can still be what holds its change source up.
fn still_polls(writer: &Master, poll: &Poll, owner: Option<&str>) -> bool {
    let Some(lease) = writer.lease else { return false };
    match owner {
        Some(owner) => owner == writer.name,
        // A master may give up a source whose poll hangs, and find no heir. But a record from before its lease (whose
        // id is a revision) was left by an earlier process, for a source that may no longer be configured.
        None => poll.revision > lease,
    }
}
