//! Writes or deletes a value by name, subject to HTTP's `If-Match` and `If-None-Match` (RFC 9110, section 13).
//!
//! Such a write never fails merely because another write is concurrent. Without a condition, the last write wins.

use serde::{Deserialize, Serialize};

use super::grant::Grant;
use crate::base::Bytes;
use crate::base::encoding::raw;
use crate::base::fault::{Fault, Stop};
use crate::base::operation::{Context, Operation as _};
use crate::base::refusal::{Field, Refusal, check_bounds, check_name};
use crate::base::table::{Txn, View};
use crate::connectors::values::{self, Lifetime};

/// Maximum number of revisions in the conditions of one write. Clients usually give one.
pub const REVISIONS_MAX: usize = 64;

/// A write to a value. The first write to an object creates the object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Value {
    /// The namespace.
    pub namespace: String,
    /// The name of the object.
    pub object: String,
    /// The class of the object.
    pub class_name: String,
    /// The name of the value.
    pub name: String,
    /// The conditions on the current value.
    pub conditions: Conditions,
    /// The name and the token of a lock that the writer must hold.
    pub fence: Option<(String, u64)>,
    /// Whether to delete the value. If true, `bytes` is empty.
    pub deletes: bool,
    /// The new value.
    #[serde(with = "raw")]
    pub bytes: Bytes,
}

/// Conditions on the revision that wrote a value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conditions {
    /// Requires that the value exists and has one of these revisions.
    pub one_of: Option<Revisions>,
    /// Requires that the value either does not exist or has none of these revisions.
    pub none_of: Option<Revisions>,
}

/// A set of revisions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Revisions {
    /// All revisions.
    Any,
    /// The listed revisions.
    Listed(Vec<u64>),
}

/// What a write to a value did.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueOutcome {
    /// The value is stored.
    Written {
        /// The revision that wrote the value. If this write left the value unchanged, the revision is an older one.
        mod_revision: u64,
        /// Whether there was no value before.
        is_new: bool,
    },
    /// The value is deleted.
    Deleted,
    /// There was no value to delete.
    Absent,
    /// A condition failed.
    Unmet {
        /// The revision of the current value; `None` if it does not exist.
        mod_revision: Option<u64>,
    },
    /// The writer does not own the change source that it named, or there is no such change source.
    ClaimEnded,
}

impl Conditions {
    /// Whether `one_of` holds for a value with this revision. `None` means that there is no value.
    pub fn is_one_of(&self, mod_revision: Option<u64>) -> bool {
        self.one_of.as_ref().is_none_or(|set| set.contains(mod_revision))
    }

    /// Whether `none_of` holds for a value with this revision. `None` means that there is no value.
    pub fn is_none_of(&self, mod_revision: Option<u64>) -> bool {
        self.none_of.as_ref().is_none_or(|set| !set.contains(mod_revision))
    }

    /// How many revisions the conditions list.
    pub fn listed(&self) -> usize {
        let listed = |set: &Revisions| if let Revisions::Listed(all) = set { all.len() } else { 0 };
        self.one_of.iter().chain(&self.none_of).map(listed).sum()
    }
}

impl Revisions {
    fn contains(&self, mod_revision: Option<u64>) -> bool {
        mod_revision.is_some_and(|revision| match self {
            Revisions::Any => true,
            Revisions::Listed(all) => all.contains(&revision),
        })
    }
}

impl Value {
    pub(super) fn validate(&self, lifetime: Lifetime) -> Result<(), Refusal> {
        self.create_object().validate()?;
        self.command(1, lifetime).validate()?;
        self.fence.iter().try_for_each(|(lock, _)| check_name(Field::Lock, lock))?;
        let listed = self.conditions.listed() as u64;
        check_bounds(Field::Comparisons, listed, 0..=REVISIONS_MAX as u64)
    }

    pub(super) fn text_bytes(&self) -> usize {
        /// Maximum encoded size of a revision, in bytes.
        const REVISION_BYTES: usize = 9;
        let lock = self.fence.iter().map(|(lock, _)| lock);
        let names = [&self.namespace, &self.object, &self.class_name, &self.name];
        let names: usize = names.into_iter().chain(lock).map(String::len).sum();
        names + self.bytes.len() + REVISION_BYTES * self.conditions.listed()
    }

    pub(super) fn growth(&self, view: View<'_>, lifetime: Lifetime) -> Result<u64, Fault> {
        let object = if self.deletes { 0 } else { self.create_object().growth(view)? };
        // Use the id 0 for a missing object. No object has that id, so the value counts as new.
        Ok(object + self.command(self.object_id(view)?.unwrap_or(0), lifetime).growth(view)?)
    }

    pub(super) fn apply(
        &self,
        txn: &mut Txn<'_>,
        context: Context,
        lifetime: Lifetime,
    ) -> Result<ValueOutcome, Stop> {
        if let Some((lock, token)) = &self.fence {
            Grant::Lock(lock.clone(), *token).holds(txn.view(), &self.namespace)?;
        }
        let mod_revision = self.mod_revision(txn.view())?;
        if self.deletes && mod_revision.is_none() {
            return Ok(ValueOutcome::Absent);
        }
        if !self.conditions.is_one_of(mod_revision) || !self.conditions.is_none_of(mod_revision) {
            return Ok(ValueOutcome::Unmet { mod_revision });
        }
        self.create_object().apply(txn, context)?;
        let missing = Fault::Contradiction { what: "no object after revision", id: txn.revision };
        let object = self.object_id(txn.view())?.ok_or(missing)?;
        self.command(object, lifetime).apply(txn, context)?;
        let is_new = mod_revision.is_none();
        let written = |mod_revision| ValueOutcome::Written { mod_revision, is_new };
        Ok(self.mod_revision(txn.view())?.map_or(ValueOutcome::Deleted, written))
    }

    fn object_id(&self, view: View<'_>) -> Result<Option<i64>, Fault> {
        values::find_object(view, (&self.namespace, &self.object, &self.class_name))
    }

    fn mod_revision(&self, view: View<'_>) -> Result<Option<u64>, Stop> {
        let Some(object) = self.object_id(view)? else { return Ok(None) };
        let current = values::current(view, (&self.namespace, object, &self.name))?;
        Ok(current.map(|(mod_revision, _)| mod_revision))
    }

    fn create_object(&self) -> values::Command {
        let (name, class_name) = (self.object.clone(), self.class_name.clone());
        values::Command::GetObjectId { namespace: self.namespace.clone(), name, class_name }
    }

    /// Returns the command that a client with a session would send for the same write.
    fn command(&self, object: i64, lifetime: Lifetime) -> values::Command {
        let (namespace, name) = (self.namespace.clone(), self.name.clone());
        if self.deletes {
            return values::Command::Delete { namespace, object, name, fence: None };
        }
        let (value, if_revision, fence, noted_revision) = (self.bytes.clone(), None, None, None);
        values::Command::Set { namespace, object, name, value, if_revision, fence, noted_revision }
            .with_lifetime(lifetime)
    }
}
