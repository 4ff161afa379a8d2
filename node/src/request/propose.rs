//! Turns client requests into log entries, on the leader.
//!
//! Requests wait in one queue. The proposer takes all waiting requests, checks each against the applied state, and
//! packs the admitted requests into one entry. It proposes the entry in the term in which the requests were admitted.
//! Later requests accumulate while a few entries are in flight, so entries grow with the load.
//!
//! Invariants:
//! - No request is admitted before this node is the ready leader (see [`crate::request::leadership`]). A proposal is
//!   never applied if the term changes between its admission and its arrival at Raft.
//! - Some requests need no log entry, such as an unchanged value or a conflicting transaction. They are answered only
//!   after a quorum has confirmed the leader (a read barrier), and only if no write that they depend on is in flight.
//! - A request whose condition fails gets that answer, even if the state has no space for its values.
//! - No acknowledgement is sent after a sync has failed on this node.

use std::collections::{HashMap, VecDeque};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use holdfast_machine::{Admission, Entry, Request, Response, State, limits};
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::admission::{AdmissionQueue, Limits, Permit};
use super::attempts::{Attempts, OnlyAttempt};
use super::budget::Budget;
use super::contention::Contention;
use super::leadership::{Epoch, Lead, Leader};
use super::quota::{Admitted, Demand, NoRoom, Quota, Used};
use super::read::Reads;
use crate::raft::Raft;
use crate::raft::storage::applied::Applied;
use crate::raft::types::Batch;
use crate::runtime::{self, locked, watch};
use crate::store::sync;

/// Limits on the requests waiting for the proposer. Further requests are refused as overloaded. The limits are large
/// enough for 64 connections with 256 requests each, or for 256 values of maximum length.
const QUEUE: Limits = Limits { waiting: "to be proposed", calls_max: 16_384, bytes_max: 256 << 20 };
/// Number of entries in flight while commits are quick. More would make entries smaller without making calls faster.
/// The log writer syncs everything that is queued, and this many entries keep the writer busy.
const USUAL_ENTRIES: usize = 4;
/// Number of further entries in flight while commits are slow. The first requests of a burst take the usual places, so
/// the rest would lose a whole sync or round trip.
const SPARE_ENTRIES: usize = 4;
/// How long requests wait for a usual place before they may take a spare one. This keeps those entries large, too.
const SPARE_AFTER: Duration = Duration::from_millis(3);

/// Why one attempt at a request got no answer.
#[derive(Clone, Debug)]
pub(crate) enum Failed {
    /// The request was not proposed and never will be, so a retry is safe.
    NotProposed { reason: NotProposed, message: String },
    /// The request may have been proposed. Only a retry with the same seq can determine the outcome.
    Unknown(String),
}

impl Failed {
    pub(super) fn not_proposed(reason: NotProposed, message: impl ToString) -> Failed {
        Failed::NotProposed { reason, message: message.to_string() }
    }
}

/// Why a request was not proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotProposed {
    NotLeader,
    Overloaded,
    Stopping,
    /// The request would exceed the quota, or a disk is low on space.
    NoRoom(NoRoom),
}

/// Why a write has no answer.
#[derive(Clone, Debug)]
pub(crate) enum WriteFailed {
    /// The write was not applied and never will be.
    NotApplied { reason: NotProposed, message: String },
    /// The write may have been applied.
    Unknown(String),
}

pub(crate) type Attempt = Result<Response, Failed>;

/// Counters for status and metrics.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) entries: AtomicU64,
    /// Number of the last committed proposal: n means the n-th entry counted in `entries`. This is not a log index.
    committed: AtomicU64,
    pub(crate) requests: AtomicU64,
}

/// Proposes requests to the log.
#[derive(Clone)]
pub(crate) struct Proposer {
    queue: mpsc::Sender<Pending>,
    pub(crate) admission: AdmissionQueue,
    pub(crate) counters: Arc<Counters>,
    contention: Contention,
    attempts: Attempts,
}

