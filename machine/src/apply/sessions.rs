//! Sessions, which apply a write exactly once, however often the write is sent.
//!
//! # Model
//!
//! A client opens a session and numbers its writes. Each write also carries `first_incomplete`, the number of the
//! client's first unanswered write. The state keeps the *outcome* (the response) of each write from that number on. So
//! a retry finds the original outcome and does not run again, on any node and after any leader change.
//!
//! A session expires when it has been unused for its idle timeout, measured on the cluster clock. An index holds the
//! time of each session's next expiry check. Using a session does not update that index. When a check is due, the
//! session is removed if it has expired. Otherwise the check is rescheduled for the session's current expiry time.
//!
//! # Invariants
//!
//! - A session's id is a base number plus the revision that opened the session. At feature [`level`](crate::level) 1,
//!   the base is 0. From level 2 on, each cluster has a different base, so no cluster mistakes another cluster's
//!   session for its own. Existing sessions keep their ids when the level rises.
//! - An id is never reused, and a write never opens a session implicitly.
//! - `first_incomplete` never decreases. Every request of a live session updates it, even if the request is refused.
//! - A write's outcome is kept if and only if the write has run and its number is not below `first_incomplete`. A
//!   session has at most [`UNDECIDED_MAX`] outcomes, and keeps a count of them.
//! - A stored outcome is returned unchanged, with its revision.
//! - The clock alone decides whether a session has expired. Each entry removes a limited number of expired sessions.
//!
//! # What it leaves out
//!
//! This module does not decide who may write in a session. The node checks the session's [owner](crate::owners).

use serde::{Deserialize, Serialize};

use crate::apply::entry::{Origin, Response};
use crate::base::fault::{Fault, Stop};
use crate::base::level;
use crate::base::limits::{
    OUTCOMES_DROPPED_PER_ENTRY_MAX, SESSION_ID_MAX, SESSION_IDLE_MS_MAX, SESSION_IDLE_MS_MIN,
    SESSIONS_CHECKED_PER_ENTRY_MAX, SESSIONS_MAX, UNDECIDED_MAX,
};
use crate::base::operation::{Context, Operation};
use crate::base::owners::Owned;
use crate::base::refusal::Refusal;
use crate::base::rows::State;
use crate::base::table::{Counter, Described, Table, Txn, Value, View};

/// Sessions by id.
const SESSIONS: Table<u64, Session> = Table::new(0x10, "session");
/// Sessions, keyed by the time of their next expiry check.
const CHECKS: Table<(u64, u64), ()> = Table::new(0x11, "session check");
/// Outcomes by session and write number.
const OUTCOMES: Table<(u64, u64), Response> = Table::new(0x12, "outcome");

/// A session. The session is live until the cluster clock reaches `used_ms + idle_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Session {
    /// How long the session lives without use, in milliseconds. Never changes.
    idle_ms: u64,
    /// The cluster clock at the last request.
    used_ms: u64,
    /// When the session is next checked for expiry (its key in `CHECKS`). Never later than the expiry itself.
    check_ms: u64,
    /// Writes with a lower sequence number have no stored response, and can no longer run. This field never decreases.
    first_incomplete: u64,
    /// Number of stored outcomes.
    undecided: u32,
}

impl Value for Session {
    const VERSION: u8 = 1;
    type At<'a> = Session;
}

/// A command that manages sessions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Opens a session.
    Open {
        /// How long the session lives without use, in milliseconds.
        idle_ms: u64,
    },
    /// Keeps a session alive without writing anything.
    Keep {
        /// The session.
        session: u64,
    },
    /// Ends a session and forgets its outcomes.
    Close {
        /// The session.
        session: u64,
    },
    /// Opens a session that belongs to a credential.
    OpenFor {
        /// How long the session lives without use, in milliseconds.
        idle_ms: u64,
        /// The id of the credential.
        owner: u64,
    },
}

