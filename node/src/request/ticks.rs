//! Ticks: entries without requests that advance the cluster clock when no client writes.
//!
//! The leader proposes a tick when the next deadline is due. It also ticks to record elapsed time, because a new leader
//! resumes the clock from the last entry, and the time since then is lost. While any deadline exists, the gap between
//! entries is at most an eighth of the time recorded in this leader's term, or 50 ms if that is more. While a lease
//! exists, the gap never exceeds a second. So ticks are frequent after an election and rare later, and deadlines expire
//! no matter how often the leader changes. The exception are the stored outcomes of HTTP writes: keeping them longer
//! does no harm, so they get a tick only every few minutes.
//!
//! The deadline of a value counts like a lease once it is *near*, within a minute. A distant one counts like a session,
//! but gets a tick at least each minute.
//!
//! Ticks also remove the rows of large objects and namespaces, and values that have expired together. One is in flight
//! at a time, at the pace of the store.

use std::sync::Arc;
use std::time::Duration;

use holdfast_machine::{objects, sessions, values};

use super::leadership::{Epoch, Lead, Leader};
use super::propose::Proposer;
use crate::raft::Raft;
use crate::raft::storage::applied::Applied;
use crate::runtime::{self, watch};
use crate::store::StateStore;

/// Maximum time between two log entries while any lease exists, in milliseconds.
const UNSTAMPED_MS_MAX: u64 = 1000;
/// Maximum time without an entry right after an election. The value is one heartbeat interval, which is longer than
/// most disks need to store an entry.
const UNSTAMPED_MS_MIN: u64 = 50;
/// Time between two entries while only the outcomes of HTTP writes wait to expire, which takes an hour.
const UNSTAMPED_OUTCOMES_MS: u64 = 600_000;
/// A value's deadline is near from this many milliseconds before it. Ticks for distant ones are as far apart.
const NEAR_MS: u64 = 60_000;
/// Once a leader has advanced the clock by t, its next entry is due in t / `STAMPED_PARTS`, within the limits above.
const STAMPED_PARTS: u64 = 8;
/// Minimum pause between two ticks. Several ticks are needed if more deadlines are due than one entry can handle.
const TICK_PAUSE: Duration = Duration::from_millis(2);
/// The pause between two ticks while the store is behind, unless an urgent deadline such as a lease's comes earlier.
/// Otherwise a removal or a mass expiry would fill the store's queue, and every write would wait.
const BULK_PAUSE: Duration = Duration::from_millis(50);
/// The shortest pause between two searches for the next deadline, however fast entries arrive.
const SEARCH_PAUSE: Duration = Duration::from_millis(10);

/// Proposes ticks whenever this node is the leader. Runs until the node stops.
pub(crate) async fn run(
    raft: Raft,
    applied: Arc<Applied>,
    store: StateStore,
    mut lead: watch::Receiver<Lead>,
) {
    loop {
        let leader = lead.borrow_and_update().leader.clone();
        match leader {
            Leader::Me(epoch) => {
                runtime::select! {
                    () = tick(&raft, &applied, &store, &epoch) => {}
                    changed = lead.changed() => if changed.is_err() { return },
                }
            }
            Leader::None | Leader::Other(_) => {
                if lead.changed().await.is_err() {
                    return;
                }
            }
        }
    }
}

/// Proposes ticks until this epoch ends.
async fn tick(raft: &Raft, applied: &Applied, store: &StateStore, epoch: &Epoch) {
    let mut applied_index = applied.watch();
    let began_ms = applied.state().header().clock_ms;
    loop {
        applied_index.borrow_and_update();
        let wait = time_to_tick(applied, epoch, began_ms);
        let next_entry = async {
            runtime::sleep(SEARCH_PAUSE).await;
            applied_index.changed().await
        };
        runtime::select! {
            () = wait_for(wait) => {
                Proposer::tick(raft, epoch).await;
                runtime::sleep(pause(applied, store, epoch)).await;
            }
            // A new entry advances the clock, and may have set an earlier deadline.
            changed = next_entry => if changed.is_err() { return },
        }
    }
}

/// The time until the next tick; `None` if nothing has a deadline. The epoch began at `began_ms`.
fn time_to_tick(applied: &Applied, epoch: &Epoch, began_ms: u64) -> Option<Duration> {
    let state = applied.state();
    let deadline_ms = state.next_deadline_ms()?;
    let stamped_ms = state.header().clock_ms;
    let waiting = Waiting {
        has_lease: state.has_lease(),
        has_session: sessions::count(&state) != Ok(0) || objects::upload_count(&state) != Ok(0),
        expiry_in_ms: values::next_expiry_ms(&state).map(|ms| ms.saturating_sub(stamped_ms)),
    };
    let unstamped_ms = waiting.unstamped_ms(stamped_ms.saturating_sub(began_ms));
    Some(epoch.until(deadline_ms.min(stamped_ms + unstamped_ms)))
}

