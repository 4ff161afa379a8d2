//! A standby that runs beside a program, and that only a stop ends.
//!
//! It has two tasks. The *master* takes turns, and pauses after each error. The work runs inside that task, so however
//! the task ends, the work is dropped before the lease is closed. The *overseer* limits the time that a stop takes,
//! which the master cannot do while its work blocks.
//!
//! Invariants:
//! - A stop is final, and only the first request counts. Handles only read and signal, so any thread may use or drop one.
//! - A master that pauses has closed its lease, so another process can take its name.

use std::fmt::{self, Display};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FusedFuture as _};
use futures::{FutureExt as _, TryFutureExt as _};
use tokio::sync::watch;
use tokio::task::{self, JoinHandle};
use tokio::time::timeout;

use super::name::ANSWER_MAX;
use super::status::{Progress, StandbyStatus, Step};
use super::turn::Turn;
use super::{Ended, STOPPING, Standby, panic_text};
use crate::base::BootTime;

/// How long a stop waits for work that it has cut off.
const UNWIND_MAX: Duration = Duration::from_secs(1);

/// A master that runs in the background; see [`Standby::spawn`].
///
/// Clones are cheap, and control the same master. Dropping them all detaches the master, which then runs for as long as
/// its runtime.
#[derive(Clone)]
pub struct StandbyHandle {
    shared: Arc<Shared>,
    master: task::Id,
    /// Closes when the overseer has ended.
    overseer: watch::Receiver<()>,
}

struct Shared {
    master: String,
    source: String,
    progress: Arc<Progress>,
    is_stop_requested: watch::Sender<bool>,
}

/// The state of the master's task.
struct Master {
    work: Work,
    standby: Standby,
    shared: Arc<Shared>,
}

type Work = Box<dyn FnMut(Turn) -> BoxFuture<'static, Result<(), String>> + Send>;

impl Standby {
    /// Like [`Standby::run`], but in a new task, and only [a stop](StandbyHandle::stop) ends it. This suits a server.
    ///
    /// If the work fails, panics or returns unasked, or the cluster refuses the master, the master logs an error. It
    /// then releases its change source and its name, pauses for 1, 2, 4 … 30 s, and stands by again.
    ///
    /// While another process has the master's name, this one waits for it. So all processes of a host can share one
    /// name. It is an error if that process serves another change source.
    ///
    /// [`Client::close`](crate::Client::close) does not stop the master. The end of the runtime drops the work without
    /// asking it to stop, and then releases the change source.
    ///
    /// ```no_run
    /// # use holdfast_client::{Client, JsonError, Turn};
    /// # async fn serve() {}
    /// # async fn example(client: Client) {
    /// async fn poll(turn: Turn) -> Result<(), JsonError> {
    ///     let repo = turn.state().object("git-main", "Poller");
    ///     while !turn.wait_stopping(std::time::Duration::from_secs(5)).await {
    ///         repo.update("polls", |polls| polls.unwrap_or(0) + 1).await?;
    ///     }
    ///     Ok(())
    /// }
    ///
    /// let master = client.standby("git-main", "host-a").spawn(poll);
    /// serve().await;
    /// master.stop().await;
    /// # }
    /// ```
    ///
    /// # Panics
    /// Outside a tokio runtime, as `tokio::spawn` does.
    #[track_caller]
    pub fn spawn<F, E>(self, mut work: impl FnMut(Turn) -> F + Send + 'static) -> StandbyHandle
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + 'static,
    {
        self.spawn_boxed(Box::new(move |turn| {
            work(turn).map_err(|error| format!("{error:#}")).boxed()
        }))
    }

    #[track_caller]
    fn spawn_boxed(mut self, work: Work) -> StandbyHandle {
        let runtime = tokio::runtime::Handle::current();
        let shared = Arc::new(Shared {
            master: self.candidate.master.clone(),
            source: self.candidate.source.clone(),
            progress: self.progress.clone(),
            is_stop_requested: watch::Sender::new(false),
        });
        self.is_spawned = true;
        let (time_to_stop, (alive, overseer)) = (self.candidate.ttl / 2, watch::channel(()));
        let task = runtime.spawn(Master { work, standby: self, shared: shared.clone() }.run());
        let handle = StandbyHandle { shared: shared.clone(), master: task.id(), overseer };
        runtime.spawn(async move {
            shared.oversee(task, time_to_stop).await;
            drop(alive);
        });
        handle
    }
}

impl StandbyHandle {
    /// What the master is doing in this process. Makes no call, and never waits.
    ///
    /// It is for reports. Only the work may act as the owner, because only its writes are fenced.
    #[must_use]
    pub fn status(&self) -> StandbyStatus {
        let status = self.shared.progress.status();
        let is_stopping = status != StandbyStatus::Stopped && self.shared.is_stop_requested();
        if is_stopping { StandbyStatus::Stopping } else { status }
    }

