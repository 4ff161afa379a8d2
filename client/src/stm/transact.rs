//! Transactions: a function that reads and writes variables, run again until its writes can be applied atomically.
//!
//! Each call of the function is a *run* (see `transaction`), which reads from the cluster and buffers its writes. A
//! commit then applies the writes. The isolation level decides which variables the commit checks. If one of them has
//! changed, nothing is written and the function runs again.
//!
//! Invariants:
//! - The writes of at most one run are applied, completely or not at all.
//! - Transactions of one client and its clones commit one after the other if they touch the same variables
//!   (`engine::key_queue`). This ordering is only an optimisation.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_proto::v1::Reason;

use super::Store;
use super::commit::{Commit, CommitError, Writes};
use super::key::Key;
use super::transaction::{Interrupt, Isolation, Run, Transaction};
use super::value::Variable;
use crate::api::{Event, ROUNDS_AT_ONCE, WatchFilter, WatchOptions};
use crate::base::{Cause, Deadline, Error};
use crate::engine::{Client, Footprint, HeldKeys};

/// Initial backoff before a retry after a conflict. The backoff has jitter, and doubles up to 64 times this value.
const CONFLICT_PAUSE: Duration = Duration::from_micros(500);
/// Initial backoff while the cluster is unreachable or has no leader. It has jitter, and doubles up to 64 times this.
const BUSY_PAUSE: Duration = Duration::from_millis(5);
/// A waiting transaction watches the keys that it has read. If there are more than this, it watches all variables.
const FILTERS_MAX: usize = 64;

/// Options of a transaction. Start from [`TransactOptions::default`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TransactOptions {
    /// The isolation level.
    pub isolation: Isolation,
    /// Whether a value is written even if the variable already has that value. By default, such a value is written.
    pub writes: Writes,
    /// The time limit for retrying the transaction, including the time spent waiting after [`Transaction::retry`]. With
    /// `None` (the default), such waits are unlimited. Other retries are then limited by the client's call time-out,
    /// which restarts after each wait. With zero, the function runs only once, within the call time-out.
    pub timeout: Option<Duration>,
}

impl TransactOptions {
    fn runs_once(&self) -> bool {
        self.timeout == Some(Duration::ZERO)
    }
}

/// Why a transaction was not applied, or has an unknown outcome.
#[derive(Debug, thiserror::Error)]
pub enum TransactError<E> {
    /// The function failed; nothing was written.
    #[error("{0}")]
    Aborted(E),
    /// A read failed; nothing was written.
    #[error(transparent)]
    Read(Error),
    /// Nothing was written: the commit was refused, or other transactions kept interfering until the time-out.
    #[error(transparent)]
    Commit(CommitError),
    /// The writes may have been applied already, or may be applied later. Resend `commit` to learn the outcome.
    #[error("the outcome of the transaction is unknown: {cause}")]
    Uncertain {
        /// The commit with the unknown outcome.
        commit: Box<Commit>,
        /// The error of the last attempt.
        cause: Error,
    },
    /// The function called [`Transaction::retry`] before reading any variable, so there is no change to wait for.
    #[error("the transaction waits for a change, but has read nothing")]
    NothingRead,
}

/// Drives one transaction, and holds the state that carries over from one run of its function to the next.
struct Runner<'a> {
    store: &'a Store,
    options: TransactOptions,
    timeout: Duration,
    deadline: Deadline,
    /// The variables that the last run accessed.
    footprint: Footprint,
    held_keys: Option<HeldKeys>,
    /// Number of failed attempts since the transaction began, or since it last waited for a variable to change.
    vain: u32,
}

/// How one run ended.
enum Ended<T, E> {
    Applied(T),
    /// Run the transaction function again after this pause. If the deadline has passed, return this error instead.
    Again(Duration, TransactError<E>),
    Failed(TransactError<E>),
}

