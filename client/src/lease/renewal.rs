//! The task that renews a lease, and the state that the lease's holder shares with its tasks.
//!
//! The documentation of the `holder` module lists the invariants that renewals must keep.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use holdfast_proto::v1::Reason;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tonic::Code;

use super::expiry::{Expiry, Loss, counted};
use super::groups::Groups;
use crate::api::{Instance, Lease, LockFence, Renewal, WithLock};
use crate::base::{Applied, BootTime, Error};
use crate::engine::{Client, ClusterId, Ledger, Resource};

/// Renewals stop this long before the lease expires, so that no renewal is sent after expiry.
pub(super) const RENEWAL_MIN: Duration = Duration::from_millis(1);
/// Longest pause before a failed renewal, or another failed lease call, is retried.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// How long a renewal extends the lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Span {
    /// The full TTL.
    Full,
    /// Extends the lease only by the grace period, because no node would currently notice the holder's death.
    Grace,
}

/// State shared by the holder and its background tasks.
#[derive(Debug)]
pub(super) struct Held {
    pub(super) client: Client,
    /// The id of the cluster that granted the lease, or `None` if the node's answer had no cluster id.
    pub(super) cluster: Option<ClusterId>,
    /// A client of the same cluster, with a session used only for this lease.
    pub(super) renewer: Client,
    pub(super) lease: Lease,
    /// The grace period; zero means that the lease has none.
    pub(super) grace: Duration,
    pub(super) expiry: Expiry,
    /// The sequence number that the cluster gave to the last successful renewal.
    pub(super) renewed: watch::Sender<u64>,
    /// Whether renewals ask for the full TTL or only the grace period. Setting this triggers a renewal at once.
    pub(super) span: watch::Sender<Span>,
    /// The lock that the lease was opened for. Set once the lock is granted.
    pub(super) lock: OnceLock<LockFence>,
    /// Whether that lock was released by its token. The lease goes on, because it may have other grants.
    pub(super) is_released: watch::Sender<bool>,
    pub(super) loss_logged: Once,
    /// Set if a master's work has failed: the time of its last sign of work, since boot.
    pub(super) failed: OnceLock<Duration>,
    /// Whether the work under the lock may run on, so that closing the lease is no release.
    pub(super) is_forfeit: AtomicBool,
    /// Whether the cluster has confirmed that the lease is closed.
    pub(super) is_closed: AtomicBool,
    pub(super) ledger: Arc<Ledger>,
    pub(super) groups: Groups,
    /// The runtime of the lease's tasks. It is stored because a `drop` may run on a thread without a runtime.
    pub(super) runtime: Handle,
    /// Keeps the instance's secret file locked while the lease is held. Otherwise another program could use the secret
    /// to end this lease at once, and the holder would not notice until the next renewal.
    pub(super) _instance: Option<Instance>,
}

impl Held {
    /// Returns the client, with its call timeout limited to the lease's remaining time.
    pub(super) fn client(&self) -> Client {
        let left = self.expiry.until().since(BootTime::now());
        self.client.with_timeout(self.client.call_timeout().min(left))
    }

    pub(super) fn is_cluster_replaced(&self) -> bool {
        self.client.pool().other_cluster(self.cluster.as_ref()).is_some()
    }

    /// Whether the cluster has ended the lease, or is about to. A lease whose holder was dropped lasts for its ttl.
    pub(super) fn is_over(&self) -> bool {
        self.end_if_cluster_replaced();
        match self.expiry.loss() {
            None => false,
            Some(Loss::Closed) => {
                self.is_closed.load(Ordering::Relaxed) || self.is_cluster_replaced()
            }
            Some(Loss::Expired | Loss::Ended) => true,
        }
    }

    /// Ends the lease if the cluster that granted it has been replaced.
    fn end_if_cluster_replaced(&self) {
        if self.is_cluster_replaced() {
            self.expiry.end(Loss::Ended);
        }
    }

