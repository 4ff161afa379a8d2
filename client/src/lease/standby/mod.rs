//! A lasting master, which takes one turn after another as the owner of a change source.
//!
//! `candidate` waits for the change source, with `name` for the master's name, and `turn` ends the work in time.
//! [`Standby::run`] and `spawned` take the same turns, and differ in what ends them. `status` tells how far they are.
//!
//! Invariant: each turn has its own lease, which is closed only after the work has ended or was dropped.

pub mod candidate;
mod name;
mod spawned;
mod status;
mod turn;

use std::any::Any;
use std::fmt::Display;
use std::future::pending;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::FusedFuture as _;
use tokio::time::timeout;

use self::candidate::{Candidate, LEAVE_MAX, Missed, Obstacle, Owned, Patience};
use self::name::ANSWER_MAX;
pub use self::spawned::StandbyHandle;
pub use self::status::StandbyStatus;
use self::status::{Progress, Step};
use self::turn::Running;
pub use self::turn::Turn;
use crate::base::Error;
use crate::engine::Client;
use crate::lease::holder::LeaseHolder;

/// The default of [`Standby::ttl`].
const TTL_DEFAULT: Duration = Duration::from_secs(10);
/// The longest time-out of a waiting master's calls, so that an outage is logged soon.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Why the work is asked to stop at a shutdown.
const STOPPING: &str = "the program is stopping";

/// A master that works while it owns a change source, and otherwise stands by; see [`Client::standby`].
#[derive(Debug)]
#[must_use = "it does nothing until it is run or spawned"]
pub struct Standby {
    client: Client,
    candidate: Candidate,
    is_spawned: bool,
    progress: Arc<Progress>,
    /// The claim of the latest turn, until the master leaves.
    owned: Option<Arc<Owned>>,
}

/// How a wait for the change source, and the turn after it, have ended.
enum Ended<T, E> {
    /// No work has run, it was cancelled, or the turn has ended its wait.
    WithoutResult,
    /// The work has returned after it was asked to stop.
    Asked(Result<T, E>),
    Unasked(Result<T, E>),
    Panicked(Box<dyn Any + Send>),
    /// The master cannot stand by.
    Refused(Error),
}

/// Waits without a limit, and logs each outage once.
struct Endless<'a> {
    master: String,
    source: String,
    /// Whether any endpoint is well-formed. If not, waiting cannot help.
    has_address: bool,
    is_spawned: bool,
    progress: &'a Progress,
}

impl Client {
    /// Returns a master named `master` for a change source, or for its whole group. Makes no call.
    ///
    /// A name serves one standby at a time. So several change sources need a group, or a standby and a name each.
    pub fn standby(&self, source: &str, master: &str) -> Standby {
        let waiting = self.with_timeout(self.call_timeout().min(SILENCE_MAX));
        let candidate = Candidate::new(&waiting, source, master, TTL_DEFAULT, Duration::ZERO);
        let progress = Arc::default();
        Standby { client: self.clone(), candidate, is_spawned: false, progress, owned: None }
    }
}

impl Standby {
    /// How long the claim lasts without a renewal: 500 ms to 24 h, and 10 s by default. If renewals fail, the work is
    /// asked to stop when a fifth of it is left, or after 12 h.
    pub fn ttl(mut self, ttl: Duration) -> Standby {
        self.candidate.ttl = ttl;
        self
    }

    /// How long the claim lasts if this process dies or loses its connection: 500 ms to the ttl. The work then gets a
    /// fifth of this time to stop. See [`LeaseHolder::open_with_grace`](crate::LeaseHolder::open_with_grace).
    pub fn grace(mut self, grace: Duration) -> Standby {
        self.candidate.grace = grace;
        self
    }

