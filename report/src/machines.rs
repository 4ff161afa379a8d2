//! Counts the change sources and masters of each machine, for `spread`, `status` and the status page.
//!
//! A master's *machine* is what follows the last `@` in its name. The cluster itself knows nothing of machines.

use std::collections::{BTreeMap, BTreeSet};

use crate::words::in_natural_order;

/// The class of [`DRAINS_OBJECT`].
pub const DRAINS_CLASS: &str = "holdfast";
/// The state object whose keys are the drained machines of its namespace.
pub const DRAINS_OBJECT: &str = "drained-machines";

/// A machine, as one namespace sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Machine {
    /// The machine's name.
    pub name: String,
    /// How many change sources its masters own. A group counts once.
    pub sources: usize,
    /// How many of its masters have a lease.
    pub masters_alive: usize,
    /// Whether `spread` moves sources away from it.
    pub is_drained: bool,
}

/// The machine in a master's name.
pub fn machine(master: &str) -> Option<&str> {
    Some(master.rsplit_once('@')?.1).filter(|machine| !machine.is_empty())
}

/// The machines that have a master or a drain, sorted by name, with m2 before m10.
///
/// `masters` has the name of each master, and whether it has a lease. `claims` has the owner and the group of each
/// owned change source.
pub fn count<'a>(
    masters: impl IntoIterator<Item = (&'a str, bool)>,
    claims: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    drained: &'a BTreeSet<String>,
) -> Vec<Machine> {
    let mut machines: BTreeMap<&str, Machine> = BTreeMap::new();
    for (master, is_alive) in masters {
        let Some(name) = machine(master) else { continue };
        machines.entry(name).or_default().masters_alive += usize::from(is_alive);
    }
    let mut groups = BTreeSet::new();
    for (owner, group) in claims {
        let Some(name) = machine(owner) else { continue };
        machines.entry(name).or_default().sources +=
            usize::from(group.is_none_or(|it| groups.insert(it)));
    }
    for name in drained {
        machines.entry(name).or_default().is_drained = true;
    }
    let named = machines.into_iter().map(|(name, it)| Machine { name: name.to_owned(), ..it });
    let mut machines = Vec::from_iter(named);
    machines.sort_by_cached_key(|it| in_natural_order(&it.name));
    machines
}

impl Machine {
    /// The machine's state in a table. A drain comes first, because it outlasts a stop of the masters.
    pub const fn state(&self) -> &'static str {
        match (self.is_drained, self.masters_alive) {
            (true, _) => "drained",
            // Only a claim without a lease outlasts its master's, and nothing tells whether that master runs.
            (false, 0) if self.sources > 0 => "no lease",
            (false, 0) => "down",
            (false, _) => "alive",
        }
    }
}
