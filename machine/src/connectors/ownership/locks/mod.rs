//! Locks: names that a limited number of leases may hold at a time. A lease holds a lock only while the lease lives.
//!
//! # Model
//!
//! A lock has one slot, unless its first caller asks for more. A lease takes a free slot, or queues for one. The holder
//! gets a fencing *token*: the revision of the grant. The token proves ownership in writes ([`fences`](crate::fences)),
//! and to external systems that compare tokens. Slots are numbered from 0, and may have names.
//!
//! A lock with one unnamed slot can be shared. To share it, a lease specifies the lock's *capacity* in units, and takes
//! some of those units. The number of units taken is the lease's *weight*. Each such holder also has a slot number and
//! a token. A lease that asks for the single slot instead of units holds the lock exclusively.
//!
//! | file | content |
//! |---|---|
//! | `want.rs` | what a lease asks for, and how its requester describes itself |
//! | `rows.rs` | the tables, their events and their audit |
//! | `grants.rs` | which lease gets a lock, and when |
//! | `lost.rs` | the grants that their holders did not release |
//! | `queue_length.rs` | the length of a queue |
//! | `parties.rs` | the weight and the description of each holder and waiter, and the capacity |
//! | `read.rs` | queries |
//! | `withheld.rs` | placeholders for the holders of an earlier cluster |
//!
//! # Invariants
//!
//! - A lock without a capacity never has more holders than slots. A lock with a capacity has at most [`SLOTS_MAX`]
//!   holders. Each holder has its own slot and its own lease.
//! - The weights of the holders never add up to more than the capacity. An exclusive holder is the only holder.
//! - A token is the revision of its grant, so tokens increase with every grant, even if the lock was removed in
//!   between.
//! - A lock has rows only while it has holders or waiters, and its slots do not change in that time. A lock's capacity
//!   stays fixed while any holder or waiter that specified that capacity remains.
//! - Only the first lease in the queue can get the lock, even if the lock has room for a later lease.
//! - From feature level [`level::WEIGHTS`] on, no command scans a whole queue. The exception is a queue created before
//!   that level, which is scanned once to find its length.
//!
//! # What it leaves out
//!
//! This module does not renew or end leases. `masters.rs` does both for all leases.

mod grants;
mod lost;
mod parties;
mod queue_length;
mod read;
mod rows;
mod want;
mod withheld;

use serde::{Deserialize, Serialize};

use crate::base::fault::{Fault, Stop};
use crate::base::level;
use crate::base::operation::{Context, Operation};
use crate::base::refusal::{Field, Refusal, check_name};
use crate::base::table::{self, Txn, View};
use crate::connectors::ownership::leases;
pub use grants::LOCKS_PER_LEASE_MAX;
use grants::{Asked, Outcome};
pub(crate) use grants::{Fate, check, fate, free_all, has_freed, lose_all, serve_freed};
pub(crate) use parties::spell_user;
pub use queue_length::AHEAD_EXACT_MAX;
pub use read::{Counts, Held, Holder, Waiter, counts, get, holder, is_released, list, namespaces};
pub(crate) use read::{awaits, grant_of, lease_of};
use rows::QUEUES;
pub use rows::{Event, Party};
pub(crate) use rows::{audit, describe, event, is_event};
pub use want::{
    CAPACITY_MAX, HOST_BYTES_MAX, LABEL_BYTES_MAX, Requester, SLOTS_BYTES_MAX, SLOTS_MAX, Slots,
    Want,
};
pub(crate) use withheld::placeholders;
pub use withheld::{WITHHELD, Withholding, withheld, withheld_ms};

