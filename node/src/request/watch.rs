//! Watching: a cursor into what was applied lately, and the wait for more.
//!
//! Invariants:
//! - A watch hands out every revision behind its cursor that concerns it, whole, in order and once. It may
//!   hand out others, too. Its cursor never falls.
//! - It waits for nobody and keeps nothing: whoever is slower than the history is told so.

use std::sync::Arc;
use std::time::Duration;

use holdfast_machine::Event;

use crate::raft::history::Run;
use crate::raft::history::watchers::{Filter, Watcher};
use crate::raft::storage::machine::Applied;
use crate::runtime;

/// About how much one step hands out, in bytes: enough to make good use of a frame, and little
/// enough that a thousand watchers that all are behind fit into memory.
const STEP_BYTES_MAX: usize = 256 << 10;

/// Where one reader is.
pub(crate) struct Watch {
    applied: Arc<Applied>,
    watcher: Arc<Watcher>,
    /// Everything up to here was handed out.
    cursor: u64,
}

/// What a watch comes upon next.
pub(crate) enum Step {
    /// More changes.
    Changes(Run),
    /// None within the time asked for; everything up to the watch's cursor was handed out.
    Idle,
    /// Changes behind the cursor are forgotten; `oldest` is the first revision from which all are
    /// remembered.
    Compacted { oldest: u64 },
    /// The node stops.
    Stopping,
}

impl Watch {
    /// Begins behind `cursor`, with the events that pass any of the filters. There must be at least one.
    pub(crate) fn new(applied: &Arc<Applied>, filters: Vec<Filter>, cursor: u64) -> Watch {
        let watcher = applied.history_mut().watch(filters, cursor);
        Watch { applied: Arc::clone(applied), watcher, cursor }
    }

    pub(crate) fn cursor(&self) -> u64 {
        self.cursor
    }

    /// Whether an event concerns it.
    pub(crate) fn passes(&self, event: &Event) -> bool {
        self.watcher.passes(event)
    }

    /// The next changes, as soon as there are any.
    pub(crate) async fn next(&mut self, idle: Duration) -> Step {
        let deadline = runtime::now() + idle;
        loop {
            if let Some(step) = self.look() {
                return step;
            }
            if runtime::until(deadline, self.watcher.woken()).await.is_none() {
                // Moves the cursor over the revisions that did not wake it.
                return self.look().unwrap_or(Step::Idle);
            }
        }
    }

    /// The next step, unless it has to wait for one.
    fn look(&mut self) -> Option<Step> {
        let history = self.applied.history();
        let run = match history.read(&self.watcher, self.cursor, STEP_BYTES_MAX) {
            Ok(run) => run,
            Err(oldest) => return Some(Step::Compacted { oldest }),
        };
        self.cursor = self.cursor.max(run.through);
        match run.revisions.is_empty() {
            true => history.has_ended().then_some(Step::Stopping),
            false => Some(Step::Changes(run)),
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.applied.history_mut().unwatch(&self.watcher);
    }
}
