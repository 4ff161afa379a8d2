//! Grants locks: acquiring, waiting, serving the queue and releasing.
//!
//! Invariant: a lock is marked as *freed* (ready to be granted) if and only if the first lease in its queue can get it.
//! To maintain this invariant, every change to a lock's holders or queue ends with [`settle`].

use super::parties::{self, Role};
use super::rows::{
    self, CAPACITIES, Capacity, GRANTS, Grant, HELD, Key, LOCKS, Lock, PARTIES, Party, QUEUES,
};
use super::want::{self, Want};
use super::{lost, queue_length};
use crate::base::fault::{Fault, Stop};
#[cfg(feature = "plant")]
use crate::base::plant::{self, Plant};
use crate::base::refusal::Refusal;
use crate::base::table::{Txn, View};
use crate::connectors::ownership::leases;

/// Maximum number of locks that one lease may hold or wait for. The number is limited because a single step releases
/// all locks of an ending lease.
pub const LOCKS_PER_LEASE_MAX: u64 = 1024;

/// A request for a lock.
pub(super) struct Asked<'a> {
    pub(super) want: &'a Want,
    pub(super) lease: u64,
    pub(super) waits: bool,
    pub(super) first_lease: u64,
    /// The caller's identity and requested weight. `None` for `Command::Acquire`: older nodes cannot read `Party` rows.
    pub(super) party: Option<Party>,
}

/// The result of a request for a lock.
pub(super) enum Outcome {
    Granted { token: u64, slot: u64 },
    Waiting { ahead: u64 },
    Taken,
}

/// Grants a lock to a lease, or queues the lease. The caller must first serve all waiters that can get the lock.
pub(super) fn acquire(txn: &mut Txn<'_>, key: Key<'_>, asked: Asked<'_>) -> Result<Outcome, Stop> {
    let (Asked { want, lease, waits, first_lease, party }, (namespace, name)) = (asked, key);
    let view = txn.view();
    leases::live(view, namespace, lease)?;
    let lock = LOCKS.get(view, key)?;
    let lock = lock.unwrap_or_else(|| Lock { slots: want.slots().clone(), held: 0 });
    let capacity = CAPACITIES.get(view, key)?;
    check_size(name, &lock, capacity, want)?;
    let is_new = is_new(view, lease, name);
    match is_new {
        true => check_lock_count(view, lease)?,
        false => check_weight(view, lease, name, want)?,
    }
    let requester = party.as_ref().and_then(|party| party.requester.as_ref());
    if let Some(renamed) = parties::renamed(view, name, lease, requester)? {
        PARTIES.put(txn, (lease, name), &renamed)?;
    }
    let view = txn.view();
    if let Some(slot) = HELD.get(view, (lease, name))? {
        let missing = Fault::Contradiction { what: "no grant for the lock's slot", id: slot };
        let Grant { token, .. } = GRANTS.get(view, (namespace, name, slot))?.ok_or(missing)?;
        return Ok(Outcome::Granted { token, slot });
    }
    let is_first = QUEUES.first(view, namespace, name)?.is_none();
    #[cfg(feature = "plant")]
    let is_first = is_first || (is_new && plant::is(Plant::LightOvertakes));
    let is_free = is_first && lock.has_room(capacity, want.weight());
    if !is_free && !waits {
        return Ok(Outcome::Taken);
    }
    if is_new && let Some(party) = &party {
        parties::enter(txn, key, lease, party, want.capacity())?;
    }
    if is_free {
        return Ok(grant(txn, key, lock, lease)?);
    }
    if party.is_some() {
        queue_length::keep_length(txn, key)?;
    }
    // A waiter that rejoins the queue keeps its position. `first_lease`, being a revision, shows when its wait began.
    let since = if first_lease == 0 { txn.revision } else { first_lease };
    let ahead = queue_length::join(txn, key, lease, since)?;
    // A waiter that rejoins may now be first in the queue, and may need fewer units than the previous first waiter. So
    // check again whether the lock can be granted.
    settle(txn, key)?;
    Ok(Outcome::Waiting { ahead })
}

