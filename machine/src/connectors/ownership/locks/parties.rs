//! The rows that describe a lock's holders and waiters, and that track how much of the lock's capacity is used.
//!
//! A *party* is a holder or waiter. `Command::Ask` adds its row, which stays while the lease holds or awaits the lock.

use super::rows::{CAPACITIES, Capacity, HELD, Key, PARTIES, Party, QUEUES};
use super::want::Requester;
use crate::base::fault::Fault;
use crate::base::table::{Txn, View};

/// Records a new holder or waiter, and the lock capacity that its request specifies.
pub(super) fn enter(
    txn: &mut Txn<'_>,
    key: Key<'_>,
    lease: u64,
    party: &Party,
    units: Option<u64>,
) -> Result<(), Fault> {
    if let Some(units) = units {
        let first = Capacity { units, used: 0, named_by: 0 };
        let capacity = CAPACITIES.get(txn.view(), key)?.unwrap_or(first);
        CAPACITIES.put(txn, key, &Capacity { named_by: capacity.named_by + 1, ..capacity })?;
    }
    PARTIES.put(txn, (lease, key.1), party)
}

/// Returns a holder's or waiter's row with a new requester (host, process, label); `None` if nothing would change.
pub(super) fn renamed(
    view: View<'_>,
    name: &String,
    lease: u64,
    requester: Option<&Requester>,
) -> Result<Option<Party>, Fault> {
    let Some(requester) = requester else { return Ok(None) };
    let party = PARTIES.get(view, (lease, name))?;
    let other = party.filter(|party| party.requester.as_ref() != Some(requester));
    Ok(other.map(|party| Party { requester: Some(requester.clone()), ..party }))
}

/// Records that `lease` now holds the lock.
pub(super) fn hold(txn: &mut Txn<'_>, key: Key<'_>, lease: u64) -> Result<(), Fault> {
    let Some(party) = PARTIES.get(txn.view(), (lease, key.1))? else { return Ok(()) };
    if let Some(weight) = party.weight {
        let capacity = named_capacity(txn.view(), key, lease)?;
        let used = capacity.used.checked_add(weight).ok_or_else(|| miscounted(lease))?;
        CAPACITIES.put(txn, key, &Capacity { used, ..capacity })?;
    }
    PARTIES.put(txn, (lease, key.1), &Party { since_wall_ms: txn.wall_ms, ..party })
}

/// Whether a party was a holder or a waiter.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Holder,
    Waiter,
}

/// Removes the row of a holder or waiter. A holder's units of the lock's capacity become free.
pub(super) fn leave(txn: &mut Txn<'_>, key: Key<'_>, lease: u64, role: Role) -> Result<(), Fault> {
    let Some(party) = PARTIES.get(txn.view(), (lease, key.1))? else { return Ok(()) };
    PARTIES.delete(txn, (lease, key.1));
    let Some(weight) = party.weight else { return Ok(()) };
    let Capacity { units, used, named_by } = named_capacity(txn.view(), key, lease)?;
    let freed = if role == Role::Holder { weight } else { 0 };
    match (used.checked_sub(freed), named_by.checked_sub(1)) {
        (Some(0), Some(0)) => {
            CAPACITIES.delete(txn, key);
            Ok(())
        }
        (Some(used), Some(named_by @ 1..)) => {
            CAPACITIES.put(txn, key, &Capacity { units, used, named_by })
        }
        _ => Err(miscounted(lease)),
    }
}

/// Says which lock a lease holds or awaits, and who asked for it; `None` if the lease has no lock.
pub(crate) fn spell_user(view: View<'_>, lease: u64) -> Result<Option<String>, Fault> {
    let (role, name) = match HELD.keys(view, lease).next().transpose()? {
        Some((_, name)) => ("holder of", name),
        None => match QUEUES.awaited(view, lease)?.pop() {
            Some(name) => ("waiter for", name),
            None => return Ok(None),
        },
    };
    let mut text = format!("a {role} lock {name}");
    if let Some(requester) = PARTIES.get(view, (lease, &name))?.and_then(|party| party.requester) {
        let Requester { host, pid, label } = requester;
        let parts = [host, if pid == 0 { String::new() } else { format!("pid {pid}") }, label];
        parts.iter().filter(|it| !it.is_empty()).for_each(|part| text += &format!(", {part}"));
    }
    Ok(Some(text))
}

/// Reads the lock's capacity row, which must exist because `lease` asked for the lock with a capacity.
fn named_capacity(view: View<'_>, key: Key<'_>, lease: u64) -> Result<Capacity, Fault> {
    CAPACITIES.get(view, key)?.ok_or_else(|| miscounted(lease))
}

fn miscounted(lease: u64) -> Fault {
    Fault::Contradiction { what: "a lock's capacity does not count lease", id: lease }
}
