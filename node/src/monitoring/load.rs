//! Counts the calls that a node receives, for each caller and namespace.
//!
//! Invariants:
//! - There are at most [`TALLIES_MAX`] tallies, and one for the rest.
//! - A full table gives up its quietest tallies, so a caller that begins to flood gets its own within seconds.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_machine::limits::NAME_BYTES_MAX;
use holdfast_proto::v1::CallerLoad;

use crate::runtime::{self, Instant, locked};

/// Most tallies. Each has five series in the metrics.
const TALLIES_MAX: usize = 256;
/// Most namespaces of one caller. Its further calls count as those without a namespace.
const NAMESPACES_MAX: usize = 32;
/// How often a full table makes room, and for how many tallies.
const SWEEP_EVERY: Duration = Duration::from_secs(1);
const SWEPT: usize = TALLIES_MAX / 16;

/// The tallies of one node.
#[derive(Default)]
pub(crate) struct Load(Mutex<Table>);

#[derive(Default)]
struct Table {
    callers: BTreeMap<String, BTreeMap<String, Arc<Tally>>>,
    count: usize,
    rest: Arc<Tally>,
    swept: Option<Instant>,
}

/// What one caller has done in one namespace.
#[derive(Default)]
pub(crate) struct Tally {
    reads: AtomicU64,
    writes: AtomicU64,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    refusals: AtomicU64,
    /// Its work at the last sweep.
    swept_at: AtomicU64,
}

/// Whether a call may change something.
#[derive(Clone, Copy)]
pub(crate) enum Access {
    Read,
    Write,
}

impl Load {
    /// Counts a request, and returns the tally for its answer. The namespace is empty if the call has none.
    pub(crate) fn count(
        &self,
        caller: &str,
        namespace: &str,
        access: Access,
        bytes: usize,
    ) -> Arc<Tally> {
        let namespace = if namespace.len() > NAME_BYTES_MAX { "" } else { namespace };
        let tally = locked(&self.0).tally(caller, namespace, runtime::now);
        let calls = match access {
            Access::Read => &tally.reads,
            Access::Write => &tally.writes,
        };
        calls.fetch_add(1, Ordering::Relaxed);
        tally.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        tally
    }

    /// All tallies by caller and namespace. That of the rest comes last, once it has counted something.
    pub(crate) fn all(&self) -> Vec<CallerLoad> {
        let table = locked(&self.0);
        let rest = Some(("", "", &table.rest)).filter(|(.., rest)| rest.work() > 0);
        table
            .tallies()
            .chain(rest)
            .map(|(caller, namespace, it)| it.read(caller, namespace))
            .collect()
    }
}

impl Table {
    fn tally(&mut self, caller: &str, namespace: &str, now: impl Fn() -> Instant) -> Arc<Tally> {
        let own = self.callers.get(caller);
        if let Some(tally) = own.and_then(|own| own.get(namespace)) {
            return Arc::clone(tally);
        }
        if !namespace.is_empty() && own.is_some_and(|own| own.len() >= NAMESPACES_MAX) {
            return self.tally(caller, "", now);
        }
        if self.count == TALLIES_MAX && self.swept.is_none_or(|at| now() >= at + SWEEP_EVERY) {
            self.swept = Some(now());
            self.sweep();
        }
        if self.count == TALLIES_MAX {
            return Arc::clone(&self.rest);
        }
        self.count += 1;
        let own = self.callers.entry(caller.to_owned()).or_default();
        Arc::clone(own.entry(namespace.to_owned()).or_default())
    }

    /// Forgets the tallies with the least work since the last sweep.
    fn sweep(&mut self) {
        let recent = |(caller, namespace, tally): (&str, &str, &Arc<Tally>)| {
            let work = tally.work();
            let since = work.saturating_sub(tally.swept_at.swap(work, Ordering::Relaxed));
            (since, caller.to_owned(), namespace.to_owned())
        };
        let mut quietest = Vec::from_iter(self.tallies().map(recent));
        quietest.sort_unstable();
        for (_, caller, namespace) in quietest.into_iter().take(SWEPT) {
            self.callers.entry(caller).or_default().remove(&namespace);
            self.count -= 1;
        }
        self.callers.retain(|_, own| !own.is_empty());
    }

    fn tallies(&self) -> impl Iterator<Item = (&str, &str, &Arc<Tally>)> {
        self.callers.iter().flat_map(|(caller, own)| {
            own.iter().map(|(namespace, tally)| (caller.as_str(), namespace.as_str(), tally))
        })
    }
}

impl Tally {
    pub(crate) fn sent(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn refused(&self) {
        self.refusals.fetch_add(1, Ordering::Relaxed);
    }

    fn work(&self) -> u64 {
        holdfast_report::load::work(&self.read("", ""))
    }

    fn read(&self, caller: &str, namespace: &str) -> CallerLoad {
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        CallerLoad {
            caller: caller.to_owned(),
            namespace: namespace.to_owned(),
            reads: read(&self.reads),
            writes: read(&self.writes),
            received_bytes: read(&self.received_bytes),
            sent_bytes: read(&self.sent_bytes),
            refusals: read(&self.refusals),
        }
    }
}

#[cfg(test)]
mod tests {
    // guarantee: callers-are-known
    use super::*;

    #[test]
    fn the_table_is_bounded_and_a_late_flood_gets_its_own_tally() {
        let (load, start) = (Load::default(), runtime::now());
        let call = |caller: &str, after| {
            let tally = locked(&load.0).tally(caller, "default", || start + after);
            tally.writes.fetch_add(1, Ordering::Relaxed);
        };
        (0..TALLIES_MAX).for_each(|nth| call(&nth.to_string(), Duration::ZERO));
        assert!(load.all().iter().all(|it| !it.caller.is_empty()), "all fit at the limit");
        (TALLIES_MAX..10_000).for_each(|nth| call(&nth.to_string(), Duration::ZERO));
        call("flood", Duration::ZERO);
        assert_eq!(load.all().len(), TALLIES_MAX + 1);
        assert!(load.all().iter().all(|it| it.caller != "flood"));
        for second in 1..5 {
            (0..100).for_each(|_| call("flood", second * SWEEP_EVERY));
            (0..10_000).for_each(|nth| call(&nth.to_string(), second * SWEEP_EVERY));
        }
        let all = load.all();
        assert_eq!(all.len(), TALLIES_MAX + 1);
        assert!(all.iter().any(|it| (it.caller.as_str(), it.writes) == ("flood", 400)));
    }

    #[test]
    fn a_caller_with_many_namespaces_keeps_its_name() {
        let load = Load::default();
        for nth in 0..=NAMESPACES_MAX {
            load.count("a", &nth.to_string(), Access::Read, 1);
        }
        load.count("a", &"x".repeat(NAME_BYTES_MAX + 1), Access::Read, 1);
        let all = load.all();
        assert_eq!(
            (all.len(), all[0].namespace.as_str(), all[0].reads),
            (NAMESPACES_MAX + 1, "", 2)
        );
    }
}
