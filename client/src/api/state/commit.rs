//! A commit compares, writes, adds to and deletes several values at one revision, or does nothing.

use std::time::Duration;

use holdfast_proto::v1 as proto;
use holdfast_proto::v1::Reason;
use holdfast_proto::v1::state_step::Step as Action;
use serde::Serialize;
use tonic::Code;

use super::json_object::{JsonError, encode};
use super::lifetime::expire_ms;
use super::{State, check_size};
use crate::base::{Error, grouped};
use crate::engine::{Field as _, Numbered, Sort, numbered};

/// The most bytes of names and values in one commit (8 MiB).
const COMMIT_BYTES_MAX: usize = 8 << 20;

/// One step of [`State::commit`]. It names its object as `(name, class_name)`, as [`State::object`] does.
#[derive(Debug, Clone, PartialEq)]
pub struct Step {
    wire: proto::StateStep,
    expire: Option<Duration>,
    keeps_lifetime: bool,
}

/// The result of [`State::commit`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "a commit does nothing if an expectation fails"]
pub struct Committed {
    /// Whether all expectations held, and the steps were applied. Otherwise nothing changed.
    pub committed: bool,
    /// The cluster's revision when it processed this call. Each value that it changed has this revision.
    pub revision: u64,
    /// The expectations that did not hold, in the order of the steps.
    pub failed: Vec<FailedExpectation>,
    /// The new number of each [add](Step::add), in the order of the steps; empty unless `committed`.
    pub sums: Vec<i64>,
}

/// An expectation of a commit that did not hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailedExpectation {
    /// The index of the step, counted from 0.
    pub nth: usize,
    /// The revision of the value that was found; 0 if the key does not exist.
    pub mod_revision: u64,
}

impl Step {
    /// Requires that the key has this `mod_revision` before the commit; 0 means that it must not exist.
    #[must_use]
    pub fn expect(object: (&str, &str), key: &str, mod_revision: u64) -> Step {
        Step::new(object, key, Action::ExpectRevision(mod_revision))
    }

    /// Writes a value as JSON, and creates a missing object.
    ///
    /// # Errors
    /// [`JsonError::Encode`].
    pub fn put<T>(object: (&str, &str), key: &str, value: &T) -> Result<Step, JsonError>
    where
        T: Serialize + ?Sized,
    {
        Ok(Step::put_bytes(object, key, encode(key, value)?))
    }

    /// Like [`Step::put`], for any bytes.
    #[must_use]
    pub fn put_bytes(object: (&str, &str), key: &str, bytes: impl Into<Vec<u8>>) -> Step {
        Step::new(object, key, Action::Put(bytes.into()))
    }

    /// Adds to an integer as [`State::add`] does, and creates a missing object. [`Committed::sums`] has the result.
    #[must_use]
    pub fn add(object: (&str, &str), key: &str, number: i64) -> Step {
        Step::new(object, key, Action::Add(number))
    }

    /// Deletes a value, if it exists.
    #[must_use]
    pub fn delete(object: (&str, &str), key: &str) -> Step {
        Step::new(object, key, Action::Delete(true))
    }

    /// Gives the value of a put a [lifetime](State::with_expire), or the value that an add creates. The cluster refuses
    /// one on any other step.
    #[must_use]
    pub fn with_expire(self, lifetime: Duration) -> Step {
        Step { expire: Some(lifetime), ..self }
    }

    /// Makes a put leave the lifetime of an existing value as it is; see [`State::with_expire_kept`]. Other steps
    /// change no lifetime anyway.
    #[must_use]
    pub fn with_expire_kept(self) -> Step {
        Step { keeps_lifetime: true, ..self }
    }

    fn new((name, class_name): (&str, &str), key: &str, action: Action) -> Step {
        let wire = proto::StateStep {
            object_name: name.to_owned(),
            class_name: class_name.to_owned(),
            name: key.to_owned(),
            step: Some(action),
            expire_ms: 0,
        };
        Step { wire, expire: None, keeps_lifetime: false }
    }
}

impl State {
    /// Applies all steps at one revision if all expectations hold, and otherwise none. A commit has up to 256 steps,
    /// eight adds and 8 MiB, on any objects of the namespace. [`State::follow`] delivers an object's part as one batch.
    ///
    /// Expectations see the state before the commit. A failed one is not an error: check [`Committed::committed`]. A
    /// put of an equal value keeps the value's revision.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `VALUE_TOO_LARGE` for a value above 1 MiB, as
    /// `TRANSACTION_TOO_LARGE` beyond the other limits, as `DUPLICATE_KEY` if a key is expected twice or written twice,
    /// as `NOT_A_NUMBER` or `NUMBER_TOO_LARGE` if an add fails (the field `nth` has its index), and as
    /// `UPGRADE_PENDING` until all nodes support adds and kept lifetimes.
    pub async fn commit(&self, steps: impl IntoIterator<Item = Step>) -> Result<Committed, Error> {
        let request = proto::CommitStateRequest {
            context: None,
            namespace: self.namespace(),
            steps: self.to_wire(steps)?,
            fences: Vec::new(),
        };
        let response = self.client.write(request).await?;
        let failed = response.failed.iter().map(|failed| FailedExpectation {
            nth: failed.nth as usize,
            mod_revision: failed.mod_revision,
        });
        Ok(Committed {
            committed: response.committed,
            revision: response.header.as_ref().map_or(0, |header| header.revision),
            failed: failed.collect(),
            sums: response.sums,
        })
    }

    fn to_wire(
        &self,
        steps: impl IntoIterator<Item = Step>,
    ) -> Result<Vec<proto::StateStep>, Error> {
        let (mut all, mut actual) = (Vec::new(), 0);
        for Step { mut wire, mut expire, keeps_lifetime } in steps {
            actual += wire.object_name.len() + wire.class_name.len() + wire.name.len();
            let keeps_lifetime = keeps_lifetime || (self.keeps_lifetime && expire.is_none());
            if let Some(Action::Put(_) | Action::Add(_)) = wire.step {
                expire = expire.or(self.expire);
            }
            if let Some(Action::Put(bytes)) = &mut wire.step {
                check_size(bytes)?;
                actual += bytes.len();
                if keeps_lifetime {
                    wire.step = Some(Action::PutKeepingLifetime(std::mem::take(bytes)));
                }
            }
            wire.expire_ms = expire_ms(expire)?;
            all.push(wire);
        }
        if actual <= COMMIT_BYTES_MAX {
            return Ok(all);
        }
        let [size, limit] = [actual, COMMIT_BYTES_MAX].map(grouped);
        let message = format!("the commit has {size} bytes; the limit is {limit}");
        let fields = [("actual", &*actual.to_string()), ("allowed", &COMMIT_BYTES_MAX.to_string())];
        Err(Error::refused(Reason::TransactionTooLarge, Code::ResourceExhausted, message, &fields))
    }
}

/// A step has names, which are valid in any cluster. Only an expected revision ties it to one.
impl Numbered for proto::StateStep {
    fn numbers(&self, each: &mut dyn FnMut(Sort, u64, u64)) {
        if let Some(Action::ExpectRevision(revision)) = &self.step {
            revision.each(Sort::Revision, each);
        }
    }
}

numbered! {
    CommitStateRequest { ; steps }
    CommitStateResponse { ; failed }
    FailedExpectation { mod_revision: Revision }
}
