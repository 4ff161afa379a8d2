//! Locks: names that one program, or a few, may hold at a time.

use std::pin::pin;
use std::time::Duration;

use holdfast_proto::v1 as proto;
use holdfast_proto::v1::watch_event::Event;
use holdfast_proto::v1::watch_filter::What;

use crate::change_sources::Fence;
use crate::client::Client;
use crate::error::Error;
use crate::lease::{LeaseHolder, pause};
use crate::life::Loss;
use crate::line::Thing;
use crate::lock_watch::LockWatch;
use crate::masters::Lease;
use crate::numbers::{Numbered, Sort, numbered};

/// How long a lock outlives its holder if the holder does not say.
const TTL: Duration = Duration::from_secs(10);

/// Locks of one namespace. Cloning is cheap.
#[derive(Debug, Clone)]
pub struct Locks {
    client: Client,
}

/// How many can hold a lock at a time. All who use a lock must name the same slots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Slots {
    /// So many, from 1 to 1,024.
    Count(u32),
    /// One for each name. The names are all different.
    Named(Vec<String>),
}

/// How a lock is held. Start from `LockOptions::default()`: one slot, 10 s, no grace.
#[derive(Debug, Clone)]
pub struct LockOptions {
    /// How many can hold it.
    pub slots: Slots,
    /// How long the lock stays taken after its holder has died, 500 ms to 24 h.
    pub ttl: Duration,
    /// How long it stays taken after a node has seen its holder's connection break: 500 ms to `ttl`, or zero for
    /// the whole ttl. See [`LeaseHolder::open_with_grace`] for the risk.
    pub grace: Duration,
}

impl Default for LockOptions {
    fn default() -> LockOptions {
        LockOptions { slots: Slots::Count(1), ttl: TTL, grace: Duration::ZERO }
    }
}

/// A lock that this program holds. A background task keeps it.
///
/// Dropping it stops that, and the lock is free when its ttl has passed; [`HeldLock::release`] frees it at
/// once.
#[derive(Debug)]
pub struct HeldLock {
    name: String,
    grant: Grant,
    lease: LeaseHolder,
}

/// A slot of a lock, as it was granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grant {
    /// The fencing token. It rises with every grant of the lock.
    pub token: u64,
    /// The slot, from 0 on.
    pub slot: u32,
}

/// A lock that is held or waited for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lock {
    /// Its name.
    pub name: String,
    /// How many can hold it.
    pub slots: Slots,
    /// Who holds it.
    pub holders: Vec<LockHolder>,
    /// The leases that wait for it, in the order in which they will get it.
    pub waiting: Vec<u64>,
}

/// Who holds a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LockHolder {
    /// The grant.
    pub grant: Grant,
    /// The lease that holds it.
    pub lease: u64,
    /// Time until the lease expires, unless it is renewed.
    pub remaining: Duration,
}

/// Proof that a lock is held, checked when a write is applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockFence {
    /// The name of the lock.
    pub lock: String,
    /// The token of the grant.
    pub token: u64,
}

/// Any proof that a write can carry: a [`Fence`] of a change source, or a [`LockFence`].
#[derive(Debug, Clone)]
pub struct AnyFence(pub(crate) proto::Fence);

impl From<Fence> for AnyFence {
    fn from(fence: Fence) -> AnyFence {
        AnyFence(fence.into())
    }
}

impl From<LockFence> for AnyFence {
    fn from(LockFence { lock, token }: LockFence) -> AnyFence {
        AnyFence(proto::Fence { changesource_id: 0, token, lock })
    }
}

impl Client {
    /// Locks and their holders.
    #[must_use]
    pub fn locks(&self) -> Locks {
        Locks { client: self.clone() }
    }
}

impl Locks {
    /// Waits until the lock is free, first come, first served, and holds it. Dropping the future leaves the
    /// line.
    ///
    /// # Errors
    /// As for any write; refused as `OTHER_SLOTS` while the lock is in use with other slots, or as
    /// `TOO_MANY_AT_LOCK`.
    pub async fn hold(&self, name: &str, options: &LockOptions) -> Result<HeldLock, Error> {
        let held = self.hold_unless(name, options, std::future::pending()).await?;
        Ok(held.expect("the wait has no end"))
    }

    /// As [`Locks::hold`], but waits for so long at most, and not at all if `wait` is zero. Returns `None` if the
    /// lock was not free within that time.
    ///
    /// # Errors
    /// As [`Locks::hold`].
    pub async fn try_hold(
        &self,
        name: &str,
        options: &LockOptions,
        wait: Duration,
    ) -> Result<Option<HeldLock>, Error> {
        self.hold_unless(name, options, tokio::time::sleep(wait)).await
    }

