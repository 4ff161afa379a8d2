//! The rows of change sources and claims, and the functions that grant and free change sources.
//!
//! # Model
//!
//! A change source ([`changesources`](crate::changesources)) has one row, which includes its claim. A grant writes the
//! claim to the rows of the whole group (`groups.rs`), adds the claim to an index by owner, and updates the owner's
//! claim count. Freeing a change source undoes these changes, and marks the source as ready for its next waiter.
//!
//! # Invariants
//!
//! - A claim is stored in the change source's row, has one row in the index by owner, and is counted once in its
//!   master's row.
//! - Either all members of a group have the same claim, or no member has a claim.
//! - The token of a claim is the revision of the step that granted it.

use serde::{Deserialize, Serialize};

use crate::base::fault::{Fault, Stop};
use crate::base::limits;
#[cfg(feature = "plant")]
use crate::base::plant;
use crate::base::refusal::Refusal;
use crate::base::table::{Described, Table, Txn, Value, View};
use crate::connectors::ownership::{groups, masters, move_rows, queues};

/// Change sources by namespace and id.
pub(crate) const SOURCES: Table<(String, i64), Record> = Table::new(0x40, "change source");
/// An index of claims, keyed by namespace, master and change source. It is used to find what a master owns.
const OWNED: Table<(String, i64, i64), ()> = Table::new(0x42, "owned");

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The change source's name. Never changes.
    pub(crate) name: String,
    /// The current claim. It is cleared when a caller unsets the owner, or the owner releases it or loses its lease.
    pub(crate) claim: Option<Claim>,
    /// The source's group, which can change only while the source is unowned. A group is claimed and freed as a whole.
    pub(crate) group: Option<String>,
}

impl Record {
    /// Whether the change source has no claim. A claim under a lapsed lease still counts as a claim.
    pub(crate) fn is_free(&self) -> bool {
        self.claim.is_none()
    }
}

/// A master's ownership of a change source, with its fencing token. Neither field changes while the claim lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) master: i64,
    pub(crate) token: u64,
}

/// The owner of a change source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claimant {
    /// The master's id.
    pub master: i64,
    /// The master's name.
    pub master_name: String,
    /// The revision that granted the claim.
    pub token: u64,
    /// The lease that the claim depends on, if any.
    pub lease: Option<u64>,
    /// The lease's remaining time by the cluster clock; 0 without a lease.
    pub remaining_ms: u64,
}

impl Value for Record {
    const VERSION: u8 = 1;
    type At<'a> = Record;
}

/// Reads a change source's row. Refuses the request if the change source does not exist.
pub(crate) fn known_record(
    view: View<'_>,
    namespace: &str,
    changesource: i64,
) -> Result<Record, Stop> {
    let record = SOURCES.get(view, (namespace, changesource))?;
    Ok(record.ok_or(Refusal::UnknownChangeSource { id: changesource })?)
}

/// Reads a change source whose id came from another row. The source must exist, so a missing row is a `Fault`.
pub(crate) fn existing(
    view: View<'_>,
    namespace: &str,
    changesource: i64,
) -> Result<Record, Fault> {
    SOURCES.get(view, (namespace, changesource))?.ok_or_else(|| missing(changesource))
}

pub(crate) fn known_head(view: View<'_>, namespace: &str, changesource: i64) -> Result<i64, Stop> {
    let record = known_record(view, namespace, changesource)?;
    Ok(groups::head(view, namespace, changesource, record.group.as_deref())?)
}

/// Stores which group a change source is in.
pub(crate) fn store_group(
    txn: &mut Txn<'_>,
    namespace: &str,
    changesource: i64,
    record: Record,
    group: Option<&str>,
) -> Result<(), Fault> {
    let record = Record { group: group.map(str::to_owned), ..record };
    SOURCES.put(txn, (namespace, changesource), &record)
}

/// The number of change sources that are granted together: the size of this source's group, or 1 without a group.
pub(crate) fn group_size(
    view: View<'_>,
    namespace: &str,
    changesource: i64,
) -> Result<usize, Fault> {
    let group = existing(view, namespace, changesource)?.group;
    Ok(groups::members(view, namespace, changesource, group.as_deref())?.len())
}

/// Grants a free change source and its whole group to a master, and returns the token.
pub(crate) fn grant(
    txn: &mut Txn<'_>,
    namespace: &str,
    changesource: i64,
    record: Record,
    master: i64,
) -> Result<u64, Stop> {
    let Some(owner) = masters::record(txn.view(), namespace, master)? else {
        return Err(Refusal::UnknownMaster { id: master }.into());
    };
    let members = groups::members(txn.view(), namespace, changesource, record.group.as_deref())?;
    let (actual, allowed) =
        (u64::from(owner.claims) + members.len() as u64, limits::CLAIMS_PER_MASTER_MAX);
    let claims = match u32::try_from(actual) {
        Ok(claims) if claims <= allowed => claims,
        Ok(_) | Err(_) => {
            return Err(Refusal::TooManyClaims { master, actual, allowed: allowed.into() }.into());
        }
    };
    masters::set_claims(txn, namespace, master, owner, claims)?;
    let token = txn.revision;
    #[cfg(feature = "plant")]
    let token = plant::token(token);
    for member in members {
        let record = existing(txn.view(), namespace, member)?;
        let record = Record { claim: Some(Claim { master, token }), ..record };
        SOURCES.put(txn, (namespace, member), &record)?;
        OWNED.put(txn, (namespace, master, member), &())?;
    }
    Ok(token)
}

