//! All masters, machines, change sources and locks of a namespace, sorted and prepared for searching.
//!
//! These lists are called an inventory, and a large one is slow to read. So all viewers share a cached copy. The longer
//! the read took, the longer the copy is kept.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_machine::changesources::{self, ChangeSource};
use holdfast_machine::{Fault, State, locks, masters};
use holdfast_report::machines::Machine;
use holdfast_report::plugin::site::{self, Site};
use holdfast_report::plugin::{self, MasterReport, SourceReport, Warning};
use holdfast_report::words::in_natural_order;

use super::query::folded;
use crate::monitoring::{buildbot, machines};
use crate::runtime::{self, Instant};

/// An inventory stays cached this many times as long as reading it took. So reading it uses about 2% of one core.
const KEPT_FACTOR: u32 = 50;
/// Maximum cache time. Without this limit, a read that was slowed by a stalled host would be cached far too long.
const KEPT_MAX: Duration = Duration::from_secs(30);
/// Maximum length of each list of namespaces (with masters, change sources or locks). Viewers can type in others.
const NAMESPACES_MAX: usize = 1000;
/// Maximum number of holders, or of waiters, that one table row shows at once.
pub(super) const PARTIES_MAX: usize = 5;
/// Maximum number that it names at all. A click shows those beyond [`PARTIES_MAX`].
pub(super) const NAMED_MAX: usize = 100;

/// The cached inventories by namespace, each with the time that reading it took.
#[derive(Default)]
pub(super) struct Inventories(BTreeMap<String, (Arc<Inventory>, Duration)>);

pub(super) struct Inventory {
    pub(super) namespace: String,
    pub(super) read_at: Instant,
    pub(super) sites: Vec<Site>,
    pub(super) warnings: Vec<Warning>,
    /// Whether it has warnings, overdue polls or skipped changes.
    pub(super) is_troubled: bool,
    pub(super) machines: Vec<Machine>,
    /// Masters with a lease come first, then those that are down. The inactive ones that own nothing come last.
    pub(super) masters: Vec<(masters::Master, MasterReport)>,
    /// Unowned sources come first, then those with an overdue poll.
    pub(super) sources: Vec<Source>,
    /// How many change sources have an owner. `needed` is the number of those that need one.
    pub(super) owned: usize,
    pub(super) needed: usize,
    /// Locks without a holder come first, and the rest are sorted by queue length.
    pub(super) locks: Vec<Lock>,
}

/// A change source. Used both for Buildbot masters that share one database and for those with separate databases.
pub(super) struct Source {
    pub(super) report: SourceReport,
    pub(super) fence: Option<u64>,
    pub(super) group: Option<String>,
    /// The first masters that wait for this source. `waiting` is the total number of waiters.
    pub(super) waiters: Vec<String>,
    pub(super) waiting: usize,
    /// Whether the owner has a lease, and nobody waits. Buildbot's sites have their own warning for that.
    pub(super) lacks_standby: bool,
    /// Whether the claim has no lease, and so never fails over.
    pub(super) lacks_lease: bool,
    /// The searchable text, [`folded`].
    pub(super) words: String,
}

pub(super) struct Lock {
    /// The lock, with its lists of holders and waiters cut to `NAMED_MAX` each.
    pub(super) held: locks::Held,
    /// The total number of holders. `waiting` is the total number of waiters.
    pub(super) holding: usize,
    pub(super) waiting: usize,
    /// The searchable text, [`folded`].
    pub(super) words: String,
}

impl Inventories {
    /// The inventories of these namespaces. They are as old as the time to read them all allows, so the number of
    /// namespaces does not raise the load.
    pub(super) fn get(
        &mut self,
        state: &State,
        namespaces: &[&str],
    ) -> Result<Vec<Arc<Inventory>>, Fault> {
        self.0.retain(|_, (inventory, _)| inventory.read_at.elapsed() < KEPT_MAX);
        let took: Duration = namespaces.iter().filter_map(|it| Some(self.0.get(*it)?.1)).sum();
        let now = runtime::now();
        let get = |namespace: &&str| {
            if let Some((inventory, _)) = self.0.get(*namespace)
                && now < inventory.read_at + took * KEPT_FACTOR
            {
                return Ok(Arc::clone(inventory));
            }
            let inventory = Arc::new(Inventory::read(state, namespace)?);
            let entry = (Arc::clone(&inventory), inventory.read_at.elapsed());
            // A viewer can ask for any number of namespaces that do not exist.
            match inventory.is_empty() {
                true => self.0.remove(*namespace),
                false => self.0.insert((*namespace).to_owned(), entry),
            };
            Ok(inventory)
        };
        namespaces.iter().map(get).collect()
    }
}

/// Three lists of namespaces: those with masters, those with change sources, and those with locks.
pub(super) fn namespaces(state: &State) -> Result<[Vec<String>; 3], Fault> {
    Ok([
        masters::namespaces(state, NAMESPACES_MAX)?,
        changesources::namespaces(state, NAMESPACES_MAX)?,
        locks::namespaces(state, NAMESPACES_MAX)?,
    ])
}

/// Whether a site misses this master.
pub(super) fn is_down(sites: &[Site], master: &String) -> bool {
    sites.iter().any(|site| site.down.contains(master))
}

