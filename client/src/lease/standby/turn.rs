//! One period of ownership, and the clock that ends its work.
//!
//! The *deadline* is the time from which another master may start. Once it is in sight, the work is *asked* to stop.
//! Shortly before it, the work is *cut off*: its future is dropped. Work that blocks past it is *overdue*.
//! The waits of the turn's state fail a second after the work was asked, or at the cut-off.
//!
//! Invariants:
//! - A turn never goes back a stage, even if a late renewal saves the lease.
//! - The clock is read before each poll of the work, so no poll begins after the cut-off, even after a suspend.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, Once, OnceLock, Weak};
use std::task::Poll;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::candidate::{Candidate, Owned};
use crate::api::{Fence, State, TurnEnd};
use crate::base::{BootTime, WRITE_TIMEOUT_MAX, locked};
use crate::engine::grants::Grant;
use crate::engine::{Client, Listing};
use crate::lease::expiry::Loss;
use crate::lease::stop_schedule::{TAKEN_NOTICE, margin, span};

/// The runtime gets this long to drop work that was cut off late, before the work is reported as blocking.
const DROP_TIME: Duration = Duration::from_millis(100);
/// Work that waits with `select!` or a timeout gets this long to notice a request to stop, before its waits fail.
const WAITS_MAX: Duration = Duration::from_secs(1);

/// One period in which a [`Standby`](crate::Standby) owns its change source.
///
/// Every write that the work makes carries the turn's [fence](Client#fences), through any client. A task that the work
/// spawns inherits nothing, and needs [`Turn::state`].
///
/// Clones are cheap. One that outlives the turn keeps nothing: it is stopping, and the cluster refuses its writes.
#[derive(Debug, Clone)]
pub struct Turn {
    clock: Arc<Clock>,
    fence: Fence,
    state: State,
}

/// The standby's side of a turn. Dropping it wakes all clones of the turn.
pub(super) struct Running {
    pub(super) turn: Turn,
    /// The claim, for the writes of the work to inherit.
    pub(super) grant: Arc<Grant>,
    _listing: Listing,
    timer: JoinHandle<()>,
}

#[derive(Debug)]
struct Clock {
    master: String,
    owned: Weak<Owned>,
    notice: Duration,
    stage: watch::Sender<Stage>,
    asked_at: OnceLock<BootTime>,
    /// The earliest times seen so far. A std lock, held only to compare them.
    end: Mutex<Option<End>>,
    overdue_logged: Once,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Working,
    Asked,
    CutOff,
}

#[derive(Debug, Clone, Copy)]
struct End {
    cut_at: BootTime,
    deadline: BootTime,
}

impl Turn {
    /// The proof of ownership. Its token rises with each turn, so other systems can refuse an old owner too.
    #[must_use]
    pub fn fence(&self) -> Fence {
        self.fence
    }

    /// State whose writes carry the fence. Its calls wait for at least the ttl, so an outage stops the turn first.
    ///
    /// A second after the work was asked to stop, [`State::follow`] and the wait of [`State::create_exclusive`] are
    /// refused as `STALE_FENCE`, also in other tasks. Work that passes this error on has stopped cleanly.
    #[must_use]
    pub fn state(&self) -> State {
        self.state.clone()
    }

    /// Whether the work should finish its step and return. Once true, it stays true. Reads the clock, and never waits.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.clock.stage() >= Stage::Asked
    }

    /// Sleeps for `time`, but wakes when the work should stop. Returns whether it should. `Duration::MAX` sets no limit.
    pub async fn wait_stopping(&self, time: Duration) -> bool {
        timeout(time, self.clock.reached(Stage::Asked)).await.is_ok() || self.is_stopping()
    }

    pub(super) fn ask(&self, reason: &str) {
        self.clock.ask(reason);
    }

    pub(super) fn cut_off(&self) {
        self.clock.advance(Stage::CutOff);
    }
}

impl Running {
    pub(super) fn begin(client: &Client, candidate: &Candidate, owned: &Arc<Owned>) -> Running {
        let clock = Arc::new(Clock {
            master: candidate.master.clone(),
            owned: Arc::downgrade(owned),
            notice: notice(candidate),
            stage: watch::Sender::new(Stage::Working),
            asked_at: OnceLock::new(),
            end: Mutex::default(),
            overdue_logged: Once::new(),
        });
        // A separate task, so that it also runs while the work blocks.
        let timer = tokio::spawn(clock.clone().keep_time(owned.clone()));
        let client = client
            .with_timeout(client.call_timeout().max(candidate.ttl))
            .with_linearizable_reads()
            .bound_to(owned.lease.held.cluster.clone());
        let fence = owned.claim.fence();
        let turn_end = TurnEnd::at(clock.clone().end_of_waits());
        let (grant, _listing) = owned.claim.list_for_turn(&candidate.source);
        let state = State { turn_end, ..client.with_turn(grant.clone()).state() };
        Running { turn: Turn { clock, fence, state }, grant, _listing, timer }
    }

    /// Returns the result of `work`, or `None` if it was cut off.
    pub(super) async fn supervise<F: Future>(&self, work: F) -> Option<F::Output> {
        let clock = &self.turn.clock;
        let (mut work, mut cut) = (pin!(work), pin!(clock.reached(Stage::CutOff)));
        poll_fn(|context| {
            if clock.stage() == Stage::CutOff || cut.as_mut().poll(context).is_ready() {
                return Poll::Ready(None);
            }
            let polled = work.as_mut().poll(context);
            // On a runtime with one thread, blocking work has also held up the timer.
            if clock.read().is_some_and(|end| end.deadline <= BootTime::now()) {
                clock.log_overdue();
            }
            polled.map(Some)
        })
        .await
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.timer.abort();
        self.turn.cut_off();
    }
}

