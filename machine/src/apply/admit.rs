//! Admission: the leader's checks on a request before the request is proposed.
//!
//! Admission only avoids needless log entries. Correctness does not depend on admission, because apply checks every
//! proposed request again. Admission reads the leader's applied state, and is only valid once the leader has applied
//! the first entry of its term.
//!
//! # Invariants
//!
//! - Only the first attempt of a request is answered from the applied state. A resent request goes through the log,
//!   because its first attempt may still be in flight. However, if the session already stores the request's result,
//!   that result is final, and admission returns it.
//! - Only a log entry restarts a session's idle timeout. So once more than half of that timeout has passed, the
//!   session's next request goes through the log.
//! - Admission refuses a request only if every later state would also refuse the request.
//! - Admission does not answer a request that depends on a pending write of the same session. Pending writes of other
//!   sessions do not matter, because those writes are not ordered yet.
//!
//! # Commits of variables
//!
//! A commit is answered without a log entry in two cases: a comparison fails in the applied state, or all comparisons
//! hold and the commit writes nothing. After the read barrier, such a commit is linearized at the state that admission
//! read. That state includes every write acknowledged before the commit arrived, and no pending write. Pending writes
//! of other sessions are concurrent with the commit, so it is valid to order them after the commit. When commits race
//! for a variable, a loser can therefore be answered even while later successful commits are in flight. Only successful
//! commits reach the log and the disk.
//!
//! Writes of the same session must not be reordered. A client may send a second commit before the first is answered,
//! and the second must take effect after the first. For example, a pending delete makes a "does not exist" comparison
//! hold, and any pending write makes a comparison with an earlier version fail. So a commit goes through the log while
//! its session has a pending write to *any* compared variable, no matter which comparison failed. This rule is simple,
//! and costs an entry only when a client races with itself.
//!
//! Admission may be reading an outdated state, so only apply refuses a comparison with a future version.
//!
//! # Commits of values
//!
//! These are answered in the same two cases. They name their objects, so their keys cannot be matched with those of
//! pending writes. Instead, such a commit goes through the log unless its caller has the answers to all earlier writes
//! of its session. And while it is pending, so does every other write of that session.

use crate::apply::connectors::{Command, Reply};
use crate::apply::entry::{Request, Response};
use crate::apply::sessions::Lookup;
use crate::apply::{fences, sessions};
use crate::base::fault::Stop;
use crate::base::operation::Operation as _;
use crate::base::refusal::Refusal;
use crate::base::rows::State;
use crate::connectors::{fenced, keyed, trust, values};

/// What to do with a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Propose the request to Raft. If the command needs the current revision, admission has already filled it in.
    Propose,
    /// The request changes nothing. Send this response once a quorum has confirmed the leader (the read barrier). That
    /// confirmation must begin after admission. Propose the request instead if a pending write
    /// [touches](Request::touches) a key that the request [relies on](Request::relies_on).
    Answer(Response),
    /// Answer the request now. The answer is final, and already durable on a quorum.
    AnswerNow(Response),
    /// Refuse the request. It was not applied and never will be.
    Refuse(Refusal),
}

impl State {
    /// Checks a request before it is proposed, and records the current revision in the request.
    ///
    /// If a row cannot be read, the request is proposed, so that apply reports the fault.
    pub fn admit(&self, request: &mut Request) -> Admission {
        if let Err(refusal) = request.validate() {
            return Admission::Refuse(refusal);
        }
        if let Command::Level(command) = &request.command
            && let Err(refusal) = command.check_known()
        {
            return Admission::Refuse(refusal);
        }
        if let Some(command) = racing_write(&mut request.command) {
            command.note(self.header().revision);
        }
        match self.foresee(request) {
            Ok(admission) => admission,
            Err(Stop::Refused(refusal)) => Admission::Refuse(refusal),
            Err(Stop::Fault(_)) => Admission::Propose,
        }
    }

    fn foresee(&self, request: &Request) -> Result<Admission, Stop> {
        if let Command::Keyed(command) = &request.command
            && let Some(keyed::Answer { revision: Some(revision), reply }) =
                command.answer(self.view())?
        {
            let outcome = reply.map(Reply::Keyed);
            return Ok(Admission::AnswerNow(Response { revision, outcome }));
        }
        let Some(origin) = request.origin else {
            return Ok(Admission::Propose);
        };
        if let Command::Session(_) = request.command {
            return Ok(Admission::Propose);
        }
        let view = self.view();
        let session = match sessions::live(view, origin.session) {
            Ok(session) => session,
            // This state has not issued the session id yet, but a newer leader may have opened the session.
            Err(Stop::Refused(_))
                if origin.session > sessions::id_at(view, self.header().revision)? =>
            {
                return Ok(Admission::Propose);
            }
            Err(stop) => return Err(stop),
        };
        // The node that checked the caller may not know yet that the caller's credential was removed.
        if trust::is_orphan(view, origin.session)? {
            return Err(Refusal::SessionExpired { session: origin.session }.into());
        }
        match sessions::look_up(view, &origin, &session)? {
            Lookup::New => {}
            Lookup::Known(response) => return Ok(Admission::AnswerNow(response)),
            Lookup::Refused(refusal @ Refusal::StaleSeq { .. }) => return Err(refusal.into()),
            // Let apply decide: a request in flight may change the session, so that the refusal no longer holds.
            Lookup::Refused(_) => return Ok(Admission::Propose),
        }
        let is_removed = request.command.check_namespace(view).is_err();
        let may_overtake = origin.first_incomplete < origin.seq
            && matches!(request.command.data(), Some(fences::Data::Commit(_)));
        if origin.resent || session.is_aging(view.clock_ms) || is_removed || may_overtake {
            return Ok(Admission::Propose);
        }
        let reply = match request.command.known(view, self.context(origin.session)) {
            Ok(reply) => reply,
            // Let apply decide: a request in flight may still create the item that this request did not find.
            Err(Stop::Refused(_)) => return Ok(Admission::Propose),
            Err(stop) => return Err(stop),
        };
        let respond = |reply| Response { revision: self.header().revision, outcome: Ok(reply) };
        Ok(match reply {
            None => Admission::Propose,
            Some(reply) => Admission::Answer(respond(reply)),
        })
    }
}

/// The write in `command` for which the first writer wins, if there is one.
fn racing_write(command: &mut Command) -> Option<&mut values::Command> {
    match command {
        Command::State(command) => Some(command),
        Command::Fenced(command) => match &mut command.write {
            fenced::Write::State(command) => Some(command),
            fenced::Write::Stm(_) => None,
        },
        Command::Fences(command) => match &mut command.write {
            fences::Write::State(command) => Some(command),
            fences::Write::Stm(_)
            | fences::Write::Removal(_)
            | fences::Write::Import(_)
            | fences::Write::Objects(_)
            | fences::Write::Commit(_) => None,
        },
        Command::Session(_)
        | Command::Masters(_)
        | Command::ChangeSources(_)
        | Command::Creators(_)
        | Command::Import(_)
        | Command::Objects(_)
        | Command::Stm(_)
        | Command::Level(_)
        | Command::Locks(_)
        | Command::Backups(_)
        | Command::Trust(_)
        | Command::Keyed(_)
        | Command::Removal(_)
        | Command::Moves(_)
        | Command::Claimed(_)
        | Command::Commit(_) => None,
    }
}
