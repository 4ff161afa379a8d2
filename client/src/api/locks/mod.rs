//! Named, cluster-wide locks. A lock admits one holder at a time, or a fixed number of holders like a semaphore.

pub(super) mod usage;
pub(super) mod watch;

use std::time::Duration;

use holdfast_proto::v1 as proto;

use self::usage::LockUse;
use super::masters::Lease;
use crate::base::{Error, millis};
use crate::engine::{Client, Numbered, Resource, Sort, numbered};

/// Default time to live: how long a lock stays taken after its holder has stopped renewing its lease.
const TTL: Duration = Duration::from_secs(10);

/// Locks of one namespace. Cloning is cheap.
#[derive(Debug, Clone)]
pub struct Locks {
    pub(crate) client: Client,
}

/// How many holders a lock can have at a time. All users of a lock must specify the same slots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Slots {
    /// The lock has this many unnamed slots, from 1 to 1,024.
    Count(u32),
    /// One slot for each name. The names must be distinct.
    Named(Vec<String>),
}

/// Options for holding a lock. Start from `LockOptions::default()`: one slot, a 10 s ttl and no grace period.
#[derive(Debug, Clone)]
pub struct LockOptions {
    /// How many holders the lock can have.
    pub slots: Slots,
    /// How long the lock stays taken after its holder has died, 500 ms to 24 h.
    pub ttl: Duration,
    /// How long the lock stays taken after a node has seen the holder's connection break: 500 ms to `ttl`. Zero means
    /// the whole ttl. See [`LeaseHolder::open_with_grace`](crate::LeaseHolder::open_with_grace) for the risk of a short
    /// grace period.
    pub grace: Duration,
}

impl Default for LockOptions {
    fn default() -> LockOptions {
        LockOptions { slots: Slots::Count(1), ttl: TTL, grace: Duration::ZERO }
    }
}

/// The result of acquiring a lock: the slot that the holder got, and its fencing token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grant {
    /// The fencing token. It rises with every grant of the lock.
    pub token: u64,
    /// The slot, counted from 0.
    pub slot: u32,
}

/// A lock that has holders or waiters. To see who they are, use [`LockUse`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lock {
    /// The name of the lock.
    pub name: String,
    /// How many holders the lock can have.
    pub slots: Slots,
    /// The holders of the lock.
    pub holders: Vec<LockHolder>,
    /// The leases that wait for the lock, in queue order.
    pub waiting: Vec<u64>,
}

/// The holder of a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LockHolder {
    /// The slot that this holder occupies, and its fencing token.
    pub grant: Grant,
    /// The lease that holds the slot.
    pub lease: u64,
    /// Time until the lease expires, unless it is renewed.
    pub remaining: Duration,
}

impl Client {
    /// Returns the API for locks and their holders.
    #[must_use]
    pub fn locks(&self) -> Locks {
        Locks { client: self.clone() }
    }
}

impl Locks {
    /// Returns a lock, or `None` if it has no holders or waiters. Linearizable.
    ///
    /// # Errors
    /// The common read errors (see `Client`).
    pub async fn get(&self, name: &str) -> Result<Option<Lock>, Error> {
        Ok(self.describe(name).await?.map(Lock::from))
    }

    /// Lists the locks that have holders or waiters, ordered by name.
    ///
    /// # Errors
    /// The common read errors (see `Client`).
    pub async fn list(&self) -> Result<Vec<Lock>, Error> {
        Ok(self.describe_all().await?.into_iter().map(Lock::from).collect())
    }

    /// Like [`Locks::get`], but also returns the lock's capacity and details about its holders and waiters.
    ///
    /// # Errors
    /// The common read errors (see `Client`).
    pub async fn describe(&self, name: &str) -> Result<Option<LockUse>, Error> {
        let (read, namespace) = (self.client.read_options(), self.namespace());
        let request = proto::GetLockRequest { read, namespace, name: name.to_owned() };
        Ok(self.client.read(request).await?.lock.map(LockUse::from))
    }

    /// Like [`Locks::list`], but also returns each lock's capacity and details about its holders and waiters.
    ///
    /// # Errors
    /// The common read errors (see `Client`).
    pub async fn describe_all(&self) -> Result<Vec<LockUse>, Error> {
        let (mut locks, mut after_name) = (Vec::<LockUse>::new(), String::new());
        loop {
            let (read, namespace) = (self.client.read_options(), self.namespace());
            let request = proto::ListLocksRequest { read, namespace, after_name };
            let page = self.client.read(request).await?;
            locks.extend(page.locks.into_iter().map(LockUse::from));
            match locks.last() {
                Some(last) if page.more => after_name = last.name.clone(),
                Some(_) | None => return Ok(locks),
            }
        }
    }

    /// Frees the slot that is held under this token, and returns whether such a slot existed. The holder keeps its
    /// lease and its other grants. A [`HeldLock`](crate::HeldLock) reports the loss by its next renewal.
    ///
    /// # Errors
    /// The common write errors (see `Client`).
    pub async fn release(&self, name: &str, token: u64) -> Result<bool, Error> {
        let by_holder = self.client.ledgers().iter().any(|ledger| ledger.tokens.has(token));
        self.release_as(name, token, by_holder).await
    }

    /// Unless the holder releases it, the cluster remembers the grant as lost.
    pub(crate) async fn release_as(
        &self,
        name: &str,
        token: u64,
        by_holder: bool,
    ) -> Result<bool, Error> {
        let resource = Resource::Lock(name.to_owned());
        let (namespace, name) = (self.namespace(), name.to_owned());
        let request =
            proto::ReleaseLockRequest { context: None, namespace, name, token, by_holder };
        let release = async { Ok(self.client.write(request).await?.released) };
        self.client.release_token(resource, token, release).await
    }

    pub(crate) async fn open_lease(&self, ttl: Duration, grace: Duration) -> Result<Lease, Error> {
        let (namespace, ttl_ms, grace_ms) = (self.namespace(), millis(ttl), millis(grace));
        let request = proto::OpenLockLeaseRequest { context: None, namespace, ttl_ms, grace_ms };
        let id = self.client.write(request).await?.lease_id;
        Ok(Lease { id, master: 0, ttl: Duration::from_millis(ttl_ms) })
    }

    fn namespace(&self) -> String {
        self.client.namespace().to_owned()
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
    // Check which cluster issued the token: in another cluster, the same number could identify an unrelated grant.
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
