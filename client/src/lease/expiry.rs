//! The holder's own view of when a lease expires.
//!
//! Two deadlines are kept on CLOCK_BOOTTIME, and the lease is lost when the earlier one passes:
//! - The renewal deadline is one TTL after the first attempt of the latest renewal. A renewal that asks only for the
//!   grace period can shorten the lease, so the holder moves this deadline earlier before sending such a renewal.
//! - The connection deadline is one grace period after the holder sent the latest heartbeat that got an answer. This
//!   deadline applies only while the lease is attached to a node, because that node can shorten the lease.
//!
//! Each deadline is earlier than the cluster's deadline by a margin of 1 % plus 10 ms.
//!
//! Invariant: every operation first checks whether a deadline has passed, and a lost lease never becomes live again.

use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::watch;

use crate::base::{BootTime, locked};
use crate::engine::Alarm;

/// Longest sleep between two checks of the clock.
const TICK: Duration = Duration::from_millis(100);
/// Fixed part of the margin for clock drift between client and cluster. The other part is 1 % of the TTL.
const MARGIN: Duration = Duration::from_millis(10);

/// Why a lease ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// As far as the holder can tell, the lease was not renewed in time.
    Expired,
    /// The cluster ended the lease, because the master was set inactive or the same installation opened another lease.
    /// This variant is also used when the cluster that granted the lease was replaced, and for a lock or a
    /// claim that was released by its token or moved.
    Ended,
    /// The holder closed or dropped the lease.
    Closed,
}

/// Returns how long the holder may rely on a lease with this TTL: the TTL minus the margin for clock drift.
pub(super) fn counted(ttl: Duration) -> Duration {
    ttl.saturating_sub(ttl / 100).saturating_sub(MARGIN)
}

/// Tracks when a lease expires by the holder's clock, and whether the lease is lost.
#[derive(Debug)]
pub(super) struct Expiry {
    // A blocking mutex, held only to compare or update the deadlines, and never across an await.
    status: Mutex<Status>,
    loss: watch::Sender<Option<Loss>>,
    /// Set whenever the end comes closer, unless the holder closes the lease.
    alarm: Alarm,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Status {
    /// The renewal deadline: the lease is lost at this time unless another renewal succeeds.
    until: BootTime,
    /// The connection deadline, by which the attached node must answer again. `None` if no node can shorten the lease.
    graced: Option<BootTime>,
    /// Why the lease was lost. Never changes once set.
    loss: Option<Loss>,
}

impl Status {
    fn end(&self) -> BootTime {
        self.graced.map_or(self.until, |graced| graced.min(self.until))
    }
}

impl Expiry {
    pub(super) fn new(until: BootTime) -> Expiry {
        let status = Status { until, graced: None, loss: None };
        Expiry {
            status: Mutex::new(status),
            loss: watch::Sender::new(None),
            alarm: Alarm::default(),
        }
    }

    pub(super) fn with_alarm(self, alarm: Alarm) -> Expiry {
        Expiry { alarm, ..self }
    }

    /// Checks the clock, and returns why the lease was lost; `None` if it is still live.
    pub(super) fn loss(&self) -> Option<Loss> {
        self.loss_at(BootTime::now())
    }

    fn loss_at(&self, now: BootTime) -> Option<Loss> {
        self.settle(&mut locked(&self.status), now)
    }

    /// Extends the renewal deadline, unless the lease is lost by `now`. Returns whether the lease is still live.
    pub(super) fn extend(&self, now: BootTime, until: BootTime) -> bool {
        self.if_live(now, |status| status.until = status.until.max(until))
    }

    /// Caps the renewal deadline at `until`, unless the lease is lost by `now`. Returns whether the lease is live.
    pub(super) fn shorten(&self, now: BootTime, until: BootTime) -> bool {
        self.if_live(now, |status| {
            self.alarm.set(until);
            status.until = status.until.min(until);
        })
    }

