//! Locks for callers without a session. Taking such a lock opens an *implicit* lease, which ends when the holder
//! releases the lock or stops renewing it. So the holder needs to remember only its fencing token.
//!
//! Invariants:
//! - This module renews or ends only implicit leases. Any other lease may hold further locks, and is renewed by its own
//!   holder.
//! - A renewal never shortens a holder's remaining time.

use serde::{Deserialize, Serialize};

use crate::base::fault::{Fault, Stop};
use crate::base::operation::{Context, Operation as _};
use crate::base::owners::Owned;
use crate::base::refusal::Refusal;
use crate::base::table::{Txn, View};
use crate::connectors::ownership::leases::{self, Instance};
use crate::connectors::ownership::locks::{self, Requester, Want};
use crate::connectors::ownership::masters;

/// Maximum time that a waiter's lease lives without a renewal, in milliseconds. Without this limit, a waiter whose node
/// has died could still be granted the lock. The lock would then be blocked for the waiter's whole requested ttl.
pub const WAITING_TTL_MS_MAX: u64 = 10_000;
/// The value of a lease's `instance` field that marks the lease as implicit (opened by this module). The field is all
/// zeros in other lock leases, and holds a hash in a master's lease.
const OWN: Instance = Instance([1; 32]);

/// A write to a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lock {
    /// The namespace.
    pub namespace: String,
    /// The name of the lock.
    pub name: String,
    /// What to do.
    pub write: LockWrite,
}

/// The operations on a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "fields are as in the commands of `locks`")]
pub enum LockWrite {
    /// Opens a lease, and requests the lock under that lease.
    Take { want: Want, ttl_ms: u64, waits: bool, requester: Requester },
    /// Renews the lease of a holder or a waiter. If `ttl_ms` is `None`, a holder's original ttl is used.
    Renew { lease: u64, ttl_ms: Option<u64> },
    /// Ends a waiter's lease. If the waiter has already become a holder, renews the lease instead.
    GiveUp { lease: u64 },
    /// Releases the lock, if it is held under this token.
    Release { token: u64 },
}

/// What a write to a lock did.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "fields are as in the replies of `locks`")]
pub enum LockOutcome {
    /// The lease holds the lock for at least another `ttl_ms`.
    Held { lease: u64, token: u64, slot: u64, ttl_ms: u64 },
    /// The lease is waiting, and lives for another `ttl_ms`.
    Waiting { lease: u64, ttl_ms: u64 },
    /// Others hold the lock. The caller is not in the queue, and is left without a lease.
    Taken,
    /// The lock is released.
    Released,
    /// The lease was not renewed: it belongs to a client with a session, which renews the lease itself.
    Foreign,
}

impl Lock {
    pub(super) fn validate(&self) -> Result<(), Refusal> {
        self.command(0).validate()?;
        match self.write {
            LockWrite::Take { ttl_ms, .. } | LockWrite::Renew { ttl_ms: Some(ttl_ms), .. } => {
                leases::check_times(ttl_ms, 0)
            }
            LockWrite::Renew { .. } | LockWrite::GiveUp { .. } | LockWrite::Release { .. } => {
                Ok(())
            }
        }
    }

    pub(super) fn text_bytes(&self) -> usize {
        self.command(0).text_bytes()
    }

    pub(super) fn growth(&self, view: View<'_>) -> Result<u64, Fault> {
        let LockWrite::Take { ttl_ms, .. } = self.write else { return Ok(0) };
        let namespace = self.namespace.clone();
        let lease = locks::Command::OpenLease { namespace, ttl_ms, grace_ms: 0 }.growth(view)?;
        Ok(lease + self.command(0).growth(view)?)
    }

    /// Returns the closest equivalent command of a client that has a session. For a `Take`, `lease` is the new lease.
    pub(super) fn command(&self, lease: u64) -> locks::Command {
        let (namespace, name) = (self.namespace.clone(), self.name.clone());
        match self.write.clone() {
            LockWrite::Take { want, waits, requester, .. } => {
                let (first_lease, requester) = (0, Some(requester));
                locks::Command::Ask { namespace, name, want, lease, waits, first_lease, requester }
            }
            LockWrite::Renew { lease, .. } | LockWrite::GiveUp { lease } => {
                locks::Command::StopWaiting { namespace, name, lease }
            }
            LockWrite::Release { token } => locks::Command::Release { namespace, name, token },
        }
    }

    pub(super) fn apply(
        &self,
        txn: &mut Txn<'_>,
        context: Context,
        owner: Option<u64>,
    ) -> Result<LockOutcome, Stop> {
        match self.write {
            LockWrite::Take { ttl_ms, .. } => {
                let lease =
                    leases::open(txn, &self.namespace, leases::NO_MASTER, OWN, (ttl_ms, 0))?;
                owner.map_or(Ok(()), |owner| Owned::Lease.set(txn, lease, owner))?;
                let may_stay = self.command(lease).apply(txn, context)? != locks::Reply::Taken;
                self.renew(txn, lease, None, may_stay)
            }
            LockWrite::Renew { lease, ttl_ms } => self.renew(txn, lease, ttl_ms, true),
            LockWrite::GiveUp { lease } => self.renew(txn, lease, None, false),
            LockWrite::Release { token } => {
                let lost = || Refusal::LockLost { lock: self.name.clone(), token };
                let holder = locks::lease_of(txn.view(), &self.namespace, &self.name, token)?;
                let lease = holder.ok_or_else(lost)?;
                let row = leases::named(txn.view(), lease)?;
                if row.instance == OWN {
                    masters::close(txn, lease, &row)?;
                } else {
                    // The holder is a client with a session, so the caller is somebody else.
                    let (namespace, name) = (self.namespace.clone(), self.name.clone());
                    locks::Command::Revoke { namespace, name, token }.apply(txn, context)?;
                }
                Ok(LockOutcome::Released)
            }
        }
    }

    /// Renews the lease of a holder, or of a waiter that is allowed to keep waiting. Ends any other waiter's lease.
    fn renew(
        &self,
        txn: &mut Txn<'_>,
        lease: u64,
        ttl_ms: Option<u64>,
        may_stay: bool,
    ) -> Result<LockOutcome, Stop> {
        let row = leases::live(txn.view(), &self.namespace, lease)?;
        if row.instance != OWN {
            return Ok(LockOutcome::Foreign);
        }
        if let Some((token, slot)) =
            locks::grant_of(txn.view(), &self.namespace, &self.name, lease)?
        {
            let ttl_ms = ttl_ms.unwrap_or(row.ttl_ms);
            let time_ms = ttl_ms.max(row.remaining_ms(txn.clock_ms));
            leases::renew(txn, lease, row, time_ms)?;
            return Ok(LockOutcome::Held { lease, token, slot, ttl_ms });
        }
        if !may_stay {
            masters::expire(txn, lease)?;
            return Ok(LockOutcome::Taken);
        }
        if !locks::awaits(txn.view(), &self.name, lease) {
            // Another client has released this lease's lock by presenting its fencing token.
            return Err(Refusal::LeaseLost { lease }.into());
        }
        let ttl_ms = row.ttl_ms.min(WAITING_TTL_MS_MAX);
        leases::renew(txn, lease, row, ttl_ms)?;
        Ok(LockOutcome::Waiting { lease, ttl_ms })
    }
}
