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
//!   definite answer, or if the refusal of one holds for all of them ([`Reach`]). A copy counts as
//!   sent from the moment it is handed over, whether or not a byte of it left.
//! - Nothing is sent after the deadline, nor after a refusal while copies are still in the air. Shortly
//!   before the deadline, a write is sent only if a copy of it was lost.
//! - A call that belongs to one cluster ends when the client changes over to another one: refused as
//!   `OTHER_CLUSTER` if it certainly changed nothing, else with an unknown outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::deadline::Deadline;
use crate::endpoint::Endpoint;
use crate::error::{
    Answer, Attempt, Cause, Error, Header, Reach, Refusal, SILENCE, spoils_connection,
};
use crate::hedge::{Class, Hedge};
use crate::home::ClusterId;
use crate::pool::Pool;
use crate::rpc::{self, Call, Headed};

/// Longest request that may get an early copy, in bytes. Longer ones take their time on a slow link.
const SMALL_BYTES_MAX: usize = 64 << 10;
/// Pause after all endpoints have failed once; doubles from round to round.
const PAUSE_FIRST: Duration = Duration::from_millis(20);
/// Longest pause between rounds: about an election, after which a leader can be found.
const PAUSE_MAX: Duration = Duration::from_millis(400);
/// In how much of a first run's time nodes may carry copies out. They hold a copy until nearly the end
/// of that while there is no leader, and the rest is for their word that it was not carried out: too
/// late, that leaves the outcome unknown.
const FIRST_SHARE: f64 = 0.8;
/// The end of a run in which a node's no to a copy might not come back any more, which would turn
/// *definitely not applied* into *unknown*: this share of the run, and at most `CLOSING_MAX`.
const CLOSING_SHARE: f64 = 0.1;
const CLOSING_MAX: Duration = Duration::from_millis(100);

/// What is said of a node whose answer is not enough.
const STRAY: &str = "answered, but another copy of the write may still be in flight";

/// What a lost copy means for a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Nothing: repeating it does no harm, and nobody asks whether it was carried out.
    Read,
    /// It may have been applied; further copies under the same seq get its outcome.
    Write,
    /// It may have been carried out; repeating it does no harm, but its refusal then says nothing.
    /// Never more than one copy in the air.
    Admin,
}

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
        pool.check_unity(started.elapsed()).await?;
    }
    result
}

/// As [`run`], for a call that may take several runs. What was said of earlier ones counts as one copy that
/// was lost, so that all copies are marked as resent and none is reported as definitely not applied.
/// `stamp(copy, resent)` completes each copy when it is sent.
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
        let mut copy = request.clone();
        stamp(&mut copy, resent);
        copy
    };
    let lost = u32::from(nth == Run::Further);
    let sent = AtomicU32::new(lost);
    let cluster = cluster.as_ref();
    let mut progress =
        Progress::<C::Response> { lost, cluster, ..Progress::new(pool, kind, C::NAME, &sent) };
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
        progress.note_faults(faults);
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
        if hedge.has_room() && may_send {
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
                    pause = Some(round.pause().min(remaining));
                }
                None => pause = Some(round.pause()),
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
    let mut progress = Progress::<C::Response>::new(pool, Kind::Read, C::NAME, &sent);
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

/// One copy that has landed.
struct Flight<R> {
    endpoint: Arc<Endpoint>,
    /// Whether it was handed to a connection.
    was_sent: bool,
    was_resent: bool,
    result: Result<R, Answer>,
}

impl<R: Headed> Flight<R> {
    /// The term of the node that carried it out or refused it.
    fn term(&self) -> Option<u64> {
        match &self.result {
            Ok(response) => response.header().map(|header| header.term),
            Err(Answer::Refused(refusal)) => refusal.header.as_ref().map(|header| header.term),
            Err(Answer::NotSent { .. } | Answer::Elsewhere { .. } | Answer::Unknown { .. }) => None,
        }
    }
}

async fn transmit<C: Call>(
    endpoint: Arc<Endpoint>,
    cluster: Option<ClusterId>,
    deadline: Deadline,
    sent: &AtomicU32,
    load: &impl Fn(bool) -> C,
) -> Flight<C::Response> {
    let unsent = |endpoint, message| Flight {
        endpoint,
        was_sent: false,
        was_resent: false,
        result: Err(Answer::NotSent { message }),
    };
    let connection = match endpoint.connection().await {
        Ok(connection) => connection,
        Err(message) => return unsent(endpoint, message.to_string()),
    };
    if deadline.has_passed() {
        return unsent(endpoint, "connected too late to send".to_owned());
    }
    let was_resent = sent.fetch_add(1, Ordering::Relaxed) > 0;
    let request = load(was_resent);
    let result = match rpc::send(&connection, request, deadline.remaining(), cluster.as_ref()).await
    {
        Ok(response) => Ok(response),
        Err(status) => {
            if spoils_connection(&status) {
                endpoint.forget(&connection);
            }
            Err(Answer::from_status(&status))
        }
    };
    Flight { endpoint, was_sent: true, was_resent, result }
}

