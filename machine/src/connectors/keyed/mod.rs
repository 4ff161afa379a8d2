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
//! | `commit.rs` | commits of several values |
//! | `prefix.rs` | deletes by prefix |
//! | `grant.rs` | the locks and claims under which they run |
//! | `lock.rs` | locks with an implicit lease |
//!
//! # Invariants
//!
//! - A write that is refused, or whose condition fails, creates no object or lease and does not raise the revision.
//! - A retried write does not run again while its idempotency key is still stored. Only an unfinished delete by
//!   prefix goes on.

mod commit;
mod grant;
pub(crate) mod keys;
mod lock;
mod prefix;
mod value;

use serde::{Deserialize, Serialize};

pub use self::commit::{Commit, CommitOutcome, FAILED_NAMED_MAX};
pub use self::grant::Grant;
pub use self::keys::{KEY_KEPT_MS, KEYS_PER_CREDENTIAL_MAX, Key, Outcome};
pub(crate) use self::keys::{audit, describe};
pub use self::lock::{Lock, LockOutcome, LockWrite, WAITING_TTL_MS_MAX};
pub use self::prefix::{Prefix, PrefixOutcome};
pub use self::value::{Conditions, REVISIONS_MAX, Revisions, Value, ValueOutcome};
use crate::base::fault::{Fault, Stop};
use crate::base::level;
use crate::base::operation::{Context, Operation};
use crate::base::refusal::{Field, Refusal, check_name};
use crate::base::table::{Txn, View};
use crate::connectors::values::Lifetime;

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
    /// A write that gives a value a lifetime. `Value` and `Claimed` remove it.
    Expiring {
        /// The lifetime, in milliseconds.
        expire_ms: u64,
        /// The name and the token of a change source that the writer must own.
        claim: Option<(String, u64)>,
        /// The write.
        value: Value,
    },
    /// A commit of several values.
    Commit(Commit),
    /// A write that leaves a value's lifetime as it is.
    Keeping {
        /// The name and the token of a change source that the writer must own.
        claim: Option<(String, u64)>,
        /// The write.
        value: Value,
    },
    /// A step of a delete by prefix.
    Prefix(Prefix),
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

impl Write {
    /// The name and the token of a change source that the writer must own.
    fn claim(&self) -> Option<(&str, u64)> {
        match self {
            Write::Claimed { changesource, token, .. }
            | Write::Expiring { claim: Some((changesource, token)), .. }
            | Write::Keeping { claim: Some((changesource, token)), .. } => {
                Some((changesource, *token))
            }
            Write::Value(_)
            | Write::Lock(_)
            | Write::Expiring { claim: None, .. }
            | Write::Keeping { claim: None, .. }
            | Write::Commit(_)
            | Write::Prefix(_) => None,
        }
    }

    fn lifetime(&self) -> Lifetime {
        match self {
            Write::Expiring { expire_ms, .. } => Lifetime::Replace(Some(*expire_ms)),
            Write::Keeping { .. } => Lifetime::Keep(None),
            Write::Value(_)
            | Write::Claimed { .. }
            | Write::Lock(_)
            | Write::Commit(_)
            | Write::Prefix(_) => Lifetime::Replace(None),
        }
    }
}

impl Operation for Command {
    type Reply = Reply;

    fn validate(&self) -> Result<(), Refusal> {
        self.write.claim().map_or(Ok(()), |(name, _)| check_name(Field::Name, name))?;
        match &self.write {
            Write::Value(value)
            | Write::Claimed { value, .. }
            | Write::Expiring { value, .. }
            | Write::Keeping { value, .. } => value.validate(self.write.lifetime()),
            Write::Lock(lock) => lock.validate(),
            Write::Commit(commit) => commit.validate(),
            Write::Prefix(prefix) => prefix.validate(),
        }
    }

    fn level(&self) -> u32 {
        match &self.write {
            Write::Value(_) | Write::Lock(_) => level::KEYS,
            Write::Claimed { .. } => level::CLAIM_FENCES,
            Write::Expiring { .. } => level::LIFETIMES,
            Write::Commit(Commit { commit, .. }) => commit.level(),
            Write::Keeping { .. } => level::ADDS,
            Write::Prefix(_) => level::PREFIX_DELETES,
        }
    }

    fn needs_session(&self) -> bool {
        false
    }

    fn text_bytes(&self) -> usize {
        FIXED_BYTES
            + self.write.claim().map_or(0, |(name, _)| name.len())
            + match &self.write {
                Write::Value(value)
                | Write::Claimed { value, .. }
                | Write::Expiring { value, .. }
                | Write::Keeping { value, .. } => value.text_bytes(),
                Write::Lock(lock) => lock.text_bytes(),
                Write::Commit(commit) => commit.text_bytes(),
                Write::Prefix(prefix) => prefix.text_bytes(),
            }
    }

    fn growth(&self, view: View<'_>) -> Result<u64, Fault> {
        // The idempotency key does not count towards the quota. Keys have a separate limit.
        match &self.write {
            Write::Value(value)
            | Write::Claimed { value, .. }
            | Write::Expiring { value, .. }
            | Write::Keeping { value, .. } => value.growth(view, self.write.lifetime()),
            Write::Lock(lock) => lock.growth(view),
            Write::Commit(Commit { commit, .. }) => commit.growth(view),
            Write::Prefix(_) => Ok(0),
        }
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
            Write::Value(value)
            | Write::Claimed { value, .. }
            | Write::Expiring { value, .. }
            | Write::Keeping { value, .. } => Outcome::Value(match self.write.claim() {
                Some((name, token))
                    if !Grant::Claim(name.to_owned(), token)
                        .holds(txn.view(), &value.namespace)? =>
                {
                    ValueOutcome::ClaimEnded
                }
                Some(_) | None => value.apply(txn, context, self.write.lifetime())?,
            }),
            Write::Lock(lock) => Outcome::Lock(lock.apply(txn, context, self.owner)?),
            Write::Commit(commit) => Outcome::Commit(commit.apply(txn, context)?),
            Write::Prefix(prefix) => {
                let earlier = keys::progress(txn.view(), self.key, self.owner)?;
                Outcome::Prefix(prefix.apply(txn, context, &earlier)?)
            }
        };
        Ok(Reply { outcome, is_repeat: false })
    }
}
