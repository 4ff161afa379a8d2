//! Stores leases, with an index that orders them by expiry time.
//!
//! # Model
//!
//! A lease either belongs to one master ([`masters`](crate::masters)) or is only for locks. A lease lives until the
//! cluster clock reaches its deadline. Each renewal is numbered and sets a new deadline. A lease may have a *grace*
//! period. If the holder's connection breaks, such a lease can be *shrunk*: its remaining time is cut to the grace
//! period. A request to shrink a lease must give the number of the lease's last renewal.
//!
//! # Invariants
//!
//! - Each lease has exactly one row in the index, keyed by the lease's deadline.
//! - A lease has lapsed once the clock reaches its deadline, even if its rows still exist.
//! - Lease ids are revisions, so they increase and are never reused. A late renewal thus cannot revive an ended lease.
//! - Only a renewal extends a deadline. A request to shrink a lease carries a renewal number, and does nothing if the
//!   lease has been renewed since. A renewal shortens the deadline only if the holder asks to renew for just the grace
//!   period.

use serde::{Deserialize, Serialize};

use crate::base::fault::{Fault, Stop};
use crate::base::limits;
use crate::base::owners::Owned;
#[cfg(feature = "plant")]
use crate::base::plant::{self, Plant};
use crate::base::refusal::{Field, Refusal};
use crate::base::table::{Described, Table, Txn, Value, View};

/// Leases by id.
const LEASES: Table<u64, Lease> = Table::new(0x32, "lease");
/// Leases by deadline and id.
const DEADLINES: Table<(u64, u64), ()> = Table::new(0x33, "lease deadline");

/// The placeholder master id of a lease that is only for locks, and so belongs to no master.
pub(crate) const NO_MASTER: i64 = 0;

/// A lease. Renewing changes the last three fields, and shrinking changes the deadline. The other fields never change.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Lease {
    /// The namespace of the lease's master.
    pub(crate) namespace: String,
    /// The master that the lease makes active, or [`NO_MASTER`].
    pub(crate) master: i64,
    /// The installation that opened this lease. While this lease lives, no other installation may open a lease for the
    /// same master.
    pub(crate) instance: Instance,
    /// How long the lease lives without a renewal.
    pub(crate) ttl_ms: u64,
    /// Upper limit on the lease's remaining time after its holder's connection breaks; 0 for no limit.
    pub(crate) grace_ms: u64,
    /// The number of the last renewal, initially 0. A request to shrink the lease must carry this number.
    pub(crate) renewal: u64,
    /// The cluster time at which the lease expires. The claims held under the lease end at the same time.
    pub(crate) deadline_ms: u64,
    /// The wall-clock time of the last renewal. For display only.
    pub(crate) renewed_wall_ms: u64,
}

impl Value for Lease {
    const VERSION: u8 = 1;
    type At<'a> = Lease;
}

/// The hash of the secret that identifies one running installation.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Instance(pub(crate) [u8; 32]);

impl std::fmt::Debug for Instance {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.iter().take(4).try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl Lease {
    /// The lease's remaining time; 0 once it has lapsed.
    pub(crate) fn remaining_ms(&self, clock_ms: u64) -> u64 {
        self.deadline_ms.saturating_sub(clock_ms)
    }

    fn lives_in(&self, namespace: &str, clock_ms: u64) -> bool {
        !self.has_lapsed(clock_ms) && self.namespace == namespace
    }

