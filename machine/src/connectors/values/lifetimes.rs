//! Lifetimes: a value that has one is deleted once that much time has passed.
//!
//! # Model
//!
//! A value's deadline is part of its row, and an index lists the values by deadline. Log entries delete the values that
//! are due. Until then such a value is an ordinary one, so neither reads nor writes compare its deadline.
//!
//! Deadlines count on the *lifetime clock*. That is the cluster clock without the jumps by which a restore ends
//! everything else that has a deadline.
//!
//! # Invariants
//!
//! - A value has a row in the index if and only if it has a deadline.
//! - No value expires before the lifetime clock reaches its deadline.
//! - Values expire in the order of their deadlines, each at its own revision.

use serde::{Deserialize, Serialize};

use super::rows::{ITEMS, ItemKey};
use crate::base::fault::Fault;
use crate::base::limits::{LIFETIME_MS_MAX, LIFETIME_MS_MIN, REMOVED_ROW_BYTES};
use crate::base::refusal::{Field, Refusal, check_bounds};
use crate::base::rows::{Kind, Made, State};
use crate::base::table::{Counter, Described, Table, Txn, View};

/// The values that have a lifetime, by deadline, namespace, object and name.
const DEADLINES: Table<(u64, String, i64, String), ()> = Table::new(0x26, "item deadline");

/// A tick for an expiry waits for a multiple of this many milliseconds, so that close deadlines share it.
const EXPIRY_STEP_MS: u64 = 250;

/// What a write does to the lifetime of its value. The fields are lifetimes in milliseconds; `None` means forever.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lifetime {
    /// The value gets this lifetime, whichever it had.
    Replace(Option<u64>),
    /// An existing value keeps its deadline. A new value gets this lifetime.
    Keep(Option<u64>),
}

impl Lifetime {
    pub(crate) fn validate(self) -> Result<(), Refusal> {
        let check = |ms| check_bounds(Field::ExpireMs, ms, LIFETIME_MS_MIN..=LIFETIME_MS_MAX);
        self.of_new_value().map_or(Ok(()), check)
    }

    /// The lifetime of a value that the write creates.
    pub(super) fn of_new_value(self) -> Option<u64> {
        let (Lifetime::Replace(ms) | Lifetime::Keep(ms)) = self;
        ms
    }
}

/// The cluster time at which the leader should tick for the next expiry; `None` if no value has a lifetime. While
/// values are overdue, that time is already due.
pub fn next_expiry_ms(state: &State) -> Option<u64> {
    let view = state.view();
    let next = || -> Result<Option<u64>, Fault> {
        let Some((deadline_ms, ..)) = first(view)? else { return Ok(None) };
        Ok(match deadline_ms.checked_add(Counter::SkippedMs.get(view)?) {
            Some(due_ms) if due_ms > view.clock_ms => {
                due_ms.checked_next_multiple_of(EXPIRY_STEP_MS)
            }
            due_ms => due_ms,
        })
    };
    // If a row is unreadable, a tick is due immediately, so that applying the tick reports the fault.
    next().unwrap_or(Some(0))
}

/// The number of values that have a lifetime.
pub(crate) fn count(view: View<'_>) -> u64 {
    DEADLINES.rows(view)
}

/// Deletes values that are due, up to `budget`. A value counts once more for each [`REMOVED_ROW_BYTES`].
pub(crate) fn expire(
    state: &mut State,
    mut budget: u64,
    wall_ms: u64,
    made: &mut Made,
) -> Result<(), Fault> {
    while budget > 0
        && let Some((deadline_ms, namespace, object, name)) = first(state.view())?
        && is_due(state.view(), deadline_ms)?
    {
        state.unrefused_step(wall_ms, Kind::Write, made, |txn| {
            let item = (namespace.as_str(), object, name.as_str());
            let row = ITEMS.get(txn.view(), item)?.filter(|it| it.deadline_ms == Some(deadline_ms));
            let missing = Fault::Contradiction { what: "no value for deadline", id: deadline_ms };
            let bytes = row.ok_or(missing)?.value.len() as u64;
            budget = budget.saturating_sub(1 + bytes / REMOVED_ROW_BYTES);
            ITEMS.delete(txn, item);
            reindex(txn, item, Some(deadline_ms), None)
        })?;
    }
    Ok(())
}