/// Whether a lease neither holds a lock nor waits for it.
pub(super) fn is_new(view: View<'_>, lease: u64, name: &String) -> bool {
    !HELD.contains(view, (lease, name)) && !QUEUES.tickets.contains(view, (lease, name))
}

/// Refuses a request that specifies different slots or a different capacity than the existing lock has.
fn check_size(
    name: &str,
    lock: &Lock,
    capacity: Option<Capacity>,
    want: &Want,
) -> Result<(), Refusal> {
    let units = capacity.map(|capacity| capacity.units);
    if lock.slots == *want.slots() && units.zip(want.capacity()).is_none_or(|(a, b)| a == b) {
        return Ok(());
    }
    let present = want::spell_size(&lock.slots, units);
    let asked = want::spell_size(want.slots(), want.capacity());
    let asked = if asked == present { "these names in this order".to_owned() } else { asked };
    Err(Refusal::OtherSlots { lock: name.to_owned(), present, asked })
}

/// Refuses a lease that has reached its lock limit. Locks that the lease waits for count too, so that no waiter is
/// refused when its turn comes.
fn check_lock_count(view: View<'_>, lease: u64) -> Result<(), Refusal> {
    let actual = HELD.keys(view, lease).count() + QUEUES.tickets.keys(view, lease).count();
    let (actual, allowed) = (actual as u64, LOCKS_PER_LEASE_MAX);
    if actual < allowed { Ok(()) } else { Err(Refusal::TooManyLocks { lease, actual, allowed }) }
}

/// Refuses a repeated request that asks for a different weight (number of units) than the original request. Without
/// this check, the caller would assume that it holds units that were never granted.
fn check_weight(view: View<'_>, lease: u64, name: &String, want: &Want) -> Result<(), Stop> {
    let weight = rows::weight(view, lease, name)?;
    if weight == want.weight() {
        return Ok(());
    }
    let (present, asked) = (want::spell_weight(weight), want::spell_weight(want.weight()));
    Err(Refusal::OtherWeight { lease, lock: name.clone(), present, asked }.into())
}

/// Grants the first free slot to a lease.
fn grant(txn: &mut Txn<'_>, key: Key<'_>, lock: Lock, lease: u64) -> Result<Outcome, Fault> {
    let slot = first_free_slot(txn.view(), key, lock.held)?;
    grant_slot(txn, key, lock, lease, slot)
}

/// Grants a slot, which must be free, to a lease.
pub(super) fn grant_slot(
    txn: &mut Txn<'_>,
    key: Key<'_>,
    lock: Lock,
    lease: u64,
    slot: u64,
) -> Result<Outcome, Fault> {
    let (namespace, name) = key;
    let token = txn.revision;
    #[cfg(feature = "plant")]
    let token = plant::token(token);
    LOCKS.put(txn, key, &Lock { held: lock.held + 1, ..lock })?;
    GRANTS.put(txn, (namespace, name, slot), &Grant { lease, token })?;
    HELD.put(txn, (lease, name), &slot)?;
    parties::hold(txn, key, lease)?;
    Ok(Outcome::Granted { token, slot })
}

fn first_free_slot(view: View<'_>, key: Key<'_>, held: u64) -> Result<u64, Fault> {
    // If the held slots are numbered without a gap, the next number is free. Skipping the search in that case lets a
    // long queue for a shared lock be served in linear time.
    if held == 0 || GRANTS.scan_after(view, key, (key.0, key.1, held - 1)).next().is_none() {
        return Ok(held);
    }
    let mut slot = 0;
    for taken in GRANTS.keys(view, key) {
        if taken?.2 != slot {
            break;
        }
        slot += 1;
    }
    Ok(slot)
}

