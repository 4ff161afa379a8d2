//! The engine: brings one call to an answer, on whichever node, by its deadline.
//!
//! One call is sent as one or more *copies*. A copy goes to one endpoint and ends with an answer,
//! or is lost (the connection broke, or the node itself does not know). When a copy has not been
//! answered for a while another one goes to another endpoint beside it, so that a node that hangs
//! does not cost the deadline (`hedge`). A node without a leader holds a call until there is one,
//! so a copy that is not answered at once is nothing unusual.
//!
//! Invariants:
//! - All copies of a write carry the same seq, and only the first is not marked as resent.
//! - The answer to an unmarked copy may have come without a log entry, and then it says nothing
//!   about marked ones: one of them that arrives later would still be carried out. It is the call's
//!   result only if no other copy can be on its way; else a marked copy has to be answered.
//! - *Definitely not applied* is reported only if every copy that was handed to a connection got a
//!   definite answer, or if the refusal of one holds for all of them (`answer::Reach`). A copy counts as
//!   sent from the moment it is handed over, whether or not a byte of it left.
//! - Nothing is sent after the deadline, nor after a refusal while copies are still in the air. Shortly
//!   before the deadline, a write is sent only if a copy of it was lost.
//! - A call that belongs to one cluster ends when the client changes over to another one: refused as
//!   `OTHER_CLUSTER` if it certainly changed nothing, else with an unknown outcome.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;

use super::answer::Answer;
use super::cluster_id::ClusterId;
use super::endpoint::Endpoint;
use super::hedge::{Class, Hedge};
use super::pool::Pool;
use super::progress::{Flight, Kind, Progress};
use super::retry::backoff;
use super::rpc::{self, Call};
use crate::ground::{Deadline, Error};

/// Longest request that may get an early copy, in bytes. Longer ones take their time on a slow link.
const SMALL_BYTES_MAX: usize = 64 << 10;
/// In how much of a first run's time nodes may carry copies out. They hold a copy until nearly the end
/// of that while there is no leader, and the rest is for their word that it was not carried out: too
/// late, that leaves the outcome unknown.
const FIRST_SHARE: f64 = 0.8;
/// The end of a run in which a node's no to a copy might not come back any more, which would turn
/// *definitely not applied* into *unknown*: this share of the run, and at most `CLOSING_MAX`.
const CLOSING_SHARE: f64 = 0.1;
const CLOSING_MAX: Duration = Duration::from_millis(100);

/// What came before a run that brings a call to an answer, and whether others may follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Run {
    /// The only one: it does all it can by its deadline.
    Only,
    /// The first of several, and a short one: it does not send copies beside each other, since a later run
    /// can do that in peace, and waits longer than nodes hold them.
    First,
    /// Copies of an earlier run may be on their way, or may have been carried out.
    Further,
}

/// Sends `request` until it is answered or the deadline passes. `cluster` is the only one that it may go
/// to; none: whichever the client talks to.
pub(crate) async fn run<C: Call>(
    pool: &Pool,
    kind: Kind,
    cluster: Option<ClusterId>,
    deadline: Deadline,
    request: &C,
) -> Result<C::Response, Error> {
    let started = Instant::now();
    let result = run_again(pool, kind, Run::Only, cluster, deadline, request, |_, _| {}).await;
    // Of writes and changes it is known before they are sent.
    if kind == Kind::Read && matches!(result, Ok(_) | Err(Error::Refused { .. })) {
        pool.check_one_cluster(started.elapsed()).await?;
    }
    result
}

/// As [`run`], for a call that may take several runs. What was said of earlier ones counts as one copy that
/// was lost, so that all copies are marked as resent and none is reported as definitely not applied.
/// `stamp(attempt, resent)` completes each copy when it is sent.
pub(crate) async fn run_again<C: Call>(
    pool: &Pool,
    kind: Kind,
    nth: Run,
    cluster: Option<ClusterId>,
    deadline: Deadline,
    request: &C,
    stamp: impl Fn(&mut C, bool) + Sync,
) -> Result<C::Response, Error> {
    let load = |resent| {
        let mut attempt = request.clone();
        stamp(&mut attempt, resent);
        attempt
    };
    let sent = AtomicU32::new(u32::from(nth == Run::Further));
    let cluster = cluster.as_ref();
    let mut progress = Progress::<C::Response>::new(pool, kind, cluster, C::NAME, &sent);
    let mut round = Round::default();
    let mut flights = FuturesUnordered::new();
    let (class, attempt_timeout) = (class(kind, request), pool.config().attempt_timeout);
    let mut hedge = Hedge::new(pool.latencies(), class, attempt_timeout, deadline.remaining());
    let may_hedge = kind != Kind::Admin && nth != Run::First;
    let carried_out_by = match nth {
        Run::First => deadline.at_most(deadline.remaining().mul_f64(FIRST_SHARE)),
        Run::Only | Run::Further => deadline,
    };
    let closing = carried_out_by.remaining().mul_f64(CLOSING_SHARE).min(CLOSING_MAX);
    if let Some(faults) = pool.faults() {
        progress.attempts = faults;
        return Err(progress.give_up());
    }
    loop {
        // Other calls may have found out that the client's cluster is another one now.
        if let Some(result) = progress.verdict() {
            return result;
        }
        if deadline.has_passed() {
            progress.note_silent(&round.in_flight);
            return Err(progress.give_up());
        }
        let mut pause = None;
        let kept = if progress.may_end_not_applied() { closing } else { Duration::ZERO };
        let may_send = progress.may_send() && carried_out_by.remaining() > kept;
        if hedge.may_send_another() && may_send {
            match round.next(pool) {
                Some(endpoint) => {
                    hedge.sent_to(&endpoint, Instant::now());
                    let cluster = cluster.cloned().or_else(|| pool.cluster());
                    flights.push(transmit(endpoint, cluster, carried_out_by, &sent, &load));
                    continue;
                }
                None if flights.is_empty() && !progress.has_reached_a_node() => {
                    let remaining = deadline.remaining_to_reach();
                    if remaining.is_zero() || progress.trusts_nobody() {
                        return Err(progress.give_up());
                    }
                    pause = Some(backoff(round.number).min(remaining));
                }
                None => pause = Some(backoff(round.number)),
            }
        }
        let due = hedge.due().filter(|_| may_hedge);
        tokio::select! {
            biased;
            Some(flight) = flights.next() => {
                hedge.land(&flight.endpoint, flight.term(), Instant::now());
                round.land(&flight.endpoint);
                progress.take_in(flight);
            }
            () = sleep_or_never(pause.map(|pause| Instant::now() + pause)) => round.begin_again(),
            () = sleep_or_never(due) => hedge.wake(Instant::now()),
            () = deadline.reached() => {}
        }
    }
}

