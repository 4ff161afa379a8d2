//! The feature level: which formats and rules a state uses, so that every node can read it.
//!
//! # Model
//!
//! A state records the level it is written at, in [`Header::level`](crate::Header::level). A build knows the
//! levels up to [`KNOWN`]. It keeps to the state's level, even if it knows more, and it refuses a state above
//! what it knows: it could neither read all rows nor come to the same result as the others.
//!
//! A new state is at level 1. The leader proposes [`Request::raise`](crate::Request::raise) once every member knows the next level.
//!
//! | level | what it adds |
//! |---|---|
//! | 1 | all that commit ea948bb has |
//! | 2 | session ids that no other cluster has ([`sessions`](crate::sessions)), and [`Edit`](crate::Edit) |
//! | 3 | [`locks`](crate::locks), [`trust`](crate::trust), and the time of the last [backup](crate::backups) |
//! | 4 | capacities and weights of locks, and who holds or awaits them ([`Ask`](crate::locks::Command::Ask)); the [`Seed`](crate::trust::Seed); [`keyed`](crate::keyed) writes |
//!
//! # Invariants
//!
//! - The level rises by one at a time and never falls: there is no way back to an older build.
//! - Raising it again changes nothing; the first raise has decided where session ids begin.
//! - A raise does not raise the revision, so a new cluster's first write has the same revision at any level.

use serde::{Deserialize, Serialize};

use crate::ground::fault::{Fault, Stop};
use crate::ground::limits::{SESSIONS_FROM_MAX, SESSIONS_FROM_MIN};
use crate::ground::operation::{Context, Operation};
use crate::ground::refusal::{Field, Refusal, check_bounds};
use crate::ground::table::{Counter, Txn, View};

/// The level of a new state.
pub const FIRST: u32 = 1;
/// The level from which on session ids begin behind a number that no other cluster has.
pub const SESSION_IDS: u32 = 2;
/// The level from which on values can be changed by an [`Edit`](crate::Edit). Older nodes cannot read one.
pub const EDITS: u32 = 2;
/// The level from which on there are locks. Older nodes cannot read their commands.
pub const LOCKS: u32 = 3;
/// The level from which on the time of a backup can be noted.
pub const BACKUPS: u32 = 3;
/// The level from which on a cluster can be secured.
pub const TRUST: u32 = 3;
/// The level from which on locks have capacities, and record who holds or awaits them.
pub const WEIGHTS: u32 = 4;
/// The level from which on there are [`keyed`](crate::keyed) writes.
pub const KEYS: u32 = 4;
/// The level from which on a cluster can have a seed.
pub const SEEDS: u32 = 4;
/// The highest level that this build can read and apply.
pub const KNOWN: u32 = 4;

/// A write to the level. Nodes make it, in no session: repeating it changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Raises the level by one.
    Raise {
        /// The new level.
        level: u32,
        /// Session ids begin behind this number, [`SESSIONS_FROM_MIN`] to [`SESSIONS_FROM_MAX`]. Only the raise to
        /// level 2 stores it.
        sessions_from: u64,
    },
}

/// What a write did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The state is at the level that was asked for, raised now or before.
    Raised {
        /// The level.
        level: u32,
        /// The number that session ids begin behind: that of the first raise.
        sessions_from: u64,
    },
}

impl Operation for Command {
    type Reply = Reply;

    fn validate(&self) -> Result<(), Refusal> {
        let Command::Raise { sessions_from, .. } = *self;
        check_bounds(Field::SessionsFrom, sessions_from, SESSIONS_FROM_MIN..=SESSIONS_FROM_MAX)
    }

    fn apply(&self, txn: &mut Txn<'_>, context: Context) -> Result<Reply, Stop> {
        let Command::Raise { level, sessions_from } = *self;
        let present = context.level;
        if level != present {
            if present.checked_add(1) != Some(level) {
                return Err(Refusal::LevelOutOfOrder { present, level }.into());
            }
            check(level)?;
            if level == SESSION_IDS {
                Counter::SessionsFrom.set(txn, sessions_from)?;
            }
        }
        let sessions_from = Counter::SessionsFrom.get(txn.view())?;
        Ok(Reply::Raised { level, sessions_from })
    }

    fn needs_session(&self) -> bool {
        false
    }

    fn text_bytes(&self) -> usize {
        0
    }

    fn raises_revision(&self) -> bool {
        false
    }

    fn growth(&self, _: View<'_>) -> Result<u64, Fault> {
        Ok(0)
    }
}

impl Command {
    /// Refuses a level beyond this build. Only the leader asks, before it proposes: to apply, nodes that know
    /// the level do not refuse it, so one that does not know it has to stop.
    pub(crate) fn check_known(&self) -> Result<(), Refusal> {
        let Command::Raise { level, .. } = *self;
        check_bounds(Field::Level, level.into(), FIRST.into()..=KNOWN.into())
    }
}

/// Faults if a state at `level` is beyond this build.
pub(crate) fn check(level: u32) -> Result<(), Fault> {
    if (FIRST..=KNOWN).contains(&level) {
        Ok(())
    } else {
        Err(Fault::UnknownLevel { level, known: KNOWN })
    }
}

/// Appends what does not hold of this file's invariants.
pub(crate) fn audit(view: View<'_>, level: u32, broken: &mut Vec<String>) -> Result<(), Fault> {
    let sessions_from = Counter::SessionsFrom.get(view)?;
    if (level >= SESSION_IDS) != (sessions_from > 0) {
        broken.push(format!("at level {level} session ids begin behind {sessions_from}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_beyond_this_build_is_a_fault() {
        assert_eq!(check(KNOWN), Ok(()));
        assert_eq!(check(KNOWN + 1), Err(Fault::UnknownLevel { level: KNOWN + 1, known: KNOWN }));
        assert_eq!(check(0), Err(Fault::UnknownLevel { level: 0, known: KNOWN }));
    }
}