    pub(super) fn check(&self, applied: Applied) -> Result<(), Error> {
        self.end_if_cluster_replaced();
        match self.expiry.loss() {
            None => Ok(()),
            Some(_) => Err(Error::LeaseLost { lease: self.lease.id, applied }),
        }
    }

    /// Logs the loss of the lease once, unless the holder closed the lease.
    pub(super) fn log_loss(&self) {
        let cause = match self.expiry.loss() {
            None | Some(Loss::Closed) => return,
            Some(Loss::Expired) => "it was not renewed in time",
            Some(Loss::Ended) => "the cluster has ended it",
        };
        let lease = self.lease.id;
        self.loss_logged.call_once(|| match self.lock.get() {
            Some(LockFence { lock, .. }) => {
                tracing::warn!("lock {lock:?} is lost with lease {lease}: {cause}")
            }
            None => tracing::warn!("lease {lease} is lost: {cause}"),
        });
    }

    /// Logs why a resource could not be given back, unless the error shows that the lease cannot have it.
    pub(super) fn log_leftover(&self, resource: &Resource, error: &Error) {
        if let Error::Refused { code, .. } = error
            && !matches!(code, Code::NotFound | Code::InvalidArgument)
        {
            let lease = self.lease.id;
            tracing::warn!(lease, ?resource, %error, "cannot give it back before the lease ends");
        }
    }

    /// Records what an answer says about the lease's lock, and returns the rest.
    fn note<T>(&self, WithLock { answer, is_released }: WithLock<T>) -> T {
        if is_released
            && !self.client.open_grants().alarm.raise(&self.is_released)
            && let Some(LockFence { lock, .. }) = self.lock.get()
        {
            tracing::warn!("lock {lock:?} is lost: a program has released it by its fence");
        }
        answer
    }

    /// Notes that a master's work has failed, and has shown no sign for `idle`. [`Held::close`] tells the cluster.
    pub(super) fn note_failure(&self, idle: Duration) {
        self.failed.get_or_init(|| BootTime::now().since_boot().saturating_sub(idle));
    }

    /// The time since the last sign of work, if the work has failed.
    pub(super) fn idle(&self) -> Option<Duration> {
        Some(BootTime::now().since_boot().saturating_sub(*self.failed.get()?))
    }

    /// Ends the lease in the cluster and closes its session. A lease without a master may keep the session as a spare.
    pub(super) async fn close(&self) -> Result<u32, Error> {
        let renewer = self.renewer.with_timeout(self.renewer.call_timeout().min(self.lease.ttl));
        let is_lost = self.is_forfeit.load(Ordering::Relaxed);
        let freed = self.note(
            renewer.masters().close(self.lease.id, self.lock.get(), is_lost, self.idle()).await?,
        );
        self.is_closed.store(true, Ordering::Relaxed);
        if self.lease.master == 0 {
            self.client.keep_session_of(&renewer);
        }
        // Ignore a failure: a session that is not closed expires by itself.
        let _ = renewer.close().await;
        Ok(freed)
    }

    /// How long the lease lasts after a renewal of this kind.
    fn lasts(&self, span: Span) -> Duration {
        match span {
            Span::Full => self.lease.ttl,
            Span::Grace => self.grace,
        }
    }

    /// Renews the lease. The new expiry time is counted from just before the request was sent. Returns `None` if the
    /// lease is lost before the renewal completes.
    async fn renew(&self, span: Span) -> Option<Result<Duration, Error>> {
        let began = BootTime::now();
        let lasts = self.lasts(span);
        if span == Span::Grace && !self.expiry.shorten(began, began + counted(lasts)) {
            return None;
        }
        let left = self.expiry.until().since(began);
        let renewer = self.renewer.with_timeout(left.saturating_sub(RENEWAL_MIN));
        let masters = renewer.masters();
        let renewal = masters.renew(self.lease.id, span == Span::Grace, self.lock.get());
        let reply = tokio::select! {
            reply = renewal => reply,
            _ = self.expiry.lost() => return None,
        };
        self.end_if_cluster_replaced();
        // Ignore a reply that arrives after the lease has expired locally: a lost lease must stay lost.
        if self.expiry.loss().is_some() {
            return None;
        }
        match reply.map(|reply| self.note(reply)) {
            Ok(Renewal { ttl, number }) => {
                let ttl = ttl.min(lasts);
                if !self.expiry.extend(BootTime::now(), began + counted(ttl)) {
                    return None;
                }
                self.renewed.send_if_modified(|newest| {
                    let is_newer = *newest < number;
                    *newest = number.max(*newest);
                    is_newer
                });
                Some(Ok(ttl))
            }
            Err(error) if error.known_reason() == Some(Reason::LeaseLost) => {
                self.expiry.end(Loss::Ended);
                None
            }
            Err(error) => Some(Err(error)),
        }
    }