struct Pending {
    request: Request,
    /// The request's place in the admission queue, held until the request is part of an entry.
    _permit: Permit,
    only: Option<OnlyAttempt>,
    /// How many entries had been proposed when the request arrived.
    entries_before: u64,
    /// Whether the request must go through the Raft log, because answering it from the applied state has failed.
    through_log: bool,
    /// Whether the request has waited for all earlier ones to be applied, because there was no space for it.
    was_postponed: bool,
    answer: oneshot::Sender<Attempt>,
}

impl Proposer {
    pub(crate) fn start(
        raft: &Raft,
        applied: &Arc<Applied>,
        lead: &watch::Receiver<Lead>,
        reads: &Reads,
        quota: &Arc<Quota>,
        budget: &Budget,
        tasks: &runtime::Tasks,
    ) -> Proposer {
        let (queue, waiting) = mpsc::channel(QUEUE.calls_max);
        let counters = Arc::new(Counters::default());
        let worker = Worker {
            raft: raft.clone(),
            applied: Arc::clone(applied),
            lead: lead.clone(),
            reads: reads.clone(),
            quota: Arc::clone(quota),
            requeue: queue.downgrade(),
            keys_in_flight: Arc::default(),
            usual: Arc::new(Semaphore::new(USUAL_ENTRIES)),
            spare: Arc::new(Semaphore::new(SPARE_ENTRIES)),
            counters: Arc::clone(&counters),
        };
        tasks.spawn(worker.run(waiting));
        // The queue also has writes that this node's budget does not count: forwarded ones, and those of callers who left.
        let bytes_max = QUEUE.bytes_max.min(budget.bytes_max().saturating_mul(2));
        Proposer {
            queue,
            admission: AdmissionQueue::new(Limits { bytes_max, ..QUEUE }),
            counters,
            contention: Contention::default(),
            attempts: Attempts::new(),
        }
    }

    /// Proposes a request on this node, which must be the leader, and waits for the answer.
    pub(crate) async fn propose(&self, request: Request) -> Attempt {
        let (answer, wait) = oneshot::channel();
        let permit = self.admission.take(request.encoded_len_hint());
        let permit =
            permit.map_err(|crowded| Failed::not_proposed(NotProposed::Overloaded, crowded))?;
        let only = self.attempts.enter(&request).await;
        let entries_before = self.counters.entries.load(Ordering::Relaxed);
        let turn = self.contention.take(&request).await;
        let pending = Pending {
            request,
            _permit: permit,
            only,
            entries_before,
            through_log: false,
            was_postponed: false,
            answer,
        };
        // The channel has capacity for every admitted request, so sending fails only when the node stops.
        let sent = self.queue.try_send(pending);
        sent.map_err(|_| Failed::not_proposed(NotProposed::Stopping, "this node is stopping"))?;
        let attempt =
            wait.await.unwrap_or_else(|_| Err(Failed::Unknown("the node stopped".to_owned())));
        match (&attempt, turn) {
            (Ok(response), Some(turn)) if response.has_lost() => turn.lost(),
            (Ok(_), Some(turn)) => turn.won(),
            (_, _) => {}
        }
        attempt
    }

    /// Proposes an entry without requests. It advances the cluster clock, so that overdue items such as leases expire.
    pub(crate) async fn tick(raft: &Raft, epoch: &Epoch) {
        let entry =
            Entry { clock_ms: epoch.clock_ms(), wall_ms: runtime::wall_ms(), requests: Vec::new() };
        let bytes = Bytes::from(entry.encode().expect("an empty entry is far below the limit"));
        let (responder, outcome) = ProgressResponder::complete_only();
        let sent = raft.write(Batch(bytes)).with_leader(epoch.term).responder(responder).await;
        if sent.is_ok() {
            // Ignore a failure. Unhandled deadlines stay in the applied state, so another tick is scheduled for them.
            let _ = outcome.await;
        }
    }
}

/// The keys that recent entries touch, each with the number of its last entry, as in [`Counters`].
type KeysInFlight = Arc<Mutex<HashMap<Vec<u8>, u64>>>;

