//! Lock queries. A lapsed lease is neither a holder nor a waiter, even if it still has rows.

use super::rows::{CAPACITIES, GRANTS, Grant, HELD, LOCKS, Lock, PARTIES, Party, QUEUES};
use super::want::{Requester, SLOTS_MAX, Slots};
use crate::base::fault::Fault;
use crate::base::limits::{PAGE_BYTES_MAX, PAGE_MAX};
use crate::base::rows::State;
use crate::base::table::View;
use crate::connectors::ownership::leases;

/// A lock as returned by a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// The lock's name.
    pub name: String,
    /// Number of leases that may hold the lock. If the lock has a capacity, this number is the capacity, capped at
    /// [`SLOTS_MAX`].
    pub slots: Slots,
    /// The lock's capacity in units, if a current holder or waiter has specified one. In a lock with a capacity, a
    /// holder that gave no weight (number of units) takes all units.
    pub capacity: Option<u64>,
    /// The lock's holders, in slot order.
    pub holders: Vec<Holder>,
    /// The waiters, in the order in which they will get the lock.
    pub waiters: Vec<Waiter>,
}

/// The holder of a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The slot.
    pub slot: u64,
    /// The lease that holds the slot.
    pub lease: u64,
    /// The revision that granted the slot.
    pub token: u64,
    /// The lease's remaining time by the cluster clock.
    pub remaining_ms: u64,
    /// The holder's number of units, its self-reported identity, and the time at which it got the lock.
    pub party: Party,
}

/// A waiter for a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiter {
    /// The lease that waits.
    pub lease: u64,
    /// The number of units that the waiter wants, its self-reported identity, and the time at which its wait began.
    pub party: Party,
}

/// Gets one lock; `None` if it has no holders or waiters.
pub fn get(state: &State, namespace: &str, name: &str) -> Result<Option<Held>, Fault> {
    let lock = LOCKS.get(state.view(), (namespace, name))?;
    lock.map(|lock| read(state.view(), namespace, name.to_owned(), lock)).transpose()
}

/// Returns the lease that holds a lock under this fencing token. Unlike [`get`], does not read the lock's queue.
pub fn holder(
    state: &State,
    namespace: &str,
    name: &str,
    token: u64,
) -> Result<Option<u64>, Fault> {
    lease_of(state.view(), namespace, name, token)
}

/// Whether a live lease no longer has the grant with this token. False if `state` is older than that grant.
pub fn is_released(
    state: &State,
    namespace: &str,
    name: &str,
    lease: u64,
    token: u64,
) -> Result<bool, Fault> {
    let view = state.view();
    if state.header().revision < token || !leases::is_live(view, namespace, lease)? {
        return Ok(false);
    }
    Ok(grant_of(view, namespace, name, lease)?.is_none_or(|(held, _)| held != token))
}

/// Returns the lease that holds a lock under this token. Like [`holder`], but usable while a command is applied.
pub(crate) fn lease_of(
    view: View<'_>,
    namespace: &str,
    name: &str,
    token: u64,
) -> Result<Option<u64>, Fault> {
    for row in GRANTS.scan(view, (namespace, name)) {
        let (_, grant) = row?;
        if grant.token == token && leases::is_live(view, namespace, grant.lease)? {
            return Ok(Some(grant.lease));
        }
    }
    Ok(None)
}

/// Returns the fencing token and the slot number with which `lease` holds the named lock.
pub(crate) fn grant_of(
    view: View<'_>,
    namespace: &str,
    name: &str,
    lease: u64,
) -> Result<Option<(u64, u64)>, Fault> {
    let Some(slot) = HELD.get(view, (lease, name))? else { return Ok(None) };
    Ok(GRANTS.get(view, (namespace, name, slot))?.map(|grant| (grant.token, slot)))
}

/// Whether a lease waits for the named lock in the lease's namespace.
pub(crate) fn awaits(view: View<'_>, name: &String, lease: u64) -> bool {
    QUEUES.tickets.contains(view, (lease, name))
}

/// Lists a namespace's locks by name, starting after `after` (empty for the first page). Also returns whether more
/// locks follow. A page ends at [`PAGE_MAX`] locks, or once its size reaches [`PAGE_BYTES_MAX`].
pub fn list(state: &State, namespace: &str, after: &str) -> Result<(Vec<Held>, bool), Fault> {
    let (view, mut locks, mut bytes) = (state.view(), Vec::new(), 0);
    for row in LOCKS.scan_after(view, namespace, (namespace, after)) {
        if locks.len() == PAGE_MAX || bytes >= PAGE_BYTES_MAX {
            return Ok((locks, true));
        }
        let ((_, name), lock) = row?;
        let held = read(view, namespace, name, lock)?;
        bytes += held.bytes_max();
        locks.push(held);
    }
    Ok((locks, false))
}

/// The first `limit` namespaces that have locks, in order.
pub fn namespaces(state: &State, limit: usize) -> Result<Vec<String>, Fault> {
    LOCKS.namespaces(state.view()).take(limit).collect()
}

/// Lock usage in all namespaces. Includes expired leases that have not been removed yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counts {
    /// Number of locks that have holders or waiters.
    pub locks: u64,
    /// Number of slots that are held.
    pub held: u64,
    /// Number of waiters in all queues.
    pub places: u64,
}

/// Counts the locks, their holders and their waiters.
pub fn counts(state: &State) -> Counts {
    let view = state.view();
    Counts { locks: LOCKS.rows(view), held: GRANTS.rows(view), places: QUEUES.places(view) }
}

pub(super) fn read(
    view: View<'_>,
    namespace: &str,
    name: String,
    lock: Lock,
) -> Result<Held, Fault> {
    let party = |lease: u64| PARTIES.get(view, (lease, &name)).map(Option::unwrap_or_default);
    let (mut holders, mut waiters) = (Vec::new(), Vec::new());
    for row in GRANTS.scan(view, (namespace, &name)) {
        let ((_, _, slot), Grant { lease, token }) = row?;
        let remaining_ms = leases::named(view, lease)?.remaining_ms(view.clock_ms);
        if remaining_ms > 0 {
            holders.push(Holder { slot, lease, token, remaining_ms, party: party(lease)? });
        }
    }
    for lease in QUEUES.waiting(view, namespace, &name)? {
        waiters.push(Waiter { lease, party: party(lease)? });
    }
    let capacity = CAPACITIES.get(view, (namespace, &name))?.map(|capacity| capacity.units);
    let slots = capacity.map_or(lock.slots, |units| Slots::Count(units.min(SLOTS_MAX)));
    Ok(Held { name, slots, capacity, holders, waiters })
}

impl Held {
    /// The lock's maximum size in a response.
    fn bytes_max(&self) -> usize {
        /// An upper bound on the size of the numbers, tags and lengths of a lock, holder or waiter.
        const FIXED_BYTES: usize = 80;
        let holders = self.holders.iter().map(|holder| &holder.party);
        let parties = holders.chain(self.waiters.iter().map(|waiter| &waiter.party));
        let texts = parties.map(|party| party.requester.as_ref().map_or(0, Requester::text_bytes));
        let parties: usize = texts.map(|bytes| FIXED_BYTES + bytes).sum();
        FIXED_BYTES + self.name.len() + self.slots.text_bytes() + parties
    }
}