/// The result of a session command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The session is open.
    Opened {
        /// The session's id.
        session: u64,
        /// How long the session lives without use, in milliseconds.
        idle_ms: u64,
    },
    /// The session was kept alive: its idle timeout starts again.
    Kept,
    /// The session is closed.
    Closed,
}

impl Operation for Command {
    type Reply = Reply;

    fn validate(&self) -> Result<(), Refusal> {
        let (min, max) = (SESSION_IDLE_MS_MIN, SESSION_IDLE_MS_MAX);
        match *self {
            Command::Open { idle_ms: actual } | Command::OpenFor { idle_ms: actual, .. }
                if !(min..=max).contains(&actual) =>
            {
                Err(Refusal::BadIdle { actual, min, max })
            }
            Command::Open { .. }
            | Command::OpenFor { .. }
            | Command::Keep { .. }
            | Command::Close { .. } => Ok(()),
        }
    }

    fn raises_revision(&self) -> bool {
        match self {
            Command::Open { .. } | Command::OpenFor { .. } => true,
            Command::Keep { .. } | Command::Close { .. } => false,
        }
    }

    fn apply(&self, txn: &mut Txn<'_>, _: Context) -> Result<Reply, Stop> {
        match *self {
            Command::Open { idle_ms } => open(txn, idle_ms),
            Command::OpenFor { idle_ms, owner } => {
                Owned::Session.set(txn, id_at(txn.view(), txn.revision)?, owner)?;
                open(txn, idle_ms)
            }
            Command::Keep { session } => {
                let row = live(txn.view(), session)?;
                SESSIONS.put(txn, session, &Session { used_ms: txn.clock_ms, ..row })?;
                Ok(Reply::Kept)
            }
            Command::Close { session } => {
                let row = live(txn.view(), session)?;
                drop_outcomes(txn, session, u64::MAX, row.undecided)?;
                remove(txn, session, row)?;
                Ok(Reply::Closed)
            }
        }
    }

    fn level(&self) -> u32 {
        if matches!(self, Command::OpenFor { .. }) { level::TRUST } else { level::FIRST }
    }

    fn needs_session(&self) -> bool {
        false
    }

    fn text_bytes(&self) -> usize {
        0
    }

    fn growth(&self, _: View<'_>) -> Result<u64, Fault> {
        Ok(0)
    }
}

/// Returns the number of sessions, including expired ones that have not been removed yet.
pub fn count(state: &State) -> Result<u64, Fault> {
    Counter::Sessions.get(state.view())
}

fn open(txn: &mut Txn<'_>, idle_ms: u64) -> Result<Reply, Stop> {
    let actual = Counter::Sessions.get(txn.view())?;
    if actual >= SESSIONS_MAX {
        return Err(Refusal::TooManySessions { actual, allowed: SESSIONS_MAX }.into());
    }
    Counter::Sessions.set(txn, actual + 1)?;
    let (session, used_ms) = (id_at(txn.view(), txn.revision)?, txn.clock_ms);
    let check_ms = used_ms.saturating_add(idle_ms);
    let row = Session { idle_ms, used_ms, check_ms, first_incomplete: 1, undecided: 0 };
    SESSIONS.put(txn, session, &row)?;
    CHECKS.put(txn, (check_ms, session), &())?;
    Ok(Reply::Opened { session, idle_ms })
}

/// Returns the id that a session gets if it is opened at `revision`, or a `Fault` if the ids are exhausted.
pub(crate) fn id_at(view: View<'_>, revision: u64) -> Result<u64, Fault> {
    let id = Counter::SessionsFrom.get(view)?.checked_add(revision);
    id.filter(|id| *id <= SESSION_ID_MAX)
        .ok_or(Fault::CounterExhausted { counter: Counter::SessionsFrom.name() })
}

impl Session {
    fn expires_ms(&self) -> u64 {
        self.used_ms.saturating_add(self.idle_ms)
    }

    /// Returns whether the session has been unused for more than half of its idle timeout.
    pub(crate) fn is_aging(&self, clock_ms: u64) -> bool {
        clock_ms.saturating_sub(self.used_ms) > self.idle_ms / 2
    }
}