struct Worker {
    raft: Raft,
    applied: Arc<Applied>,
    lead: watch::Receiver<Lead>,
    reads: Reads,
    quota: Arc<Quota>,
    requeue: mpsc::WeakSender<Pending>,
    keys_in_flight: KeysInFlight,
    /// The places for entries in flight.
    usual: Arc<Semaphore>,
    spare: Arc<Semaphore>,
    counters: Arc<Counters>,
}

/// An entry being built, and the data needed to answer its requests.
#[derive(Default)]
struct Open {
    requests: Vec<Request>,
    answers: Vec<oneshot::Sender<Attempt>>,
    admitted: Vec<Admitted>,
    attempts: Vec<OnlyAttempt>,
    /// Requests that go back into the queue once the entry is applied.
    postponed: Vec<Pending>,
    /// The size of the requests, and of what they delete or replace.
    bytes: usize,
}

/// The state in which the requests of one entry are admitted, and two counts that were read before it.
struct Basis {
    /// The state has all entries up to this number.
    committed: u64,
    /// See [`Quota::landed`].
    landed: u64,
    state: State,
}

impl Open {
    fn with_capacity(requests: usize) -> Open {
        Open {
            requests: Vec::with_capacity(requests),
            answers: Vec::with_capacity(requests),
            admitted: Vec::with_capacity(requests),
            ..Open::default()
        }
    }
}

