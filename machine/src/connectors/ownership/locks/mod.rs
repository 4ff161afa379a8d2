//! Locks: names that a few may hold at a time, each for as long as its lease lives.
//!
//! # Model
//!
//! A lock has slots, one unless its first caller asks for more. A lease takes a free slot, or stands in line for
//! one. The grant's *token* is the revision that gave it: proof for writes ([`fenced`](crate::fenced))
//! and for everything outside that compares tokens. Slots have numbers, from 0 on, and may have names.
//!
//! A lock with one unnamed slot can be shared: a lease names a *capacity*, and takes some units of it, its
//! *weight*. Each such holder has a slot number and a token too. A lease that asks for the one slot is exclusive.
//!
//! | file | content |
//! |---|---|
//! | `want.rs` | what a lease asks for, and who it says it is |
//! | `rows.rs` | the tables, their events and their audit |
//! | `grants.rs` | who gets a lock, and when |
//! | `line.rs` | the length of a queue |
//! | `parties.rs` | the weight and the description of each holder and waiter, and the capacity |
//! | `read.rs` | queries |
//!
//! # Invariants
//!
//! - There are never more holders than slots, or with a capacity than [`SLOTS_MAX`]. No two are in one slot, and
//!   each is a lease of its own.
//! - The weights of the holders never add up to more than the capacity. An exclusive holder is alone.
//! - A token is the revision of its grant: it rises with every grant, also of a lock that was gone in between.
//! - A lock has rows while it is held or waited for, and none before and after. Its slots stay the same meanwhile.
//!   Its capacity stays the same while a holder or waiter has named it.
//! - Only the first lease in the queue can get the lock, even if a later one would fit.
//! - From [`level::WEIGHTS`] on, no command reads a whole queue, except once to count one from before.
//!
//! # What it leaves out
//!
//! Renewing and ending leases: `masters.rs` does that for all of them.

mod grants;
mod line;
mod parties;
mod read;
mod rows;
mod want;

use serde::{Deserialize, Serialize};

use crate::connectors::ownership::leases;
use crate::ground::fault::{Fault, Stop};
use crate::ground::level;
use crate::ground::operation::{Context, Operation};
use crate::ground::refusal::{Field, Refusal, check_name};
use crate::ground::table::{self, Txn, View};
pub use grants::LOCKS_PER_LEASE_MAX;
use grants::{Asked, Outcome};
pub(crate) use grants::{check, free_all, has_freed, serve_freed};
pub use line::AHEAD_EXACT_MAX;
pub use read::{Counts, Held, Holder, Waiter, counts, get, holder, list, namespaces};
pub(crate) use read::{awaits, grant_of, lease_of};
use rows::QUEUES;
pub use rows::{Event, Party};
pub(crate) use rows::{audit, describe, event, is_event};
pub use want::{
    CAPACITY_MAX, HOST_BYTES_MAX, LABEL_BYTES_MAX, Requester, SLOTS_BYTES_MAX, SLOTS_MAX, Slots,
    Want,
};

/// A write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "fields are what their names say; the others are described")]
pub enum Command {
    /// Opens a lease for locks alone: it makes no master active.
    OpenLease {
        namespace: String,
        /// How long it lives without a renewal.
        ttl_ms: u64,
        /// How long it lives at most once its holder's connection has broken; 0: as long as ever.
        grace_ms: u64,
    },
    /// Takes a free slot of a lock. This is [`Command::Ask`] for states below [`level::WEIGHTS`]: it writes only
    /// rows that older nodes know.
    Acquire {
        namespace: String,
        name: String,
        slots: Slots,
        lease: u64,
        /// Whether the lease stands in line if no slot is free.
        waits: bool,
        /// The first lease under which its holder has waited for this grant; 0 for a new waiter.
        first_lease: u64,
    },
    /// Gives a slot back, if it is held under this token.
    Release { namespace: String, name: String, token: u64 },
    /// Does not wait any more.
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
}

/// What a write did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The lease is open.
    Lease {
        /// Its id: the revision that opened it.
        lease: u64,
    },
    /// The lease holds the lock.
    Granted {
        /// The fence: the revision of the grant.
        token: u64,
        /// Which slot it has.
        slot: u64,
    },
    /// The lease waits for the lock.
    Waiting {
        /// How many wait before it. May be too high if the lease is neither the last nor among the first
        /// [`AHEAD_EXACT_MAX`].
        ahead: u64,
    },
    /// The lock cannot be granted now; nothing changed.
    Taken,
    /// Whether the lock was held under that token.
    Released(bool),
    /// Whether the lease waited.
    Stopped(bool),
}

impl Command {
    fn namespace(&self) -> &str {
        match self {
            Command::OpenLease { namespace, .. }
            | Command::Acquire { namespace, .. }
            | Command::Release { namespace, .. }
            | Command::StopWaiting { namespace, .. }
            | Command::Ask { namespace, .. } => namespace,
        }
    }

    /// The lock that it is about.
    fn lock(&self) -> Option<rows::Key<'_>> {
        match self {
            Command::OpenLease { .. } => None,
            Command::Acquire { namespace, name, .. }
            | Command::Release { namespace, name, .. }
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
            Command::Release { .. } | Command::StopWaiting { .. } => Ok(()),
            Command::Ask { want, requester, .. } => {
                want.validate()?;
                requester.as_ref().map_or(Ok(()), Requester::validate)
            }
        }
    }

    fn level(&self) -> u32 {
        if matches!(self, Command::Ask { .. }) { level::WEIGHTS } else { level::LOCKS }
    }

    fn text_bytes(&self) -> usize {
        let asked = match self {
            Command::Acquire { slots, .. } => slots.text_bytes(),
            Command::OpenLease { .. } | Command::Release { .. } | Command::StopWaiting { .. } => 0,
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
            // Any number can be opened, unlike leases of masters. The secret that they have takes a row's room.
            Command::OpenLease { .. } => table::of_rows(3, self.text_bytes()),
            Command::Acquire { .. }
            | Command::Release { .. }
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
            Command::StopWaiting { namespace, name, lease } => {
                // Tickets can be equal in two namespaces. Older nodes compare only the tickets.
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