    /// Sets the connection deadline, if not yet set. Call this before a heartbeat attaches the lease to a node.
    pub(super) fn attach(&self, until: BootTime) {
        let mut status = locked(&self.status);
        self.alarm.set(*status.graced.get_or_insert(until));
    }

    /// Extends the connection deadline, unless the lease is lost by `now`.
    pub(super) fn prove(&self, now: BootTime, until: BootTime) {
        self.if_live(now, |status| status.graced = status.graced.map(|graced| graced.max(until)));
    }

    /// Clears the connection deadline, unless the lease is lost by `now`. Call this once no node can shorten the lease.
    pub(super) fn detach(&self, now: BootTime) {
        self.if_live(now, |status| status.graced = None);
    }

    pub(super) fn end(&self, loss: Loss) {
        let now = BootTime::now();
        self.if_live(now, |status| {
            if loss != Loss::Closed {
                self.alarm.ring();
            }
            *status = Status { until: status.until.min(now), graced: None, loss: Some(loss) };
            self.loss.send_replace(Some(loss));
        });
    }

    /// The time at which the lease will be lost if no further answer arrives. For a lost lease, the time of the loss.
    pub(super) fn until(&self) -> BootTime {
        locked(&self.status).end()
    }

    /// Waits until the lease is lost.
    pub(super) async fn lost(&self) -> Loss {
        self.wait(None, TICK).await.expect("only a loss ends this wait")
    }

    /// Like [`Expiry::lost`], but relies on another task to poll the clock every `TICK`. This keeps many waiters cheap.
    pub(super) async fn found_lost(&self) -> Loss {
        self.wait(None, Duration::MAX).await.expect("only a loss ends this wait")
    }

    /// Waits until `at`, or until the lease is lost.
    pub(super) async fn sleep_until(&self, at: BootTime) -> Option<Loss> {
        self.wait(Some(at), TICK).await
    }

    async fn wait(&self, at: Option<BootTime>, tick: Duration) -> Option<Loss> {
        let mut told = self.loss.subscribe();
        loop {
            let now = BootTime::now();
            let loss = self.loss_at(now);
            if loss.is_some() || at.is_some_and(|at| at <= now) {
                return loss;
            }
            let until = self.until();
            let left = at.map_or(until, |at| at.min(until)).since(now);
            // `changed` cannot fail, because `self` owns the sender. After a timeout, the loop checks the clock again.
            let _ = tokio::time::timeout(left.min(tick), told.changed()).await;
        }
    }

    /// Changes the status unless the lease is lost by `now`. Returns whether the change was made.
    fn if_live(&self, now: BootTime, change: impl FnOnce(&mut Status)) -> bool {
        let mut status = locked(&self.status);
        let is_live = self.settle(&mut status, now).is_none();
        if is_live {
            change(&mut status);
        }
        is_live
    }

    /// Returns why the lease is lost, if it is. Only this function marks it as expired, once `now` is at its deadline.
    fn settle(&self, status: &mut Status, now: BootTime) -> Option<Loss> {
        if status.loss.is_none() && now >= status.end() {
            status.loss = Some(Loss::Expired);
            self.loss.send_replace(Some(Loss::Expired));
        }
        status.loss
    }
}

#[cfg(test)]
mod tests {
    //! Tests of lease expiry at chosen clock readings.

    use super::*;

    // guarantee: holder-knows-first
    #[test]
    fn count_leaves_one_percent_and_ten_milliseconds() {
        assert_eq!(counted(Duration::from_secs(10)), Duration::from_millis(9_890));
        assert_eq!(counted(Duration::from_millis(500)), Duration::from_millis(485));
        assert_eq!(counted(Duration::from_millis(5)), Duration::ZERO);
    }