    pub(crate) fn has_lapsed(&self, clock_ms: u64) -> bool {
        #[cfg(feature = "plant")]
        if plant::is(Plant::ExpireByPresence) {
            return false;
        }
        self.deadline_ms <= clock_ms
    }
}

/// Refuses a lease that is too short or too long, or has an invalid grace period.
pub(crate) fn check_times(ttl_ms: u64, grace_ms: u64) -> Result<(), Refusal> {
    let (actual, min, max) = (ttl_ms, limits::LEASE_TTL_MS_MIN, limits::LEASE_TTL_MS_MAX);
    if !(min..=max).contains(&actual) {
        return Err(Refusal::BadTtl { actual, min, max });
    }
    let (actual, min, max) = (grace_ms, limits::LEASE_GRACE_MS_MIN, ttl_ms);
    match actual == 0 || (min..=max).contains(&actual) {
        true => Ok(()),
        false => Err(Refusal::OutOfBounds { field: Field::GraceMs, actual, min, max }),
    }
}

/// Opens a lease that starts now. Its id is the revision of this step.
pub(crate) fn open(
    txn: &mut Txn<'_>,
    namespace: &str,
    master: i64,
    instance: Instance,
    (ttl_ms, grace_ms): (u64, u64),
) -> Result<u64, Fault> {
    let (id, namespace, renewal) = (txn.revision, namespace.to_owned(), 0);
    let (deadline_ms, renewed_wall_ms) = (txn.clock_ms.saturating_add(ttl_ms), txn.wall_ms);
    let lease = Lease {
        namespace,
        master,
        instance,
        ttl_ms,
        grace_ms,
        renewal,
        deadline_ms,
        renewed_wall_ms,
    };
    put(txn, id, &lease)?;
    Owned::Lease.inherit(txn, id)?;
    Ok(id)
}

/// Sets a lease's remaining time to `time_ms`, even if that shortens the lease. Returns the renewal's number.
pub(crate) fn renew(txn: &mut Txn<'_>, id: u64, lease: Lease, time_ms: u64) -> Result<u64, Fault> {
    DEADLINES.delete(txn, (lease.deadline_ms, id));
    let (deadline_ms, renewed_wall_ms) = (txn.clock_ms.saturating_add(time_ms), txn.wall_ms);
    let renewal = lease.renewal.saturating_add(1);
    put(txn, id, &Lease { renewal, deadline_ms, renewed_wall_ms, ..lease })?;
    Ok(renewal)
}

/// Caps a lease's remaining time at its grace period, and returns the remaining time.
pub(crate) fn shrink(txn: &mut Txn<'_>, id: u64, lease: Lease) -> Result<u64, Fault> {
    DEADLINES.delete(txn, (lease.deadline_ms, id));
    let grace_end_ms = txn.clock_ms.saturating_add(lease.grace_ms);
    let lease = Lease { deadline_ms: lease.deadline_ms.min(grace_end_ms), ..lease };
    put(txn, id, &lease)?;
    Ok(lease.remaining_ms(txn.clock_ms))
}

fn put(txn: &mut Txn<'_>, id: u64, lease: &Lease) -> Result<(), Fault> {
    DEADLINES.put(txn, (lease.deadline_ms, id), &())?;
    LEASES.put(txn, id, lease)
}

pub(crate) fn remove(txn: &mut Txn<'_>, id: u64, lease: &Lease) {
    DEADLINES.delete(txn, (lease.deadline_ms, id));
    LEASES.delete(txn, id);
    Owned::Lease.forget(txn, id);
}

/// Looks up a lease. Also returns an expired lease, as long as its row has not been removed.
pub(crate) fn get(view: View<'_>, id: u64) -> Result<Option<Lease>, Fault> {
    LEASES.get(view, id)
}

/// Whether a key is that of a lease.
pub(crate) fn is_row(key: &[u8]) -> bool {
    LEASES.has(key)
}

/// Looks up a lease whose id came from another row. The lease may have expired, but a missing row is a `Fault`.
pub(crate) fn named(view: View<'_>, id: u64) -> Result<Lease, Fault> {
    LEASES.get(view, id)?.ok_or(Fault::Contradiction { what: "no row for lease", id })
}

/// Looks up a lease. Refuses the request unless the lease is unexpired and belongs to this namespace.
pub(crate) fn live(view: View<'_>, namespace: &str, id: u64) -> Result<Lease, Stop> {
    let lease = get(view, id)?.filter(|lease| lease.lives_in(namespace, view.clock_ms));
    Ok(lease.ok_or(Refusal::LeaseLost { lease: id })?)
}

/// Whether a lease is live in this namespace.
pub(crate) fn is_live(view: View<'_>, namespace: &str, id: u64) -> Result<bool, Fault> {
    Ok(get(view, id)?.is_some_and(|lease| lease.lives_in(namespace, view.clock_ms)))
}

/// Returns the id of a lease's master. Refuses the request if the lease has ended or is only for locks.
pub(crate) fn master(view: View<'_>, namespace: &str, id: u64) -> Result<i64, Stop> {
    match live(view, namespace, id)?.master {
        NO_MASTER => Err(Refusal::LeaseWithoutMaster { lease: id }.into()),
        master => Ok(master),
    }
}

/// Returns the deadline and id of the lease that expires first, counting expired leases that are not yet removed.
pub(crate) fn first_deadline(view: View<'_>) -> Result<Option<(u64, u64)>, Fault> {
    let first = DEADLINES.scan_all(view).next().transpose()?;
    Ok(first.map(|(key, ())| key))
}

/// The number of live leases of masters, in all namespaces.
pub(crate) fn live_count(view: View<'_>) -> Result<u64, Fault> {
    let mut live = 0;
    for row in LEASES.scan_all(view) {
        let (_, lease) = row?;
        live += u64::from(lease.master != NO_MASTER && lease.deadline_ms > view.clock_ms);
    }
    Ok(live)
}

/// The oldest live lease of a namespace. Reads the leases of all namespaces up to that one.
pub(crate) fn first_live(view: View<'_>, namespace: &str) -> Result<Option<u64>, Fault> {
    for row in LEASES.scan_all(view) {
        let (id, lease) = row?;
        if lease.lives_in(namespace, view.clock_ms) {
            return Ok(Some(id));
        }
    }
    Ok(None)
}

/// The live leases of masters with their ids, in all namespaces.
pub(crate) fn of_masters(view: View<'_>) -> Result<Vec<(u64, Lease)>, Fault> {
    let mut all: Vec<(u64, Lease)> = LEASES.scan_all(view).collect::<Result<_, _>>()?;
    all.retain(|(_, lease)| lease.master != NO_MASTER && !lease.has_lapsed(view.clock_ms));
    Ok(all)
}

/// How long a lease's holder may rely on one renewal. A renewal over HTTP can ask for more than the lease's ttl.
pub(crate) fn whole_ttl_ms(view: View<'_>, id: u64) -> Result<u64, Fault> {
    named(view, id).map(|lease| lease.ttl_ms.max(lease.remaining_ms(view.clock_ms)))
}

/// The remaining time of the lease that expires last; 0 without leases.
pub(crate) fn longest_remaining_ms(view: View<'_>) -> Result<u64, Fault> {
    let last = DEADLINES.scan_all(view).last().transpose()?;
    Ok(last.map_or(0, |((deadline_ms, _), ())| deadline_ms.saturating_sub(view.clock_ms)))
}

/// The number of leases without a master.
pub(crate) fn without_master(view: View<'_>) -> Result<usize, Fault> {
    let mut count = 0;
    for row in LEASES.scan_all(view) {
        count += usize::from(row?.1.master == NO_MASTER);
    }
    Ok(count)
}

/// Describes a row of this file's tables.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    LEASES.describe(key, value).or_else(|| DEADLINES.describe(key, value))
}

/// Appends any violations of this file's invariants, and returns the number of leases.
pub(crate) fn audit(view: View<'_>, broken: &mut Vec<String>) -> Result<usize, Fault> {
    let mut leases = 0;
    for row in LEASES.scan_all(view) {
        let (id, lease) = row?;
        leases += 1;
        if !DEADLINES.contains(view, (lease.deadline_ms, id)) {
            broken.push(format!("lease {id} has no deadline"));
        }
    }
    if leases != DEADLINES.scan_all(view).count() {
        broken.push(format!("{leases} leases have more deadlines"));
    }
    Ok(leases)
}