/// A command on locks and their leases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "fields are what their names say; the others are described")]
pub enum Command {
    /// Opens a lease that is only for locks, and belongs to no master.
    OpenLease {
        namespace: String,
        /// How long the lease lives without a renewal.
        ttl_ms: u64,
        /// Upper limit on the lease's remaining time after its holder's connection breaks; 0 for no limit.
        grace_ms: u64,
    },
    /// Takes a free slot of a lock. This command is used instead of [`Command::Ask`] while the feature level is below
    /// [`level::WEIGHTS`]. It writes only rows that older nodes understand.
    Acquire {
        namespace: String,
        name: String,
        slots: Slots,
        lease: u64,
        /// Whether the lease joins the queue if no slot is free.
        waits: bool,
        /// 0, unless the caller rejoins the queue. It then passes the lease of its first wait, to keep its position.
        first_lease: u64,
    },
    /// Releases a slot, if it is held under this token.
    Release { namespace: String, name: String, token: u64 },
    /// Removes the lease from the lock's queue of waiters.
    StopWaiting { namespace: String, name: String, lease: u64 },
    /// Takes a slot or units of a lock, and records who asked and when. Fields are as in [`Command::Acquire`].
    Ask {
        namespace: String,
        name: String,
        want: Want,
        lease: u64,
        waits: bool,
        first_lease: u64,
        requester: Option<Requester>,
    },
    /// Like [`Command::Release`], but by another caller than the holder, so the grant is lost.
    Revoke { namespace: String, name: String, token: u64 },
}

/// The result of a lock command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The lease is open.
    Lease {
        /// The lease's id, which is the revision that opened the lease.
        lease: u64,
    },
    /// The lease holds the lock.
    Granted {
        /// The fencing token: the revision at which the lock was granted.
        token: u64,
        /// The slot that the lease holds.
        slot: u64,
    },
    /// The lease waits for the lock.
    Waiting {
        /// Number of leases ahead in the queue. The number is exact if this lease is last in the queue or among the
        /// first [`AHEAD_EXACT_MAX`] waiters. Otherwise the number may be too high.
        ahead: u64,
    },
    /// The lock cannot be granted now; nothing changed.
    Taken,
    /// Whether the lock was released. False if it was not held under the given token.
    Released(bool),
    /// Whether the lease was removed from the queue. False if it was not waiting.
    Stopped(bool),
}

impl Command {
    pub(crate) fn namespace(&self) -> &str {
        match self {
            Command::OpenLease { namespace, .. }
            | Command::Acquire { namespace, .. }
            | Command::Release { namespace, .. }
            | Command::Revoke { namespace, .. }
            | Command::StopWaiting { namespace, .. }
            | Command::Ask { namespace, .. } => namespace,
        }
    }

    fn lock(&self) -> Option<rows::Key<'_>> {
        match self {
            Command::OpenLease { .. } => None,
            Command::Acquire { namespace, name, .. }
            | Command::Release { namespace, name, .. }
            | Command::Revoke { namespace, name, .. }
            | Command::StopWaiting { namespace, name, .. }
            | Command::Ask { namespace, name, .. } => Some((namespace, name)),
        }
    }
}

impl Operation for Command {
    type Reply = Reply;

    fn validate(&self) -> Result<(), Refusal> {
        check_name(Field::Namespace, self.namespace())?;
        if let Some((_, name)) = self.lock() {
            check_name(Field::Name, name)?;
        }
        match self {
            Command::OpenLease { ttl_ms, grace_ms, .. } => leases::check_times(*ttl_ms, *grace_ms),
            Command::Acquire { slots, .. } => slots.validate(),
            Command::Release { .. } | Command::Revoke { .. } | Command::StopWaiting { .. } => {
                Ok(())
            }
            Command::Ask { want, requester, .. } => {
                want.validate()?;
                requester.as_ref().map_or(Ok(()), Requester::validate)
            }
        }
    }

    fn level(&self) -> u32 {
        match self {
            Command::OpenLease { .. }
            | Command::Acquire { .. }
            | Command::Release { .. }
            | Command::StopWaiting { .. } => level::LOCKS,
            Command::Ask { .. } => level::WEIGHTS,
            Command::Revoke { .. } => level::FENCE_LISTS,
        }
    }

    fn text_bytes(&self) -> usize {
        let asked = match self {
            Command::Acquire { slots, .. } => slots.text_bytes(),
            Command::OpenLease { .. }
            | Command::Release { .. }
            | Command::Revoke { .. }
            | Command::StopWaiting { .. } => 0,
            Command::Ask { want, requester, .. } => {
                want.text_bytes() + requester.as_ref().map_or(0, Requester::text_bytes)
            }
        };
        self.namespace().len() + self.lock().map_or(0, |(_, name)| name.len()) + asked
    }

