//! A lease that is renewed in the background. The holder notices expiry before the cluster reassigns its claims.
//!
//! When a master's lease expires by the cluster clock, the cluster gives the master's change sources to another master.
//! The holder must have stopped by then, even if it was partitioned, suspended or stopped by a signal. So the holder
//! computes its own, earlier expiry:
//!
//! - The holder measures time on CLOCK_BOOTTIME, from *before the first transmission* of the last successful renewal.
//! - The holder subtracts a margin of 1 % plus 10 ms for clock drift.
//! - While a lease is attached to a node, it is also lost if no heartbeat is answered for its grace period (`attach`).
//!
//! Invariants:
//! - Once the local expiry has passed, the lease is lost permanently. Callers, the renewal task and reply handling all
//!   check the clock first, so a late reply cannot revive the lease.
//! - No renewal is sent for a lease that was reported lost.
//! - [`LeaseHolder::is_live`] reads the clock, so it never reports expiry late. [`LeaseHolder::lost`] relies on tokio's
//!   timers, which stop during suspend and may fire late on a busy runtime. That method therefore checks the clock at
//!   least every 100 ms. Check the lease before any action that requires it.

use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use holdfast_proto::v1 as proto;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::claim::Source;
use super::clean_up::Undo;
use super::expiry::{Expiry, Loss, counted};
use super::groups::Groups;
use super::held_claim::HeldClaim;
use super::lock_request::LockRequest;
use super::queue::{self, Asked, Grantable, WithoutWatch};
use super::release::Release;
use super::renewal::{Held, Span, pause, renew};
use super::{attach, audit};
use crate::api::{
    AnyFence, Claimed, Fence, Grant, HeldBy, Instance, Lease, OpenedLease, Slots, Written,
};
use crate::base::{Applied, BootTime, Deadline, Error};
use crate::engine::{Client, Ledger, Receipt, Recipient, Resource};

/// Shortest TTL that the cluster grants. The client does not reject a shorter TTL itself; the cluster does.
const TTL_MIN: Duration = Duration::from_millis(500);

/// A master's live lease. A background task renews the lease at intervals of one third of the ttl.
///
/// Dropping the holder stops the renewals, and the lease expires. [`LeaseHolder::close`] ends the lease at once.
#[derive(Debug)]
pub struct LeaseHolder {
    pub(super) held: Arc<Held>,
    renewals: JoinHandle<()>,
    /// The task that sends heartbeats to a node (see `attach`). Only a lease with a grace period has one.
    attachment: Option<JoinHandle<()>>,
}

/// The result of opening a lease.
#[derive(Debug)]
pub enum Opened {
    /// The lease was granted.
    Granted(LeaseHolder),
    /// Another instance holds a live lease for the master's name. Try again when that lease has expired.
    HeldBy(HeldBy),
}

impl LeaseHolder {
    /// Opens a lease and keeps it alive; see [`Masters::open_lease`](crate::Masters::open_lease). If the reply arrives
    /// so late that the new lease has already expired, tries again within the client's call time-out.
    ///
    /// # Errors
    /// The common write errors (see `Client`).
    pub async fn open(
        client: &Client,
        name: &str,
        instance: &Instance,
        ttl: Duration,
    ) -> Result<Opened, Error> {
        LeaseHolder::open_with_grace(client, name, instance, ttl, Duration::ZERO).await
    }

    /// Like [`LeaseHolder::open`], but the lease ends early if this process dies or loses its connection. Once a node
    /// notices the broken connection, the lease ends within `grace` instead of after the ttl. See
    /// [`Masters::open_lease_with_grace`](crate::Masters::open_lease_with_grace).
    ///
    /// The drawback: if the holder reaches no node or no leader for almost `grace`, the holder treats its lease as
    /// lost. So choose a `grace` well above the length of an election and of short network failures.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `OUT_OF_BOUNDS` if `grace` is neither zero nor 500 ms to
    /// `ttl`.
    pub async fn open_with_grace(
        client: &Client,
        name: &str,
        instance: &Instance,
        ttl: Duration,
        grace: Duration,
    ) -> Result<Opened, Error> {
        LeaseHolder::open_as(client, Some((name, instance)), ttl, grace, Duration::MAX).await
    }