/// Runs `jump`, which advances the cluster clock although no time passes. Every value keeps its remaining time.
pub(crate) fn paused(
    state: &mut State,
    jump: impl FnOnce(&mut State) -> Result<(), Fault>,
) -> Result<(), Fault> {
    if count(state.view()) == 0 {
        return jump(state);
    }
    let skip = |state: &mut State, ms| {
        let made = &mut Made::default();
        state.unrefused_step(0, Kind::Bookkeeping, made, |txn| Counter::SkippedMs.set(txn, ms))
    };
    let paused_at_ms = now_ms(state.view())?;
    // This holds the lifetime clock at 0, and puts every deadline beyond the end of the cluster clock.
    skip(state, u64::MAX)?;
    jump(state)?;
    skip(state, state.header().clock_ms - paused_at_ms)
}

/// The deadline of a lifetime that begins now.
pub(super) fn deadline_ms(view: View<'_>, lifetime_ms: Option<u64>) -> Result<Option<u64>, Fault> {
    lifetime_ms.map(|ms| Ok(now_ms(view)?.saturating_add(ms))).transpose()
}

/// The time until a deadline. It is at least 1 ms, because requests use 0 for a value without a lifetime.
pub(super) fn remaining_ms(view: View<'_>, deadline_ms: Option<u64>) -> Result<Option<u64>, Fault> {
    deadline_ms.map(|ms| Ok(ms.saturating_sub(now_ms(view)?).max(1))).transpose()
}

/// Updates the index for a value whose deadline changes from `before` to `after`.
pub(super) fn reindex(
    txn: &mut Txn<'_>,
    (namespace, object, name): ItemKey<'_>,
    before: Option<u64>,
    after: Option<u64>,
) -> Result<(), Fault> {
    if before == after {
        return Ok(());
    }
    if let Some(ms) = before {
        DEADLINES.delete(txn, (ms, namespace, object, name));
    }
    after.map_or(Ok(()), |ms| DEADLINES.put(txn, (ms, namespace, object, name), &()))
}

fn is_due(view: View<'_>, deadline_ms: u64) -> Result<bool, Fault> {
    #[cfg(feature = "plant")]
    let deadline_ms = crate::base::plant::expired_at(deadline_ms);
    Ok(deadline_ms <= now_ms(view)?)
}

/// The lifetime clock.
fn now_ms(view: View<'_>) -> Result<u64, Fault> {
    Ok(view.clock_ms.saturating_sub(Counter::SkippedMs.get(view)?))
}

fn first(view: View<'_>) -> Result<Option<(u64, String, i64, String)>, Fault> {
    if count(view) == 0 {
        return Ok(None);
    }
    Ok(DEADLINES.scan_all(view).next().transpose()?.map(|(key, ())| key))
}

/// Describes a row of this file's table.
pub(super) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    DEADLINES.describe(key, value)
}

/// Appends any violations of this file's invariants. `expiring` is the number of values that have a deadline.
pub(super) fn audit(view: View<'_>, expiring: u64, broken: &mut Vec<String>) -> Result<(), Fault> {
    for row in DEADLINES.scan_all(view) {
        let ((deadline_ms, namespace, object, name), ()) = row?;
        let item = ITEMS.get(view, (&namespace, object, &name))?;
        if item.is_none_or(|item| item.deadline_ms != Some(deadline_ms)) {
            broken.push(format!("item {name} of object {object} has no deadline {deadline_ms}"));
        }
    }
    if expiring != count(view) {
        broken.push(format!("{expiring} items have a deadline, and {} are listed", count(view)));
    }
    if Counter::SkippedMs.get(view)? > view.clock_ms {
        broken.push("the lifetime clock stands still".to_owned());
    }
    Ok(())
}
