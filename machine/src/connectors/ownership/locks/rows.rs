//! The tables that store locks, the watch events derived from them, and the check of their invariants.
//!
//! The tables with prefix 0x76 and above were added with [`level::WEIGHTS`](crate::level::WEIGHTS). Only
//! [`Command::Ask`](super::Command::Ask) creates rows in those tables, but all commands keep the rows up to date.

use serde::{Deserialize, Serialize};

use super::want::{Requester, SLOTS_MAX, Slots};
use crate::base::fault::Fault;
#[cfg(feature = "plant")]
use crate::base::plant::{self, Plant};
use crate::base::refusal::Refusal;
use crate::base::table::{Described, Table, Value, View};
use crate::connectors::ownership::leases;
use crate::connectors::ownership::queues::Queues;

/// Locks by namespace and name.
pub(super) const LOCKS: Table<(String, String), Lock> = Table::new(0x70, "lock");
/// Grants by namespace, lock and slot.
pub(super) const GRANTS: Table<(String, String, u64), Grant> = Table::new(0x71, "grant of a lock");
/// The number of the slot that a lease holds, keyed by lease id and lock name.
pub(super) const HELD: Table<(u64, String), u64> = Table::new(0x72, "held lock");
/// The queues for locks.
pub(super) const QUEUES: Queues<String> = Queues {
    places: Table::new(0x73, "place at a lock"),
    tickets: Table::new(0x74, "ticket for a lock"),
    freed: Table::new(0x75, "freed lock"),
    too_many_waiters: |lock, actual, allowed| Refusal::TooManyAtLock {
        lock: lock.clone(),
        actual,
        allowed,
    },
    too_many_places: |lease, actual, allowed| Refusal::TooManyLocks { lease, actual, allowed },
};
/// The lengths of queues by namespace and lock.
pub(super) const LENGTHS: Table<(String, String), u64> = Table::new(0x76, "waiters of a lock");
/// Capacities by namespace and lock.
pub(super) const CAPACITIES: Table<(String, String), Capacity> = Table::new(0x77, "capacity");
/// Holders and waiters by lease and lock.
pub(super) const PARTIES: Table<(u64, String), Party> = Table::new(0x78, "party to a lock");

/// The namespace and the name of a lock.
pub(super) type Key<'a> = (&'a str, &'a String);

/// A lock that is in use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lock {
    /// The lock's slots, as a count or as names; `Count(1)` for a lock with a capacity. Fixed while this row exists.
    pub(super) slots: Slots,
    /// Number of leases that hold the lock.
    pub(super) held: u64,
}

/// The lease that holds a slot, and its fencing token. Neither changes while the slot is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Grant {
    pub(super) lease: u64,
    pub(super) token: u64,
}

/// The capacity of a lock. The row exists until all holders and waiters that specified the capacity have left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Capacity {
    /// The total number of units that holders can share. Never changes while this row exists.
    pub(super) units: u64,
    /// The number of units in use, which determines whether another lease fits. It is 0 if the holder is exclusive.
    pub(super) used: u64,
    /// Number of holders and waiters that have specified the capacity. The row is removed when the last one leaves.
    pub(super) named_by: u64,
}

/// A holder or waiter. The default value represents a party that asked for the lock before the cluster reached
/// [`level::WEIGHTS`](crate::level::WEIGHTS).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Party {
    /// How many units of the lock's capacity this holder or waiter asked for; `None` if it asked for a slot. The weight
    /// never changes. It is used to decide whether the lock can be granted.
    pub weight: Option<u64>,
    /// The party's self-reported identity, for display only. A repeated request replaces the identity.
    pub requester: Option<Requester>,
    /// When a holder got the lock, or when a waiter began to wait; 0 if unknown. The time is the leader's wall clock in
    /// milliseconds since 1970, for display only.
    pub since_wall_ms: u64,
}

impl Value for Lock {
    const VERSION: u8 = 1;
    type At<'a> = Lock;
}

impl Value for Grant {
    const VERSION: u8 = 1;
    type At<'a> = Grant;
}

impl Value for Capacity {
    const VERSION: u8 = 1;
    type At<'a> = Capacity;
}

impl Value for Party {
    const VERSION: u8 = 1;
    type At<'a> = Party;
}

impl Lock {
    /// Returns whether the lock can take one more holder that wants `weight` units, or a slot if `weight` is `None`.
    pub(super) fn has_room(&self, capacity: Option<Capacity>, weight: Option<u64>) -> bool {
        let (Some(Capacity { units, used, .. }), Some(weight)) = (capacity, weight) else {
            let count = self.slots.count();
            #[cfg(feature = "plant")]
            let count = count + u64::from(plant::is(Plant::OneSlotMore));
            return self.held < count;
        };
        #[cfg(feature = "plant")]
        let weight = if plant::is(Plant::WeightIgnored) { 1 } else { weight };
        let is_exclusive = self.held > 0 && used == 0;
        !is_exclusive && self.held < SLOTS_MAX && weight <= units.saturating_sub(used)
    }
}

/// Returns how many units of the lock a holder or waiter asked for; `None` if it asked for a slot.
pub(super) fn weight(view: View<'_>, lease: u64, name: &String) -> Result<Option<u64>, Fault> {
    Ok(PARTIES.get(view, (lease, name))?.and_then(|party| party.weight))
}