/// Runs `function` until its writes are committed or the transaction fails.
pub(super) async fn transact<T, E, Fut>(
    store: &Store,
    options: TransactOptions,
    mut function: impl FnMut(Transaction) -> Fut,
) -> Result<T, TransactError<E>>
where
    Fut: Future<Output = Result<T, E>>,
{
    let timeout =
        options.timeout.filter(|_| !options.runs_once()).unwrap_or(store.client.call_timeout());
    let mut runner = Runner {
        store,
        options,
        timeout,
        deadline: Deadline::after(timeout),
        footprint: Footprint::new(),
        held_keys: None,
        vain: 0,
    };
    loop {
        let transaction = runner.begin().await.map_err(TransactError::Read)?;
        let returned = function(transaction.clone()).await;
        match runner.end(&transaction, returned).await {
            Ended::Applied(value) => return Ok(value),
            Ended::Failed(error) => return Err(error),
            Ended::Again(pause, error) => {
                if options.runs_once() || runner.deadline.remaining() <= pause {
                    return Err(error);
                }
                tokio::time::sleep(pause).await;
            }
        }
    }
}

impl Runner<'_> {
    /// Starts a new run.
    async fn begin(&self) -> Result<Transaction, Error> {
        let client = self.store.client.with_timeout(self.deadline.remaining());
        Transaction::begin(client, self.options.isolation, &self.footprint).await
    }

    /// Acts on the transaction function's result: commits, waits for a change, asks for a retry, or fails.
    async fn end<T, E>(
        &mut self,
        transaction: &Transaction,
        returned: Result<T, E>,
    ) -> Ended<T, E> {
        // At this isolation level, the commit also checks that written variables are unchanged.
        if self.options.isolation == Isolation::SerializableSnapshot && returned.is_ok() {
            let unread = transaction.run().unread_writes();
            if !unread.is_empty() && transaction.run().interrupt.is_none() {
                // The result can be ignored, because `fetch` also stores any failure in `Run::interrupt`.
                let _noted = transaction.fetch(&unread).await;
            }
        }
        // The function may have kept a clone of `transaction`. Move the state out, so that later writes have no effect.
        let mut run = std::mem::take(&mut *transaction.run());
        self.held_keys = run.held_keys.take().or(self.held_keys.take());
        self.footprint = run.footprint();
        match &run.interrupt {
            None => {}
            Some(Interrupt::Read(error)) => {
                return Ended::Failed(TransactError::Read(error.clone()));
            }
            Some(Interrupt::Blocked) => return self.wait_for_change(&run).await,
            Some(Interrupt::Moved | Interrupt::Codec(_)) => {
                return moved(self.pause_after_conflict());
            }
        }
        let value = match returned {
            Ok(value) => value,
            Err(error) => return Ended::Failed(TransactError::Aborted(error)),
        };
        let plan = run.plan(self.options.isolation, self.options.writes);
        let is_of_one_revision = transaction.is_snapshot() || run.reads.len() < 2;
        if plan.writes().is_empty() && (is_of_one_revision || !transaction.keeps_reads()) {
            return Ended::Applied(value);
        }
        if !self.lock_keys().await {
            return moved(Duration::ZERO);
        }
        let mut commit = self.store.prepare(plan);
        match commit.commit_by(self.deadline).await {
            Ok(_) => Ended::Applied(value),
            Err(error @ CommitError::ConcurrentUpdate(_)) => {
                Ended::Again(self.pause_after_conflict(), TransactError::Commit(error))
            }
            Err(error @ CommitError::BusyRetry { .. }) => {
                Ended::Again(self.pause(BUSY_PAUSE), TransactError::Commit(error))
            }
            // The reads came from a cluster that has since been replaced.
            Err(CommitError::Refused(error)) if error.is_of_other_cluster() => {
                moved(Duration::ZERO)
            }
            Err(error @ CommitError::Refused(_)) => Ended::Failed(TransactError::Commit(error)),
            Err(CommitError::CommitUncertain { cause }) => {
                Ended::Failed(TransactError::Uncertain { commit: Box::new(commit), cause })
            }
        }
    }

    /// Locks the transaction's variables in this process, so that this client's conflicting transactions wait. Returns
    /// false if it had to wait, as the values read are then probably stale. Always true for `ReadCommitted`.
    async fn lock_keys(&mut self) -> bool {
        if self.held_keys.as_ref().is_some_and(|held_keys| held_keys.covers(&self.footprint)) {
            return true;
        }
        // Release the old locks first, to avoid deadlock.
        self.held_keys = None;
        let client = &self.store.client;
        self.held_keys = client.queue().take(client.shared_namespace(), &self.footprint).await;
        let has_waited = self.held_keys.as_ref().is_some_and(|held_keys| held_keys.has_waited);
        !has_waited || self.options.isolation == Isolation::ReadCommitted
    }

    fn pause_after_conflict(&mut self) -> Duration {
        let pause = self.pause(CONFLICT_PAUSE);
        if self.vain <= ROUNDS_AT_ONCE { Duration::ZERO } else { pause }
    }

    fn pause(&mut self, first: Duration) -> Duration {
        let longest = first * (1 << self.vain.min(6));
        self.vain = self.vain.saturating_add(1);
        longest.mul_f64(rand::random_range(0.0..1.0))
    }

    /// Waits for a change to any variable that the transaction function has read.
    async fn wait_for_change<T, E>(&mut self, run: &Run) -> Ended<T, E> {
        let Some(oldest) = run.oldest.filter(|_| !run.reads.is_empty()) else {
            return Ended::Failed(TransactError::NothingRead);
        };
        // Release the in-process locks, so that other transactions can change the variables while this one waits.
        self.held_keys = None;
        let change = changed(&self.store.client, &run.reads, oldest);
        let changed = if let Some(timeout) = self.options.timeout {
            // A zero `timeout` means no waiting, but `self.deadline` is then a full call time-out away, so cap it.
            let deadline = self.deadline.at_most(timeout);
            tokio::select! {
                changed = change => changed,
                () = deadline.reached() => return Ended::Failed(busy(
                    "no variable that the transaction has read changed before the time-out",
                )),
            }
        } else {
            let changed = change.await;
            self.deadline = Deadline::after(self.timeout);
            changed
        };
        if let Err(error) = changed {
            return Ended::Failed(TransactError::Read(error));
        }
        self.vain = 0;
        moved(Duration::ZERO)
    }
}