    fn growth(&self, view: View<'_>) -> Result<u64, Fault> {
        Ok(match self {
            Command::Acquire { name, lease, .. } if grants::is_new(view, *lease, name) => {
                table::of_rows(4, 3 * self.text_bytes())
            }
            Command::Ask { name, lease, requester, .. }
                if grants::is_new(view, *lease, name)
                    || parties::renamed(view, name, *lease, requester.as_ref())?.is_some() =>
            {
                table::of_rows(6, 5 * self.text_bytes())
            }
            // The number of lock leases has no limit (unlike masters' leases), so they count against the quota. Of the
            // three rows counted here, one holds the lease's secret.
            Command::OpenLease { .. } => table::of_rows(3, self.text_bytes()),
            Command::Acquire { .. }
            | Command::Release { .. }
            | Command::Revoke { .. }
            | Command::StopWaiting { .. }
            | Command::Ask { .. } => 0,
        })
    }

    fn lapsed_in_the_way(&self, view: View<'_>) -> Result<Option<u64>, Fault> {
        self.lock().map_or(Ok(None), |key| grants::lapsed_in_the_way(view, key))
    }

    fn is_awaited(&self, view: View<'_>) -> Result<bool, Fault> {
        Ok(self.lock().is_some_and(|(ns, name)| QUEUES.is_freed(view, ns, name)))
    }

    fn serve(&self, txn: &mut Txn<'_>) -> Result<(), Fault> {
        self.lock().map_or(Ok(()), |key| grants::serve(txn, key))
    }

    fn apply(&self, txn: &mut Txn<'_>, context: Context) -> Result<Reply, Stop> {
        match self {
            Command::OpenLease { namespace, ttl_ms, grace_ms } => {
                let (instance, times) = (leases::Instance([0; 32]), (*ttl_ms, *grace_ms));
                let lease = leases::open(txn, namespace, leases::NO_MASTER, instance, times)?;
                Ok(Reply::Lease { lease })
            }
            &Command::Acquire { ref namespace, ref name, ref slots, lease, waits, first_lease } => {
                let want = &Want::Slots(slots.clone());
                let asked = Asked { want, lease, waits, first_lease, party: None };
                grants::acquire(txn, (namespace, name), asked).map(Reply::from)
            }
            Command::Release { namespace, name, token } => {
                Ok(Reply::Released(grants::release(txn, (namespace, name), *token)?))
            }
            Command::Revoke { namespace, name, token } => {
                Ok(Reply::Released(grants::revoke(txn, (namespace, name), *token)?))
            }
            Command::StopWaiting { namespace, name, lease } => {
                // Tickets (queue positions) can repeat across namespaces, so check that the lease waits in this
                // namespace. Older nodes lack this check. Skip it below `level::WEIGHTS`, or the nodes' states would
                // diverge.
                let may_wait = context.level < level::WEIGHTS
                    || QUEUES.has_place(txn.view(), namespace, name, *lease)?;
                Ok(Reply::Stopped(
                    may_wait && grants::stop_waiting(txn, (namespace, name), *lease)?,
                ))
            }
            Command::Ask { namespace, name, want, lease, waits, first_lease, requester } => {
                let (weight, requester) = (want.weight(), requester.clone());
                let party = Some(Party { weight, requester, since_wall_ms: txn.wall_ms });
                let (lease, waits, first_lease) = (*lease, *waits, *first_lease);
                let asked = Asked { want, lease, waits, first_lease, party };
                grants::acquire(txn, (namespace, name), asked).map(Reply::from)
            }
        }
    }
}

impl From<Outcome> for Reply {
    fn from(outcome: Outcome) -> Reply {
        match outcome {
            Outcome::Granted { token, slot } => Reply::Granted { token, slot },
            Outcome::Waiting { ahead } => Reply::Waiting { ahead },
            Outcome::Taken => Reply::Taken,
        }
    }
}
