//! Commits: expectations, puts, adds and deletes on several values of one namespace, at one revision.
//!
//! # Model
//!
//! A commit is a list of *steps*. Each step names an object and one of its values. The writes are applied if
//! all expectations hold. Otherwise nothing is written, and the reply lists the expectations that failed.
//!
//! A put is an unconditional `Set` of [`values`]: it replaces the lifetime, ends the wait of exclusive creators, and
//! leaves the revision of an equal value alone. An object that does not exist has no values, and a put creates it.
//! An add is an [`Edit::Add`](crate::Edit::Add), and creates its object too. If it fails, the commit is refused.
//!
//! # Invariants
//!
//! - A commit is written completely or not at all, under one revision. One that fails creates no object.
//! - Every expectation is judged on the state before the commit, wherever it stands among the steps.
//! - A reply has positions, revisions and sums, never names, so it stays below
//!   [`OUTCOME_BYTES_MAX`](crate::limits::OUTCOME_BYTES_MAX).
//!
//! # What it leaves out
//!
//! Transactions on variables are in [`stm`](crate::stm). Fences are put around a commit, as around any other write.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::base::encoding::{EncodeKey as _, KeyBytes, raw};
use crate::base::fault::{Fault, Stop};
use crate::base::limits::{COMMIT_ADDS_MAX, COMMIT_BYTES_MAX, COMMIT_STEPS_MAX};
use crate::base::operation::{Context, Operation};
#[cfg(feature = "plant")]
use crate::base::plant::{self, Plant};
use crate::base::refusal::{Field, Refusal, check_id, check_name, check_size, check_value};
use crate::base::table::{Txn, View};
use crate::base::{Bytes, level, removing};
use crate::connectors::values::{self, Lifetime};

/// An upper bound on the encoded size of one step's numbers, tags and lengths, in bytes.
const STEP_BYTES: usize = 32;
/// The position under which a [`StoredReply`] lists a sum. No step has it.
const SUM: u32 = u32::MAX;

/// A commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The namespace of all objects.
    pub namespace: String,
    /// The steps. A value may be expected once, and written once.
    #[serde(deserialize_with = "crate::base::encoding::short_list")]
    pub steps: Vec<Step>,
}

/// What a commit expects of one value, or does to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The value's object.
    pub object: Object,
    /// The value's name within the object.
    pub name: String,
    /// What to expect or to do.
    pub action: Action,
}

/// How a step names its object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Object {
    /// An object that need not exist.
    Named {
        /// The object's name.
        name: String,
        /// The object's class.
        class_name: String,
    },
    /// An object that must exist. A conditional delete names its object in this way.
    Id(i64),
}

/// The kinds of step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Requires that this revision wrote the value; 0 requires the value to be absent.
    Expect(u64),
    /// Writes the value.
    Put {
        /// The new value.
        #[serde(with = "raw")]
        value: Bytes,
        /// The value's lifetime, in milliseconds. Without one, the value stays until it is deleted.
        expire_ms: Option<u64>,
    },
    /// Deletes the value if it exists.
    Delete,
    /// Adds to the value, which keeps its lifetime. Requires feature level 8 ([`level::ADDS`]).
    Add {
        /// The amount to add.
        number: i64,
        /// The lifetime of the value if this step creates it, in milliseconds.
        expire_ms: Option<u64>,
    },
    /// Writes the value, which keeps its lifetime. Requires feature level 8 ([`level::ADDS`]).
    PutKeeping {
        /// The new value.
        #[serde(with = "raw")]
        value: Bytes,
        /// The lifetime of the value if this step creates it, in milliseconds.
        expire_ms: Option<u64>,
    },
}

/// The result of a commit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredReply", into = "StoredReply")]
pub struct Reply {
    /// The expectations that failed, in the order of the steps. The commit was written if there are none.
    pub failed: Vec<Failed>,
    /// The new number of each add, in the order of the steps; empty if the commit was not written.
    pub sums: Vec<i64>,
}

/// The encoding of a [`Reply`], which sessions have stored as one list since level 7: the position and the revision of
/// each failed expectation, then [`SUM`] and the bits of each sum.
#[derive(Serialize, Deserialize)]
struct StoredReply(Vec<(u32, u64)>);

/// An expectation that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failed {
    /// The position of the step, from 0.
    pub nth: u32,
    /// The revision of the present value; 0 if there is none.
    pub mod_revision: u64,
}

impl From<Reply> for StoredReply {
    fn from(Reply { failed, sums }: Reply) -> StoredReply {
        let failed = failed.into_iter().map(|it| (it.nth, it.mod_revision));
        StoredReply(failed.chain(sums.into_iter().map(|sum| (SUM, sum.cast_unsigned()))).collect())
    }
}

