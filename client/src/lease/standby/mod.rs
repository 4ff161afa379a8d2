//! A lasting master, which takes one turn after another as the owner of a change source.
//!
//! `candidate` waits for the change source, and `turn` ends the work in time.
//!
//! Invariant: each turn has its own lease, which is closed only after the work has ended or was dropped.

pub mod candidate;
mod turn;

use std::fmt::Display;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::FusedFuture;
use tokio::time::timeout;
use tonic::Code;

use self::candidate::{Candidate, LEAVE_MAX, Missed, Obstacle, Owned, Patience};
use self::turn::Running;
pub use self::turn::Turn;
use crate::base::Error;
use crate::engine::Client;

/// The default of [`Standby::ttl`].
const TTL_DEFAULT: Duration = Duration::from_secs(10);
/// The longest time-out of a waiting master's calls, so that an outage is logged soon.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// A master that works while it owns a change source, and otherwise stands by; see [`Client::standby`].
#[derive(Debug)]
#[must_use = "it does nothing until it is run"]
pub struct Standby {
    client: Client,
    candidate: Candidate,
}

/// Waits without a limit, and logs each outage once.
struct Endless {
    master: String,
    source: String,
    /// Whether any endpoint is well-formed. If not, waiting cannot help.
    has_address: bool,
    is_outage_logged: bool,
}

impl Client {
    /// Returns a master named `master` for a change source, or for its whole group. Makes no call.
    ///
    /// A name serves one standby at a time. So several change sources need a group, or a standby and a name each.
    pub fn standby(&self, source: &str, master: &str) -> Standby {
        let waiting = self.with_timeout(self.call_timeout().min(SILENCE_MAX));
        let candidate = Candidate::new(&waiting, source, master, TTL_DEFAULT, Duration::ZERO);
        Standby { client: self.clone(), candidate }
    }
}

impl Standby {
    /// How long the claim lasts without a renewal: 500 ms to 24 h, and 10 s by default. If renewals fail, the work is
    /// asked to stop when a fifth of it is left.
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
    /// Work that ends unasked, or after `shutdown`, ends this call with its result. The result is `None` if no work was
    /// running, or if it was cancelled. If the work panics or this future is dropped, the change source is released in
    /// the background; [`Client::close`] and the runtime's shutdown wait for that.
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
            let acquired = tokio::select! {
                biased;
                () = &mut shutdown => None,
                // Boxed, so that the caller's future does not have the size of all these calls.
                acquired = Box::pin(self.acquire()) => Some(acquired),
            };
            let result = match &acquired {
                None => None,
                Some(Ok(owned)) => self.take_turn(owned, &mut shutdown, &mut work).await,
                Some(Err(error)) => Some(Err(error.clone().into())),
            };
            self.candidate.leave().await;
            if result.is_some() {
                return result.transpose();
            }
        }
        Ok(None)
    }

    async fn acquire(&mut self) -> Result<Arc<Owned>, Error> {
        let (master, source) = (self.candidate.master.clone(), self.candidate.source.clone());
        let has_address = self.client.pool().faults().is_none();
        let mut patience = Endless { master, source, has_address, is_outage_logged: false };
        match self.candidate.acquire(&mut patience).await {
            Ok(owned) => Ok(Arc::new(owned)),
            Err(Missed::Failed(error)) => Err(error),
            Err(Missed::NameInUse(held)) => {
                let (name, lease) = (held.name, held.lease.to_string());
                let message = format!("master {name} already runs; stop it, or use another name");
                let fields = [("lease", &*lease)];
                Err(Error::refused("LEASE_HELD", Code::FailedPrecondition, message, &fields))
            }
            Err(Missed::Busy(_) | Missed::NameReserved(_)) => unreachable!("the wait has no limit"),
        }
    }

    /// Runs the work once. Returns its result if that ends the master.
    async fn take_turn<T, E: Display, F: Future<Output = Result<T, E>>>(
        &self,
        owned: &Arc<Owned>,
        mut shutdown: impl FusedFuture<Output = ()> + Unpin,
        work: impl FnOnce(Turn) -> F,
    ) -> Option<Result<T, E>> {
        let Candidate { master, source, .. } = &self.candidate;
        let running = Running::begin(&self.client, &self.candidate, owned);
        // tokio keeps the newest task for this thread, so let it start before the work can block.
        tokio::task::yield_now().await;
        if running.turn.is_stopping() {
            return None;
        }
        tracing::info!("master {master} owns {source} (fence {})", running.turn.fence().token);
        let pass_on = async {
            (&mut shutdown).await;
            running.ask("the program is stopping");
            pending().await
        };
        let result = tokio::select! {
            biased;
            never = pass_on => never,
            result = running.supervise(work(running.turn.clone())) => result,
        };
        let is_last = shutdown.is_terminated() || !running.turn.is_stopping();
        drop(running);
        match result {
            Some(result) if is_last => return Some(result),
            Some(Ok(_)) => {}
            Some(Err(error)) => {
                tracing::warn!("master {master} had an error while its work stopped: {error}");
            }
            None => {
                tracing::warn!("master {master} has cancelled its work, because its turn is over");
                if owned.moves.deadline().is_some() {
                    // The release matters more. Without this report, only the mover's message lacks a remark.
                    let _ = timeout(LEAVE_MAX, owned.moves.report_kill()).await;
                }
            }
        }
        None
    }
}

impl Drop for Standby {
    fn drop(&mut self) {
        if let Some(held) = self.candidate.last_lease.take().filter(|held| !held.is_over()) {
            held.close_in_background();
        }
    }
}

impl Patience for Endless {
    async fn begin(&mut self, _: i64, _: bool) -> Result<(), Error> {
        self.is_outage_logged = false;
        Ok(())
    }

    fn outlasts(&mut self, error: &Error) -> bool {
        if !self.has_address {
            return false;
        }
        if error.cause().is_some() && !std::mem::replace(&mut self.is_outage_logged, true) {
            tracing::warn!("master {} waits for the cluster: {error}", self.master);
        }
        true
    }

    fn is_over(&self) -> bool {
        false
    }

    async fn over(&self, obstacle: Obstacle<'_>) {
        let Endless { master, source, .. } = self;
        match obstacle {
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