/// What is known about a call that has no answer yet.
struct Progress<'a, R> {
    pool: &'a Pool,
    kind: Kind,
    /// The only cluster that it may go to.
    cluster: Option<&'a ClusterId>,
    name: &'static str,
    started: Instant,
    /// Copies handed to a connection.
    sent: &'a AtomicU32,
    /// Those of them that certainly changed nothing.
    definite: u32,
    /// Those of them of which nobody knows what became.
    lost: u32,
    /// An answer; that to the unmarked copy is not final while marked ones may be on their way.
    answered: Option<R>,
    is_final: bool,
    /// The last refusal, and whether the refused copy was marked as resent.
    refused: Option<(Refusal, bool)>,
    attempts: BTreeMap<Arc<str>, Attempt>,
    header: Option<Box<Header>>,
}

impl<'a, R: Headed> Progress<'a, R> {
    fn new(pool: &'a Pool, kind: Kind, name: &'static str, sent: &'a AtomicU32) -> Progress<'a, R> {
        Progress {
            pool,
            kind,
            cluster: None,
            name,
            started: Instant::now(),
            sent,
            definite: 0,
            lost: 0,
            answered: None,
            is_final: false,
            refused: None,
            attempts: BTreeMap::new(),
            header: None,
        }
    }

    /// Copies that may have been applied: lost, or still in the air.
    fn undecided(&self) -> u32 {
        self.sent.load(Ordering::Relaxed) - self.definite
    }

    fn has_reached_a_node(&self) -> bool {
        self.answered.is_some() || self.attempts.values().any(|attempt| attempt.reason.is_some())
    }

    /// Whether every endpoint has shown that the credential is not for it, so that waiting cannot help.
    fn trusts_nobody(&self) -> bool {
        let is_untrusted = |address: &Arc<str>| self.pool.at(address).is_untrusted();
        self.undecided() == 0 && !self.attempts.is_empty() && self.attempts.keys().all(is_untrusted)
    }

    /// Whether it is a write or a change of which no copy was lost.
    fn may_end_not_applied(&self) -> bool {
        self.kind != Kind::Read && self.lost == 0
    }

    /// After a refusal the copies in the air come first.
    fn may_send(&self) -> bool {
        self.refused.is_none() || self.undecided() == self.lost
    }

    /// Takes in what became of one copy.
    fn take_in(&mut self, flight: Flight<R>) {
        let Flight { endpoint, was_sent, was_resent, result } = flight;
        let answer = match result {
            Ok(response) => match self.observe(&endpoint, &response) {
                Ok(()) => {
                    endpoint.mark_good();
                    self.is_final = self.kind != Kind::Write || was_resent;
                    // It counts as lost from here: only its answer is left, and that is kept.
                    self.lost += 1;
                    self.note(endpoint.address(), None, STRAY.to_owned());
                    self.answered = Some(response);
                    return;
                }
                Err(message) => {
                    let reason = Some("FOREIGN_CLUSTER".to_owned());
                    Answer::Unknown { reason, message, header: None }
                }
            },
            Err(answer) => {
                let answer = self.pool.hear(&endpoint, answer);
                match self.pool.astray(self.cluster) {
                    Some(error) => answer.in_foreign_cluster(error.to_string()),
                    None => answer,
                }
            }
        };
        self.take_answer(&endpoint, was_sent, was_resent, answer);
    }

    /// Takes in who has carried a copy out; an error if it was not meant for that cluster.
    fn observe(&self, endpoint: &Endpoint, response: &R) -> Result<(), String> {
        let header = response.header().map(Header::from).unwrap_or_default();
        self.pool.observe(endpoint, &header, true)?;
        if let Some(error) = self.pool.astray(self.cluster) {
            // A node of an older release does not look at whom a call is for.
            return Err(error.to_string());
        }
        self.pool.learn(&header, response);
        Ok(())
    }

    /// Takes in the answer to a copy that was not carried out, as far as one knows.
    fn take_answer(
        &mut self,
        endpoint: &Endpoint,
        was_sent: bool,
        was_resent: bool,
        answer: Answer,
    ) {
        let (reason, message, header) = match answer {
            Answer::NotSent { message } => {
                self.definite += u32::from(was_sent);
                endpoint.mark_bad();
                (None, message, None)
            }
            Answer::Elsewhere { reason, message, header } => {
                self.definite += 1;
                (Some(reason), message, header)
            }
            Answer::Unknown { reason, message, header } => {
                self.lost += 1;
                endpoint.mark_bad();
                (reason, message, header)
            }
            Answer::Refused(refusal) => {
                self.definite += 1;
                endpoint.mark_good();
                let noted = (Some(refusal.reason.clone()), refusal.message.clone());
                let header = refusal.header.clone();
                self.refused = Some((refusal, was_resent));
                (noted.0, noted.1, header)
            }
        };
        self.header = header.or(self.header.take());
        self.note(endpoint.address(), reason, message);
    }

    /// The call's result, if what is known by now settles it.
    fn verdict(&mut self) -> Option<Result<R, Error>> {
        let astray = self.pool.astray(self.cluster);
        // Nor can a copy do anything any more once the session is gone, or its whole cluster.
        let is_forgotten = astray.is_some()
            || self.refused.as_ref().is_some_and(|(r, _)| r.reach == Reach::Forgotten);
        if self.answered.is_some() && (self.is_final || self.undecided() == 1 || is_forgotten) {
            return self.answered.take().map(Ok);
        }
        match astray {
            Some(error) if self.kind == Kind::Read || self.undecided() == 0 => Some(Err(error)),
            Some(_) if self.undecided() == self.lost => Some(Err(self.unknown())),
            Some(_) => None,
            None => self.refusal_stands().map(Err),
        }
    }

    /// Whether the last refusal settles the call.
    fn refusal_stands(&mut self) -> Option<Error> {
        let (refusal, was_resent) = self.refused.as_ref()?;
        let reach = refusal.reach;
        let holds_for_all = match (reach, self.kind) {
            (_, Kind::Read) | (Reach::Request, Kind::Write | Kind::Admin) => true,
            (Reach::Outcome, Kind::Write) => *was_resent,
            (Reach::Outcome, Kind::Admin) => false,
            (Reach::Forgotten | Reach::Copy, Kind::Write | Kind::Admin) => false,
        };
        if holds_for_all || self.undecided() == 0 {
            return self.refused.take().map(|(refusal, _)| refusal.into_error());
        }
        let is_in_the_air = self.undecided() > self.lost;
        let is_hopeless = reach == Reach::Forgotten || self.kind == Kind::Admin;
        if is_hopeless && !is_in_the_air { Some(self.unknown()) } else { None }
    }

    /// Says of the endpoints that none of them can be used at all.
    fn note_faults(&mut self, faults: Vec<(Arc<str>, String)>) {
        for (address, message) in faults {
            self.note(&address, None, message);
        }
    }

    /// Says of the endpoints with a copy in the air that they have not answered it.
    fn note_silent(&mut self, in_flight: &BTreeSet<Arc<str>>) {
        for address in in_flight {
            self.note(address, None, SILENCE.to_owned());
        }
    }

    /// Says what became of the last copy at an endpoint. Silence does not hide what became of one before.
    fn note(&mut self, address: &Arc<str>, mut reason: Option<String>, mut message: String) {
        if message == SILENCE
            && let Some(before) = self.attempts.remove(address)
        {
            reason = before.reason;
            message = match before.message.starts_with(SILENCE) {
                true => before.message,
                false => format!("{SILENCE}; before that: {}", before.message),
            };
        }
        let attempt = Attempt { endpoint: address.to_string(), reason, message };
        self.attempts.insert(address.clone(), attempt);
    }

    /// The result of a call whose deadline has passed.
    fn give_up(&mut self) -> Error {
        if self.trusts_nobody()
            && let Some(Attempt { endpoint, message, .. }) = self.attempts.values().next()
        {
            return Error::Refused {
                reason: "UNTRUSTED".to_owned(),
                code: tonic::Code::Unauthenticated,
                message: format!("the credential is not for {endpoint}: {message}"),
                fields: BTreeMap::new(),
                header: None,
            };
        }
        if self.kind == Kind::Read {
            let cause = self.cause("got no answer");
            return Error::Unavailable { cause, header: self.header.take() };
        }
        if self.undecided() > 0 {
            return self.unknown();
        }
        let cause = self.cause("was not carried out");
        Error::NotApplied { cause, header: self.header.take() }
    }

    fn unknown(&mut self) -> Error {
        let cause = self.cause("was sent and may have been carried out, but got no answer");
        Error::OutcomeUnknown { cause, header: self.header.take() }
    }

    fn cause(&mut self, what: &str) -> Cause {
        let seconds = self.started.elapsed().as_secs_f64();
        let mut summary = format!("{} {what} within {seconds:.1} s", self.name);
        if self.attempts.is_empty() {
            summary.push_str("; there are no endpoints to try");
        }
        Cause { summary, attempts: std::mem::take(&mut self.attempts).into_values().collect() }
    }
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

    /// How long to wait before the next round, with jitter, so that clients that failed together
    /// do not come back together.
    fn pause(&self) -> Duration {
        let longest = (PAUSE_FIRST * (1 << self.number.min(8))).min(PAUSE_MAX);
        longest.mul_f64(rand::random_range(0.5..1.0))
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
