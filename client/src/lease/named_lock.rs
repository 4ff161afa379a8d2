//! `NamedLock`: acquires a lock by name, and manages the lock's lease for the caller.
//!
//! The model: each acquisition of a lock has its own lease. The client asks for the lock once. If the lock is taken,
//! the client waits for the event that reports the grant (`queue`). A waiter that loses its lease opens another lease
//! and returns to its place in the queue.

use std::pin::pin;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::FusedFuture;
use tokio::time::Instant;

use super::held_lock::{HeldLock, LockLease};
use super::holder::LeaseHolder;
use super::lock_request::{LockRequest, Share};
use super::queue::Asked;
use super::renewal::pause;
use crate::api::{LockOptions, Locks};
use crate::base::Error;
use crate::engine::Client;

/// A reusable handle with a lock's name and options; see [`Locks::lock`]. Several tasks may acquire the lock through
/// one handle, and they wait for each other just as separate programs do. The lock is not reentrant.
///
/// ```no_run
/// # async fn example(client: holdfast_client::Client) -> Result<(), holdfast_client::Error> {
/// let memory = client.locks().lock("memory").capacity(64).weight(16).label("link");
/// let held = memory.hold().await?;
/// // Work with 16 of the 64 units.
/// held.release().await
/// # }
/// ```
///
/// The builder methods can be called in any order. Among [`NamedLock::shared`], [`NamedLock::weight`] and
/// [`NamedLock::exclusive`], the last call takes effect.
#[derive(Debug, Clone)]
#[must_use = "it does nothing until it is held"]
pub struct NamedLock {
    client: Client,
    request: LockRequest,
    ttl: Duration,
    grace: Duration,
}

impl Locks {
    /// Returns a reusable handle for acquiring a lock, by default exclusively and with a ttl of 10 s. Does no IO.
    pub fn lock(&self, name: &str) -> NamedLock {
        let LockOptions { slots, ttl, grace } = LockOptions::default();
        NamedLock {
            client: self.client.clone(),
            request: LockRequest::new(name, &slots),
            ttl,
            grace,
        }
    }

    /// Waits for the named lock and acquires it. A shortcut for [`NamedLock::hold`].
    ///
    /// # Errors
    /// The same errors as [`NamedLock::hold`].
    pub async fn hold(&self, name: &str, options: &LockOptions) -> Result<HeldLock, Error> {
        self.lock(name).options(options).hold().await
    }

    /// Acquires the named lock if it becomes free within `wait`. A shortcut for [`NamedLock::try_hold`].
    ///
    /// # Errors
    /// The same errors as [`NamedLock::hold`].
    pub async fn try_hold(
        &self,
        name: &str,
        options: &LockOptions,
        wait: Duration,
    ) -> Result<Option<HeldLock>, Error> {
        self.lock(name).options(options).try_hold(wait).await
    }

    /// Acquires the named lock unless `give_up` completes first. A shortcut for [`NamedLock::hold_unless`].
    ///
    /// # Errors
    /// The same errors as [`NamedLock::hold`].
    pub async fn hold_unless(
        &self,
        name: &str,
        options: &LockOptions,
        give_up: impl Future<Output = ()>,
    ) -> Result<Option<HeldLock>, Error> {
        self.lock(name).options(options).hold_unless(give_up).await
    }
}

impl NamedLock {
    /// How long after a positive wait the cluster may still answer. It covers one attempt to take a free lock,
    /// including a new connection and a node that hangs.
    pub const ALLOWANCE: Duration = Duration::from_secs(2);

    /// Sets the slots, the ttl and the grace period. Multiple slots cannot be combined with a capacity or a weight.
    pub fn options(mut self, options: &LockOptions) -> NamedLock {
        self.request.slots = options.slots.clone();
        NamedLock { ttl: options.ttl, grace: options.grace, ..self }
    }

    /// Shares the lock with other shared holders, like a read lock. Equivalent to a weight of 1.
    pub fn shared(self) -> NamedLock {
        self.weight(1)
    }

    /// Requests the lock's whole capacity, like a write lock. This is the default if no capacity is set. An exclusive
    /// request waits until all shared holders have released the lock, whatever capacity they specified.
    pub fn exclusive(mut self) -> NamedLock {
        self.request.share = Some(Share::All);
        self
    }

    /// Takes `weight` units of the lock, from 1 to its capacity. The default capacity is
    /// [`UNLIMITED`](crate::UNLIMITED).
    pub fn weight(mut self, weight: u64) -> NamedLock {
        self.request.share = Some(Share::Units(weight));
        self
    }

    /// Sets how many units all holders together may take, from 1 to [`UNLIMITED`](crate::UNLIMITED). By default, each
    /// holder takes one unit. All concurrent callers that specify a capacity must specify the same number.
    pub fn capacity(mut self, capacity: u64) -> NamedLock {
        self.request.capacity = Some(capacity);
        self
    }