impl Worker {
    async fn run(self, mut queue: mpsc::Receiver<Pending>) {
        let mut waiting = VecDeque::new();
        loop {
            if waiting.is_empty() {
                let Some(first) = queue.recv().await else { return };
                waiting.push_back(first);
            }
            let permit = self.place().await;
            // Other tasks of this node may be about to queue requests. Yield, so that those can join this entry.
            runtime::yield_now().await;
            let room = limits::REQUESTS_PER_ENTRY_MAX - waiting.len();
            waiting.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(room));
            let Leader::Me(epoch) = self.lead.borrow().leader.clone() else {
                let failed =
                    Failed::not_proposed(NotProposed::NotLeader, "this node is not the leader");
                fail_all(waiting.drain(..).map(|pending| pending.answer), &failed);
                continue;
            };
            let open = self.pack(&mut waiting);
            if !open.requests.is_empty() || !open.postponed.is_empty() {
                self.propose(open, &epoch, permit).await;
            }
        }
    }

    /// Waits until another entry may be in flight.
    async fn place(&self) -> OwnedSemaphorePermit {
        let mut usual = pin!(Arc::clone(&self.usual).acquire_owned());
        let place = match runtime::until(runtime::now() + SPARE_AFTER, &mut usual).await {
            Some(place) => place,
            None => runtime::select! {
                place = usual => place,
                place = Arc::clone(&self.spare).acquire_owned() => place,
            },
        };
        place.expect("these semaphores are never closed")
    }

    /// Admits waiting requests until the entry is full. The state is read once, and only now: each request must see
    /// the writes that were acknowledged before it arrived.
    fn pack(&self, waiting: &mut VecDeque<Pending>) -> Open {
        let (committed, landed) =
            (self.counters.committed.load(Ordering::Acquire), self.quota.landed());
        locked(&self.keys_in_flight).retain(|_, entry| *entry > committed);
        let basis = Basis { committed, landed, state: self.applied.state() };
        let mut open = Open::with_capacity(waiting.len());
        // A request that would make a non-empty entry exceed the size limit starts the next entry instead.
        while let Some(pending) = waiting.pop_front_if(|next| {
            let bytes = open.bytes + next.request.encoded_len_hint();
            open.requests.is_empty() || bytes <= limits::BATCH_BYTES_MAX
        }) {
            self.admit(pending, &basis, &mut open);
        }
        open
    }

    fn admit(&self, mut pending: Pending, basis: &Basis, open: &mut Open) {
        if pending.answer.is_closed() {
            // Drop the request, because its caller has stopped waiting. The caller can still retry it.
            return;
        }
        // No read barrier is needed if two conditions hold. First, a quorum has committed an entry proposed after the
        // request arrived. Second, no write that the request depends on is in flight just before the state is read.
        let is_confirmed = |pending: &Pending| {
            basis.committed > pending.entries_before
                && is_quiet(&self.keys_in_flight, basis.committed, &pending.request)
        };
        match basis.state.admit(&mut pending.request) {
            Admission::Refuse(refusal) => {
                let revision = basis.state.header().revision;
                // It is fine if the caller is gone: a refusal changes nothing.
                let _ = pending.answer.send(Ok(Response { revision, outcome: Err(refusal) }));
            }
            Admission::AnswerNow(response) => {
                // It is fine if the caller is gone: the outcome stays stored for a retry.
                let _ = pending.answer.send(Ok(response));
            }
            Admission::Answer(response) if is_confirmed(&pending) => {
                // It is fine if the caller is gone: nothing was written.
                let _ = pending.answer.send(Ok(response));
            }
            Admission::Answer(_) if !pending.through_log => self.answer_behind_barrier(pending),
            Admission::Answer(response) => self.fit(pending, Some(response), basis, open),
            Admission::Propose => self.fit(pending, None, basis, open),
        }
    }

    /// Adds a request to the entry if there is space for it. `known` is its answer in `state`, if it changes nothing.
    ///
    /// A request that fails in `state` needs no space, but an earlier write may still make it succeed. So it is judged
    /// again once this entry is applied.
    fn fit(&self, mut pending: Pending, known: Option<Response>, basis: &Basis, open: &mut Open) {
        let state = &basis.state;
        let used = || {
            let used = Used::of(state);
            Used { bytes: used.bytes + (self.quota.landed() - basis.landed), ..used }
        };
        let admit = |demand: Demand<'_>| {
            let reserved =
                |purpose, namespace: &str| self.applied.state().reserved(purpose, namespace);
            self.quota.admit(demand, used, reserved)
        };
        let mut admitted = admit(Demand::of(&pending.request, state));
        if admitted.is_err() {
            if !pending.was_postponed {
                if known.is_some() || state.fails(&pending.request) {
                    return open.postponed.push(pending);
                }
            } else if let Some(response) = known {
                // It is fine if the caller is gone: nothing was written.
                let _ = pending.answer.send(Ok(response));
                return;
            } else if state.foreclose(&mut pending.request) {
                admitted = admit(Demand::of(&pending.request, state).failing());
            }
        }
        match admitted {
            Ok(admitted) => open.admitted.push(admitted),
            Err(refused) => {
                self.quota.count(&refused);
                let failed = Failed::not_proposed(NotProposed::NoRoom(refused.no_room), refused);
                return fail_all([pending.answer], &failed);
            }
        }
        let entry = self.counters.entries.load(Ordering::Relaxed) + 1;
        let touched = pending.request.touches().into_iter().map(|key| (key, entry));
        locked(&self.keys_in_flight).extend(touched);
        open.bytes += pending.request.encoded_len_hint() + state.displaced_bytes(&pending.request);
        open.requests.push(pending.request);
        open.attempts.extend(pending.only);
        open.answers.push(pending.answer);
    }

    /// Waits for a quorum to confirm the leader, and then tries to answer without an entry. No entry is needed if the
    /// state still gives the same answer, and no write that the answer depends on is in flight. Otherwise the request
    /// goes through the log.
    fn answer_behind_barrier(&self, mut pending: Pending) {
        let reads = self.reads.clone();
        let applied = Arc::clone(&self.applied);
        let keys_in_flight = Arc::clone(&self.keys_in_flight);
        let (counters, requeue) = (Arc::clone(&self.counters), self.requeue.clone());
        let leader = self.lead.borrow().leader.clone();
        runtime::spawn(async move {
            if let Leader::Me(epoch) = leader
                && reads.barrier_here(&epoch).await
                && let committed = counters.committed.load(Ordering::Acquire)
                && is_quiet(&keys_in_flight, committed, &pending.request)
                && let Admission::Answer(response) = applied.state().admit(&mut pending.request)
            {
                // It is fine if the caller is gone: nothing was written.
                let _ = pending.answer.send(Ok(response));
                return;
            }
            pending.through_log = true;
            if let Some(queue) = requeue.upgrade() {
                // Sending fails only when the node stops. The caller then learns that nothing was proposed.
                let _ = queue.send(pending).await;
            }
        });
    }

    async fn propose(&self, open: Open, epoch: &Epoch, permit: OwnedSemaphorePermit) {
        let Open { requests, answers, admitted, attempts, postponed, .. } = open;
        let number = self.counters.entries.fetch_add(1, Ordering::Relaxed) + 1;
        self.counters.requests.fetch_add(requests.len() as u64, Ordering::Relaxed);
        let entry = Entry { clock_ms: epoch.clock_ms(), wall_ms: runtime::wall_ms(), requests };
        let bytes = match entry.encode() {
            Ok(bytes) => Bytes::from(bytes),
            Err(error) => {
                fail_all(answers, &Failed::not_proposed(NotProposed::Overloaded, error));
                resume(&self.requeue, postponed, false);
                return;
            }
        };
        let (responder, outcome) = ProgressResponder::complete_only();
        let sent = self.raft.write(Batch(bytes)).with_leader(epoch.term).responder(responder).await;
        let (counters, requeue) = (Arc::clone(&self.counters), self.requeue.clone());
        runtime::spawn(async move {
            let outcome = match sent {
                Ok(()) => {
                    outcome.await.map_err(|_| Failed::Unknown("consensus has stopped".to_owned()))
                }
                Err(fatal) => Err(Failed::Unknown(fatal.to_string())),
            };
            let replies = outcome.and_then(|result| {
                result.map(|response| response.data.0).map_err(|error| failed(&error))
            });
            if replies.is_ok() {
                counters.committed.fetch_max(number, Ordering::Release);
            }
            drop((admitted, attempts, permit));
            resume(&requeue, postponed, replies.is_ok());
            match replies {
                Ok(replies) => acknowledge(answers, replies),
                Err(failed) => fail_all(answers, &failed),
            }
        });
    }
}

