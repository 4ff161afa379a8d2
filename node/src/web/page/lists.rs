//! The rows shown for a namespace: one page each of its masters, machines, change sources and locks.

use std::time::Duration;

use holdfast_machine::locks::{self, CAPACITY_MAX, Party, Slots};
use holdfast_machine::{grouped, masters};
use holdfast_proto::peer::Event;
use holdfast_report::diagnosis::Level;
use holdfast_report::machines::Machine;
use holdfast_report::plugin::site::{self, Site};
use holdfast_report::plugin::text::{self, OVERDUE_HELP, Overdue, SKIPPED_HELP, WARNINGS_MAX};
use holdfast_report::plugin::{self, Layout, MasterReport, Role, Skipped, Takeover, Warning};
use holdfast_report::remedy;
use holdfast_report::words::{ago, human};

use super::events::{self, LastChange};
use super::inventory::{Inventory, Lock, NAMED_MAX, PARTIES_MAX, Source, is_down};
use super::query::{List, Paged, Query};

/// If the cached lists are older than this (one refresh interval), the page shows their age.
const UNTOLD_AGE_MAX: Duration = Duration::from_secs(2);
/// The state of a master that has stopped, owns nothing, and that no site misses.
const INACTIVE: &str = "inactive";

pub(super) struct Lists<'a> {
    pub(super) masters: Paged<MasterRow<'a>>,
    pub(super) machines: Paged<MachineRow<'a>>,
    pub(super) sources: Paged<SourceRow<'a>>,
    pub(super) locks: Paged<LockRow<'a>>,
    /// How many change sources have an owner, for example "13 of 14".
    pub(super) owned: String,
    pub(super) is_empty: bool,
    pub(super) has_sources: bool,
    pub(super) has_groups: bool,
    pub(super) has_locks: bool,
    /// Whether any row has data for this optional table column. Likewise for the next two fields.
    pub(super) has_layouts: bool,
    pub(super) has_polls: bool,
    pub(super) has_fences: bool,
    /// Each with its remedy for this namespace.
    pub(super) warnings: Vec<(&'a Warning, Level, Names<'a>, String)>,
    /// The oldest overdue polls. `overdue_count` is the number of all overdue polls.
    pub(super) overdue: Vec<Overdue<'a>>,
    pub(super) overdue_count: usize,
    pub(super) overdue_help: String,
    pub(super) skipped: Option<&'a Skipped>,
    pub(super) skipped_help: [&'static str; 2],
    /// How long ago the lists were read; `None` unless that age exceeds `UNTOLD_AGE_MAX`.
    pub(super) age: Option<String>,
}

pub(super) struct MasterRow<'a> {
    pub(super) name: &'a str,
    pub(super) state: &'static str,
    pub(super) tone: &'static str,
    /// How long the master's lease lasts, or when the master was last active.
    pub(super) lease: String,
    pub(super) idle: Option<&'a str>,
    pub(super) waits: Vec<String>,
    /// How many change sources the master owns. If it owns any, `link` is the URL that lists them.
    pub(super) owns: String,
    pub(super) link: Option<String>,
    pub(super) layout: &'static str,
    pub(super) schedulers: Option<Names<'a>>,
    pub(super) takeover: Option<(&'a Takeover, String)>,
}

pub(super) struct MachineRow<'a> {
    pub(super) machine: &'a Machine,
    pub(super) tone: &'static str,
    /// The URL that lists the machine's change sources.
    pub(super) link: String,
}

pub(super) struct SourceRow<'a> {
    pub(super) source: &'a Source,
    pub(super) waiters: Names<'a>,
    pub(super) change: Option<LastChange>,
    pub(super) last_poll: Option<String>,
    pub(super) is_overdue: bool,
    pub(super) lacks_owner: bool,
}

pub(super) struct LockRow<'a> {
    pub(super) name: &'a str,
    pub(super) holders: Parties<'a>,
    pub(super) waiters: Parties<'a>,
}

/// The first names of a list, those that a click shows, and how many are left out.
pub(super) struct Names<'a> {
    pub(super) first: &'a [String],
    pub(super) folded: &'a [String],
    pub(super) more: usize,
}

/// The same for the holders or waiters of a lock.
pub(super) struct Parties<'a> {
    pub(super) first: Vec<PartyRow<'a>>,
    pub(super) folded: Vec<PartyRow<'a>>,
    pub(super) more: usize,
}