/// How long to wait after a tick.
fn pause(applied: &Applied, store: &StateStore, epoch: &Epoch) -> Duration {
    if !store.is_behind() {
        return TICK_PAUSE;
    }
    let urgent = applied.state().next_urgent_deadline_ms();
    urgent.map_or(BULK_PAUSE, |ms| epoch.until(ms).clamp(TICK_PAUSE, BULK_PAUSE))
}

/// What has a deadline, apart from the stored outcomes of HTTP writes.
#[derive(Clone, Copy, Default)]
struct Waiting {
    has_lease: bool,
    /// Whether there is a session or an upload.
    has_session: bool,
    /// The time from the last entry to the next expiry of a value.
    expiry_in_ms: Option<u64>,
}

impl Waiting {
    /// How long the leader may go without a log entry, once its entries have advanced the clock by `stamped_ms`.
    fn unstamped_ms(self, stamped_ms: u64) -> u64 {
        let near_in_ms = self.expiry_in_ms.map(|ms| ms.saturating_sub(NEAR_MS));
        if self.has_lease || near_in_ms == Some(0) {
            return unstamped_ms_max(stamped_ms, true);
        }
        let others = match self.has_session || near_in_ms.is_some() {
            true => unstamped_ms_max(stamped_ms, false),
            false => UNSTAMPED_OUTCOMES_MS,
        };
        near_in_ms.map_or(others, |near_in_ms| others.min(near_in_ms).min(NEAR_MS))
    }
}

/// Returns how long a leader may go without a log entry, once its entries have advanced the clock by `stamped_ms`.
fn unstamped_ms_max(stamped_ms: u64, has_lease: bool) -> u64 {
    let most = if has_lease { UNSTAMPED_MS_MAX } else { u64::MAX };
    (stamped_ms / STAMPED_PARTS).clamp(UNSTAMPED_MS_MIN, most)
}

async fn wait_for(wait: Option<Duration>) {
    match wait {
        Some(duration) => runtime::sleep(duration).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the times at which a leader ticks, if it leads for `lasts_ms` and proposes no other entries.
    fn ticks(lasts_ms: u64, has_lease: bool) -> Vec<u64> {
        let next = |stamped: &u64| Some(stamped + unstamped_ms_max(*stamped, has_lease));
        let ticks = std::iter::successors(Some(0), next).skip(1);
        ticks.take_while(|at| *at <= lasts_ms).collect()
    }

    // The cluster clock advances even if the leader changes every 0.9 s, or a dead holder would keep its claims.
    // guarantee: prompt-takeover
    #[test]
    fn a_short_epoch_is_in_the_log_but_for_a_ninth() {
        for lasts_ms in [450, 900, 1500, 5000] {
            let stamped_ms = *ticks(lasts_ms, true).last().expect("there are some");
            assert!((lasts_ms - stamped_ms) * 9 <= lasts_ms, "{stamped_ms} of {lasts_ms} ms");
        }
        assert!(ticks(49, true).is_empty());
        assert_eq!(ticks(50, true), [50]);
    }

    // guarantee: value-lifetimes
    #[test]
    fn a_distant_expiry_gets_a_tick_each_minute_and_a_near_one_each_second() {
        let (expiry_ms, day) = (200_000, 86_400_000);
        let next = |stamped: &u64| {
            let expiry_in_ms = Some(expiry_ms - stamped);
            Some(stamped + Waiting { expiry_in_ms, ..Waiting::default() }.unstamped_ms(day))
        };
        let ticks: Vec<_> = std::iter::successors(Some(0), next).take(6).collect();
        assert_eq!(ticks, [0, 60_000, 120_000, 140_000, 141_000, 142_000]);
        let distant = Waiting { expiry_in_ms: Some(u64::MAX), ..Waiting::default() };
        assert_eq!(Waiting { has_session: true, ..distant }.unstamped_ms(day), 60_000);
        assert_eq!(Waiting { has_lease: true, ..distant }.unstamped_ms(day), 1000);
        assert_eq!(Waiting::default().unstamped_ms(0), UNSTAMPED_OUTCOMES_MS);
    }

    // guarantee: value-lifetimes
    #[test]
    fn a_distant_expiry_comes_nearer_in_a_short_epoch() {
        let next = |stamped: &u64| {
            let expiry_in_ms = Some(90_000 - stamped);
            Some(stamped + Waiting { expiry_in_ms, ..Waiting::default() }.unstamped_ms(*stamped))
        };
        let stamped_ms = std::iter::successors(Some(0), next).take_while(|at| *at <= 20_000).last();
        assert!(stamped_ms >= Some(20_000 * 8 / 9), "{stamped_ms:?}");
    }

    #[test]
    fn ticks_are_rare_in_a_long_epoch() {
        let (hour, minute) = (3_600_000, 60_000);
        let later = |ticks: Vec<u64>| ticks.iter().filter(|at| **at > minute).count();
        assert_eq!(later(ticks(hour, true)), 3540, "one a second for the sake of leases");
        assert!(later(ticks(hour, false)) <= 35, "few if nothing but sessions has a deadline");
    }
}
