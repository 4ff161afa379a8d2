//! A delete by prefix, whose steps all have the same idempotency key.
//!
//! The key's outcome has the revision of the first step, and the number of all deleted values. While that outcome is
//! unfinished, each write with the key runs one more step. So a retry continues the delete, and counts no value twice.

use serde::{Deserialize, Serialize};

use super::grant::Grant;
use crate::base::fault::Stop;
use crate::base::operation::Context;
use crate::base::refusal::{Field, Refusal, check_name};
use crate::base::table::Txn;
use crate::connectors::values::{self, prefix};

/// One step of a delete by prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prefix {
    /// The namespace.
    pub namespace: String,
    /// The name of the object, which need not exist.
    pub object: String,
    /// The class of the object.
    pub class_name: String,
    /// A grant that must hold.
    pub grant: Option<Grant>,
    /// The beginning of the names to delete.
    pub prefix: String,
    /// The name from the previous step's outcome. If it is empty, the step examines the spared values again.
    pub after_name: String,
}

/// What a step of a delete by prefix did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PrefixOutcome {
    /// The step was applied. `deleted` includes the earlier steps.
    Progress(prefix::Progress),
    /// The writer does not own the change source that it named, or there is no such change source.
    ClaimEnded,
}

impl Prefix {
    pub(super) fn validate(&self) -> Result<(), Refusal> {
        check_name(Field::Namespace, &self.namespace)?;
        check_name(Field::ObjectName, &self.object)?;
        check_name(Field::ClassName, &self.class_name)?;
        self.grant.iter().try_for_each(Grant::validate)?;
        self.step(0).validate()
    }

    pub(super) fn text_bytes(&self) -> usize {
        let names =
            [&self.namespace, &self.object, &self.class_name, &self.prefix, &self.after_name];
        let names: usize = names.into_iter().map(String::len).sum();
        names + self.grant.as_ref().map_or(0, Grant::text_bytes)
    }

    /// `earlier` is the outcome of the steps so far, or the default.
    pub(super) fn apply(
        &self,
        txn: &mut Txn<'_>,
        context: Context,
        earlier: &prefix::Progress,
    ) -> Result<PrefixOutcome, Stop> {
        let namespace = self.namespace.as_str();
        if let Some(grant) = &self.grant
            && !grant.holds(txn.view(), namespace)?
        {
            return Ok(PrefixOutcome::ClaimEnded);
        }
        // No object has the id 0, so nothing is deleted.
        let id = values::find_object(txn.view(), (namespace, &self.object, &self.class_name))?;
        let step = self.step(earlier.up_to_revision);
        let mut progress = step.apply(txn, (namespace, id.unwrap_or(0)), context.revision)?;
        progress.deleted += earlier.deleted;
        Ok(PrefixOutcome::Progress(progress))
    }

    pub(crate) fn step(&self, up_to_revision: u64) -> prefix::Step {
        let (prefix, after_name) = (self.prefix.clone(), self.after_name.clone());
        prefix::Step { prefix, up_to_revision, after_name }
    }
}
