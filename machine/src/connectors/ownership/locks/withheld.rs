//! Placeholders for the lock holders of an earlier cluster.
//! For the reasons, see `docs/internals/design.md#placeholder-leases`.
//!
//! A placeholder is an ordinary holder. The old holder does not know its lease or its token, so nobody renews it.
//!
//! # Invariants
//!
//! - Each old holder has a placeholder with the same slot and weight, for at least the holder's whole ttl.
//! - An old waiter may have got the lock after the state was saved. So a lock that had waiters has no room until the
//!   longest ttl of its waiters has passed.

use std::collections::{BTreeMap, BTreeSet};

use super::read::{self, Held};
use super::rows::{GRANTS, LOCKS, Lock, PARTIES, Party};
use super::want::{LABEL_BYTES_MAX, Requester, Slots};
use super::{grants, parties};
use crate::base::fault::Fault;
use crate::base::owners::Owned;
use crate::base::rows::State;
use crate::base::table::{Txn, View};
use crate::connectors::ownership::leases::{self, Instance};

/// The start of a placeholder's label. Commands recognise placeholders by this text, so it must never change.
pub const WITHHELD: &str = "withheld for the previous cluster";

/// The withheld locks of one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Withholding {
    /// The locks that are withheld, wholly or in part.
    pub names: BTreeSet<String>,
    /// The time until none of them is withheld, by the cluster clock.
    pub remaining_ms: u64,
}

/// The withheld locks by namespace. Placeholders have the lowest lease ids, so this reads no later holder or waiter.
pub fn withheld(state: &State) -> Result<BTreeMap<String, Withholding>, Fault> {
    let (view, mut all) = (state.view(), BTreeMap::<String, Withholding>::new());
    for row in PARTIES.scan_all(view) {
        let ((lease, name), party) = row?;
        if !is_placeholder(&party) {
            break;
        }
        let lease = leases::named(view, lease)?;
        let remaining_ms = lease.remaining_ms(view.clock_ms);
        if remaining_ms > 0 {
            let locks = all.entry(lease.namespace).or_default();
            locks.names.insert(name);
            locks.remaining_ms = locks.remaining_ms.max(remaining_ms);
        }
    }
    Ok(all)
}

/// The time until no part of a lock is withheld, by the cluster clock; 0 if none is.
pub fn withheld_ms(state: &State, namespace: &str, name: &str) -> Result<u64, Fault> {
    let (view, mut longest_ms) = (state.view(), 0);
    // Spares each waiter the scan of the holders, unless the cluster withholds something.
    if !PARTIES.scan_all(view).next().transpose()?.is_some_and(|(_, party)| is_placeholder(&party))
    {
        return Ok(0);
    }
    for row in GRANTS.scan(view, (namespace, name)) {
        let lease = row?.1.lease;
        if PARTIES.get(view, (lease, name))?.as_ref().is_some_and(is_placeholder) {
            longest_ms = longest_ms.max(leases::named(view, lease)?.remaining_ms(view.clock_ms));
        }
    }
    Ok(longest_ms)
}

fn is_placeholder(party: &Party) -> bool {
    party.requester.as_ref().is_some_and(|requester| requester.label.starts_with(WITHHELD))
}

/// A grant that a successor makes in place of an old one.
pub(crate) struct Placeholder {
    namespace: String,
    name: String,
    slots: Slots,
    capacity: Option<u64>,
    slot: u64,
    party: Party,
    ttl_ms: u64,
    /// The credential of the old lease. Only it, or an admin, may end the placeholder.
    owner: Option<u64>,
}

/// Plans the placeholders for all locks of an old state.
pub(crate) fn placeholders(old: View<'_>) -> Result<Vec<Placeholder>, Fault> {
    let mut all = Vec::new();
    for row in LOCKS.scan_all(old) {
        let ((namespace, name), lock) = row?;
        let held = read::read(old, &namespace, name, lock.clone())?;
        let mut waiters_ttl_ms = 0;
        for waiter in &held.waiters {
            waiters_ttl_ms = waiters_ttl_ms.max(leases::whole_ttl_ms(old, waiter.lease)?);
        }
        let holders = held.holders.iter().map(|it| (it.slot, it.lease, it.party.clone()));
        for (slot, lease, party) in holders.chain(awaited_room(&held)) {
            all.push(Placeholder {
                namespace: namespace.clone(),
                name: held.name.clone(),
                slots: lock.slots.clone(),
                capacity: party.weight.and(held.capacity),
                slot,
                party: Party { requester: Some(marked(party.requester)), ..party },
                ttl_ms: leases::whole_ttl_ms(old, lease)?.max(waiters_ttl_ms),
                owner: Owned::Lease.get(old, lease)?,
            });
        }
    }
    Ok(all)
}

impl Placeholder {
    /// Opens the placeholder's lease and grants its slot. Each placeholder needs its own step.
    pub(crate) fn enter(self, txn: &mut Txn<'_>) -> Result<(), Fault> {
        let Placeholder { namespace, name, slots, capacity, slot, party, ttl_ms, owner } = self;
        let (key, instance) = ((namespace.as_str(), &name), Instance([0; 32]));
        let lease = leases::open(txn, &namespace, leases::NO_MASTER, instance, (ttl_ms, 0))?;
        owner.map_or(Ok(()), |owner| Owned::Lease.set(txn, lease, owner))?;
        parties::enter(txn, key, lease, &party, capacity)?;
        let lock = LOCKS.get(txn.view(), key)?.unwrap_or(Lock { slots, held: 0 });
        grants::grant_slot(txn, key, lock, lease, slot).map(drop)
    }
}

/// The free slots or units of a lock that has waiters, as (slot, lease, party) in the name of its first waiter.
fn awaited_room(held: &Held) -> Vec<(u64, u64, Party)> {
    let Some(first) = held.waiters.first() else { return Vec::new() };
    let is_free = |slot: &u64| held.holders.binary_search_by_key(slot, |it| it.slot).is_err();
    let free = (0..held.slots.count()).filter(is_free);
    let fill = |slot, weight| (slot, first.lease, Party { weight, ..first.party.clone() });
    let Some(capacity) = held.capacity else { return free.map(|slot| fill(slot, None)).collect() };
    let weights = held.holders.iter().map(|it| it.party.weight.unwrap_or(capacity));
    match weights.fold(capacity, u64::saturating_sub) {
        0 => Vec::new(),
        units => free.take(1).map(|slot| fill(slot, Some(units))).collect(),
    }
}

/// Puts [`WITHHELD`] before the label. Keeps the host and the process, where an operator can look for the old holder.
fn marked(old: Option<Requester>) -> Requester {
    let old = old.unwrap_or(Requester { host: String::new(), pid: 0, label: String::new() });
    let mut label = match old.label.as_str() {
        "" => WITHHELD.to_owned(),
        label if label.starts_with(WITHHELD) => label.to_owned(),
        label => format!("{WITHHELD}: {label}"),
    };
    while label.len() as u64 > LABEL_BYTES_MAX {
        label.pop();
    }
    Requester { label, ..old }
}