impl Clock {
    async fn keep_time(self: Arc<Self>, owned: Arc<Owned>) {
        let mut moves = owned.moves.deadlines();
        // A broken connection shortens a lease with a grace period, but leaves it more than twice the notice.
        let wait_max = if owned.lease.held.grace.is_zero() { Duration::MAX } else { self.notice };
        let deadline = loop {
            let now = BootTime::now();
            let wait = match self.read() {
                Some(end) if end.cut_at <= now => break end.deadline,
                Some(end) => end.cut_at.since(now),
                None => owned.lease.lost_at().since(now).saturating_sub(self.notice),
            };
            tokio::select! {
                () = sleep(wait.min(wait_max)) => {}
                // The channel cannot close, because `owned` has the sender.
                _ = moves.changed() => {}
                _ = owned.claim.lost() => {}
            }
        };
        sleep(deadline.since(BootTime::now()).max(DROP_TIME)).await;
        self.log_overdue();
    }

    /// Reads the clock at each poll, because no timer fires while buffered batches keep the runtime's thread busy.
    async fn end_of_waits(self: Arc<Self>) {
        let left = || self.asked_at.get().map(|at| (*at + WAITS_MAX).since(BootTime::now()));
        let mut timer = pin!(async {
            self.reached(Stage::Asked).await;
            let _ = timeout(left().unwrap_or_default(), self.reached(Stage::CutOff)).await;
        });
        poll_fn(|context| match self.stage() == Stage::CutOff || left() == Some(Duration::ZERO) {
            true => Poll::Ready(()),
            false => timer.as_mut().poll(context),
        })
        .await;
    }

    fn stage(&self) -> Stage {
        self.read();
        *self.stage.borrow()
    }

    /// Brings the stage up to date. Returns the end, if it is in sight.
    fn read(&self) -> Option<End> {
        let now = BootTime::now();
        if let Some((seen, reason)) = self.end_in_sight(now) {
            self.ask(reason);
            let mut end = locked(&self.end);
            let end = end.get_or_insert(seen);
            end.cut_at = end.cut_at.min(seen.cut_at);
            end.deadline = end.deadline.min(seen.deadline);
        }
        let end = (*locked(&self.end))?;
        if end.cut_at <= now {
            self.advance(Stage::CutOff);
        }
        Some(end)
    }

    fn end_in_sight(&self, now: BootTime) -> Option<(End, &'static str)> {
        let owned = self.owned.upgrade()?;
        let lost_at = owned.lease.lost_at();
        if !owned.claim.is_live() {
            let has_expired = owned.lease.held.expiry.loss() == Some(Loss::Expired);
            let deadline = if has_expired { lost_at } else { now + TAKEN_NOTICE };
            return Some((End { cut_at: now, deadline }, "the change source is lost"));
        }
        let expiry =
            (lost_at <= now + self.notice).then_some((lost_at, "the lease is running out"));
        let moved = owned.moves.deadline().map(|at| (at, "the change source is being moved"));
        let (deadline, reason) = expiry.into_iter().chain(moved).min()?;
        let left = deadline.since(now);
        Some((End { cut_at: now + (left - margin(left)), deadline }, reason))
    }

    fn ask(&self, reason: &str) {
        self.asked_at.get_or_init(BootTime::now);
        if self.advance(Stage::Asked) {
            tracing::info!("master {} stops its work: {reason}", self.master);
            self.note_late_renewal();
        }
    }

    /// A stop counts as a failure if the lease was running out, even if a late renewal then saves the lease.
    fn note_late_renewal(&self) {
        let Some(owned) = self.owned.upgrade() else { return };
        let (held, now, lost_at) = (&owned.lease.held, BootTime::now(), owned.lease.lost_at());
        if matches!(held.expiry.loss(), None | Some(Loss::Expired)) && lost_at <= now + self.notice
        {
            owned.note_failure((now + span(held.lease.ttl, held.grace)).since(lost_at));
        }
    }

    /// Returns whether the stage is new.
    fn advance(&self, to: Stage) -> bool {
        self.stage.send_if_modified(|stage| std::mem::replace(stage, to.max(*stage)) < to)
    }

    async fn reached(&self, wanted: Stage) {
        // The channel cannot close, because `self` owns the sender.
        let _ = self.stage.subscribe().wait_for(|stage| *stage >= wanted).await;
    }

    fn log_overdue(&self) {
        self.overdue_logged.call_once(|| {
            let master = &self.master;
            tracing::error!("master {master} has not stopped its work, and another may start");
        });
    }
}

/// The candidate's notice, or a longer one if a write of the work could otherwise time out first in an outage.
fn notice(candidate: &Candidate) -> Duration {
    candidate.notice().max(span(candidate.ttl, candidate.grace).saturating_sub(WRITE_TIMEOUT_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ClientConfig;
    use crate::lease::expiry::counted;

    #[test]
    fn work_is_asked_to_stop_after_a_renewal_is_due_and_before_a_write_times_out() {
        let client = Client::connect(ClientConfig::default());
        for ttl in [10, 600, 15 * 3600, 20 * 3600, 24 * 3600].map(Duration::from_secs) {
            let candidate = Candidate::new(&client, "source", "master", ttl, Duration::ZERO);
            let asked_after = counted(ttl) - notice(&candidate);
            assert!(ttl / 3 < asked_after && asked_after < ttl.min(WRITE_TIMEOUT_MAX), "{ttl:?}");
        }
    }
}
