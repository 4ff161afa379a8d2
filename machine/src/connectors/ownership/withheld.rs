//! Withholds what the leases of an earlier cluster held, in the first state of its successor.
//! For the reasons, see `docs/internals/design.md#placeholder-leases`.
//!
//! An old holder believes in its lease until the ttl has passed, and may have renewed after the state was saved. So
//! *placeholders* take its place: new leases that nobody renews. Apply treats them like any other lease.
//!
//! # Invariants
//!
//! - A placeholder shares no lease id and no token with the old cluster, so old renewals and old fences are refused.
//! - A master's placeholder has its name and change sources, for the longest ttl of the master and of the leases
//!   that waited for those sources. As with any lease, the installation that opened it may replace it.

use std::collections::BTreeMap;

use super::{claims, groups, leases, locks, masters, queues};
use crate::base::fault::{Fault, Stop};
use crate::base::owners::Owned;
use crate::base::rows::{Kind, Made, State};
use crate::base::table::{Txn, View};

/// Adds placeholders for the live leases of `old` to `new`, in which all leases have ended.
pub(crate) fn withhold(old: View<'_>, new: &mut State, wall_ms: u64) -> Result<(), Fault> {
    for placeholder in locks::placeholders(old)? {
        step(new, wall_ms, |txn| Ok(placeholder.enter(txn)?))?;
    }
    let mut claimed = claimed(old)?;
    for (id, lease) in leases::of_masters(old)? {
        let (namespace, master) = (lease.namespace.as_str(), lease.master);
        let heads = claimed.remove(&id).unwrap_or_default();
        let mut ttl_ms = leases::whole_ttl_ms(old, id)?;
        for head in &heads {
            for waiter in queues::SOURCES.waiting(old, namespace, head)? {
                ttl_ms = ttl_ms.max(leases::whole_ttl_ms(old, waiter)?);
            }
        }
        // The step has the time of the last renewal, which lists show as the master's last activity.
        step(new, lease.renewed_wall_ms, |txn| {
            let placeholder =
                masters::activate(txn, namespace, master, lease.instance, (ttl_ms, 0))?;
            let owner = Owned::Lease.get(old, id)?;
            Ok(owner.map_or(Ok(()), |owner| Owned::Lease.set(txn, placeholder, owner))?)
        })?;
        for head in heads {
            step(new, wall_ms, |txn| {
                let record = claims::existing(txn.view(), namespace, head)?;
                claims::grant(txn, namespace, head, record, master).map(drop)
            })?;
        }
    }
    Ok(())
}

/// The change sources of each live lease. A group is listed once, by its head.
fn claimed(view: View<'_>) -> Result<BTreeMap<u64, Vec<i64>>, Fault> {
    let mut claimed = BTreeMap::<u64, Vec<i64>>::new();
    for row in claims::SOURCES.scan_all(view) {
        let ((namespace, id), record) = row?;
        if let Some(lease) = claims::claimant(view, &namespace, &record)?.and_then(|it| it.lease)
            && groups::head(view, &namespace, id, record.group.as_deref())? == id
        {
            claimed.entry(lease).or_default().push(id);
        }
    }
    Ok(claimed)
}

/// Runs one step. The old state had the same grants, so a refusal means that it contradicts itself.
fn step(
    state: &mut State,
    wall_ms: u64,
    run: impl FnOnce(&mut Txn<'_>) -> Result<(), Stop>,
) -> Result<(), Fault> {
    let made = &mut Made::default();
    let (what, id) = ("an old claim is refused at revision", state.header().revision);
    state.step(wall_ms, Kind::Write, made, run)?.map_err(|_| Fault::Contradiction { what, id })
}
