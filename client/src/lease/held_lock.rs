//! A lock that this program holds, and its lease.
//!
//! Invariant: the holder marks a lock as lost before it sends any request that frees the lock.

use std::sync::atomic::Ordering;

use super::expiry::Loss;
use super::holder::LeaseHolder;
use crate::api::{Grant, LockFence};
use crate::base::{Applied, Error};
use crate::engine::grants::Kind;
use crate::engine::{Keeper, Listing, Recipient, Resource};

/// A lock that this program holds. A background task renews the lock, and logs a warning if the lock is lost.
///
/// [`HeldLock::release`] frees the lock, and fails if it was already lost. Dropping a `HeldLock` frees the lock
/// in the background. [`Client::close`](crate::Client::close) waits until the lock is free, and runtime shutdown waits
/// for at most 2 s. After [`std::process::exit`] the lock stays taken until its ttl has passed.
///
/// From the loss until the drop, the client's writes without a [fence](crate::Client#fences) are refused.
#[derive(Debug)]
pub struct HeldLock {
    name: String,
    grant: Grant,
    listing: Listing,
    lease: LockLease,
}

/// A lease for one lock. Dropping this value closes the lease, so that a cancelled caller does not block other waiters.
#[derive(Debug)]
pub(super) struct LockLease {
    /// The lease holder. `None` only while the `LockLease` is being consumed.
    holder: Option<LeaseHolder>,
}

impl HeldLock {
    pub(super) fn new(name: &str, grant: Grant, lease: LockLease) -> HeldLock {
        let fence = LockFence { lock: name.to_owned(), token: grant.token };
        let (held, resource) = (&lease.holder().held, Resource::Lock(name.to_owned()));
        held.lock.get_or_init(|| fence);
        // The program can reach this lease, and may cancel another request for the same lock.
        held.ledger.hand_out(&resource, grant.token, held.ledger.tokens.mark(), Recipient::Caller);
        let open = held.grant(Kind::Lock { session: None }, name, grant.token);
        let listing = held.list(open, Keeper::Guard, held.is_released.subscribe());
        HeldLock { name: name.to_owned(), grant, listing, lease }
    }

    /// The name of the lock.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns this holder's fencing token, and which of the lock's slots the holder occupies.
    #[must_use]
    pub fn grant(&self) -> Grant {
        self.grant
    }

    /// Returns the proof that the lock is held, for writes such as [`State::set_fenced`](crate::State::set_fenced).
    #[must_use]
    pub fn fence(&self) -> LockFence {
        LockFence { lock: self.name.clone(), token: self.grant.token }
    }

    /// Returns the lease under which the lock is held. The lock ends with it at the latest.
    #[must_use]
    pub fn lease(&self) -> &LeaseHolder {
        self.lease.holder()
    }

    /// Whether the lock is still held. Only reads the clock and never waits. If a program releases the lock by its
    /// token, this turns false by the next renewal.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.lease().is_live() && !*self.lease().held.is_released.borrow()
    }

    /// Waits until the lock is lost; see [`LeaseHolder::lost`].
    pub async fn lost(&self) -> Loss {
        let mut is_released = self.lease().held.is_released.subscribe();
        tokio::select! {
            biased;
            // The channel cannot close, because the lease owns the sender.
            _ = is_released.wait_for(|is_released| *is_released) => Loss::Ended,
            loss = self.lease().lost() => loss,
        }
    }

    /// Frees the lock at once. Before calling this method, stop all work that depends on the lock.
    ///
    /// # Errors
    /// The common write errors (see `Client`). After such an error, the lock becomes free when its ttl has passed.
    /// [`Error::LeaseLost`] if the lock was already lost.
    pub async fn release(self) -> Result<(), Error> {
        let (lease, is_released) =
            (self.lease().lease().id, self.lease().held.is_released.subscribe());
        drop(self.listing);
        let closed = self.lease.close().await;
        if *is_released.borrow() {
            return Err(Error::LeaseLost { lease, applied: Applied::No });
        }
        closed
    }

    /// Makes the release count as a loss, so that no process drops the lock's fence. For the command `holdfast`.
    #[doc(hidden)]
    pub fn forfeit(&self) {
        self.lease().held.is_forfeit.store(true, Ordering::Relaxed);
    }

    /// Stops renewing the lock without freeing it, as if this program had died. Use this method when the work under the
    /// lock may still be running.
    pub fn abandon(mut self) {
        self.lease.holder = None;
    }
}

impl LockLease {
    pub(super) fn new(holder: LeaseHolder) -> LockLease {
        LockLease { holder: Some(holder) }
    }

    pub(super) fn holder(&self) -> &LeaseHolder {
        self.holder.as_ref().expect("only consuming it takes the holder")
    }

    /// Closes the lease. Closing continues in the background if the future is dropped.
    pub(super) async fn close(mut self) -> Result<(), Error> {
        let holder = self.holder.take().expect("only consuming it takes the holder");
        let lease = holder.lease().id;
        match holder.close_in_background()?.await {
            Ok(closed) => closed,
            // The runtime shut down and cancelled the closing task, so the result is unknown.
            Err(_) => Err(Error::LeaseLost { lease, applied: Applied::Unknown }),
        }
    }
}

impl Drop for LockLease {
    fn drop(&mut self) {
        if let Some(holder) = self.holder.take() {
            // Ignore the result: closing fails only if the lease is already lost and so needs no closing.
            drop(holder.close_in_background());
        }
    }
}