/// Returns postponed requests to the queue.
fn resume(queue: &mpsc::WeakSender<Pending>, postponed: Vec<Pending>, is_applied: bool) {
    let Some(queue) = queue.upgrade() else { return };
    for pending in postponed {
        // The queue has capacity for every admitted request, so sending fails only when the node stops.
        let _ = queue.try_send(Pending { was_postponed: is_applied, ..pending });
    }
}

fn acknowledge(answers: Vec<oneshot::Sender<Attempt>>, replies: Vec<Response>) {
    if let Some(failure) = sync::failed() {
        fail_all(answers, &Failed::Unknown(format!("a sync failed on this node: {failure}")));
        return;
    }
    assert_eq!(answers.len(), replies.len(), "apply answers each request of an entry");
    for (answer, response) in answers.into_iter().zip(replies) {
        // It is fine if the caller is gone: the outcome stays stored for a retry.
        let _ = answer.send(Ok(response));
    }
}

fn failed(error: &ClientWriteError<crate::raft::types::TypeConfig>) -> Failed {
    match error {
        ClientWriteError::ForwardToLeader(_) => {
            Failed::not_proposed(NotProposed::NotLeader, "this node is no longer the leader")
        }
        ClientWriteError::LogEntryDiscarded(_)
        | ClientWriteError::ChangeMembershipError(_)
        | ClientWriteError::PreconditionFailed(_) => Failed::Unknown(error.to_string()),
    }
}

fn fail_all(answers: impl IntoIterator<Item = oneshot::Sender<Attempt>>, failed: &Failed) {
    for answer in answers {
        // It is fine if the caller has given up: the caller already treats the outcome as unknown.
        let _ = answer.send(Err(failed.clone()));
    }
}

/// Whether no entry after the `committed` one touches a key that the request depends on. Only then may the request skip
/// the log. An entry that has failed counts as in flight until a later one is committed.
fn is_quiet(keys_in_flight: &KeysInFlight, committed: u64, request: &Request) -> bool {
    let Some(keys) = request.relies_on() else { return false };
    let last_entries = locked(keys_in_flight);
    keys.iter().all(|key| last_entries.get(key).is_none_or(|entry| *entry <= committed))
}
