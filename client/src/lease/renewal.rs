//! What a lease's holder and its tasks share, and the task that renews the lease.
//!
//! `holder` lists the invariants.

use std::sync::{Once, OnceLock};
use std::time::Duration;

use tokio::sync::watch;

use super::expiry::{Expiry, Loss, counted};
use crate::api::{Instance, Lease, Renewal};
use crate::engine::{Client, ClusterId};
use crate::ground::{Applied, BootTime, Error};

/// How long before its end a lease is no longer worth a renewal, so that none is sent after it.
pub(super) const RENEWAL_MIN: Duration = Duration::from_millis(1);
/// Longest pause after a renewal that failed early.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// What a lease is renewed for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Span {
    /// Its ttl.
    Full,
    /// Its grace alone: a node that could see its holder go is yet to be found.
    Grace,
}

/// What the holder and its task share.
#[derive(Debug)]
pub(super) struct Held {
    pub(super) client: Client,
    /// The cluster that granted the lease; none if it did not say.
    pub(super) cluster: Option<ClusterId>,
    /// The same cluster through a session for the lease alone.
    pub(super) renewer: Client,
    pub(super) lease: Lease,
    /// Zero: none.
    pub(super) grace: Duration,
    pub(super) expiry: Expiry,
    /// The number of the last renewal that succeeded.
    pub(super) renewed: watch::Sender<u64>,
    /// What it is renewed for. Setting it renews at once.
    pub(super) span: watch::Sender<Span>,
    /// The lock that it was opened for, once that is granted.
    pub(super) lock: OnceLock<String>,
    pub(super) loss_logged: Once,
    /// Keeps the secret from others for as long as the lease is held: whoever shows it ends this
    /// lease at once, without our noticing before the next renewal.
    pub(super) _instance: Option<Instance>,
}

impl Held {
    /// The client, with no more time for a call than the lease has left.
    pub(super) fn client(&self) -> Client {
        let left = self.expiry.until().since(BootTime::now());
        self.client.with_timeout(self.client.call_timeout().min(left))
    }

    /// The lease is over once another cluster has replaced the one that granted it.
    fn end_if_cluster_replaced(&self) {
        if self.client.pool().other_cluster(self.cluster.as_ref()).is_some() {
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

    /// Logs that the lease is lost, once, unless its holder has ended it.
    pub(super) fn log_loss(&self) {
        let cause = match self.expiry.loss() {
            None | Some(Loss::Closed) => return,
            Some(Loss::Expired) => "it was not renewed in time",
            Some(Loss::Ended) => "the cluster has ended it",
        };
        let lease = self.lease.id;
        self.loss_logged.call_once(|| match self.lock.get() {
            Some(lock) => tracing::warn!("lock {lock:?} is lost with lease {lease}: {cause}"),
            None => tracing::warn!("lease {lease} is lost: {cause}"),
        });
    }

    /// Ends the lease in the cluster, and its session unless the next lease for a lock can use it.
    pub(super) async fn close(&self) -> Result<u32, Error> {
        let renewer = self.renewer.with_timeout(self.renewer.call_timeout().min(self.lease.ttl));
        let freed = renewer.masters().close_lease(self.lease.id).await?;
        if self.lease.master == 0 {
            self.client.keep_session_of(&renewer);
        }
        // Left open it lapses by itself.
        let _ = renewer.close().await;
        Ok(freed)
    }

    /// How long the lease lives from a renewal of this kind.
    fn lasts(&self, span: Span) -> Duration {
        match span {
            Span::Full => self.lease.ttl,
            Span::Grace => self.grace,
        }
    }

    /// Renews the lease, and counts from before that was sent. None if it was lost before an answer.
    async fn renew(&self, span: Span) -> Option<Result<Duration, Error>> {
        let began = BootTime::now();
        let lasts = self.lasts(span);
        if span == Span::Grace && !self.expiry.shorten(began, began + counted(lasts)) {
            return None;
        }
        let left = self.expiry.until().since(began);
        let renewer = self.renewer.with_timeout(left.saturating_sub(RENEWAL_MIN));
        let masters = renewer.masters();
        let renewal = async {
            match span {
                Span::Full => masters.keep_alive(self.lease.id).await,
                Span::Grace => masters.keep_within_grace(self.lease.id).await,
            }
        };
        let reply = tokio::select! {
            reply = renewal => reply,
            _ = self.expiry.lost() => return None,
        };
        self.end_if_cluster_replaced();
        // The clock first: a reply that comes too late must not be looked at.
        if self.expiry.loss().is_some() {
            return None;
        }
        match reply {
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
            Err(error) if error.reason() == Some("LEASE_LOST") => {
                self.expiry.end(Loss::Ended);
                None
            }
            Err(error) => Some(Err(error)),
        }
    }

    /// Makes a call that is of use only while the lease lives.
    pub(super) async fn guard<T>(
        &self,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.check(Applied::No)?;
        let result = tokio::select! {
            result = call => result,
            // The renewing task looks at the clock.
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
            && error.reason() == Some("LEASE_LOST")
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
            // The sender lives in `held`.
            _ = wanted.changed() => {}
        }
        began = BootTime::now();
        let span = *wanted.borrow_and_update();
        wait = tokio::select! {
            biased;
            // What is on its way asks for another time; the next answer makes it stale.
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

/// How long to wait after a call about a lease failed: often enough for several tries in what a
/// third of the ttl leaves.
pub(super) fn pause(ttl: Duration) -> Duration {
    (ttl / 20).min(PAUSE_MAX)
}
