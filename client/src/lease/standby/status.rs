//! What a standby is doing, for the health route of its program.
//!
//! The standby notes each step in its [`Progress`]. A reader adds only the clock, so it learns of an outage even while
//! the standby waits for an answer.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::name::ANSWER_MAX;
use super::turn::Turn;
use crate::base::{BootTime, Error, locked};
use crate::lease::expiry::{Loss, counted};
use crate::lease::renewal::Held;

/// The pause after an error. It doubles with each further one.
const PAUSE_FIRST: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// How long an error counts after its pause.
const MEMORY: Duration = Duration::from_secs(60);

/// What a [spawned](crate::Standby::spawn) master is doing. It displays and serialises as text, such as `standing_by`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum StandbyStatus {
    /// The cluster has not answered yet, or is out of reach.
    Connecting,
    /// Another process has the master's name. This one takes it over when that one leaves.
    WaitingForName,
    /// It waits in the queue of the change source.
    StandingBy,
    /// Its work runs.
    Owner,
    /// The master or its work was asked to stop, and has not ended yet.
    Stopping,
    /// It has given up its name and its change source after an error, and will stand by again.
    Pausing,
    /// It was stopped, or its runtime has shut down.
    Stopped,
}

/// A standby's latest step and errors.
#[derive(Debug, Default)]
pub(super) struct Progress {
    // A std lock, held only to copy or replace the notes.
    notes: Mutex<Notes>,
}

#[derive(Debug, Default)]
struct Notes {
    step: Step,
    /// Why the cluster is out of reach, from a failed call until the next answer.
    outage: Option<String>,
    failure: Option<Failure>,
}

#[derive(Debug, Clone, Default)]
pub(super) enum Step {
    #[default]
    Connecting,
    WaitingForName,
    /// It waits under this lease, or has just had a turn under it.
    Leased(Arc<Held>),
    Working(Turn),
    Pausing,
    Stopped,
}

/// The error that caused the latest pause.
#[derive(Debug)]
struct Failure {
    text: String,
    pause: Duration,
    forgotten_at: BootTime,
}

impl StandbyStatus {
    /// The name, such as `standing_by`. Python's client has the same names.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            StandbyStatus::Connecting => "connecting",
            StandbyStatus::WaitingForName => "waiting_for_name",
            StandbyStatus::StandingBy => "standing_by",
            StandbyStatus::Owner => "owner",
            StandbyStatus::Stopping => "stopping",
            StandbyStatus::Pausing => "pausing",
            StandbyStatus::Stopped => "stopped",
        }
    }
}

impl fmt::Display for StandbyStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl serde::Serialize for StandbyStatus {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl Progress {
    pub(super) fn step(&self) -> Step {
        locked(&self.notes).step.clone()
    }

    /// The turn whose work runs.
    pub(super) fn turn(&self) -> Option<Turn> {
        if let Step::Working(turn) = self.step() { Some(turn) } else { None }
    }

    pub(super) fn status(&self) -> StandbyStatus {
        match self.step() {
            Step::Connecting => StandbyStatus::Connecting,
            Step::WaitingForName => StandbyStatus::WaitingForName,
            Step::Leased(held) if is_silent(&held) => StandbyStatus::Connecting,
            Step::Leased(_) => StandbyStatus::StandingBy,
            Step::Working(turn) if turn.is_stopping() => StandbyStatus::Stopping,
            Step::Working(_) => StandbyStatus::Owner,
            Step::Pausing => StandbyStatus::Pausing,
            Step::Stopped => StandbyStatus::Stopped,
        }
    }

    pub(super) fn last_error(&self, now: BootTime) -> Option<String> {
        let notes = locked(&self.notes);
        notes.outage.clone().or_else(|| Some(notes.recent_failure(now)?.text.clone()))
    }

    pub(super) fn has_outage(&self) -> bool {
        locked(&self.notes).outage.is_some()
    }

    pub(super) fn note(&self, step: Step) {
        locked(&self.notes).step = step;
    }

    pub(super) fn note_answer(&self) {
        locked(&self.notes).outage = None;
    }

    /// Returns whether the outage is new.
    pub(super) fn note_outage(&self, error: &Error) -> bool {
        let mut notes = locked(&self.notes);
        notes.step = Step::Connecting;
        notes.outage.replace(error.to_string()).is_none()
    }

    /// Begins a pause, and returns its length.
    pub(super) fn note_failure(&self, text: String, now: BootTime) -> Duration {
        let mut notes = locked(&self.notes);
        let pause =
            notes.recent_failure(now).map_or(PAUSE_FIRST, |last| PAUSE_MAX.min(last.pause * 2));
        let failure = Some(Failure { text, pause, forgotten_at: now + pause + MEMORY });
        *notes = Notes { step: Step::Pausing, outage: None, failure };
        pause
    }

    /// Ends the notes. An `error` is never forgotten.
    pub(super) fn note_end(&self, error: Option<&str>) {
        let mut notes = locked(&self.notes);
        (notes.step, notes.outage) = (Step::Stopped, None);
        if let Some(text) = error.map(str::to_owned) {
            let forgotten_at = BootTime::now() + Duration::MAX;
            notes.failure = Some(Failure { text, pause: Duration::ZERO, forgotten_at });
        }
    }
}

impl Notes {
    fn recent_failure(&self, now: BootTime) -> Option<&Failure> {
        self.failure.as_ref().filter(|failure| now < failure.forgotten_at)
    }
}

/// Whether the cluster has kept a standby waiting for a renewal, or for the lease that follows this one.
fn is_silent(held: &Held) -> bool {
    let (now, until) = (BootTime::now(), held.expiry.until());
    match held.expiry.loss() {
        None => {
            let span = if held.grace.is_zero() { held.lease.ttl } else { held.grace };
            let left_at_renewal = counted(span).saturating_sub(span / 3);
            until.since(now) + ANSWER_MAX < left_at_renewal
        }
        Some(Loss::Expired) => true,
        Some(Loss::Ended | Loss::Closed) => now.since(until) > ANSWER_MAX,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_doubles_up_to_its_limit_until_the_error_is_forgotten() {
        let (progress, mut now) = (Progress::default(), BootTime::now());
        for seconds in [1, 2, 4, 8, 16, 30, 30] {
            let pause = progress.note_failure("broken".into(), now);
            assert_eq!(pause, Duration::from_secs(seconds));
            now = now + pause + (MEMORY - Duration::from_millis(1));
            assert_eq!(progress.last_error(now).as_deref(), Some("broken"));
        }
        now = now + Duration::from_millis(1);
        assert_eq!(progress.last_error(now), None);
        assert_eq!(progress.note_failure("broken again".into(), now), PAUSE_FIRST);
    }
}