pub(super) struct PartyRow<'a> {
    pub(super) lease: u64,
    pub(super) label: &'a str,
    pub(super) host: &'a str,
    /// The name of the lock slot for this holder or waiter; empty if the lock's slots are unnamed.
    pub(super) slot: &'a str,
    /// Details shown next to the holder's or waiter's name, for example "for 3 min · fence 12 · pid 4120".
    pub(super) details: String,
}

impl<'a> Lists<'a> {
    /// Filters and paginates `inventory` as `query` asks. `now` is the wall clock, as the time since 1970.
    pub(super) fn new(
        inventory: &'a Inventory,
        events: &[Event],
        query: &Query,
        now: Duration,
    ) -> Lists<'a> {
        let Inventory { namespace, read_at, sites, warnings, masters, sources, locks, .. } =
            inventory;
        let events = Vec::from_iter(events.iter().filter(|it| it.namespace == *namespace));
        let is_found = query.matcher();
        let is_shown = |source: &&Source| {
            is_found(&source.words) && query.shows_owner(source.report.master.as_deref())
        };
        let found_locks = locks.iter().filter(|lock| is_found(&lock.words));
        let overdue = text::overdue(sources.iter().map(|source| &source.report), now);
        let remedy =
            |it: &Warning| remedy::in_namespace(it.help, remedy::unless_default(namespace));
        Lists {
            masters: query.page(List::Masters, masters.iter(), |(master, report)| {
                MasterRow::new(master, report, sites, query, now)
            }),
            machines: query
                .page(List::Machines, inventory.machines.iter(), |it| MachineRow::new(it, query)),
            sources: query.page(List::Sources, sources.iter().filter(is_shown), |it| {
                SourceRow::new(it, sites, &events, now)
            }),
            locks: query.page(List::Locks, found_locks, |lock| LockRow::new(lock, now)),
            owned: format!("{} of {}", grouped(inventory.owned), grouped(inventory.needed)),
            is_empty: inventory.is_empty(),
            has_sources: !sources.is_empty(),
            has_groups: sources.iter().any(|source| source.group.is_some()),
            has_locks: !locks.is_empty(),
            has_layouts: masters.iter().any(|(_, report)| report.has_status()),
            has_polls: sources.iter().any(|source| source.report.has_poll()),
            has_fences: sources.iter().any(|source| source.fence.is_some()),
            warnings: warnings
                .iter()
                .map(|it| (it, level(it), Names::new(&it.names, it.names.len()), remedy(it)))
                .collect(),
            overdue_count: overdue.len(),
            overdue: overdue.into_iter().take(WARNINGS_MAX).collect(),
            overdue_help: OVERDUE_HELP.join(" "),
            skipped: plugin::skipped(masters.iter().map(|(_, report)| report)),
            skipped_help: SKIPPED_HELP,
            age: Some(read_at.elapsed()).filter(|age| *age > UNTOLD_AGE_MAX).map(human),
        }
    }

    /// The severity of the worst entry that the namespace adds to the findings.
    pub(super) fn worst(&self) -> Option<Level> {
        let has_others = self.overdue_count > 0 || self.skipped.is_some();
        let levels = self.warnings.iter().map(|(_, level, ..)| *level);
        levels.chain(has_others.then_some(Level::Warning)).min()
    }

    pub(super) fn has_changes(&self) -> bool {
        self.sources.rows.iter().any(|row| row.change.is_some())
    }

    /// This page's masters: those that are shown, and the inactive ones, which come last and are folded.
    pub(super) fn split_masters(&self) -> (&[MasterRow<'a>], &[MasterRow<'a>]) {
        self.masters.rows.split_at(self.masters.rows.partition_point(|row| row.state != INACTIVE))
    }
}

fn level(warning: &Warning) -> Level {
    if warning.check == "no-master" { Level::Problem } else { Level::Warning }
}

