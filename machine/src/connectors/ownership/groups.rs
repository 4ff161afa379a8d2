//! Groups of change sources that are always owned together.
//!
//! # Model
//!
//! A change source may be in one named group. All members of a group are granted or freed together, in one step and at
//! one revision, so all members have the same fence. The member with the lowest id is the group's *head*, and holds the
//! group's only queue. A change source without a group is its own head.
//!
//! # Invariants
//!
//! - A group has one row per member, and at most [`GROUP_MEMBERS_MAX`] members.
//! - A group's members change only while the group has no owner and no waiters. So all members always have the same
//!   claim, and the head does not change while there is a queue. A member may also be removed from a group that a
//!   master owns without a lease.
//!
//! # What it leaves out
//!
//! A group has no row of its own, no id and no settings. A group exists as long as it has members.

use std::collections::BTreeMap;

use crate::base::fault::{Fault, Stop};
use crate::base::limits::GROUP_MEMBERS_MAX;
use crate::base::refusal::Refusal;
use crate::base::table::{Described, Table, Txn, View};
use crate::connectors::ownership::claims;

/// Members by namespace, group and change source.
const MEMBERS: Table<(String, String, i64), ()> = Table::new(0x46, "group member");

/// Returns all members of this change source's group, including the source itself, sorted by id.
pub(crate) fn members(
    view: View<'_>,
    namespace: &str,
    changesource: i64,
    group: Option<&str>,
) -> Result<Vec<i64>, Fault> {
    let Some(group) = group else { return Ok(vec![changesource]) };
    let members = MEMBERS.keys(view, (namespace, group));
    members.map(|key| key.map(|(_, _, member)| member)).collect()
}

/// Returns the head (lowest member id) of this change source's group. The group's queue is stored under that id.
pub(crate) fn head(
    view: View<'_>,
    namespace: &str,
    changesource: i64,
    group: Option<&str>,
) -> Result<i64, Fault> {
    let first = group.map(|group| first_member(view, namespace, group)).transpose()?.flatten();
    Ok(first.unwrap_or(changesource))
}

/// Returns the lowest change source id in a group; `None` if the group has no members.
pub(crate) fn first_member(
    view: View<'_>,
    namespace: &str,
    group: &str,
) -> Result<Option<i64>, Fault> {
    let first = MEMBERS.keys(view, (namespace, group)).next().transpose()?;
    Ok(first.map(|(_, _, member)| member))
}

/// Moves a change source into `group`, or out of its group if `group` is `None`. Returns whether it moved.
pub(crate) fn set(
    txn: &mut Txn<'_>,
    namespace: &str,
    changesource: i64,
    group: Option<&str>,
) -> Result<bool, Stop> {
    let view = txn.view();
    let record = claims::known_record(view, namespace, changesource)?;
    let present = record.group.as_deref();
    if present == group {
        return Ok(false);
    }
    check_free(view, namespace, head(view, namespace, changesource, present)?)?;
    if let Some(group) = group
        && let Some(first) = first_member(view, namespace, group)?
    {
        check_free(view, namespace, first)?;
        let actual = MEMBERS.keys(view, (namespace, group)).count() as u64 + 1;
        let allowed = GROUP_MEMBERS_MAX;
        if actual > allowed {
            return Err(Refusal::TooManyMembers { changesource, actual, allowed }.into());
        }
    }
    if let Some(present) = present {
        leave(txn, namespace, present, changesource);
    }
    if let Some(group) = group {
        MEMBERS.put(txn, (namespace, group, changesource), &())?;
    }
    claims::store_group(txn, namespace, changesource, record, group)?;
    Ok(true)
}

/// Takes a change source out of a group that has no waiters.
pub(crate) fn leave(txn: &mut Txn<'_>, namespace: &str, group: &str, changesource: i64) {
    MEMBERS.delete(txn, (namespace, group, changesource));
}

/// Refuses to change an owned change source. Waiters need no check here, because a freed change source is granted to
/// its waiters before a command touches it.
fn check_free(view: View<'_>, namespace: &str, head: i64) -> Result<(), Stop> {
    match claims::known_record(view, namespace, head)?.is_free() {
        true => Ok(()),
        false => Err(Refusal::ChangeSourceInUse { changesource: head }.into()),
    }
}

/// Describes a row of this file's table.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    MEMBERS.describe(key, value)
}

/// Whether a group's rows include a change source.
pub(crate) fn has_member(view: View<'_>, namespace: &str, group: &str, changesource: i64) -> bool {
    MEMBERS.contains(view, (namespace, group, changesource))
}

/// Appends any violations of this file's invariants. `named` is the number of change sources that have a group.
pub(crate) fn audit(view: View<'_>, named: usize, broken: &mut Vec<String>) -> Result<(), Fault> {
    let mut sizes: BTreeMap<(String, String), u64> = BTreeMap::new();
    for row in MEMBERS.scan_all(view) {
        let ((namespace, group, _), ()) = row?;
        *sizes.entry((namespace, group)).or_default() += 1;
    }
    let rows: u64 = sizes.values().sum();
    if rows != named as u64 {
        broken.push(format!("{named} change sources name groups that have {rows} members"));
    }
    for ((namespace, group), size) in sizes {
        if size > GROUP_MEMBERS_MAX {
            broken.push(format!("group {group} of {namespace} has {size} members"));
        }
    }
    Ok(())
}