    /// Repeats a call until the cluster has answered it, or the lease is lost.
    pub(super) async fn insist<T, F: Future<Output = Result<T, Error>>>(
        &self,
        call: impl Fn(Client) -> F,
    ) -> Result<T, Error> {
        loop {
            self.check(Applied::Unknown)?;
            // Boxed, so that a future that mostly waits does not have the size of a call.
            match Box::pin(call(self.client())).await {
                Err(error) if is_passing(&error) => {
                    tracing::debug!(lease = self.lease.id, %error, "no answer; asking again");
                }
                result => return result,
            }
            tokio::time::sleep(pause(self.lease.ttl)).await;
        }
    }

    /// Runs a call, and fails if the lease is lost before or during the call.
    pub(super) async fn guard<T>(
        &self,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.check(Applied::No)?;
        let result = tokio::select! {
            result = call => result,
            // `found_lost` is enough here, because the renewal task polls the clock and wakes us on a loss.
            _ = self.expiry.found_lost() => {
                return Err(Error::LeaseLost { lease: self.lease.id, applied: Applied::Unknown });
            }
        };
        let applied = match &result {
            Ok(_) => Applied::Unknown,
            Err(error) => error.applied(),
        };
        self.check(applied)?;
        if let Err(error) = &result
            && error.known_reason() == Some(Reason::LeaseLost)
        {
            self.expiry.end(Loss::Ended);
            return Err(Error::LeaseLost { lease: self.lease.id, applied: Applied::No });
        }
        result
    }
}

/// Renews the lease until it is lost.
pub(super) async fn renew(held: &Held, mut began: BootTime) {
    let mut wanted = held.span.subscribe();
    let mut wait = held.lease.ttl / 3;
    loop {
        tokio::select! {
            biased;
            loss = held.expiry.sleep_until(began + wait) => if loss.is_some() { return },
            // The channel cannot close, because `held` owns the sender.
            _ = wanted.changed() => {}
        }
        began = BootTime::now();
        let span = *wanted.borrow_and_update();
        wait = tokio::select! {
            biased;
            // The wanted duration (TTL or grace period) has changed, so cancel the renewal in flight. Once the next
            // renewal is answered, the cluster refuses the cancelled one as stale, so it cannot undo the change.
            _ = wanted.changed() => {
                wanted.mark_changed();
                continue;
            }
            renewed = held.renew(span) => match renewed {
                None => return,
                Some(Ok(ttl)) => ttl / 3,
                Some(Err(error)) => {
                    tracing::warn!(lease = held.lease.id, %error, "cannot renew the lease; retrying");
                    BootTime::now().since(began) + pause(held.lasts(span))
                }
            },
        };
    }
}

/// Whether the same call may succeed later.
pub(super) fn is_passing(error: &Error) -> bool {
    match error {
        Error::Unavailable { .. }
        | Error::NotApplied { .. }
        | Error::OutcomeUnknown { .. }
        | Error::SessionExpired { .. } => true,
        // Later writes have passed this one while its future was not polled.
        Error::Refused { reason, .. } => reason == Reason::StaleSeq.as_str_name(),
        Error::LeaseLost { .. } => false,
    }
}

/// Returns the pause after a failed lease call. It is short enough for several retries in the last 2/3 of the TTL.
pub(super) fn pause(ttl: Duration) -> Duration {
    (ttl / 20).min(PAUSE_MAX)
}
