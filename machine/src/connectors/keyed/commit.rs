//! A commit over several values, with the grants that it runs under. Its caller knows change sources only by name.

use serde::{Deserialize, Serialize};

use super::grant::Grant;
use crate::base::fault::Stop;
use crate::base::limits::FENCES_MAX;
use crate::base::operation::{Context, Operation as _};
use crate::base::refusal::{Field, Refusal, check_bounds};
use crate::base::table::Txn;
use crate::connectors::commits::{self, Failed};

/// Maximum number of failed expectations in an outcome. A credential's outcomes are kept for an hour, outside the quota.
pub const FAILED_NAMED_MAX: usize = 8;

/// A commit that is applied only while all its grants hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    /// The grants, in the namespace of the commit.
    #[serde(deserialize_with = "crate::base::encoding::short_list")]
    pub grants: Vec<Grant>,
    /// The steps.
    pub commit: commits::Command,
}

/// What a commit did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommitOutcome {
    /// All expectations held.
    Committed,
    /// An expectation failed, so nothing was written.
    Unmet {
        /// The first [`FAILED_NAMED_MAX`] expectations that failed.
        failed: Vec<Failed>,
        /// How many expectations failed.
        total: u64,
    },
    /// The writer does not own a change source that it named, or there is no such change source.
    ClaimEnded {
        /// The position of that grant, from 0.
        nth: u32,
    },
    /// Like `Committed`, for a commit with adds. Has their new numbers, in the order of the steps.
    Added(Vec<i64>),
}

impl Commit {
    pub(super) fn validate(&self) -> Result<(), Refusal> {
        check_bounds(Field::Fences, self.grants.len() as u64, 0..=FENCES_MAX)?;
        self.grants.iter().try_for_each(Grant::validate)?;
        self.commit.validate()
    }

    pub(super) fn text_bytes(&self) -> usize {
        self.grants.iter().map(Grant::text_bytes).sum::<usize>() + self.commit.text_bytes()
    }

    pub(super) fn apply(&self, txn: &mut Txn<'_>, context: Context) -> Result<CommitOutcome, Stop> {
        let (view, namespace) = (txn.view(), &self.commit.namespace);
        for (nth, grant) in (0..).zip(&self.grants) {
            if !grant.holds(view, namespace)? {
                return Ok(CommitOutcome::ClaimEnded { nth });
            }
        }
        let commits::Reply { mut failed, sums } = self.commit.apply(txn, context)?;
        let total = failed.len() as u64;
        failed.truncate(FAILED_NAMED_MAX);
        Ok(match total {
            0 if sums.is_empty() => CommitOutcome::Committed,
            0 => CommitOutcome::Added(sums),
            _ => CommitOutcome::Unmet { failed, total },
        })
    }
}