    /// Sets the label that other clients see next to this holder's host and process, up to 256 bytes. The default is
    /// the name of the program, without its arguments.
    pub fn label(mut self, label: &str) -> NamedLock {
        self.request.label = Some(label.to_owned());
        self
    }

    /// The name of the lock.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.request.name
    }

    /// Waits until the lock is free, first come, first served, and holds it. Dropping the future leaves the queue.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `OTHER_SLOTS` while the lock is in use with different slots
    /// or a different capacity, or as `TOO_MANY_AT_LOCK`. A wait is refused as `TOO_MANY_WATCHES` at the limit that
    /// [`LeaseHolder::await_claim`] describes.
    pub async fn hold(&self) -> Result<HeldLock, Error> {
        let held = self.hold_unless(std::future::pending()).await?;
        Ok(held.expect("the wait has no end"))
    }

    /// Like [`NamedLock::hold`], but waits at most `wait`. If `wait` is zero, asks only once. Returns `None` if the
    /// lock did not become free in time.
    ///
    /// A positive `wait` also bounds reaching the cluster: the call ends at most [`NamedLock::ALLOWANCE`] later, with
    /// an error if the cluster has not answered. A grant that comes after that is given back.
    ///
    /// # Errors
    /// The same errors as [`NamedLock::hold`].
    pub async fn try_hold(&self, wait: Duration) -> Result<Option<HeldLock>, Error> {
        match wait.is_zero() {
            true => self.hold_unless(std::future::ready(())).await,
            false => {
                self.hold_within(wait.saturating_add(Self::ALLOWANCE), tokio::time::sleep(wait))
                    .await
            }
        }
    }

    /// Like [`NamedLock::hold`], but leaves the queue and returns `None` when `give_up` completes. A lock that is
    /// already free is always granted.
    ///
    /// # Errors
    /// The same errors as [`NamedLock::hold`].
    pub async fn hold_unless(
        &self,
        give_up: impl Future<Output = ()>,
    ) -> Result<Option<HeldLock>, Error> {
        self.hold_within(Duration::MAX, give_up).await
    }

    /// Like [`NamedLock::hold_unless`], but waits for no answer of the cluster once `limit` has passed. Only `give_up`
    /// ends the wait in the queue, so it should complete [`NamedLock::ALLOWANCE`] before that.
    ///
    /// # Errors
    /// The same errors as [`NamedLock::hold`].
    pub async fn hold_within(
        &self,
        limit: Duration,
        give_up: impl Future<Output = ()>,
    ) -> Result<Option<HeldLock>, Error> {
        self.request.check()?;
        let began = Instant::now();
        let left = || limit.saturating_sub(began.elapsed());
        let (mut give_up, mut first_lease) = (pin!(give_up.fuse()), None);
        loop {
            let error = match self.attempt(&mut give_up, &mut first_lease, left).await {
                // The waiter lost its lease, because it was partitioned or suspended for longer than the TTL. Retry
                // with a new lease, which takes over the old queue position.
                Err(error) if first_lease.is_some() && !matches!(error, Error::Refused { .. }) => {
                    error
                }
                result => return result,
            };
            if give_up.is_terminated()
                || tokio::time::timeout(pause(self.ttl), &mut give_up).await.is_ok()
            {
                return Err(error);
            }
        }
    }

    /// Opens a new lease and waits for the lock until it is granted, `give_up` completes, or that lease is lost.
    async fn attempt(
        &self,
        give_up: &mut (impl Future<Output = ()> + Unpin),
        first_lease: &mut Option<u64>,
        left: impl Fn() -> Duration,
    ) -> Result<Option<HeldLock>, Error> {
        let lease =
            LeaseHolder::open_for_locks_within(&self.client, self.ttl, self.grace, left()).await?;
        let lease = LockLease::new(lease);
        let request = LockRequest { first_lease: first_lease.unwrap_or(0), ..self.request.clone() };
        let waits = (&mut *give_up).now_or_never().is_none();
        // The request follows the program's earlier writes in their session. Without one, the lease's session will do,
        // which spares a program that only takes a lock the two writes that open and close another.
        let held = &lease.holder().held;
        let client = if held.client.has_session() { &held.client } else { &held.renewer };
        let grant = match lease.holder().ask(client, &request, waits, left()).await {
            Ok(Asked::NotYet { revision }) if waits => {
                first_lease.get_or_insert(lease.holder().lease().id);
                tokio::select! {
                    biased;
                    () = give_up => Ok(None),
                    granted = lease.holder().await_grant(&request, revision) => granted.map(Some),
                }
            }
            asked => asked.map(Asked::granted),
        };
        if let Ok(Some(grant)) = grant {
            return Ok(Some(HeldLock::new(self.name(), grant, lease)));
        }
        // Wait for the close only if the cluster is answering. Otherwise dropping `lease` closes it in the background.
        if matches!(grant, Ok(None) | Err(Error::Refused { .. })) {
            // Closing goes on after the limit. If it fails, the lease ends when its ttl has passed.
            let _ = tokio::time::timeout(left(), lease.close()).await;
        }
        grant.map(|_| None)
    }
}
