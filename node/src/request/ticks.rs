//! Ticks: entries without requests, which let time pass where no client writes.
//!
//! The leader proposes one when the next deadline falls due, and whenever too much of its time is in
//! no entry yet, because a new leader does not know of that time. While anything has a deadline, an
//! eighth of what is in entries may be missing there, at least 50 ms; while a lease exists, never
//! more than a second. So ticks come often after an election and rarely later, and deadlines come
//! however often the lead moves.

use std::sync::Arc;
use std::time::Duration;

use super::leadership::{Epoch, Lead, Leader};
use super::propose::Proposer;
use crate::raft::Raft;
use crate::raft::storage::machine::Applied;
use crate::runtime::{self, watch};

/// The longest time without an entry while a lease exists.
const UNSTAMPED_MS_MAX: u64 = 1000;
/// The longest time without an entry after an election: a heartbeat, and more than most disks need.
const UNSTAMPED_MS_MIN: u64 = 50;
/// A leader's time is in entries but for one part in so many.
const STAMPED_PARTS: u64 = 8;
/// The shortest pause between two ticks: what is due beyond one entry's bound goes in steps.
const TICK_PAUSE: Duration = Duration::from_millis(2);
/// The shortest pause between two searches for the next deadline, however fast entries come.
const SEARCH_PAUSE: Duration = Duration::from_millis(10);

/// Runs for the node's life; idle unless this node leads.
pub(crate) async fn run(raft: Raft, applied: Arc<Applied>, mut lead: watch::Receiver<Lead>) {
    loop {
        let leader = lead.borrow_and_update().leader.clone();
        match leader {
            Leader::Me(epoch) => {
                runtime::select! {
                    () = tick(&raft, &applied, &epoch) => {}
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

/// Ticks for as long as the node leads in this epoch.
async fn tick(raft: &Raft, applied: &Applied, epoch: &Epoch) {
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
                runtime::sleep(TICK_PAUSE).await;
            }
            // A new entry may have set an earlier deadline, and has carried the clock itself.
            changed = next_entry => if changed.is_err() { return },
        }
    }
}

/// How long until a tick is due; none if nothing has a deadline. The epoch began at `began_ms`.
fn time_to_tick(applied: &Applied, epoch: &Epoch, began_ms: u64) -> Option<Duration> {
    let state = applied.state();
    let deadline_ms = state.next_deadline_ms()?;
    let stamped_ms = state.header().clock_ms;
    let unstamped_ms = unstamped_ms_max(stamped_ms.saturating_sub(began_ms), state.has_lease());
    Some(epoch.until(deadline_ms.min(stamped_ms + unstamped_ms)))
}

/// How much of its time a leader may keep to itself that has put so much into entries.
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

    /// The times of the ticks in an epoch that lasts so long and has no other entries.
    fn ticks(lasts_ms: u64, has_lease: bool) -> Vec<u64> {
        let next = |stamped: &u64| Some(stamped + unstamped_ms_max(*stamped, has_lease));
        let ticks = std::iter::successors(Some(0), next).skip(1);
        ticks.take_while(|at| *at <= lasts_ms).collect()
    }

    // M7: a lead that moved every 0.9 s forgot all of them, and a dead holder kept its claims.
    #[test]
    fn a_short_epoch_is_in_the_log_but_for_a_ninth() {
        for lasts_ms in [450, 900, 1500, 5000] {
            let stamped_ms = *ticks(lasts_ms, true).last().expect("there are some");
            assert!((lasts_ms - stamped_ms) * 9 <= lasts_ms, "{stamped_ms} of {lasts_ms} ms");
        }
        assert!(ticks(49, true).is_empty());
        assert_eq!(ticks(50, true), [50]);
    }

    #[test]
    fn ticks_are_rare_in_a_long_epoch() {
        let (hour, minute) = (3_600_000, 60_000);
        let later = |ticks: Vec<u64>| ticks.iter().filter(|at| **at > minute).count();
        assert_eq!(later(ticks(hour, true)), 3540, "one a second for the sake of leases");
        assert!(later(ticks(hour, false)) <= 35, "few if nothing but sessions has a deadline");
    }
}