    /// Runs `work` whenever the master gets the change source, until `shutdown` completes. Waits through outages.
    ///
    /// The work is [asked to stop](Turn::is_stopping) at a move, before its lease ends, and at `shutdown`. It is
    /// cancelled just before another master may start; `shutdown` itself sets no deadline. The change source is
    /// released when the work has ended. After a move or a loss, the master stands by again, and only logs an error of
    /// the work.
    ///
    /// Work that ends unasked, or after `shutdown`, ends this call with its result. An error is also logged. The result
    /// is `None` if no work was running, if it was cancelled, or if it passed on [the end of a wait](Turn::state). If
    /// the work panics or this future is dropped, the change source is released in the background; [`Client::close`]
    /// and the runtime's shutdown wait for that. For a master that goes on after errors, see [`Standby::spawn`].
    ///
    /// Work that blocks its thread cannot be cancelled, nor can the tasks, threads and processes that it starts. Only
    /// the fence protects the next owner from them. `holdfast changesource claim -- COMMAND` can kill such work.
    ///
    /// # Errors
    /// The error of the work. Refused as `LEASE_HELD` if another process renews a lease of this name. Any refusal that
    /// would come again, such as that of a credential or of the ttl. [`Error::NotApplied`] if no endpoint is
    /// well-formed.
    pub async fn run<T, E, F>(
        mut self,
        shutdown: impl Future,
        mut work: impl FnMut(Turn) -> F,
    ) -> Result<Option<T>, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<Error> + Display,
    {
        let mut shutdown = pin!(async { drop(shutdown.await) }.fuse());
        while !shutdown.is_terminated() {
            let ended = self.next_turn(&mut shutdown, &mut work).await;
            let result = self.result_of(ended, shutdown.is_terminated());
            self.leave().await;
            if result.is_some() {
                return result.transpose();
            }
        }
        Ok(None)
    }

    /// Returns the result that ends `run`. Logs it too, because `run` may be a task that nobody awaits.
    fn result_of<T, E: From<Error> + Display>(
        &self,
        ended: Ended<T, E>,
        is_shut_down: bool,
    ) -> Option<Result<T, E>> {
        let master = &self.candidate.master;
        match ended {
            Ended::WithoutResult => None,
            Ended::Asked(result) => {
                if let Err(error) = &result {
                    self.log_late_error(error);
                }
                is_shut_down.then_some(result)
            }
            Ended::Unasked(Ok(value)) => {
                tracing::info!("master {master} ends, because its work has returned");
                Some(Ok(value))
            }
            Ended::Unasked(Err(error)) => {
                tracing::error!("master {master} has failed in its work, and ends: {error:#}");
                Some(Err(error))
            }
            Ended::Panicked(payload) => {
                let error = panic_text(&*payload);
                tracing::error!("master {master} has failed in its work, and ends: {error}");
                resume_unwind(payload)
            }
            Ended::Refused(error) => {
                tracing::error!("master {master} cannot stand by, and ends: {error}");
                Some(Err(error.into()))
            }
        }
    }

    fn log_late_error(&self, error: &impl Display) {
        let master = &self.candidate.master;
        tracing::warn!("master {master} had an error while its work stopped: {error:#}");
    }

    /// Waits for the change source, and runs the work once. Call [`Standby::leave`] afterwards.
    async fn next_turn<T, E: Display, F: Future<Output = Result<T, E>>>(
        &mut self,
        mut shutdown: impl Future<Output = ()> + Unpin,
        work: impl FnOnce(Turn) -> F,
    ) -> Ended<T, E> {
        let acquired = tokio::select! {
            biased;
            () = &mut shutdown => return Ended::WithoutResult,
            // Boxed, so that the caller's future does not have the size of all these calls.
            acquired = Box::pin(self.acquire()) => acquired,
        };
        let owned = match acquired {
            Ok(owned) => self.owned.insert(Arc::new(owned)).clone(),
            Err(error) => return Ended::Refused(error),
        };
        let running = Running::begin(&self.client, &self.candidate, &owned);
        // Before `shutdown` is polled again, so that a handle's stop either finds the turn or is found here.
        self.progress.note(Step::Working(running.turn.clone()));
        let pass_on = async {
            shutdown.await;
            running.turn.ask(STOPPING);
            pending().await
        };
        let ended = tokio::select! {
            biased;
            never = pass_on => never,
            ended = self.perform(&running, work) => ended,
        };
        self.progress.note(Step::Leased(owned.lease.held.clone()));
        drop(running);
        if let Some(ended) = ended {
            if matches!(&ended, Ended::Unasked(result) if result.is_err() || self.is_spawned)
                || matches!(ended, Ended::Panicked(_))
            {
                owned.note_failure(Duration::ZERO);
            }
            return ended;
        }
        let master = &self.candidate.master;
        tracing::warn!("master {master} has cancelled its work, because its turn is over");
        if owned.moves.deadline().is_some() {
            // The release matters more. Without this report, only the mover's message lacks a remark.
            let _ = timeout(LEAVE_MAX, owned.moves.report_kill()).await;
        }
        Ended::WithoutResult
    }

