//! Deletes the values of an object whose names begin with a prefix, in steps.
//!
//! # Model
//!
//! Each step is a request, and its caller sends the next. The first step fixes a revision. A value that was written
//! after that revision is *spared*. A step resumes after the last spared name, because the others before it are gone.
//!
//! # Invariants
//!
//! - A step examines about [`PREFIX_ROWS_PER_STEP_MAX`] rows at most, whether it deletes or spares them.
//! - After the last step, no value with the prefix has a revision up to the fixed one. A renewal changes no revision.

use serde::{Deserialize, Serialize};

use super::lifetimes;
use super::rows::{ITEMS, Item};
use crate::base::encoding::Beginning;
use crate::base::fault::Fault;
use crate::base::limits::{BATCH_BYTES_MAX, PREFIX_ROWS_PER_STEP_MAX, REMOVED_ROW_BYTES};
use crate::base::refusal::{Field, Refusal, check_name};
use crate::base::table::{Txn, View};

/// One step of a delete by prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The beginning of the names to delete. Never empty.
    pub prefix: String,
    /// Values with a higher revision are spared. 0, in the first step, stands for the state's revision.
    pub up_to_revision: u64,
    /// Only the names after this one are examined; empty in the first step.
    pub after_name: String,
}

/// What a step has done, and how the next one goes on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The number of deleted values.
    pub deleted: u64,
    /// Whether names with the prefix are left to examine.
    pub more: bool,
    /// As in the next [`Step`].
    pub up_to_revision: u64,
    /// As in the next [`Step`].
    pub after_name: String,
}

impl Step {
    pub(crate) fn validate(&self) -> Result<(), Refusal> {
        check_name(Field::Prefix, &self.prefix)?;
        match self.after_name.is_empty() {
            true => Ok(()),
            false => check_name(Field::AfterName, &self.after_name),
        }
    }

    pub(crate) fn text_bytes(&self) -> usize {
        self.prefix.len() + self.after_name.len()
    }

    /// Runs the step on a state that is at `revision`. An object that does not exist has nothing to delete.
    pub(crate) fn apply(
        &self,
        txn: &mut Txn<'_>,
        (namespace, object): (&str, i64),
        revision: u64,
    ) -> Result<Progress, Fault> {
        let up_to_revision = match self.up_to_revision {
            0 => revision,
            fixed => fixed.min(revision),
        };
        let (mut old, mut after_name) = (Vec::new(), self.after_name.clone());
        let more = self.examine(txn.view(), (namespace, object), |name, item| {
            if item.mod_revision <= up_to_revision {
                old.push((name, item.deadline_ms));
            } else {
                after_name = name;
            }
        })?;
        for (name, deadline_ms) in &old {
            let item = (namespace, object, name.as_str());
            lifetimes::reindex(txn, item, *deadline_ms, None)?;
            ITEMS.delete(txn, item);
        }
        Ok(Progress { deleted: old.len() as u64, more, up_to_revision, after_name })
    }

    /// The step's work in bytes, where each row counts as at least [`REMOVED_ROW_BYTES`]. The count stops once it fills
    /// a batch, so it costs little beside the step.
    pub(crate) fn work_bytes(
        &self,
        view: View<'_>,
        (namespace, object): (&str, i64),
    ) -> Result<usize, Fault> {
        let leading = (namespace, object, Beginning(self.prefix.as_bytes()));
        let mut bytes = 0;
        for row in ITEMS.scan_after(view, leading, (namespace, object, self.after_name.as_str())) {
            bytes += REMOVED_ROW_BYTES + row?.1.value.len() as u64;
            if bytes > BATCH_BYTES_MAX as u64 {
                break;
            }
        }
        Ok(bytes.try_into().unwrap_or(usize::MAX))
    }

    /// Calls `each` with the name and the row of each value that the step examines. Returns whether more follow.
    fn examine(
        &self,
        view: View<'_>,
        (namespace, object): (&str, i64),
        mut each: impl FnMut(String, &Item<'_>),
    ) -> Result<bool, Fault> {
        let leading = (namespace, object, Beginning(self.prefix.as_bytes()));
        let mut rows = 0;
        for row in ITEMS.scan_after(view, leading, (namespace, object, self.after_name.as_str())) {
            if rows >= PREFIX_ROWS_PER_STEP_MAX {
                return Ok(true);
            }
            let ((_, _, name), item) = row?;
            let bytes = (name.len() + item.value.len()) as u64;
            rows += 1 + u64::from(item.deadline_ms.is_some()) + bytes / REMOVED_ROW_BYTES;
            each(name, &item);
        }
        Ok(false)
    }
}
