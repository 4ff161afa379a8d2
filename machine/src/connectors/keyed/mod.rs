//! Handles writes from sessionless callers, such as HTTP clients. An idempotency key makes each write run only once.
//!
//! # Model
//!
//! A client with a session combines several writes: it gets an object's id and then sets a value, or opens a lease and
//! then requests a lock. Here each such sequence is one atomic command, which takes names instead of ids.
//!
//! | file | content |
//! |---|---|
//! | `keys.rs` | the outcomes by key, their limit and their expiry |
//! | `value.rs` | conditional writes and deletes of a value |
//! | `lock.rs` | locks with an implicit lease |
//!
//! # Invariants
//!
//! - A write that is refused, or whose condition fails, creates no object or lease and does not raise the revision.
//! - A retried write does not run again while its idempotency key is still stored.

pub(crate) mod keys;
mod lock;
mod value;

use serde::{Deserialize, Serialize};

pub use self::keys::{KEY_KEPT_MS, KEYS_PER_CREDENTIAL_MAX, Key, Outcome};
pub(crate) use self::keys::{audit, describe};
pub use self::lock::{Lock, LockOutcome, LockWrite, WAITING_TTL_MS_MAX};
pub use self::value::{Conditions, REVISIONS_MAX, Revisions, Value, ValueOutcome};
use crate::base::fault::{Fault, Stop};
use crate::base::level;
use crate::base::operation::{Context, Operation};
use crate::base::refusal::{Field, Refusal, check_name};
use crate::base::table::{self, Txn, View};
use crate::connectors::ownership::changesources;

/// An upper bound, in bytes, on the size of any write's key, owner and numbers.
const FIXED_BYTES: usize = 64;

/// A sessionless write, with its idempotency key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// Identifies the write, so that a retry of it can be recognised.
    pub key: Key,
    /// The id of the caller's credential; `None` in a cluster that is not secured.
    pub owner: Option<u64>,
    /// What to do.
    pub write: Write,
}

/// The writes available without a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Write {
    /// A write to a value.
    Value(Value),
    /// A write to a lock.
    Lock(Lock),
    /// A write to a value that is applied only while the writer owns a change source.
    Claimed {
        /// The name of the change source, in the namespace of the value.
        changesource: String,
        /// The fencing token of the claim.
        token: u64,
        /// The write.
        value: Value,
    },
}

/// The result of a sessionless write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// The result of the write. A retry gets the result of the original execution.
    pub outcome: Outcome,
    /// Whether this request was a retry, and got the stored outcome of an earlier attempt.
    pub is_repeat: bool,
}

/// The answer to a write that is skipped, either because an earlier attempt was executed or because it is refused.
pub(crate) struct Answer {
    /// The revision at which an earlier attempt of the write ran; `None` if no attempt has run.
    pub(crate) revision: Option<u64>,
    pub(crate) reply: Result<Reply, Refusal>,
}

impl Command {
    /// The answer to give without running the write; `None` if the write should run.
    pub(crate) fn answer(&self, view: View<'_>) -> Result<Option<Answer>, Fault> {
        Ok(match keys::look_up(view, self.key, self.owner) {
            Ok(known) => known.map(|(revision, outcome)| Answer {
                revision: Some(revision),
                reply: outcome.map(|outcome| Reply { outcome, is_repeat: true }),
            }),
            Err(Stop::Refused(refusal)) => Some(Answer { revision: None, reply: Err(refusal) }),
            Err(Stop::Fault(fault)) => return Err(fault),
        })
    }

    fn lock(&self) -> Option<&Lock> {
        if let Write::Lock(lock) = &self.write { Some(lock) } else { None }
    }
}

impl Operation for Command {
    type Reply = Reply;

    fn validate(&self) -> Result<(), Refusal> {
        match &self.write {
            Write::Value(value) => value.validate(),
            Write::Lock(lock) => lock.validate(),
            Write::Claimed { changesource, value, .. } => {
                check_name(Field::Name, changesource)?;
                value.validate()
            }
        }
    }

    fn level(&self) -> u32 {
        match self.write {
            Write::Value(_) | Write::Lock(_) => level::KEYS,
            Write::Claimed { .. } => level::CLAIM_FENCES,
        }
    }

    fn needs_session(&self) -> bool {
        false
    }

    fn text_bytes(&self) -> usize {
        FIXED_BYTES
            + match &self.write {
                Write::Value(value) => value.text_bytes(),
                Write::Lock(lock) => lock.text_bytes(),
                Write::Claimed { changesource, value, .. } => {
                    changesource.len() + value.text_bytes()
                }
            }
    }

    fn growth(&self, view: View<'_>) -> Result<u64, Fault> {
        let growth = match &self.write {
            Write::Value(value) | Write::Claimed { value, .. } => value.growth(view)?,
            Write::Lock(lock) => lock.growth(view)?,
        };
        // A write that adds only its idempotency key does not count against the quota. Keys have a separate limit.
        Ok(if growth == 0 { 0 } else { growth + table::of_rows(3, FIXED_BYTES) })
    }

    fn lapsed_in_the_way(&self, view: View<'_>) -> Result<Option<u64>, Fault> {
        self.lock().map_or(Ok(None), |lock| lock.command(0).lapsed_in_the_way(view))
    }

    fn is_awaited(&self, view: View<'_>) -> Result<bool, Fault> {
        self.lock().map_or(Ok(false), |lock| lock.command(0).is_awaited(view))
    }

    fn serve(&self, txn: &mut Txn<'_>) -> Result<(), Fault> {
        self.lock().map_or(Ok(()), |lock| lock.command(0).serve(txn))
    }

    fn apply(&self, txn: &mut Txn<'_>, context: Context) -> Result<Reply, Stop> {
        let outcome = match &self.write {
            Write::Value(value) => Outcome::Value(value.apply(txn, context)?),
            Write::Lock(lock) => Outcome::Lock(lock.apply(txn, context, self.owner)?),
            Write::Claimed { changesource, token, value } => {
                match changesources::is_held(txn.view(), &value.namespace, changesource, *token)? {
                    true => Outcome::Value(value.apply(txn, context)?),
                    false => Outcome::Value(ValueOutcome::ClaimEnded),
                }
            }
        };
        Ok(Reply { outcome, is_repeat: false })
    }
}
