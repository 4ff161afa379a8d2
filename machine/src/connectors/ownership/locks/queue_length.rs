//! Stores the length of a lock's queue, so that a lease can join the queue without counting the other waiters.
//!
//! Invariant: a stored length equals the number of waiters in the queue, and is never 0. A queue has no stored length
//! until a lease joins through [`Command::Ask`](super::Command::Ask).

use super::rows::{Key, LENGTHS, QUEUES};
use crate::base::fault::{Fault, Stop};
use crate::base::table::Txn;

/// Maximum number of leases that are counted to find how many are ahead of a waiter. A waiter further back in the queue
/// gets an estimate instead: the total number of other waiters.
pub const AHEAD_EXACT_MAX: u64 = 64;

/// Stores the length of a queue, unless it is stored already. The caller adds a lease to the queue in the same step.
pub(super) fn keep_length(txn: &mut Txn<'_>, key: Key<'_>) -> Result<(), Fault> {
    match LENGTHS.contains(txn.view(), key) {
        true => Ok(()),
        false => LENGTHS.put(txn, key, &QUEUES.length(txn.view(), key.0, key.1)),
    }
}

/// Adds a lease to the queue unless it is already waiting. Returns how many leases are ahead in the queue.
pub(super) fn join(txn: &mut Txn<'_>, key: Key<'_>, lease: u64, since: u64) -> Result<u64, Stop> {
    let (namespace, name) = key;
    let Some(length) = LENGTHS.get(txn.view(), key)? else {
        return QUEUES.join(txn, namespace, name, lease, since);
    };
    let (ticket, length) = match QUEUES.tickets.get(txn.view(), (lease, name))? {
        Some(ticket) => (ticket, length),
        None => (QUEUES.insert(txn, key, lease, since, length)?, length + 1),
    };
    set_length(txn, key, length)?;
    let is_last = ticket == txn.revision;
    let ahead = match is_last {
        true => None,
        false => Some(QUEUES.ahead(txn.view(), key, ticket, AHEAD_EXACT_MAX)?),
    };
    Ok(ahead.filter(|ahead| *ahead < AHEAD_EXACT_MAX).unwrap_or(length.saturating_sub(1)))
}

/// Updates the stored length after a waiter was removed from the queue.
pub(super) fn shorten(txn: &mut Txn<'_>, key: Key<'_>) -> Result<(), Fault> {
    match LENGTHS.get(txn.view(), key)? {
        Some(length) => set_length(txn, key, length.saturating_sub(1)),
        None => Ok(()),
    }
}

fn set_length(txn: &mut Txn<'_>, key: Key<'_>, length: u64) -> Result<(), Fault> {
    if length > 0 {
        return LENGTHS.put(txn, key, &length);
    }
    LENGTHS.delete(txn, key);
    Ok(())
}