    /// Opens and keeps alive a lease that is only for locks and has no master. A `grace` of zero means no grace period.
    ///
    /// # Errors
    /// The same errors as [`LeaseHolder::open_with_grace`].
    pub async fn open_for_locks(
        client: &Client,
        ttl: Duration,
        grace: Duration,
    ) -> Result<LeaseHolder, Error> {
        LeaseHolder::open_for_locks_within(client, ttl, grace, Duration::MAX).await
    }

    /// Like [`LeaseHolder::open_for_locks`], but fails after `within` at the latest.
    pub(super) async fn open_for_locks_within(
        client: &Client,
        ttl: Duration,
        grace: Duration,
        within: Duration,
    ) -> Result<LeaseHolder, Error> {
        match LeaseHolder::open_as(client, None, ttl, grace, within).await? {
            Opened::Granted(holder) => Ok(holder),
            Opened::HeldBy(_) => Err(Error::malformed("OpenLockLease", None)),
        }
    }

    /// Opens a lease for `master`, or a lease that can hold only locks if `master` is `None`.
    async fn open_as(
        client: &Client,
        master: Option<(&str, &Instance)>,
        ttl: Duration,
        grace: Duration,
        within: Duration,
    ) -> Result<Opened, Error> {
        // Use a separate session, so that renewals never queue behind the program's writes.
        let own = client.with_own_session();
        let deadline = Deadline::after(client.call_timeout().min(within));
        // Set if a failed attempt may still have opened a lease. We then return its error instead of a later one.
        let mut unknown_outcome: Option<Error> = None;
        loop {
            if let Err(error) = own.with_timeout(deadline.remaining()).open_session().await {
                return Err(unknown_outcome.unwrap_or(error));
            }
            let began = BootTime::now();
            // Wait at most one TTL. If the reply takes longer, the new lease expires before the reply arrives.
            let timeout = deadline.remaining().min(ttl.max(TTL_MIN));
            let caller = own.with_timeout(timeout);
            let opened = match master {
                Some((name, instance)) => {
                    caller.masters().open_lease_with_grace(name, instance, ttl, grace).await
                }
                None => caller.locks().open_lease(ttl, grace).await.map(OpenedLease::Granted),
            };
            let error = match opened {
                Ok(OpenedLease::HeldBy(holder)) => return Ok(Opened::HeldBy(holder)),
                Ok(OpenedLease::Granted(lease)) => {
                    let until = began + counted(lease.ttl.min(ttl));
                    let granted = proto::Lease { lease_id: lease.id, ..Default::default() };
                    match client.pool().cluster_of(&granted) {
                        Ok(cluster) if BootTime::now() < until => {
                            let held = Held {
                                client: client.with_linearizable_reads(),
                                ledger: client.new_ledger(lease.master, cluster.clone()),
                                cluster,
                                groups: Groups::default(),
                                renewer: own,
                                lease,
                                grace,
                                expiry: Expiry::new(until)
                                    .with_alarm(client.open_grants().alarm.clone()),
                                renewed: watch::Sender::new(0),
                                span: watch::Sender::new(Span::Full),
                                lock: OnceLock::new(),
                                is_released: watch::Sender::new(false),
                                loss_logged: Once::new(),
                                failed: OnceLock::new(),
                                is_forfeit: false.into(),
                                is_closed: false.into(),
                                runtime: Handle::current(),
                                _instance: master.map(|(_, instance)| instance.clone()),
                            };
                            return Ok(Opened::Granted(LeaseHolder::start(held, began)));
                        }
                        Ok(_) => Error::LeaseLost { lease: lease.id, applied: Applied::Unknown },
                        Err(error) => error,
                    }
                }
                Err(error @ Error::Refused { .. }) => return Err(error),
                Err(error) => error,
            };
            let error = match unknown_outcome.take() {
                Some(unknown_outcome) if error.applied() == Applied::No => unknown_outcome,
                _ => error,
            };
            if deadline.has_passed() {
                return Err(error);
            }
            unknown_outcome = Some(error).filter(|error| error.applied() == Applied::Unknown);
            tokio::time::sleep(deadline.remaining().min(pause(ttl))).await;
        }
    }

    /// Returns the lease's id, master and ttl.
    #[must_use]
    pub fn lease(&self) -> Lease {
        self.held.lease
    }

    /// Returns the id of the master that holds the lease; 0 for a lease that is only for locks.
    #[must_use]
    pub fn master(&self) -> i64 {
        self.held.lease.master
    }