impl From<StoredReply> for Reply {
    fn from(StoredReply(pairs): StoredReply) -> Reply {
        let mut reply = Reply::default();
        for pair in pairs {
            match pair {
                (SUM, bits) => reply.sums.push(bits.cast_signed()),
                (nth, mod_revision) => reply.failed.push(Failed { nth, mod_revision }),
            }
        }
        reply
    }
}

impl Operation for Command {
    type Reply = Reply;

    fn validate(&self) -> Result<(), Refusal> {
        check_name(Field::Namespace, &self.namespace)?;
        check_size(Field::Steps, self.steps.len(), COMMIT_STEPS_MAX)?;
        let adds = self.steps.iter().filter(|step| matches!(step.action, Action::Add { .. }));
        check_size(Field::Adds, adds.count(), COMMIT_ADDS_MAX)?;
        let mut places = BTreeMap::new();
        for (again, step) in (0_u64..).zip(&self.steps) {
            step.validate()?;
            if let Some(first) = places.insert((step.item(), step.writes()), again) {
                return Err(Refusal::DuplicateKey { field: Field::Steps, first, again });
            }
        }
        check_size(Field::Bytes, self.bytes(), COMMIT_BYTES_MAX)
    }

    fn level(&self) -> u32 {
        let keeps = |step: &Step| matches!(step.action.lifetime(), Some(Lifetime::Keep(_)));
        if self.steps.iter().any(keeps) { level::ADDS } else { level::COMMITS }
    }

    fn text_bytes(&self) -> usize {
        self.namespace.len() + self.bytes() + self.steps.len() * STEP_BYTES
    }

    /// Counts only what the steps add. [`State::growth`](crate::State::growth) subtracts what they are certain to free.
    fn growth(&self, view: View<'_>) -> Result<u64, Fault> {
        let (mut bytes, mut created) = (0, BTreeSet::new());
        for Step { object, name, action } in &self.steps {
            let Some(lifetime) = action.lifetime() else { continue };
            let id = self.find(view, object)?;
            if let (None, Object::Named { name, class_name }) = (id, object)
                && created.insert(object)
            {
                bytes += values::object_growth((&self.namespace, name, class_name));
            }
            // No object has the id 0, so the value counts as new.
            let item = (self.namespace.as_str(), id.unwrap_or(0), name.as_str());
            bytes += if let Action::Add { number, expire_ms } = *action {
                values::add_growth(view, item, number, expire_ms)?
            } else {
                values::put_growth(view, item, action.value().len(), lifetime)?
            };
        }
        Ok(bytes)
    }

    /// The rows that a commit writes are not known without the state, so it holds up all of its session's answers.
    fn touches(&self, session: u64) -> Vec<Vec<u8>> {
        vec![removing::pending_key(session)]
    }

    /// No key is needed, because admission answers a commit only if its session has no earlier write pending.
    fn relies_on(&self, _: u64) -> Option<Vec<Vec<u8>>> {
        Some(Vec::new())
    }

    fn contends_for(&self) -> Option<Vec<u8>> {
        let expected: BTreeSet<_> = self.expectations().map(|(_, step, _)| step.item()).collect();
        let step = self.steps.iter().find(|it| it.writes() && expected.contains(&it.item()))?;
        let (namespace, name) = (self.namespace.as_str(), step.name.as_str());
        Some(match &step.object {
            Object::Id(id) => values::item_key((namespace, *id, name)),
            Object::Named { name: object, class_name } => {
                let mut key = KeyBytes::new();
                (namespace, (object, class_name), name).encode_key(&mut key);
                key.into_vec()
            }
        })
    }

    fn known(&self, view: View<'_>, _: Context) -> Result<Option<Reply>, Stop> {
        let failed = self.failed(view)?;
        let changes_nothing = !failed.is_empty() || !self.steps.iter().any(Step::writes);
        Ok(changes_nothing.then_some(Reply { failed, sums: Vec::new() }))
    }

    fn apply(&self, txn: &mut Txn<'_>, context: Context) -> Result<Reply, Stop> {
        let (failed, mut sums) = (self.failed(txn.view())?, Vec::new());
        if failed.is_empty() {
            for (nth, step) in (0..).zip(&self.steps).filter(|(_, step)| step.writes()) {
                let sum = self.write(txn, context.session, step);
                sums.extend(sum.map_err(|stop| at_step(nth, stop))?);
                #[cfg(feature = "plant")]
                if plant::is(Plant::HalfCommitted) {
                    break;
                }
            }
        }
        Ok(Reply { failed, sums })
    }
}

impl Command {
    /// The object of each put and each add.
    pub fn put_objects(&self) -> impl Iterator<Item = &Object> {
        let puts = self.steps.iter().filter(|step| step.action.lifetime().is_some());
        puts.map(|step| &step.object)
    }