/// Frees a change source and its whole group, if they have an owner.
pub(crate) fn free(
    txn: &mut Txn<'_>,
    namespace: &str,
    changesource: i64,
    record: Record,
) -> Result<(), Fault> {
    let Some(Claim { master, .. }) = record.claim else {
        return Ok(());
    };
    let members = groups::members(txn.view(), namespace, changesource, record.group.as_deref())?;
    let owner = masters::record(txn.view(), namespace, master)?;
    let freed = u32::try_from(members.len()).ok();
    let Some((owner, claims)) = owner.and_then(|owner| {
        let claims = owner.claims.checked_sub(freed?)?;
        Some((owner, claims))
    }) else {
        return Err(missing(changesource));
    };
    masters::set_claims(txn, namespace, master, owner, claims)?;
    for member in members {
        let record = existing(txn.view(), namespace, member)?;
        take_away(txn, namespace, member, master, record)?;
    }
    Ok(())
}

/// Frees one change source. The caller updates the master's claim count and frees the rest of the group. The group's
/// only queue is stored under its head (the member with the lowest id).
fn take_away(
    txn: &mut Txn<'_>,
    namespace: &str,
    changesource: i64,
    master: i64,
    record: Record,
) -> Result<(), Fault> {
    let head = groups::head(txn.view(), namespace, changesource, record.group.as_deref())?;
    OWNED.delete(txn, (namespace, master, changesource));
    SOURCES.put(txn, (namespace, changesource), &Record { claim: None, ..record })?;
    match head == changesource {
        true => queues::SOURCES.note_freed(txn, namespace, &head),
        false => Ok(()),
    }
}

/// Frees all change sources of a master, and returns the number freed. The caller updates the master's claim count.
pub(crate) fn free_all(txn: &mut Txn<'_>, namespace: &str, master: i64) -> Result<u32, Fault> {
    let owned: Vec<i64> = OWNED
        .scan(txn.view(), (namespace, master))
        .map(|row| row.map(|((_, _, changesource), ())| changesource))
        .collect::<Result<_, _>>()?;
    let mut freed = 0;
    for changesource in owned {
        let record = existing(txn.view(), namespace, changesource)?;
        take_away(txn, namespace, changesource, master, record)?;
        freed += 1;
    }
    Ok(freed)
}

/// Removes the row of a change source, and its claim. The other members of its group keep theirs.
pub(crate) fn remove(
    txn: &mut Txn<'_>,
    namespace: &str,
    changesource: i64,
    claim: Option<Claim>,
) -> Result<(), Fault> {
    SOURCES.delete(txn, (namespace, changesource));
    move_rows::MOVES.delete(txn, (namespace, changesource));
    let Some(Claim { master, .. }) = claim else { return Ok(()) };
    OWNED.delete(txn, (namespace, master, changesource));
    let owner = masters::record(txn.view(), namespace, master)?;
    let owner = owner.ok_or_else(|| missing(changesource))?;
    let claims = owner.claims.checked_sub(1).ok_or_else(|| missing(changesource))?;
    masters::set_claims(txn, namespace, master, owner, claims)
}

/// The current owner of a change source.
pub(crate) fn claimant(
    view: View<'_>,
    namespace: &str,
    record: &Record,
) -> Result<Option<Claimant>, Fault> {
    let Some(Claim { master, token }) = record.claim else {
        return Ok(None);
    };
    let Some(owner) = masters::read(view, namespace, master)? else {
        return Err(missing(master));
    };
    if owner.claims == 0 {
        // The claim ended when its lease lapsed, although the rows still exist.
        return Ok(None);
    }
    let masters::Master { name: master_name, lease, remaining_ms, .. } = owner;
    Ok(Some(Claimant { master, master_name, token, lease, remaining_ms }))
}

fn missing(id: i64) -> Fault {
    Fault::Contradiction {
        what: "no master or lease for the claim on change source",
        id: id.cast_unsigned(),
    }
}

/// Describes a row of this file's tables.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    SOURCES.describe(key, value).or_else(|| OWNED.describe(key, value))
}

/// Counts the change sources that a master owns, according to the `OWNED` index.
pub(crate) fn owned_count(view: View<'_>, namespace: &str, master: i64) -> usize {
    OWNED.keys(view, (namespace, master)).count()
}

/// Appends any invariant violations in the claim of one change source.
pub(crate) fn audit_one(
    view: View<'_>,
    revision: u64,
    (namespace, id): (&str, i64),
    record: &Record,
    broken: &mut Vec<String>,
) -> Result<(), Fault> {
    let Record { claim, group, .. } = record;
    if let Some(group) = group {
        let head = groups::head(view, namespace, id, Some(group))?;
        let of_head = existing(view, namespace, head)?.claim;
        if *claim != of_head || !groups::has_member(view, namespace, group, id) {
            broken.push(format!("{id} of {group} has {claim:?}, and {head} has {of_head:?}"));
        }
    }
    if let Some(Claim { master, token }) = *claim
        && (token > revision || !OWNED.contains(view, (namespace, master, id)))
    {
        broken.push(format!("change source {id} is owned by {master} under {token}"));
    }
    Ok(())
}

/// The number of claims in the index, for all masters.
pub(crate) fn indexed_count(view: View<'_>) -> usize {
    OWNED.scan_all(view).count()
}
