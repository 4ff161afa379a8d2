//! Locks whose lease comes and goes with them, so that their holder needs to know only its fence.
//!
//! Invariants:
//! - Only such a lease is renewed or ended here. Other leases may have more locks, and a holder that renews them.
//! - A renewal never shortens the time of a holder.

use serde::{Deserialize, Serialize};

use crate::connectors::ownership::leases::{self, Instance};
use crate::connectors::ownership::locks::{self, Requester, Want};
use crate::connectors::ownership::masters;
use crate::ground::fault::{Fault, Stop};
use crate::ground::operation::{Context, Operation as _};
use crate::ground::owners::Owned;
use crate::ground::refusal::Refusal;
use crate::ground::table::{Txn, View};

/// How long the lease of a waiter lives at most without a renewal, in milliseconds. If the waiter's node dies, the
/// lock is not held for a long ttl by nobody.
pub const WAITING_TTL_MS_MAX: u64 = 10_000;
/// Marks the leases of this file. Other leases for locks have zeros, and those of masters a hash.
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

/// What can be done to a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "fields are as in the commands of `locks`")]
pub enum LockWrite {
    /// Opens a lease, and asks for the lock under it.
    Take { want: Want, ttl_ms: u64, waits: bool, requester: Requester },
    /// Renews the lease of a holder or a waiter. Without `ttl_ms`, a holder gets the time that it first asked for.
    Renew { lease: u64, ttl_ms: Option<u64> },
    /// Ends the lease of a waiter. If it has become a holder, renews it.
    GiveUp { lease: u64 },
    /// Releases the lock, if it is held under this token.
    Release { token: u64 },
}

/// What a write to a lock did.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "fields are as in the replies of `locks`")]
pub enum LockOutcome {
    /// The lease holds the lock, for at least `ttl_ms` from here.
    Held { lease: u64, token: u64, slot: u64, ttl_ms: u64 },
    /// The lease waits, and lives for `ttl_ms` from here.
    Waiting { lease: u64, ttl_ms: u64 },
    /// Others have the lock, and no lease is left.
    Taken,
    /// The lock is released.
    Released,
    /// The lease was opened by a client with a session, and is not renewed.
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

    /// The nearest write of a client with a session. `lease` is the new lease of a take.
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
                match leases::named(txn.view(), lease)?.instance == OWN {
                    true => masters::expire(txn, lease)?,
                    false => _ = self.command(lease).apply(txn, context)?,
                }
                Ok(LockOutcome::Released)
            }
        }
    }

    /// Renews a holder, and a waiter that may stay; ends the lease of any other waiter.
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
            // Another client has released its lock by the fence.
            return Err(Refusal::LeaseLost { lease }.into());
        }
        let ttl_ms = row.ttl_ms.min(WAITING_TTL_MS_MAX);
        leases::renew(txn, lease, row, ttl_ms)?;
        Ok(LockOutcome::Waiting { lease, ttl_ms })
    }
}