impl<'a> MasterRow<'a> {
    fn new(
        master: &masters::Master,
        report: &'a MasterReport,
        sites: &[Site],
        query: &Query,
        now: Duration,
    ) -> MasterRow<'a> {
        let (state, tone) = match (master.lease, master.active) {
            (Some(_), _) => match report.role() {
                Some(role @ Role::Draining) => (role.name(), "warn"),
                Some(role @ (Role::Active | Role::Standby)) => (role.name(), "good"),
                None => ("alive", "good"),
            },
            (None, _) if is_down(sites, &master.name) => ("down", "bad"),
            (None, true) => ("active", "plain"),
            (None, false) if master.claims > 0 => ("no lease", "warn"),
            (None, false) => (INACTIVE, "off"),
        };
        let lease = match (master.lease, master.last_active_ms) {
            (Some(_), _) => format!("{} left", human(Duration::from_millis(master.remaining_ms))),
            (None, 0) => String::new(),
            (None, unix_ms) => format!("none; last active {}", ago(unix_ms, now)),
        };
        let owns = text::owns(report);
        MasterRow {
            name: &report.name,
            state,
            tone,
            lease,
            idle: report.idle.as_deref(),
            waits: text::waits(report, now),
            link: (owns != "0").then(|| query.owner_link(&report.name)),
            owns,
            layout: match report.layout() {
                Some(Layout::Shared) => "shared",
                Some(Layout::Separate) => "its own",
                Some(Layout::Unknown) | None => "",
            },
            schedulers: report.schedulers().map(|names| Names::new(names, names.len())),
            takeover: report.takeover().map(|takeover| (takeover, ago(takeover.at_unix_ms, now))),
        }
    }
}

impl<'a> MachineRow<'a> {
    fn new(machine: &'a Machine, query: &Query) -> MachineRow<'a> {
        let tone = match (machine.is_drained, machine.masters_alive) {
            (true, _) => "warn",
            (false, 0) if machine.sources > 0 => "warn",
            (false, 0) => "off",
            (false, _) => "good",
        };
        MachineRow { machine, tone, link: query.machine_link(&machine.name) }
    }
}

impl<'a> SourceRow<'a> {
    fn new(source: &'a Source, sites: &[Site], events: &[&Event], now: Duration) -> SourceRow<'a> {
        SourceRow {
            source,
            waiters: Names::new(&source.waiters, source.waiting),
            change: events::last_change(events, source, now),
            last_poll: text::last_poll(&source.report, now),
            lacks_owner: site::lacks_owner(sites, &source.report),
            is_overdue: source.report.overdue_since_unix_ms().is_some(),
        }
    }
}

impl<'a> Names<'a> {
    fn new(names: &'a [String], count: usize) -> Names<'a> {
        let named = &names[..names.len().min(NAMED_MAX)];
        let (first, folded) = named.split_at(named.len().min(PARTIES_MAX));
        Names { first, folded, more: count - named.len() }
    }
}

impl<'a> LockRow<'a> {
    fn new(Lock { held, holding, waiting, .. }: &'a Lock, now: Duration) -> LockRow<'a> {
        let holder = |it: &'a locks::Holder| PartyRow {
            slot: match (&held.slots, usize::try_from(it.slot)) {
                (Slots::Named(names), Ok(slot)) => names.get(slot).map_or("", String::as_str),
                (Slots::Named(_) | Slots::Count(_), _) => "",
            },
            ..PartyRow::new(held, it.lease, &it.party, Some(it.token), now)
        };
        let waiter = |it: &'a locks::Waiter| PartyRow::new(held, it.lease, &it.party, None, now);
        let parties = |mut first: Vec<_>, all: usize| {
            let more = all - first.len();
            Parties { folded: first.split_off(first.len().min(PARTIES_MAX)), first, more }
        };
        LockRow {
            name: &held.name,
            holders: parties(held.holders.iter().map(holder).collect(), *holding),
            waiters: parties(held.waiters.iter().map(waiter).collect(), *waiting),
        }
    }
}

impl<'a> PartyRow<'a> {
    fn new(
        lock: &locks::Held,
        lease: u64,
        party: &'a Party,
        fence: Option<u64>,
        now: Duration,
    ) -> PartyRow<'a> {
        let who = party.requester.as_ref();
        let since = Some(Duration::from_millis(party.since_wall_ms)).filter(|it| !it.is_zero());
        let share = lock.capacity.map(|capacity| match party.weight.unwrap_or(capacity) {
            weight if weight == capacity => "exclusive".to_owned(),
            1 if capacity == CAPACITY_MAX => "shared".to_owned(),
            weight if capacity == CAPACITY_MAX => format!("weight {weight}"),
            weight => format!("{weight} of {capacity}"),
        });
        let details = [
            since.map(|since| format!("for {}", human(now.saturating_sub(since)))),
            share,
            fence.map(|fence| format!("fence {fence}")),
            who.filter(|who| who.pid != 0).map(|who| format!("pid {}", who.pid)),
        ];
        PartyRow {
            lease,
            label: who.map_or("", |who| &who.label),
            host: who.map_or("", |who| &who.host),
            slot: "",
            details: details.into_iter().flatten().collect::<Vec<_>>().join(" · "),
        }
    }
}
