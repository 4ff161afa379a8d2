//! The feature level. It limits the formats and rules that a state uses, so that every node can read the state.
//!
//! # Model
//!
//! A state records its level in [`Header::level`](crate::Header::level). A build supports the levels up to [`KNOWN`]. A
//! build uses only the features of the state's level, even if the build supports higher levels. A build refuses a state
//! whose level is unsupported, because the build could neither read all rows nor compute the same results as the other
//! nodes.
//!
//! A new state is at level 1. The leader proposes [`Request::raise`](crate::Request::raise) once every member supports
//! the next level. Every member supports the levels up to [`PEER_MIN`], so the leader does not ask about those.
//!
//! | level | what it adds |
//! |---|---|
//! | 1 | everything in release 0.1.0 |
//! | 2 | session ids that no other cluster has ([`sessions`](crate::sessions)), and [`Edit`](crate::Edit) |
//! | 3 | [`locks`](crate::locks), [`trust`](crate::trust), and the time of the last [backup](crate::backups) |
//! | 4 | capacities and weights of locks, and who holds or awaits them ([`Ask`](crate::locks::Command::Ask)); the [`Seed`](crate::trust::Seed); [`keyed`](crate::keyed) writes |
//! | 5 | the [`removal`](crate::removal) of objects, change sources, masters and namespaces |
//! | 6 | planned [`moves`](crate::moves) of change sources; [commits](crate::claimed) and keyed writes under a claim |
//! | 7 | lists of [`fences`](crate::fences), and the memory of lost locks; lifetimes of values; [`commits`](crate::commits) of several values; the end of a lease after failed work |
//! | 8 | fences of other namespaces; adds, kept lifetimes and deletes by prefix; the revision that created an object; reads that are confirmed without heartbeats |
//!
//! # Invariants
//!
//! - The level increases by one at a time and never decreases, so there is no way back to an older build.
//! - A repeated request for the same level changes nothing. Only the first raise to level 2 sets the session id base.
//! - Raising the level does not change the revision, so a new cluster's first write has the same revision at any level.

use serde::{Deserialize, Serialize};

use crate::base::fault::{Fault, Stop};
use crate::base::limits::{SESSIONS_FROM_MAX, SESSIONS_FROM_MIN};
use crate::base::operation::{Context, Operation};
use crate::base::refusal::{Field, Refusal, check_bounds};
use crate::base::table::{Counter, Txn, View};

/// The level of a new state.
pub const FIRST: u32 = 1;
/// The first level at which each cluster counts its session ids from a different random base.
pub const SESSION_IDS: u32 = 2;
/// The first level at which an [`Edit`](crate::Edit) can change values. Older nodes cannot read edits.
pub const EDITS: u32 = 2;
/// The first level with locks. Older nodes cannot read lock commands.
pub const LOCKS: u32 = 3;
/// The first level at which the time of a backup can be recorded.
pub const BACKUPS: u32 = 3;
/// The first level at which a cluster can be secured with TLS and credentials.
pub const TRUST: u32 = 3;
/// The first level at which locks have capacities, and record their holders and waiters.
pub const WEIGHTS: u32 = 4;
/// The first level with [`keyed`](crate::keyed) writes.
pub const KEYS: u32 = 4;
/// The first level at which a cluster can have a seed: a shared secret with which nodes join.
pub const SEEDS: u32 = 4;
/// The first level at which objects, change sources, masters and namespaces can be removed.
pub const REMOVAL: u32 = 5;
/// The first level at which a move of a change source can wait for its owner.
pub const MOVES: u32 = 6;
/// The first level at which a commit or a keyed write can carry the fence of a claim.
pub const CLAIM_FENCES: u32 = 6;
/// The first level at which a write can carry a list of [`fences`](crate::fences), and lost locks are remembered.
pub const FENCE_LISTS: u32 = 7;
/// The first level at which a value can have a lifetime.
pub const LIFETIMES: u32 = 7;
/// The first level at which one commit can change several values.
pub const COMMITS: u32 = 7;
/// The first level at which a fence can name its namespace.
pub const FENCE_NAMESPACES: u32 = 8;
/// The first level at which a commit can add to a value, and a write can keep a value's lifetime.
pub const ADDS: u32 = 8;
/// The first level at which the values with a prefix can be deleted.
pub const PREFIX_DELETES: u32 = 8;
/// The first level at which an object records the revision that created it.
pub const OBJECT_REVISIONS: u32 = 8;
/// The first level at which every node answers the leader's questions that confirm a read.
pub const CONFIRM: u32 = 8;
/// The *floor*: a node refuses peers that do not support this level, and takes no writes in a state below it.
pub const PEER_MIN: u32 = 7;
/// The highest level that this build can read and apply.
pub const KNOWN: u32 = 8;

/// A command that changes the level. Nodes send it without a session, because repeating it changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Raises the level by one.
    Raise {
        /// The new level.
        level: u32,
        /// The base of the session ids, from [`SESSIONS_FROM_MIN`] to [`SESSIONS_FROM_MAX`]. The base is stored only
        /// when the level is raised to 2.
        sessions_from: u64,
    },
}

/// The result of raising the feature level.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The state is at the requested level, either because of this request or because of an earlier one.
    Raised {
        /// The level.
        level: u32,
        /// The base of the session ids, as set by the first raise.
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
    /// Refuses a level that this build does not support. Only the leader runs this check, before proposing. Apply
    /// returns a `Fault` instead, because a refusal there would make this node diverge from nodes that support the
    /// level.
    pub(crate) fn check_known(&self) -> Result<(), Refusal> {
        let Command::Raise { level, .. } = *self;
        check_bounds(Field::Level, level.into(), FIRST.into()..=KNOWN.into())
    }
}

/// Returns a `Fault` if this build does not support the feature level `level`.
pub(crate) fn check(level: u32) -> Result<(), Fault> {
    if (FIRST..=KNOWN).contains(&level) {
        Ok(())
    } else {
        Err(Fault::UnknownLevel { level, known: KNOWN })
    }
}

/// Appends any violations of this file's invariants.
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