/// Finds an expired lease that has not been removed yet and blocks the lock. Such a lease either holds the lock, or is
/// queued ahead of waiters that could take free units.
pub(super) fn lapsed_in_the_way(view: View<'_>, key: Key<'_>) -> Result<Option<u64>, Fault> {
    if leases::first_deadline(view)?.is_none_or(|(deadline_ms, _)| deadline_ms > view.clock_ms) {
        return Ok(None);
    }
    for row in GRANTS.scan(view, key) {
        let (_, Grant { lease, .. }) = row?;
        if leases::named(view, lease)?.has_lapsed(view.clock_ms) {
            return Ok(Some(lease));
        }
    }
    match QUEUES.first(view, key.0, key.1)? {
        Some((_, lease)) if CAPACITIES.contains(view, key) => {
            Ok(leases::get(view, lease)?.filter(|row| row.has_lapsed(view.clock_ms)).map(|_| lease))
        }
        Some(_) | None => Ok(None),
    }
}

/// Whether any lock can be granted to the first lease in its queue.
pub(crate) fn has_freed(view: View<'_>) -> Result<bool, Fault> {
    Ok(QUEUES.first_freed(view)?.is_some())
}

/// Finds the first lock that can be granted, and grants it to one waiter.
pub(crate) fn serve_freed(txn: &mut Txn<'_>) -> Result<usize, Fault> {
    let Some((namespace, name)) = QUEUES.first_freed(txn.view())? else { return Ok(0) };
    serve(txn, (&namespace, &name)).map(|()| 1)
}

/// Grants the lock to the first live lease in the queue, if the lock has room for that lease.
pub(super) fn serve(txn: &mut Txn<'_>, key: Key<'_>) -> Result<(), Fault> {
    let (namespace, name) = key;
    if let Some(lock) = LOCKS.get(txn.view(), key)? {
        while let Some((ticket, lease)) = QUEUES.first(txn.view(), namespace, name)?
            && rows::fits(txn.view(), key, &lock, lease)?
        {
            QUEUES.remove(txn, key, ticket, lease);
            queue_length::shorten(txn, key)?;
            if leases::is_live(txn.view(), namespace, lease)? {
                // Stop after one grant. A token is the revision of a step, so each grant needs its own step.
                grant(txn, key, lock, lease)?;
                break;
            }
            parties::leave(txn, key, lease, Role::Waiter)?;
        }
    }
    settle(txn, key)
}

/// Updates a lock after a change. Removes the lock if it is unused. Otherwise records whether the lock is freed, that
/// is, whether the lock has room for the first waiter.
fn settle(txn: &mut Txn<'_>, key: Key<'_>) -> Result<(), Fault> {
    let (namespace, name) = key;
    QUEUES.note_served(txn, namespace, name);
    let Some(lock) = LOCKS.get(txn.view(), key)? else { return Ok(()) };
    match QUEUES.first(txn.view(), namespace, name)? {
        Some((_, lease)) if rows::fits(txn.view(), key, &lock, lease)? => {
            QUEUES.note_freed(txn, namespace, name)?;
        }
        None if lock.held == 0 => {
            LOCKS.delete(txn, key);
        }
        Some(_) | None => {}
    }
    Ok(())
}

/// Removes a lease from the queue. Returns false if it was not waiting.
pub(super) fn stop_waiting(txn: &mut Txn<'_>, key: Key<'_>, lease: u64) -> Result<bool, Fault> {
    let waited = QUEUES.leave(txn, key.0, key.1, lease)?;
    if waited {
        queue_length::shorten(txn, key)?;
        parties::leave(txn, key, lease, Role::Waiter)?;
    }
    settle(txn, key)?;
    Ok(waited)
}

/// Releases the slot that is held under this fencing token. Returns false if no holder has the token.
pub(super) fn release(txn: &mut Txn<'_>, key: Key<'_>, token: u64) -> Result<bool, Fault> {
    let mut held = None;
    for row in GRANTS.scan(txn.view(), key) {
        let ((_, _, slot), grant) = row?;
        let is_it = grant.token == token;
        #[cfg(feature = "plant")]
        let is_it = is_it || plant::is(Plant::ReleaseUnchecked);
        if is_it {
            held = Some((slot, grant.lease));
            break;
        }
    }
    match held {
        Some((slot, lease)) => free(txn, key, slot, lease).map(|()| true),
        None => Ok(false),
    }
}