    /// As [`Locks::hold`], but stops waiting when `give_up` completes. It then leaves the line and returns
    /// `None`. A lock that is free at once is granted in any case.
    ///
    /// # Errors
    /// As [`Locks::hold`].
    pub async fn hold_unless(
        &self,
        name: &str,
        options: &LockOptions,
        give_up: impl Future<Output = ()>,
    ) -> Result<Option<HeldLock>, Error> {
        let (mut give_up, mut first_lease) = (pin!(give_up), None);
        loop {
            let error = match self.attempt(name, options, &mut give_up, &mut first_lease).await {
                // Cut off or suspended for longer than the ttl: back to its place in line, once a node answers.
                Err(error) if first_lease.is_some() && !matches!(error, Error::Refused { .. }) => {
                    error
                }
                result => return result,
            };
            if tokio::time::timeout(pause(options.ttl), &mut give_up).await.is_ok() {
                return Err(error);
            }
        }
    }

    /// Waits for the lock under one lease.
    async fn attempt(
        &self,
        name: &str,
        options: &LockOptions,
        give_up: impl Future<Output = ()>,
        first_lease: &mut Option<u64>,
    ) -> Result<Option<HeldLock>, Error> {
        let lease = LeaseHolder::open_for_locks(&self.client, options.ttl, options.grace).await?;
        let mut waiter = Waiter(None);
        let lease = waiter.0.insert(lease);
        let mut grant = lease.try_acquire(name, &options.slots).await;
        if matches!(grant, Ok(None)) {
            let wanted = Wanted {
                first_lease: first_lease.unwrap_or(0),
                ..Wanted::new(name, &options.slots)
            };
            first_lease.get_or_insert(lease.lease().id);
            grant = tokio::select! {
                biased;
                () = give_up => Ok(None),
                granted = lease.wait_for(wanted) => granted.map(Some),
            };
        }
        if matches!(grant, Ok(None) | Err(Error::Refused { .. })) {
            waiter.leave().await;
        }
        let held = |(grant, lease)| HeldLock { name: name.to_owned(), grant, lease };
        Ok(grant?.zip(waiter.0.take()).map(held))
    }

    /// Returns a lock, or `None` if nobody holds it or waits for it. Linearizable.
    ///
    /// # Errors
    /// As for any read.
    pub async fn get(&self, name: &str) -> Result<Option<Lock>, Error> {
        let (read, namespace) = (self.client.read_options(), self.namespace());
        let request = proto::GetLockRequest { read, namespace, name: name.to_owned() };
        Ok(self.client.read(request).await?.lock.map(Lock::from))
    }

    /// Lists the locks that are held or waited for, by name.
    ///
    /// # Errors
    /// As for any read.
    pub async fn list(&self) -> Result<Vec<Lock>, Error> {
        let (mut locks, mut after_name) = (Vec::<Lock>::new(), String::new());
        loop {
            let (read, namespace) = (self.client.read_options(), self.namespace());
            let request = proto::ListLocksRequest { read, namespace, after_name };
            let page = self.client.read(request).await?;
            locks.extend(page.locks.into_iter().map(Lock::from));
            match locks.last() {
                Some(last) if page.more => after_name = last.name.clone(),
                Some(_) | None => return Ok(locks),
            }
        }
    }

    /// Watches one lock, or all of them, from a revision on; `None` means from now on.
    ///
    /// # Errors
    /// As [`Client::watch`].
    pub async fn watch(
        &self,
        name: Option<&str>,
        from_revision: Option<u64>,
    ) -> Result<LockWatch, Error> {
        LockWatch::open(self.client.clone(), name, from_revision).await
    }

    /// Frees the slot that is held under this token; returns whether there was one. The holder keeps its
    /// lease, and learns of the loss only when a write under the token is refused.
    ///
    /// # Errors
    /// As for any write.
    pub async fn release(&self, name: &str, token: u64) -> Result<bool, Error> {
        let (namespace, name) = (self.namespace(), name.to_owned());
        let request = proto::ReleaseLockRequest { context: None, namespace, name, token };
        Ok(self.client.write(request).await?.released)
    }

    pub(crate) async fn open_lease(&self, ttl: Duration, grace: Duration) -> Result<Lease, Error> {
        let [ttl_ms, grace_ms] =
            [ttl, grace].map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
        let request = proto::OpenLockLeaseRequest {
            context: None,
            namespace: self.namespace(),
            ttl_ms,
            grace_ms,
        };
        let id = self.client.write(request).await?.lease_id;
        Ok(Lease { id, master: 0, ttl: Duration::from_millis(ttl_ms) })
    }

    /// Asks for a lock; `Ok(None)` if no slot is free, and the lease is in line if it waits.
    pub(crate) async fn acquire(
        &self,
        lease: u64,
        wanted: &Wanted,
        waits: bool,
    ) -> Result<Option<Grant>, Error> {
        use proto::acquire_response::Outcome;
        let (slots, slot_names) = match &wanted.slots {
            Slots::Count(count) => (*count, Vec::new()),
            Slots::Named(names) => (u32::try_from(names.len()).unwrap_or(u32::MAX), names.clone()),
        };
        let request = proto::AcquireRequest {
            context: None,
            namespace: self.namespace(),
            name: wanted.name.clone(),
            lease_id: lease,
            first_lease_id: wanted.first_lease,
            slots: Some(slots),
            slot_names,
            only_free: !waits,
        };
        let response = self.client.write(request).await?;
        match response.outcome {
            Some(Outcome::Granted(proto::LockGranted { token, slot })) => {
                Ok(Some(Grant { token, slot }))
            }
            Some(Outcome::Waiting(_) | Outcome::Taken(_)) => Ok(None),
            None => Err(Error::malformed("Acquire", response.header.as_ref())),
        }
    }