/// Returns a session, unless it has expired or never existed.
pub(crate) fn live(view: View<'_>, session: u64) -> Result<Session, Stop> {
    match SESSIONS.get(view, session)? {
        Some(row) if row.expires_ms() > view.clock_ms => Ok(row),
        Some(_) | None => Err(Refusal::SessionExpired { session }.into()),
    }
}

/// Returns the stored response to a write, if the write's session still keeps that response.
pub(crate) fn outcome(view: View<'_>, origin: &Origin) -> Result<Option<Response>, Fault> {
    OUTCOMES.get(view, (origin.session, origin.seq))
}

/// What to do with a write, according to its session.
pub(crate) enum Lookup {
    /// Run the write, and store its outcome.
    New,
    /// The write has already been applied, and this was its response.
    Known(Response),
    /// The write must not run.
    Refused(Refusal),
}

/// Decides whether the write is new, has already run, or must be refused. `row` is the write's unexpired session.
pub(crate) fn look_up(view: View<'_>, origin: &Origin, row: &Session) -> Result<Lookup, Fault> {
    let Origin { session, seq, .. } = *origin;
    let first_incomplete = row.first_incomplete.max(origin.first_incomplete);
    if seq < first_incomplete {
        return Ok(Lookup::Refused(Refusal::StaleSeq { seq, first_incomplete }));
    }
    if let Some(response) = outcome(view, origin)? {
        return Ok(Lookup::Known(response));
    }
    let (mut actual, allowed) = (u64::from(row.undecided), u64::from(UNDECIDED_MAX));
    if actual >= allowed {
        // Subtract the stored responses below this request's `first_incomplete`, because they are about to be dropped.
        // To save time, count them only when the session has reached its limit of stored responses.
        actual -= outcomes_below(view, session, first_incomplete).count() as u64;
    }
    Ok(match actual >= allowed {
        true => Lookup::Refused(Refusal::TooManyUndecided { session, actual, allowed }),
        false => Lookup::New,
    })
}

/// Stores a session's row after a request. If the request was executed, also stores the request's response.
pub(crate) fn settle(
    txn: &mut Txn<'_>,
    origin: &Origin,
    mut row: Session,
    outcome: Option<&Response>,
) -> Result<(), Fault> {
    let Origin { session, seq, first_incomplete, .. } = *origin;
    row.used_ms = txn.clock_ms;
    if first_incomplete > row.first_incomplete {
        // Usually only the previous write's outcome is dropped, which needs no scan.
        let is_next = row.undecided == 1 && first_incomplete == row.first_incomplete + 1;
        row.undecided -= match is_next && OUTCOMES.delete(txn, (session, row.first_incomplete)) {
            true => 1,
            false => drop_outcomes(txn, session, first_incomplete, row.undecided)?,
        };
        row.first_incomplete = first_incomplete;
    }
    if let Some(response) = outcome {
        OUTCOMES.put(txn, (session, seq), response)?;
        row.undecided += 1;
    }
    SESSIONS.put(txn, session, &row)
}

fn outcomes_below(
    view: View<'_>,
    session: u64,
    below: u64,
) -> impl Iterator<Item = Result<u64, Fault>> {
    OUTCOMES
        .keys(view, session)
        .map(|key| key.map(|(_, seq)| seq))
        .take_while(move |seq| seq.as_ref().map_or(true, |seq| *seq < below))
}

/// Removes up to `at_most` of a session's stored responses whose seq is less than `below`. Returns the number removed.
fn drop_outcomes(txn: &mut Txn<'_>, session: u64, below: u64, at_most: u32) -> Result<u32, Fault> {
    let seqs: Vec<u64> = outcomes_below(txn.view(), session, below)
        .take(at_most as usize)
        .collect::<Result<_, _>>()?;
    let mut dropped = 0;
    for seq in seqs {
        OUTCOMES.delete(txn, (session, seq));
        dropped += 1;
    }
    Ok(dropped)
}