/// Sends `request` to this one endpoint, once, whichever cluster it belongs to.
pub(crate) async fn run_at<C: Call>(
    pool: &Pool,
    endpoint: Arc<Endpoint>,
    deadline: Deadline,
    request: C,
) -> Result<C::Response, Error> {
    let sent = AtomicU32::new(0);
    let mut progress = Progress::<C::Response>::new(pool, Kind::Read, None, C::NAME, &sent);
    let load = |_| request.clone();
    let silent = BTreeSet::from([endpoint.address().clone()]);
    let flight = tokio::select! {
        biased;
        flight = transmit(endpoint, None, deadline, &sent, &load) => flight,
        () = deadline.reached() => {
            progress.note_silent(&silent);
            return Err(progress.give_up());
        }
    };
    match flight.result {
        Ok(response) => Ok(response),
        Err(answer) => {
            progress.take_answer(&flight.endpoint, flight.was_sent, flight.was_resent, answer);
            progress.verdict().unwrap_or_else(|| Err(progress.give_up()))
        }
    }
}

/// The calls whose latency says how long this one should take; `None` if its size or its work decides.
fn class<C: Call>(kind: Kind, request: &C) -> Option<Class> {
    let class = match kind {
        Kind::Read => Class::Read,
        Kind::Write => Class::Write,
        Kind::Admin => return None,
    };
    (!C::HAS_PARTS && request.encoded_len() <= SMALL_BYTES_MAX).then_some(class)
}

async fn transmit<C: Call>(
    endpoint: Arc<Endpoint>,
    cluster: Option<ClusterId>,
    deadline: Deadline,
    sent: &AtomicU32,
    load: &impl Fn(bool) -> C,
) -> Flight<C::Response> {
    let unsent = |endpoint, answer| Flight {
        endpoint,
        was_sent: false,
        was_resent: false,
        result: Err(answer),
    };
    let connection = match endpoint.connection().await {
        Ok(connection) => connection,
        Err(answer) => return unsent(endpoint, answer),
    };
    if deadline.has_passed() {
        let message = "connected too late to send".to_owned();
        return unsent(endpoint, Answer::NotSent { message });
    }
    let was_resent = sent.fetch_add(1, Ordering::Relaxed) > 0;
    let request = load(was_resent);
    let result = rpc::send(&connection, request, deadline.remaining(), cluster.as_ref()).await;
    let result = result.map_err(|status| endpoint.failed(&connection, &status));
    Flight { endpoint, was_sent: true, was_resent, result }
}

/// One pass over the endpoints, each of which gets one copy.
#[derive(Default)]
struct Round {
    tried: BTreeSet<Arc<str>>,
    in_flight: BTreeSet<Arc<str>>,
    number: u32,
}

impl Round {
    /// The next endpoint that has not had a copy in this round and has none in the air. The order
    /// is looked at afresh each time, so that a hint is followed at once.
    fn next(&mut self, pool: &Pool) -> Option<Arc<Endpoint>> {
        let endpoint = pool.in_order().into_iter().find(|endpoint| {
            let address = endpoint.address();
            !self.tried.contains(address) && !self.in_flight.contains(address)
        })?;
        self.tried.insert(endpoint.address().clone());
        self.in_flight.insert(endpoint.address().clone());
        Some(endpoint)
    }

    fn land(&mut self, endpoint: &Endpoint) {
        self.in_flight.remove(endpoint.address());
    }

    fn begin_again(&mut self) {
        self.tried.clear();
        self.number = self.number.saturating_add(1);
    }
}

async fn sleep_or_never(until: Option<Instant>) {
    match until {
        Some(until) => tokio::time::sleep_until(until).await,
        None => std::future::pending().await,
    }
}
