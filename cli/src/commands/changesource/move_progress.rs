//! Follows a move that has begun, forces it when `--wait` is over, and reports how the old owner ended.
//!
//! Invariant: the cluster finishes such a move by itself, so no error here says that nothing was applied.

use std::time::Duration;

use holdfast_client::{Error, Move, MoveStage};
use tokio::time::{Instant, sleep, timeout_at};

use super::claim::granted_json;
use crate::output::{Code, Failure, Outcome, Output, Progress, shell};
use crate::words::human;

/// Pause between checks of whether the new owner has the change source.
pub(super) const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(5);
/// The pause grows to this while an owner stops.
const LOOK_AGAIN_MAX: Duration = Duration::from_millis(50);
/// How long the last call may outlast the deadline.
const LAST_CALL_MAX: Duration = Duration::from_secs(2);
pub(super) const GOES_ON: &str =
    "the move goes on; see who owns the source: holdfast changesource list";

/// The names and the times of one move.
#[derive(Clone, Copy)]
pub(super) struct Mover<'a> {
    pub(super) name: &'a str,
    pub(super) master: &'a str,
    /// How long the owner may take to stop.
    pub(super) wait: Duration,
    /// Whether the owner loses its claim after that time.
    pub(super) may_force: bool,
    /// How much longer the command waits while the owner has its claim.
    pub(super) extension: Duration,
    /// When the command gives up, without the extension.
    pub(super) deadline: Instant,
    pub(super) output: Output,
}

/// What is known of the old owner.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OldOwner {
    NotAsked,
    Asked,
    /// It was asked, and has not released its claim within the wait.
    Overdue,
    /// It was asked, and then this command took its claim.
    Overruled,
}

impl Mover<'_> {
    /// Reports the move when it is done. Returns false if the change source did not go to the target.
    pub(super) async fn follow(&self, begun: &Move) -> Outcome<bool> {
        let (began, mut deadline, mut old) = (Instant::now(), self.deadline, OldOwner::NotAsked);
        let progress =
            Progress::start(self.output, format!("waiting for {} to take over", self.master));
        let (fence, has_killed) = loop {
            let advanced = self.advance(begun, began, &mut old);
            let stage = timeout_at(deadline + LAST_CALL_MAX, advanced).await;
            if let Ok(Ok(MoveStage::Stopping)) = stage {
                // The target has its own time to take over, however long the owner takes.
                deadline =
                    (Instant::now() + self.wait).clamp(deadline, self.deadline + self.extension);
            }
            let is_late = Instant::now() >= deadline;
            match stage.map_err(|_| self.unknown("the cluster did not answer in time"))? {
                Ok(MoveStage::Done { token, has_killed, .. }) => break (token, has_killed),
                Ok(MoveStage::Missed) => return Ok(false),
                Ok(MoveStage::Stopping) if is_late && !self.may_force => {
                    return Err(self.unfinished());
                }
                Ok(MoveStage::Starting) if is_late => return Err(self.silent()),
                Err(error) if is_late || matches!(error, Error::Refused { .. }) => {
                    return Err(self.unknown(&error.to_string()));
                }
                Ok(MoveStage::Stopping | MoveStage::Starting) | Err(_) => {}
            }
            sleep(pause_since(began)).await;
        };
        // An owner can stop before the first look. If the history does not tell, the warning is the safe answer.
        if old == OldOwner::NotAsked
            && matches!(
                timeout_at(deadline + LAST_CALL_MAX, begun.was_immediate()).await,
                Ok(Ok(false))
            )
        {
            old = OldOwner::Asked;
        }
        drop(progress);
        self.say_moved(fence, old, has_killed);
        Ok(true)
    }

    pub(super) fn say_moved(&self, fence: u64, old: OldOwner, has_killed: bool) {
        self.output.answer(&format!("moved  fence {fence}"), || {
            let mut json = granted_json("moved", self.name, self.master, fence);
            json["forced"] = matches!(old, OldOwner::NotAsked | OldOwner::Overruled).into();
            json["killed"] = has_killed.into();
            json
        });
        let wait = human(self.wait);
        self.output.note(&match old {
            _ if has_killed => format!(
                "the old owner's command did not stop in time, and was killed; give it more than {wait} with --wait"
            ),
            OldOwner::Overruled => format!(
                "the move was forced, because the old owner did not answer within {wait}; its command may run until its lease ends"
            ),
            OldOwner::NotAsked => {
                "warning: the move was forced without asking the old owner, which may work on until it notices".to_owned()
            }
            OldOwner::Asked | OldOwner::Overdue => return,
        });
    }

    pub(super) fn unknown(&self, cause: &str) -> Failure {
        unknown(self.name, self.master, cause)
    }

    /// Reads the stage of the move, and ends the old claim if `--wait` is over.
    async fn advance(
        &self,
        begun: &Move,
        began: Instant,
        old: &mut OldOwner,
    ) -> Result<MoveStage, Error> {
        let stage = begun.stage().await?;
        if stage != MoveStage::Stopping {
            return Ok(stage);
        }
        if began.elapsed() < self.wait {
            *old = OldOwner::Asked;
        } else if self.may_force {
            // A call that fails may still have taken the claim.
            *old = OldOwner::Overruled;
            if !begun.force().await? {
                *old = OldOwner::Overdue;
            }
        } else if std::mem::replace(old, OldOwner::Overdue) != OldOwner::Overdue {
            self.output.note(
                "the owner has not stopped yet; waiting until it does, or its lease ends. To move at once, use --wait 0",
            );
        }
        Ok(stage)
    }

    fn unfinished(&self) -> Failure {
        let Mover { name, master, .. } = *self;
        let force = shell::command("changesource move", &[name, master], &["--wait 0"]);
        Failure::new(Code::NotMoved, format!("the move of {name} to {master} goes on"))
            .cause("the owner has not stopped yet, and its lease has not ended")
            .help("see who owns the source: holdfast changesource list")
            .and_help(format!("or force the move, though both may then work: {force}"))
    }

    fn silent(&self) -> Failure {
        let Mover { name, master, .. } = self;
        Failure::new(Code::Claimed, format!("{name} went to {master}, which has not taken over"))
            .cause("it has died, or cannot reach the cluster")
            .help("the next master takes over when that lease ends, or after another move")
    }
}

/// The pause before the next look at a move.
pub(super) fn pause_since(began: Instant) -> Duration {
    (began.elapsed() / 10).clamp(LOOK_AGAIN_AFTER, LOOK_AGAIN_MAX)
}

/// The error for a move that could not be followed to its end.
pub(super) fn unknown(name: &str, master: &str, cause: &str) -> Failure {
    let what = format!("the move of {name} to {master} has begun, and its outcome is unknown");
    Failure::new(Code::OutcomeUnknown, what).cause(cause).help(GOES_ON)
}
