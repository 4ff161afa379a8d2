//! Remembers the grants that were *lost*: those that ended in any other way than by their holder's release.
//!
//! A process that outlives a lock is either a daemon, which the holder started on purpose before it released the lock,
//! or the rest of a job that has lost it. Only the way in which the grant ended tells them apart.
//!
//! Invariant: both tables have the same grants, which are the newest [`LOST_GRANTS_MAX`].

use crate::base::fault::Fault;
use crate::base::level;
use crate::base::limits::LOST_GRANTS_MAX;
use crate::base::table::{Counter, Described, Table, Txn, View};

/// The lost grants by their tokens, which are revisions and so need no name.
const LOST: Table<u64, ()> = Table::new(0x79, "lost grant");
/// The same tokens, by their numbers in the order of the losses.
const LOSSES: Table<u64, u64> = Table::new(0x7a, "loss");

/// Remembers a lost grant, and forgets the oldest one at the limit.
pub(super) fn note(txn: &mut Txn<'_>, token: u64) -> Result<(), Fault> {
    if txn.level < level::FENCE_LISTS || has(txn.view(), token) {
        return Ok(());
    }
    let number = Counter::LostGrants.next_id(txn)?.cast_unsigned();
    LOST.put(txn, token, &())?;
    LOSSES.put(txn, number, &token)?;
    let oldest = number.saturating_sub(LOST_GRANTS_MAX);
    if let Some(token) = LOSSES.get(txn.view(), oldest)? {
        LOSSES.delete(txn, oldest);
        LOST.delete(txn, token);
    }
    Ok(())
}

pub(super) fn has(view: View<'_>, token: u64) -> bool {
    LOST.contains(view, token)
}

pub(super) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    LOST.describe(key, value).or_else(|| LOSSES.describe(key, value))
}

pub(super) fn audit(view: View<'_>, broken: &mut Vec<String>) -> Result<(), Fault> {
    for row in LOSSES.scan_all(view) {
        let (number, token) = row?;
        if !has(view, token) {
            broken.push(format!("loss {number} has the unknown token {token}"));
        }
    }
    let wanted = Counter::LostGrants.get(view)?.min(LOST_GRANTS_MAX);
    let rows = [LOST.rows(view), LOSSES.rows(view)];
    if rows != [wanted; 2] {
        broken.push(format!("{wanted} lost grants have {rows:?} rows"));
    }
    Ok(())
}