    /// The error of a current outage, or else that of the last pause, until a minute after that pause. Makes no call.
    #[must_use]
    pub fn last_error(&self) -> Option<String> {
        self.shared.progress.last_error(BootTime::now())
    }

    /// Asks the work to stop, and waits until the master has released its change source and its name.
    ///
    /// After half of the ttl, the work is cancelled. If it still blocks a second later, this logs an error and returns.
    /// The status then stays [`StandbyStatus::Stopping`], and the master keeps the change source until the work ends.
    /// These limits need one worker thread of the runtime that is not blocked. In an outage, this does not wait for the
    /// release.
    ///
    /// Any number of calls wait for the same stop. Called by the work itself, this does not wait.
    ///
    /// # Cancel safety
    /// The stop begins when the future is first polled, and goes on if the future is dropped.
    pub async fn stop(&self) {
        self.shared.is_stop_requested.send_replace(true);
        // The master passes the request on too, but not while its work blocks.
        if let Some(turn) = self.shared.progress.turn() {
            turn.ask(STOPPING);
        }
        if task::try_id() != Some(self.master) {
            // Nothing is ever sent, so this returns when the channel closes.
            let _ = self.overseer.clone().changed().await;
        }
    }
}

impl fmt::Debug for StandbyHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StandbyHandle")
            .field("source", &self.shared.source)
            .field("master", &self.shared.master)
            .field("status", &self.status())
            .finish_non_exhaustive()
    }
}

impl Shared {
    fn is_stop_requested(&self) -> bool {
        *self.is_stop_requested.borrow()
    }

    async fn stop_requested(&self) {
        // The channel cannot close, because `self` owns the sender.
        let _ = self.is_stop_requested.subscribe().wait_for(|is_requested| *is_requested).await;
    }

    /// Returns when the master has ended, or a stop has given up on it.
    async fn oversee(&self, task: JoinHandle<()>, time_to_stop: Duration) {
        let limit = async {
            self.stop_requested().await;
            tokio::time::sleep(time_to_stop).await;
            if let Some(turn) = self.progress.turn() {
                turn.cut_off();
            }
            tokio::time::sleep(UNWIND_MAX).await;
            if self.progress.turn().is_some() {
                let Shared { master, source, .. } = self;
                tracing::error!(
                    "master {master} has not stopped its work, and keeps {source} until that ends"
                );
            } else {
                tokio::time::sleep(ANSWER_MAX).await;
            }
        };
        tokio::select! {
            biased;
            // The master's destructor reports an end without a stop.
            _ = task => {}
            () = limit => {}
        }
    }
}

impl Master {
    async fn run(mut self) {
        let shared = self.shared.clone();
        let mut stop = pin!(shared.stop_requested().fuse());
        while !stop.is_terminated() {
            let ended = self.standby.next_turn(&mut stop, &mut self.work).await;
            let pause = self.judge(ended);
            self.standby.leave().await;
            if let Some(pause) = pause {
                // A stop ends the pause, and then the loop.
                let _ = timeout(pause, &mut stop).await;
                shared.progress.note(Step::Connecting);
            }
        }
    }

    /// Logs an error, and returns the pause that follows it.
    fn judge(&self, ended: Ended<(), String>) -> Option<Duration> {
        const FAILED: &str = "has failed in its work";
        let (what, error) = match ended {
            Ended::WithoutResult | Ended::Asked(Ok(())) => return None,
            Ended::Asked(Err(error)) => {
                self.standby.log_late_error(&error);
                return None;
            }
            Ended::Unasked(Ok(())) => {
                (FAILED, "the work returned unasked; end it with turn.wait_stopping()".to_owned())
            }
            Ended::Unasked(Err(error)) => (FAILED, error),
            Ended::Panicked(payload) => (FAILED, panic_text(&*payload)),
            Ended::Refused(error) => ("cannot stand by", error.to_string()),
        };
        let Shared { master, progress, .. } = &*self.shared;
        if self.shared.is_stop_requested() {
            tracing::error!("master {master} {what}: {error}");
            return None;
        }
        let pause = progress.note_failure(error.clone(), BootTime::now());
        tracing::error!("master {master} {what}, and pauses for {} s: {error}", pause.as_secs());
        Some(pause)
    }
}

impl Drop for Master {
    fn drop(&mut self) {
        let Shared { master, progress, .. } = &*self.shared;
        if self.shared.is_stop_requested() {
            tracing::info!("master {master} has stopped");
            return progress.note_end(None);
        }
        let cause = match std::thread::panicking() {
            true => "its task has panicked",
            false => "its runtime has shut down",
        };
        tracing::warn!("master {master} ends without a stop: {cause}");
        progress.note_end(Some(cause));
    }
}