    /// The size of the names and values of all steps. A name counts each time that it occurs.
    fn bytes(&self) -> usize {
        self.steps.iter().map(Step::bytes).sum()
    }

    /// Each expectation, with its position and the expected revision.
    fn expectations(&self) -> impl Iterator<Item = (u32, &Step, u64)> {
        (0..).zip(&self.steps).filter_map(|(nth, step)| match step.action {
            Action::Expect(mod_revision) => Some((nth, step, mod_revision)),
            Action::Put { .. }
            | Action::Delete
            | Action::Add { .. }
            | Action::PutKeeping { .. } => None,
        })
    }

    fn failed(&self, view: View<'_>) -> Result<Vec<Failed>, Stop> {
        let mut failed = Vec::new();
        for (nth, step, expected) in self.expectations() {
            let present = match self.find(view, &step.object)? {
                Some(id) => values::current(view, (&self.namespace, id, &step.name))?,
                None => None,
            };
            let mod_revision = present.map_or(0, |(mod_revision, _)| mod_revision);
            if mod_revision != expected {
                failed.push(Failed { nth, mod_revision });
            }
        }
        Ok(failed)
    }

    /// Returns the sum if the step adds.
    fn write(&self, txn: &mut Txn<'_>, session: u64, step: &Step) -> Result<Option<i64>, Stop> {
        let namespace = self.namespace.as_str();
        let id = match (self.find(txn.view(), &step.object)?, &step.object, step.action.lifetime())
        {
            (Some(id), ..) => id,
            (None, Object::Named { name, class_name }, Some(_)) => {
                values::create_object(txn, (namespace, name, class_name))?
            }
            (None, ..) => return Ok(None),
        };
        let item = (namespace, id, step.name.as_str());
        if let Action::Add { number, expire_ms } = step.action {
            #[cfg(feature = "plant")]
            if plant::is(Plant::AddedTwice) {
                values::add(txn, session, item, number, expire_ms)?;
            }
            return values::add(txn, session, item, number, expire_ms).map(Some);
        }
        match step.action.lifetime() {
            Some(lifetime) => _ = values::put(txn, session, item, step.action.value(), lifetime)?,
            None => _ = values::delete(txn, item)?,
        }
        Ok(None)
    }

    /// The id of an object; `None` if no object has its name.
    fn find(&self, view: View<'_>, object: &Object) -> Result<Option<i64>, Fault> {
        match object {
            Object::Named { name, class_name } => {
                values::find_object(view, (&self.namespace, name, class_name))
            }
            Object::Id(id) => Ok(Some(*id)),
        }
    }
}

impl Step {
    fn validate(&self) -> Result<(), Refusal> {
        match &self.object {
            Object::Named { name, class_name } => {
                check_name(Field::ObjectName, name)?;
                check_name(Field::ClassName, class_name)?;
            }
            Object::Id(id) => check_id(Field::ObjectId, *id)?,
        }
        check_name(Field::Name, &self.name)?;
        check_value(self.action.value().len())?;
        self.action.lifetime().map_or(Ok(()), Lifetime::validate)
    }

    fn item(&self) -> (&Object, &str) {
        (&self.object, &self.name)
    }

    fn writes(&self) -> bool {
        !matches!(self.action, Action::Expect(_))
    }

    fn bytes(&self) -> usize {
        let object = match &self.object {
            Object::Named { name, class_name } => name.len() + class_name.len(),
            Object::Id(_) => 0,
        };
        object + self.name.len() + self.action.value().len()
    }
}

impl Action {
    /// What becomes of the value's lifetime; `None` if the step stores no value.
    fn lifetime(&self) -> Option<Lifetime> {
        match *self {
            Action::Put { expire_ms, .. } => Some(Lifetime::Replace(expire_ms)),
            Action::Add { expire_ms, .. } | Action::PutKeeping { expire_ms, .. } => {
                Some(Lifetime::Keep(expire_ms))
            }
            Action::Expect(_) | Action::Delete => None,
        }
    }

    /// The value of a put; empty for other steps.
    fn value(&self) -> &[u8] {
        match self {
            Action::Put { value, .. } | Action::PutKeeping { value, .. } => value,
            Action::Expect(_) | Action::Delete | Action::Add { .. } => &[],
        }
    }
}

/// Makes the refusal of an add name its step.
fn at_step(nth: u64, stop: Stop) -> Stop {
    if let Stop::Refused(Refusal::NotANumber) = stop {
        Refusal::StepNotANumber { nth }.into()
    } else if let Stop::Refused(Refusal::NumberTooLarge { number, added }) = stop {
        Refusal::StepTooLarge { nth, number, added }.into()
    } else {
        stop
    }
}