impl Inventory {
    /// How many change sources need an owner and have none.
    pub(super) const fn unowned(&self) -> usize {
        self.needed - self.owned
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.masters.is_empty()
            && self.sources.is_empty()
            && self.locks.is_empty()
            && self.machines.is_empty()
    }

    fn read(state: &State, namespace: &str) -> Result<Inventory, Fault> {
        let (read_at, reader) = (runtime::now(), Reader { state, namespace });
        let masters = masters::list(state, namespace)?;
        let reports = masters.iter().map(|master| buildbot::report(state, namespace, master));
        let mut reports = reports.collect::<Result<Vec<_>, _>>()?;
        let records = changesources::list(state, namespace, None, None)?;
        let mut sources = reader.sources(&mut reports, &records)?;
        let machines = machines::read(state, namespace, &reports, &records)?;
        let sites = site::sites(&reports, sources.iter().map(|source| &source.report));
        let warnings = plugin::warnings(&sites, sources.iter().map(|it| &it.report), &machines);
        let is_troubled = !warnings.is_empty()
            || sources.iter().any(|it| it.report.overdue_since_unix_ms().is_some())
            || plugin::skipped(&reports).is_some();
        sources.sort_by_key(|Source { report, .. }| {
            (!site::lacks_owner(&sites, report), report.overdue_since_unix_ms().is_none())
        });
        let (owned, needed) = site::count_sources(&sites, sources.iter().map(|it| &it.report));
        let mut masters: Vec<_> = masters.into_iter().zip(reports).collect();
        masters.sort_by_cached_key(|(it, _)| {
            let is_inactive = !it.active && it.claims == 0;
            (
                it.lease.is_none(),
                !is_down(&sites, &it.name),
                is_inactive,
                in_natural_order(&it.name),
            )
        });
        let mut locks = reader.locks()?;
        locks.sort_by_key(|lock| (lock.holding > 0, Reverse(lock.waiting)));
        Ok(Inventory {
            namespace: namespace.to_owned(),
            read_at,
            sites,
            warnings,
            is_troubled,
            machines,
            masters,
            sources,
            owned,
            needed,
            locks,
        })
    }
}

struct Reader<'a> {
    state: &'a State,
    namespace: &'a str,
}

impl Reader<'_> {
    /// The change sources, sorted by name.
    fn sources(
        &self,
        masters: &mut [MasterReport],
        records: &[ChangeSource],
    ) -> Result<Vec<Source>, Fault> {
        let reports = buildbot::sources(self.state, self.namespace, masters, records, None)?;
        let records: BTreeMap<&str, &ChangeSource> =
            records.iter().map(|record| (&*record.name, record)).collect();
        let by_lease: BTreeMap<u64, &MasterReport> =
            masters.iter().filter_map(|master| Some((master.lease?, master))).collect();
        let describe = |report: SourceReport| {
            let record = records.get(&*report.name).filter(|_| !report.is_shared);
            let leases = record.map(|it| changesources::waiting(self.state, self.namespace, it.id));
            let leases = leases.transpose()?.unwrap_or_default();
            let waiters = leases.iter().filter_map(|lease| Some(&by_lease.get(lease)?.name));
            let owner = record.and_then(|it| by_lease.get(&it.claimant.as_ref()?.lease?));
            let group = record.and_then(|record| record.group.clone());
            Ok(Source {
                fence: record.and_then(|record| Some(record.claimant.as_ref()?.token)),
                waiters: waiters.clone().take(NAMED_MAX).cloned().collect(),
                waiting: leases.len(),
                lacks_standby: leases.is_empty() && owner.is_some_and(|it| !it.has_status()),
                lacks_lease: record
                    .and_then(|it| it.claimant.as_ref())
                    .is_some_and(|it| it.lease.is_none()),
                words: words(
                    [&report.name].into_iter().chain(&report.master).chain(&group).chain(waiters),
                ),
                group,
                report,
            })
        };
        reports.into_iter().map(describe).collect()
    }

    /// The locks, sorted by name.
    fn locks(&self) -> Result<Vec<Lock>, Fault> {
        let mut found: Vec<Lock> = Vec::new();
        loop {
            let after = found.last().map_or("", |lock| &lock.held.name);
            let (page, more) = locks::list(self.state, self.namespace, after)?;
            found.extend(page.into_iter().map(Lock::new));
            if !more {
                return Ok(found);
            }
        }
    }
}

impl Lock {
    fn new(mut held: locks::Held) -> Lock {
        let holders = held.holders.iter().map(|holder| &holder.party);
        let parties = holders.chain(held.waiters.iter().map(|waiter| &waiter.party));
        let texts = parties.flat_map(|it| &it.requester).flat_map(|it| [&it.label, &it.host]);
        let words = words([&held.name].into_iter().chain(texts));
        let (holding, waiting) = (held.holders.len(), held.waiters.len());
        held.holders.truncate(NAMED_MAX);
        held.waiters.truncate(NAMED_MAX);
        Lock { held, holding, waiting, words }
    }
}

fn words<'a>(texts: impl Iterator<Item = &'a String>) -> String {
    folded(&texts.map(String::as_str).collect::<Vec<_>>().join(" "))
}