    // guarantee: holder-knows-first
    #[test]
    fn late_reply_revives_nothing() {
        let start = BootTime::now();
        let end = start + Duration::from_secs(3600);
        let expiry = Expiry::new(end);
        assert_eq!(expiry.loss_at(start), None);
        // A renewal's reply arrives exactly at the deadline, before any check has marked the lease as expired.
        assert!(!expiry.extend(end, end + Duration::from_secs(3600)));
        // The loss is permanent, even if a later check uses an earlier clock reading.
        assert_eq!(expiry.loss_at(start), Some(Loss::Expired));
        assert_eq!(expiry.until(), end);
    }

    // guarantee: holder-knows-first
    #[test]
    fn reply_in_time_moves_the_end_and_never_back() {
        let start = BootTime::now();
        let end = start + Duration::from_secs(3600);
        let later = end + Duration::from_secs(60);
        let expiry = Expiry::new(end);
        assert!(expiry.extend(start, later));
        assert!(expiry.extend(start, end));
        assert_eq!(expiry.loss_at(end), None);
        assert_eq!(expiry.loss_at(later), Some(Loss::Expired));
    }

    // guarantee: lease-grace
    #[test]
    fn end_moves_up_only_while_the_lease_lives() {
        let start = BootTime::now();
        let (sooner, end) = (start + Duration::from_secs(1000), start + Duration::from_secs(3600));
        let expiry = Expiry::new(end);
        assert!(expiry.shorten(start, sooner));
        assert!(expiry.shorten(start, end));
        assert_eq!(expiry.until(), sooner);
        assert!(!expiry.shorten(sooner, start), "it is lost");
        assert_eq!(expiry.until(), sooner);
    }

    #[test]
    fn first_loss_stays() {
        let expiry = Expiry::new(BootTime::now() + Duration::from_secs(3600));
        expiry.end(Loss::Ended);
        expiry.end(Loss::Closed);
        assert_eq!(expiry.loss(), Some(Loss::Ended));
        assert!(expiry.until() <= BootTime::now());
    }

    // The loss is reported without a caller polling for it.
    // guarantee: holder-knows-first
    #[tokio::test]
    async fn loss_is_told_when_the_clock_reaches_the_end() {
        let expiry = Expiry::new(BootTime::now() + Duration::from_millis(30));
        let told = tokio::time::timeout(Duration::from_secs(60), expiry.lost()).await;
        assert_eq!(told, Ok(Loss::Expired));
        assert!(BootTime::now() >= expiry.until());
    }

    // A direct check sees the loss even if the timer is late.
    // guarantee: holder-knows-first
    #[tokio::test]
    async fn check_needs_no_timer() {
        let expiry = Expiry::new(BootTime::now());
        assert_eq!(expiry.loss(), Some(Loss::Expired));
        assert_eq!(expiry.lost().await, Loss::Expired);
    }

    // guarantee: lease-grace
    #[test]
    fn connection_count_ends_a_lease_that_has_time_left() {
        let start = BootTime::now();
        let (proof, later) = (start + Duration::from_secs(1000), start + Duration::from_secs(2000));
        let end = start + Duration::from_secs(3600);
        let expiry = Expiry::new(end);
        expiry.attach(proof);
        // Attaching the lease a second time does not extend the connection deadline.
        expiry.attach(later);
        assert_eq!(expiry.until(), proof);
        expiry.prove(start, later);
        expiry.prove(start, proof);
        assert_eq!(expiry.until(), later);
        // Neither a late answer nor detaching revives the lease.
        expiry.prove(later, end);
        expiry.detach(start);
        assert_eq!(expiry.loss_at(start), Some(Loss::Expired));
        assert_eq!(expiry.until(), later);
    }

    // guarantee: lease-grace
    #[test]
    fn detached_lease_counts_from_its_renewal_alone() {
        let start = BootTime::now();
        let end = start + Duration::from_secs(3600);
        let expiry = Expiry::new(end);
        expiry.prove(start, start + Duration::from_secs(7));
        assert_eq!(expiry.until(), end, "nothing is attached that could be proven");
        expiry.attach(start + Duration::from_secs(5));
        expiry.detach(start);
        assert_eq!(expiry.until(), end);
    }
}