/// Builds the outcome for a transaction that read stale values: skip the commit, and retry after `pause`.
fn moved<T, E>(pause: Duration) -> Ended<T, E> {
    Ended::Again(pause, busy("other transactions kept changing variables that this one reads"))
}

/// The error of a transaction that timed out without writing anything.
fn busy<E>(summary: &str) -> TransactError<E> {
    let cause = Cause { summary: summary.to_owned(), attempts: Vec::new() };
    let cause = Error::NotApplied { cause, header: None };
    TransactError::Commit(CommitError::BusyRetry { cause })
}

/// Waits until one of these variables differs from what was read. `oldest` is the revision of the oldest read.
async fn changed(
    client: &Client,
    reads: &BTreeMap<Key, Variable>,
    oldest: u64,
) -> Result<(), Error> {
    let filters = match reads.len() {
        ..=FILTERS_MAX => {
            reads.keys().map(|key| WatchFilter::Variable(key.as_bytes().to_vec())).collect()
        }
        _ => vec![WatchFilter::Variable(Vec::new())],
    };
    let options = WatchOptions { from_revision: Some(oldest + 1), filters };
    let mut watch = None;
    loop {
        let watching = match &mut watch {
            Some(watching) => watching,
            none => match client.watch(options.clone()).await {
                Ok(opened) => none.insert(opened),
                // The node has discarded the change history that we need. Assume that a variable has changed.
                Err(error) if error.known_reason() == Some(Reason::Compacted) => return Ok(()),
                Err(error) => return Err(error),
            },
        };
        match watching.next().await {
            Ok(change) => {
                if let Event::Variable { key, .. } = &change.event
                    && reads
                        .get(&Key::from_bytes(key))
                        .is_some_and(|read| read.mod_revision < change.revision)
                {
                    return Ok(());
                }
            }
            // The watch resumes once a node is reachable.
            Err(Error::Unavailable { .. }) => {}
            Err(error) if error.known_reason() == Some(Reason::Compacted) => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}