    /// Whether the lease is still held. Only reads the clock and never waits.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.check().is_ok()
    }

    /// Like [`LeaseHolder::is_live`], for use with `?`.
    ///
    /// # Errors
    /// [`Error::LeaseLost`] once the lease is no longer held.
    pub fn check(&self) -> Result<(), Error> {
        self.held.check(Applied::No)
    }

    /// Waits until the lease is lost, and returns why. Returns before the cluster can give the claims to
    /// another master, unless the machine was suspended or the runtime was blocked. Timers may fire late in
    /// these cases, so check [`LeaseHolder::is_live`] before each action that needs the lease.
    pub async fn lost(&self) -> Loss {
        self.held.expiry.lost().await
    }

    /// The time at which the lease will be lost unless the cluster confirms another renewal. With a grace period, a
    /// node must also keep confirming the connection. For a lost lease, returns the time of the loss.
    #[must_use]
    pub fn lost_at(&self) -> BootTime {
        self.held.expiry.until()
    }

    /// Waits for a change source like [`LeaseHolder::await_claim`], and returns a handle that reports the loss of the
    /// claim and frees it. Safe to cancel, and to call from several tasks.
    ///
    /// # Errors
    /// The same errors as [`LeaseHolder::await_claim`].
    pub async fn hold_claim(&self, change_source: i64) -> Result<HeldClaim, Error> {
        self.hold_claim_or(change_source, WithoutWatch::Fail).await
    }

    pub(super) async fn hold_claim_or(
        &self,
        change_source: i64,
        without_watch: WithoutWatch,
    ) -> Result<HeldClaim, Error> {
        let (token, receipt) =
            self.wait(&Source(change_source), Recipient::Handle, without_watch).await?;
        Ok(HeldClaim::new(self.held.clone(), Fence { change_source, token }, receipt))
    }

    /// Claims a change source. Repeating the claim returns the same token. Dropping the future undoes the claim, as for
    /// [`LeaseHolder::await_claim`]. An unknown outcome is not undone: repeat the call to learn it.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Also [`Error::LeaseLost`] if the lease is lost before or during the
    /// call.
    pub async fn claim(&self, change_source: i64) -> Result<Claimed, Error> {
        let (sources, wanted) = (self.held.client().change_sources(), Source(change_source));
        let undo = Undo::new(&self.held, &wanted);
        let claimed = self.held.guard(sources.claim(self.held.lease.id, change_source)).await;
        undo.dismiss();
        claimed
    }

    /// Waits in the queue of a change source, and then claims the change source. The queue is first come, first served.
    /// Waits as long as the lease is live, even while no node can be reached or the cluster has no leader.
    ///
    /// Dropping the future gives up the place in the queue, or the grant, unless another call of this client has or
    /// awaits it. Nothing tells the owner of a bare token about a move; [`LeaseHolder::hold_claim`] does.
    ///
    /// # Errors
    /// [`Error::LeaseLost`] if the lease is lost before or during the call; refused as `UNKNOWN_CHANGE_SOURCE`,
    /// `TOO_MANY_CLAIMS`, `TOO_MANY_WAITERS` or `TOO_MANY_PLACES`.
    ///
    /// Each wait uses a watch, and a client with its clones can have 1,024 watches on each node that it reaches. A
    /// further wait is refused as `TOO_MANY_WATCHES`, and leaves the queue. For more waits, use another [`Client`].
    pub async fn await_claim(&self, change_source: i64) -> Result<u64, Error> {
        Ok(self.wait(&Source(change_source), Recipient::Caller, WithoutWatch::Fail).await?.0)
    }

    /// Waits for a lock, first come, first served, and holds it under this lease. Dropping the future undoes the call,
    /// as for [`LeaseHolder::await_claim`].
    ///
    /// To hold a lock under a separate, new lease, use [`Locks::hold`](crate::Locks::hold). Only that
    /// reports a release by another program.
    ///
    /// # Errors
    /// The same errors as [`Locks::hold`](crate::Locks::hold).
    pub async fn acquire(&self, name: &str, slots: &Slots) -> Result<Grant, Error> {
        Ok(self
            .wait(&LockRequest::new(name, slots), Recipient::Caller, WithoutWatch::Fail)
            .await?
            .0)
    }

    /// Takes a lock under this lease if it is free; otherwise returns `None`. Dropping the future undoes the call.
    ///
    /// # Errors
    /// The same errors as [`LeaseHolder::acquire`].
    pub async fn try_acquire(&self, name: &str, slots: &Slots) -> Result<Option<Grant>, Error> {
        let request = &LockRequest::new(name, slots);
        let ask = |within| async move {
            self.ask(&self.held.client, request, false, within).await.map(Asked::granted)
        };
        let token_in = |grant: &Option<Grant>| grant.map(|grant| grant.token);
        let (ledger, timeout) = (Some(&*self.held.ledger), self.held.client.call_timeout());
        let undo = Undo::new(&self.held, request);
        let granted = Ledger::ask(ledger, request.resource(), timeout, ask, token_in).await;
        undo.dismiss();
        granted
    }

    /// Waits for a grant. Undoes the request if the wait fails or is cancelled.
    async fn wait<T: Grantable>(
        &self,
        wanted: &T,
        recipient: Recipient,
        without_watch: WithoutWatch,
    ) -> Result<(T::Grant, Receipt), Error> {
        let undo = Undo::new(&self.held, wanted);
        let granted =
            self.held.guard(queue::wait(&self.held, wanted, recipient, without_watch)).await?;
        undo.dismiss();
        Ok(granted)
    }

    /// Sends [`LockRequest::acquire`] in the session of `client`. Fails after `within` at the latest.
    pub(super) async fn ask(
        &self,
        client: &Client,
        request: &LockRequest,
        waits: bool,
        within: Duration,
    ) -> Result<Asked<Grant>, Error> {
        let client = client.with_timeout(self.held.client().call_timeout().min(within));
        self.held.guard(request.acquire(&client, self.held.lease.id, waits)).await
    }

    /// Waits for a lock to be granted. The lease joined the lock's queue at `revision`.
    pub(super) async fn await_grant(
        &self,
        request: &LockRequest,
        revision: u64,
    ) -> Result<Grant, Error> {
        self.held.guard(request.await_grant(&self.held, revision)).await
    }

    /// Releases a claim if it is still held under this token. Returns whether the claim was released. Each
    /// [`HeldClaim`] with this token is lost. If the future is dropped or the outcome is unknown, the release goes on
    /// in the background.
    ///
    /// # Errors
    /// The same errors as [`LeaseHolder::claim`].
    pub async fn release(&self, change_source: i64, token: u64) -> Result<bool, Error> {
        self.check()?;
        let releasing =
            self.held.ledger.tokens.begin_release(&Resource::Source(change_source), token);
        let release = Release::new(&self.held, change_source, releasing);
        release.send(|error| error.applied() == Applied::Unknown).await
    }

    /// Overwrites a value under a fence; see [`State::set_fenced`](crate::State::set_fenced).
    ///
    /// # Errors
    /// The common write errors (see `Client`). Also [`Error::LeaseLost`] if the lease is lost before or during the
    /// call.
    pub async fn set_fenced(
        &self,
        object: i64,
        name: &str,
        bytes: impl Into<Vec<u8>>,
        fence: impl Into<AnyFence>,
    ) -> Result<Written, Error> {
        let client = self.held.client();
        self.held.guard(client.state().set_fenced(object, name, bytes, fence)).await
    }

    /// Ends the lease and releases all its claims at once. Returns the number of claims. This method marks the lease as
    /// lost immediately, so stop all work that depends on the claims before calling it.
    ///
    /// # Errors
    /// The common write errors (see `Client`). After such an error, the lease expires by itself. [`Error::LeaseLost`]
    /// if the lease was already lost.
    pub async fn close(self) -> Result<u32, Error> {
        self.check()?;
        self.held.expiry.end(Loss::Closed);
        self.held.close().await
    }

    fn start(held: Held, began: BootTime) -> LeaseHolder {
        let held = Arc::new(held);
        let renewed = held.clone();
        let registration = held.client.register_ledger(held.lease.id, held.ledger.clone());
        let renewals = tokio::spawn(async move {
            tokio::select! {
                () = renew(&renewed, began) => {}
                () = audit::after_each_renewal(&renewed) => {}
            }
            drop(registration);
            renewed.log_loss();
        });
        let attachment = (!held.grace.is_zero()).then(|| tokio::spawn(attach::keep(held.clone())));
        LeaseHolder { held, renewals, attachment }
    }
}

impl Drop for LeaseHolder {
    fn drop(&mut self) {
        self.held.expiry.end(Loss::Closed);
        // Log the loss here too, because a blocked runtime may have kept the renewal task from logging it.
        self.held.log_loss();
        self.renewals.abort();
        if let Some(attachment) = &self.attachment {
            attachment.abort();
        }
    }
}