fn remove(txn: &mut Txn<'_>, session: u64, row: Session) -> Result<(), Fault> {
    SESSIONS.delete(txn, session);
    Owned::Session.forget(txn, session);
    CHECKS.delete(txn, (row.check_ms, session));
    match Counter::Sessions.get(txn.view())?.checked_sub(1) {
        Some(count) => Counter::Sessions.set(txn, count),
        None => {
            Err(Fault::Contradiction { what: "the session counter misses session", id: session })
        }
    }
}

/// The time of the next session expiry check.
pub(crate) fn first_check_ms(view: View<'_>) -> Result<Option<u64>, Fault> {
    let first = CHECKS.scan_all(view).next().transpose()?;
    Ok(first.map(|((check_ms, _), ())| check_ms))
}

/// Removes a limited number of expired sessions. The rest wait for the next entry.
pub(crate) fn expire(txn: &mut Txn<'_>) -> Result<(), Fault> {
    let mut outcomes_left = OUTCOMES_DROPPED_PER_ENTRY_MAX;
    for _ in 0..SESSIONS_CHECKED_PER_ENTRY_MAX {
        let Some(((check_ms, session), ())) = CHECKS.scan_all(txn.view()).next().transpose()?
        else {
            break;
        };
        if check_ms > txn.clock_ms {
            break;
        }
        let Some(mut row) = SESSIONS.get(txn.view(), session)? else {
            return Err(Fault::Contradiction {
                what: "an expiry check names missing session",
                id: session,
            });
        };
        if row.expires_ms() > txn.clock_ms {
            CHECKS.delete(txn, (check_ms, session));
            row.check_ms = row.expires_ms();
            CHECKS.put(txn, (row.check_ms, session), &())?;
            SESSIONS.put(txn, session, &row)?;
            continue;
        }
        let dropped = drop_outcomes(txn, session, u64::MAX, row.undecided.min(outcomes_left))?;
        outcomes_left -= dropped;
        if dropped < row.undecided {
            row.undecided -= dropped;
            SESSIONS.put(txn, session, &row)?;
            break;
        }
        remove(txn, session, row)?;
    }
    Ok(())
}

/// Describes a row of this file's tables.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    let of_session = SESSIONS.describe(key, value);
    of_session.or_else(|| CHECKS.describe(key, value)).or_else(|| OUTCOMES.describe(key, value))
}

/// Appends any violations of this file's invariants.
pub(crate) fn audit(view: View<'_>, revision: u64, broken: &mut Vec<String>) -> Result<(), Fault> {
    let newest = id_at(view, revision)?;
    let (mut sessions, mut outcomes) = (0, 0);
    for row in SESSIONS.scan_all(view) {
        let (id, row) = row?;
        sessions += 1;
        outcomes += u64::from(row.undecided);
        let (mut kept, mut lowest) = (0, u64::MAX);
        for key in OUTCOMES.keys(view, id) {
            kept += 1;
            lowest = lowest.min(key?.1);
        }
        if kept != row.undecided || kept > UNDECIDED_MAX {
            broken.push(format!("session {id} keeps {kept} outcomes: {row:?}"));
        }
        if lowest < row.first_incomplete && row.expires_ms() > view.clock_ms {
            broken.push(format!("session {id} keeps outcome {lowest}: {row:?}"));
        }
        if id > newest {
            broken
                .push(format!("session {id} is newer than the state, which has come to {newest}"));
        }
        if row.check_ms > row.expires_ms() || !CHECKS.contains(view, (row.check_ms, id)) {
            broken.push(format!("session {id} is not checked in time: {row:?}"));
        }
    }
    if sessions != Counter::Sessions.get(view)? || sessions != CHECKS.scan_all(view).count() as u64
    {
        broken.push(format!("{sessions} sessions are not counted right"));
    }
    if outcomes != OUTCOMES.scan_all(view).count() as u64 {
        broken.push("there are outcomes without a session".to_owned());
    }
    Ok(())
}