    async fn acquire(&mut self) -> Result<Owned, Error> {
        self.client.allow_writes_of(self.candidate.ttl).await;
        let mut patience = Endless {
            master: self.candidate.master.clone(),
            source: self.candidate.source.clone(),
            has_address: self.client.pool().faults().is_none(),
            is_spawned: self.is_spawned,
            progress: &self.progress,
        };
        self.candidate.acquire(&mut patience).await.map_err(|missed| match missed {
            Missed::Failed(error) => error,
            Missed::NameInUse(held) => {
                let message =
                    format!("master {} already runs; stop it, or use another name", held.name);
                name::in_use(&held, message)
            }
            Missed::NameOwns(sources) => name::owns(&self.candidate.master, &sources),
            Missed::Busy(_) | Missed::NameReserved(_) => unreachable!("the wait has no limit"),
        })
    }

    /// Returns how the work has ended, or `None` if it was cancelled.
    async fn perform<T, E: Display, F: Future<Output = Result<T, E>>>(
        &self,
        running: &Running,
        work: impl FnOnce(Turn) -> F,
    ) -> Option<Ended<T, E>> {
        let (Candidate { master, source, .. }, turn) = (&self.candidate, &running.turn);
        // tokio keeps the newest task for this thread, so let the turn's timer start before the work can block.
        tokio::task::yield_now().await;
        if turn.is_stopping() {
            return Some(Ended::WithoutResult);
        }
        tracing::info!("master {master} owns {source} (fence {})", turn.fence().token);
        // The block also calls `work` and drops its future, and either may panic. None of our state is in there.
        let supervised = async { running.supervise(work(turn.clone())).await };
        let supervised = AssertUnwindSafe(running.grant.clone().around(supervised));
        Some(match supervised.catch_unwind().await {
            Ok(None) => return None,
            Ok(Some(result)) if !turn.is_stopping() => Ended::Unasked(result),
            Ok(Some(Err(error))) if turn.state().turn_end.has_caused(&error) => {
                Ended::WithoutResult
            }
            Ok(Some(result)) => Ended::Asked(result),
            Err(payload) => Ended::Panicked(payload),
        })
    }

    /// Gives up the name and the change source.
    async fn leave(&mut self) {
        self.candidate.leave().await;
        // Only now, because dropping the claim of an open lease would send a release too.
        self.owned = None;
    }
}

impl Drop for Standby {
    fn drop(&mut self) {
        if let Some(held) = self.candidate.last_lease.take().filter(|held| !held.is_over()) {
            held.close_in_background();
        }
    }
}

impl Patience for Endless<'_> {
    // A spawned master should soon have the error of an outage. Later attempts leave more time to a slow cluster.
    fn first_timeout(&self) -> Duration {
        if self.is_spawned && !self.progress.has_outage() { ANSWER_MAX } else { SILENCE_MAX }
    }

    async fn begin(&mut self, _: i64, _: bool) -> Result<(), Error> {
        self.progress.note_answer();
        Ok(())
    }

    fn note_lease(&mut self, lease: &LeaseHolder) {
        self.progress.note(Step::Leased(lease.held.clone()));
    }

    fn shares_name(&self) -> bool {
        self.is_spawned
    }

    fn outlasts(&mut self, error: &Error) -> bool {
        if !self.has_address {
            return false;
        }
        if error.cause().is_some() && self.progress.note_outage(error) {
            tracing::warn!("master {} waits for the cluster: {error}", self.master);
        }
        true
    }

    fn is_over(&self) -> bool {
        false
    }

    async fn over(&self, obstacle: Obstacle<'_>) {
        let Endless { master, source, progress, .. } = self;
        match obstacle {
            Obstacle::Name if self.is_spawned => {
                if !matches!(progress.step(), Step::WaitingForName) {
                    progress.note(Step::WaitingForName);
                    tracing::info!("master {master} waits for its name, which another process has");
                }
            }
            Obstacle::Name => {
                tracing::info!(
                    "master {master} waits for the end of an earlier lease of this name"
                );
            }
            Obstacle::Owner(owner) => {
                let owner = &owner.master_name;
                tracing::info!("master {master} stands by for {source}, which {owner} owns");
            }
        }
        pending().await
    }
}

fn panic_text(payload: &(dyn Any + Send)) -> String {
    let literal = payload.downcast_ref::<&str>().copied();
    match literal.or_else(|| payload.downcast_ref::<String>().map(String::as_str)) {
        Some(message) => format!("the work panicked: {message}"),
        None => "the work panicked".to_owned(),
    }
}