    fn namespace(&self) -> String {
        self.client.namespace().to_owned()
    }
}

impl HeldLock {
    /// The name of the lock.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The token and the slot.
    #[must_use]
    pub fn grant(&self) -> Grant {
        self.grant
    }

    /// The proof for writes, such as [`State::set_fenced`](crate::State::set_fenced).
    #[must_use]
    pub fn fence(&self) -> LockFence {
        LockFence { lock: self.name.clone(), token: self.grant.token }
    }

    /// The lease that holds it: it says in time when the lock is lost.
    #[must_use]
    pub fn lease(&self) -> &LeaseHolder {
        &self.lease
    }

    /// Whether the lock is still held, as far as its lease tells. Only reads the clock and never waits.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.lease.is_live()
    }

    /// Waits until the lock is lost; see [`LeaseHolder::lost`].
    pub async fn lost(&self) -> Loss {
        self.lease.lost().await
    }

    /// Frees the lock at once. Stop everything that depends on it first.
    ///
    /// # Errors
    /// As for any write: the lock is then free when its ttl has passed. [`Error::LeaseLost`] if it was already
    /// lost.
    pub async fn release(self) -> Result<(), Error> {
        self.lease.close().await.map(drop)
    }
}

/// A lease that has yet to get its lock. Its place in line ends with it, also if it is dropped, so that nobody
/// waits for a caller that has gone.
struct Waiter(Option<LeaseHolder>);

impl Waiter {
    /// Closes the lease.
    fn leave(&mut self) -> impl Future<Output = ()> + use<> {
        let lease = self.0.take();
        async move {
            if let Some(lease) = lease
                && let Err(error) = lease.close().await
            {
                tracing::debug!(%error, "the lease ends when its ttl has passed");
            }
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        if self.0.is_some()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(self.leave());
        }
    }
}

/// A lock to wait for.
pub(crate) struct Wanted {
    name: String,
    slots: Slots,
    /// The lost lease under which the wait began; 0 if there is none.
    first_lease: u64,
}

impl Wanted {
    pub(crate) fn new(name: &str, slots: &Slots) -> Wanted {
        Wanted { name: name.to_owned(), slots: slots.clone(), first_lease: 0 }
    }
}

impl Thing for Wanted {
    type Grant = Grant;

    fn filter(&self) -> What {
        What::Locks(proto::LockFilter { name: self.name.clone() })
    }

    fn is_grant(&self, lease: &Lease, event: &Event) -> bool {
        matches!(event, Event::LockChanged(changed) if changed.lease_id == lease.id)
    }

    async fn ask(&self, client: &Client, lease: u64) -> Result<Option<Grant>, Error> {
        client.locks().acquire(lease, self, true).await
    }

    async fn leave(&self, client: &Client, lease: u64) -> Result<(), Error> {
        let locks = client.locks();
        let (namespace, name, lease_id) = (locks.namespace(), self.name.clone(), lease);
        let request = proto::StopWaitingRequest { context: None, namespace, name, lease_id };
        if !client.write(request).await?.waited
            && let Some(found) = locks.get(&self.name).await?
            && let Some(holder) = found.holders.iter().find(|holder| holder.lease == lease)
        {
            locks.release(&self.name, holder.grant.token).await?;
        }
        Ok(())
    }
}

impl From<proto::Lock> for Lock {
    fn from(lock: proto::Lock) -> Lock {
        let holders = lock.holders.into_iter().map(|holder| LockHolder {
            grant: Grant { token: holder.token, slot: holder.slot },
            lease: holder.lease_id,
            remaining: Duration::from_millis(holder.lease_remaining_ms),
        });
        Lock {
            name: lock.name,
            holders: holders.collect(),
            waiting: lock.waiting_lease_ids,
            slots: match lock.slot_names.is_empty() {
                true => Slots::Count(lock.slots),
                false => Slots::Named(lock.slot_names),
            },
        }
    }
}

numbered! {
    Lock { waiting_lease_ids: Lease; holders }
    LockHolder { lease_id: Lease, token: Revision }
    OpenLockLeaseRequest {}
    OpenLockLeaseResponse { lease_id: Lease }
    AcquireRequest { lease_id: Lease }
    AcquireResponse { ; outcome }
    LockGranted { token: Revision }
    // A token names a grant of its lock, and no other cluster has the same.
    ReleaseLockRequest { token: Revision }
    ReleaseLockResponse {}
    StopWaitingRequest { lease_id: Lease }
    StopWaitingResponse {}
    GetLockRequest {}
    GetLockResponse { ; lock }
    ListLocksRequest {}
    ListLocksResponse { ; locks }
}

impl Numbered for proto::acquire_response::Outcome {
    fn numbers(&self, each: &mut dyn FnMut(Sort, u64, u64)) {
        match self {
            Self::Granted(granted) => granted.numbers(each),
            Self::Waiting(_) | Self::Taken(_) => {}
        }
    }
}