fn free(txn: &mut Txn<'_>, key: Key<'_>, slot: u64, lease: u64) -> Result<(), Fault> {
    let (namespace, name) = key;
    let Some(Lock { slots, held: held @ 1.. }) = LOCKS.get(txn.view(), key)? else {
        return Err(Fault::Contradiction { what: "no lock for the grant to lease", id: lease });
    };
    GRANTS.delete(txn, (namespace, name, slot));
    HELD.delete(txn, (lease, name));
    LOCKS.put(txn, key, &Lock { slots, held: held - 1 })?;
    parties::leave(txn, key, lease, Role::Holder)?;
    settle(txn, key)
}

/// Like [`free_all`], for a lease that its holder has not closed. Its grants are lost.
pub(crate) fn lose_all(txn: &mut Txn<'_>, namespace: &str, lease: u64) -> Result<(), Fault> {
    let held: Vec<_> = HELD.scan(txn.view(), lease).collect::<Result<_, _>>()?;
    for ((_, name), slot) in held {
        let missing = Fault::Contradiction { what: "no grant for the lock's slot", id: slot };
        let grant = GRANTS.get(txn.view(), (namespace, name.as_str(), slot))?.ok_or(missing)?;
        lost::note(txn, grant.token)?;
    }
    free_all(txn, namespace, lease)
}

/// Like [`release`], for a caller that is not the holder. The grant is lost.
pub(super) fn revoke(txn: &mut Txn<'_>, key: Key<'_>, token: u64) -> Result<bool, Fault> {
    let was_held = release(txn, key, token)?;
    if was_held {
        lost::note(txn, token)?;
    }
    Ok(was_held)
}

/// Releases all locks of a lease that is ending, and removes the lease from all lock queues.
pub(crate) fn free_all(txn: &mut Txn<'_>, namespace: &str, lease: u64) -> Result<(), Fault> {
    for name in QUEUES.awaited(txn.view(), lease)? {
        stop_waiting(txn, (namespace, &name), lease)?;
    }
    let held: Vec<(String, u64)> = HELD
        .scan(txn.view(), lease)
        .map(|row| row.map(|((_, name), slot)| (name, slot)))
        .collect::<Result<_, _>>()?;
    held.iter().try_for_each(|(name, slot)| free(txn, (namespace, name), *slot, lease))
}

/// Refuses a write unless `token` is the fencing token of a current holder of the lock.
pub(crate) fn check(
    view: View<'_>,
    namespace: &str,
    name: &String,
    token: u64,
) -> Result<(), Stop> {
    match fate(view, (namespace, name), token)? {
        Fate::Held => Ok(()),
        Fate::Lost | Fate::Released => Err(Refusal::LockLost { lock: name.clone(), token }.into()),
    }
}

/// What has become of a grant.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Held,
    /// It has ended in any other way than by its holder's release.
    Lost,
    /// Its holder has released it, or the cluster does not remember it.
    Released,
}

/// What has become of the grant with this fencing token.
pub(crate) fn fate(view: View<'_>, key: Key<'_>, token: u64) -> Result<Fate, Fault> {
    #[cfg(feature = "plant")]
    if plant::is(Plant::LockNotChecked) {
        return Ok(Fate::Held);
    }
    for row in GRANTS.scan(view, key) {
        let (_, grant) = row?;
        if grant.token == token {
            let has_lapsed = leases::named(view, grant.lease)?.has_lapsed(view.clock_ms);
            return Ok(if has_lapsed { Fate::Lost } else { Fate::Held });
        }
    }
    Ok(if lost::has(view, token) { Fate::Lost } else { Fate::Released })
}
