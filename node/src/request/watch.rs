//! A watch: a cursor into the history of recent changes. It returns the changes after the cursor, or waits for some.
//!
//! Invariants:
//! - A watch returns every revision after its cursor that matches its filters: completely, in order and exactly once.
//!   It may also return revisions that do not match. The cursor never moves back.
//! - A slow watch delays no write and buffers nothing. If its cursor leaves the retained history, it reports the gap.

use std::sync::Arc;
use std::time::Duration;

use holdfast_machine::Event;

use crate::raft::history::Run;
use crate::raft::history::watchers::{Filter, Watcher};
use crate::raft::storage::applied::Applied;
use crate::runtime;

/// Approximate size of the changes that a watch returns at once, in bytes. Large enough to use network frames
/// efficiently, and small enough that a thousand lagging watchers fit in memory.
const STEP_BYTES_MAX: usize = 256 << 10;

/// One reader's position in the history.
pub(crate) struct Watch {
    applied: Arc<Applied>,
    watcher: Arc<Watcher>,
    /// Everything up to this revision has been returned.
    cursor: u64,
}

/// The next result of a watch.
pub(crate) enum Step {
    /// More changes.
    Changes(Run),
    /// No changes arrived in the given time. Everything up to the watch's cursor has been returned.
    Idle,
    /// Changes after the cursor were compacted. The history is complete from `oldest` on.
    Compacted { oldest: u64 },
    /// The node is stopping.
    Stopping,
}

impl Watch {
    /// Starts a watch after `cursor`, for the events that match any of the filters. There must be at least one filter.
    pub(crate) fn new(applied: &Arc<Applied>, filters: Vec<Filter>, cursor: u64) -> Watch {
        let watcher = applied.add_watcher(filters, cursor);
        Watch { applied: Arc::clone(applied), watcher, cursor }
    }

    pub(crate) fn cursor(&self) -> u64 {
        self.cursor
    }

    /// Whether an event matches the watch's filters.
    pub(crate) fn passes(&self, event: &Event) -> bool {
        self.watcher.passes(event)
    }

    /// Waits for the next changes.
    pub(crate) async fn next(&mut self, idle: Duration) -> Step {
        let deadline = runtime::now() + idle;
        loop {
            if let Some(step) = self.look() {
                return step;
            }
            if runtime::until(deadline, self.watcher.woken()).await.is_none() {
                // Advance the cursor past the revisions that did not wake this watch.
                return self.look().unwrap_or(Step::Idle);
            }
        }
    }

    /// Like [`Watch::next`], but also returns [`Step::Idle`] when the cursor reaches `revision` during the call.
    pub(crate) async fn next_or_reach(&mut self, idle: Duration, revision: u64) -> Step {
        if self.cursor >= revision {
            return self.next(idle).await;
        }
        let (deadline, mut applied) = (runtime::now() + idle, self.applied.watch());
        loop {
            if let Some(step) = self.look() {
                return step;
            }
            if self.cursor >= revision {
                return Step::Idle;
            }
            let changed = async {
                tokio::select! {
                    biased;
                    () = self.watcher.woken() => {}
                    _ = applied.changed() => {}
                }
            };
            if runtime::until(deadline, changed).await.is_none() {
                return self.look().unwrap_or(Step::Idle);
            }
        }
    }

    /// The next step, or `None` if no step is available without waiting.
    fn look(&mut self) -> Option<Step> {
        let (read, has_ended) =
            self.applied.changes_for(&self.watcher, self.cursor, STEP_BYTES_MAX);
        let run = match read {
            Ok(run) => run,
            Err(oldest) => return Some(Step::Compacted { oldest }),
        };
        self.cursor = self.cursor.max(run.through);
        match run.revisions.is_empty() {
            true => has_ended.then_some(Step::Stopping),
            false => Some(Step::Changes(run)),
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.applied.remove_watcher(&self.watcher);
    }
}