/// Returns whether the lock has a free slot, or enough free units, for this waiting lease.
pub(super) fn fits(view: View<'_>, key: Key<'_>, lock: &Lock, lease: u64) -> Result<bool, Fault> {
    Ok(lock.has_room(CAPACITIES.get(view, key)?, weight(view, lease, key.1)?))
}

/// The watch event for a slot. It reports who holds the slot from this revision on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The lock's namespace.
    pub namespace: String,
    /// The lock's name.
    pub name: String,
    /// The slot.
    pub slot: u64,
    /// The holder's lease and the token of the grant; `None` if the slot is free.
    pub holder: Option<(u64, u64)>,
}

impl Event {
    pub(crate) fn namespace(&self) -> &str {
        &self.namespace
    }
}

/// Whether a change to this row is reported to watchers.
pub(crate) fn is_event(key: &[u8]) -> bool {
    GRANTS.has(key)
}

/// Decodes a changed row into a watch event; `None` if this connector reports no event for the row.
pub(crate) fn event(key: &[u8], value: Option<&[u8]>) -> Option<Result<Event, Fault>> {
    GRANTS.row(key, value).map(|row| {
        let ((namespace, name, slot), grant) = row?;
        let holder = grant.map(|Grant { lease, token }| (lease, token));
        Ok(Event { namespace, name, slot, holder })
    })
}

/// Describes a row of a lock.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    LOCKS
        .describe(key, value)
        .or_else(|| GRANTS.describe(key, value))
        .or_else(|| HELD.describe(key, value))
        .or_else(|| QUEUES.describe(key, value))
        .or_else(|| LENGTHS.describe(key, value))
        .or_else(|| CAPACITIES.describe(key, value))
        .or_else(|| PARTIES.describe(key, value))
        .or_else(|| super::lost::describe(key, value))
}

/// Appends any violations of the invariants of locks.
pub(crate) fn audit(view: View<'_>, revision: u64, broken: &mut Vec<String>) -> Result<(), Fault> {
    super::lost::audit(view, broken)?;
    let (mut grants, mut capacities) = (0, 0);
    for row in LOCKS.scan_all(view) {
        let ((namespace, name), lock) = row?;
        let key = (namespace.as_str(), &name);
        let has_capacity = CAPACITIES.contains(view, key);
        let slots = if has_capacity { SLOTS_MAX } else { lock.slots.count() };
        let mut holders = Vec::new();
        for row in GRANTS.scan(view, key) {
            let ((_, _, slot), Grant { lease, token }) = row?;
            holders.push(lease);
            if slot >= slots
                || token > revision
                || HELD.get(view, (lease, &name))? != Some(slot)
                || leases::named(view, lease)?.namespace != namespace
            {
                broken.push(format!("slot {slot} of lock {name} is held by {lease} under {token}"));
            }
        }
        let held = holders.len() as u64;
        let is_waited_for = !QUEUES.waiting(view, &namespace, &name)?.is_empty();
        if held != lock.held || (held == 0 && !is_waited_for) {
            broken.push(format!("lock {name} has {held} holders: {lock:?}"));
        }
        audit_weights(view, key, &holders, broken)?;
        grants += held;
        capacities += u64::from(has_capacity);
    }
    if [grants, grants, capacities] != [GRANTS.rows(view), HELD.rows(view), CAPACITIES.rows(view)] {
        broken.push(format!("{grants} grants and {capacities} capacities have more rows"));
    }
    for row in LENGTHS.scan_all(view) {
        let ((namespace, name), length) = row?;
        if length == 0 || length != QUEUES.length(view, &namespace, &name) {
            broken.push(format!("lock {name} does not have {length} waiters"));
        }
    }
    for row in PARTIES.scan_all(view) {
        let ((lease, name), _) = row?;
        if HELD.contains(view, (lease, &name)) == QUEUES.tickets.contains(view, (lease, &name)) {
            broken.push(format!("lease {lease} is not either holder or waiter of lock {name}"));
        }
    }
    let is_free = |namespace: &str, name: &String| {
        let key = (namespace, name);
        match (LOCKS.get(view, key)?, QUEUES.first(view, namespace, name)?) {
            (Some(lock), Some((_, lease))) => fits(view, key, &lock, lease).map(Some),
            _ => Ok(None),
        }
    };
    QUEUES.audit(view, is_free, broken)
}

fn audit_weights(
    view: View<'_>,
    key: Key<'_>,
    holders: &[u64],
    broken: &mut Vec<String>,
) -> Result<(), Fault> {
    let (mut sharers, mut used, mut waiters) = (0, 0, 0);
    for lease in holders {
        if let Some(weight) = weight(view, *lease, key.1)? {
            (sharers, used) = (sharers + 1, weight.saturating_add(used));
        }
    }
    for row in QUEUES.places.scan(view, key) {
        waiters += u64::from(weight(view, row?.1.lease, key.1)?.is_some());
    }
    let capacity = CAPACITIES.get(view, key)?;
    let is_right = capacity.map_or(sharers + waiters == 0, |capacity| {
        (capacity.used, capacity.named_by) == (used, sharers + waiters)
            && capacity.named_by > 0
            && used <= capacity.units
            && (holders.len() <= 1 || sharers == holders.len() as u64)
    });
    if !is_right {
        broken.push(format!("{holders:?} hold {used} units of lock {}: {capacity:?}", key.1));
    }
    Ok(())
}
