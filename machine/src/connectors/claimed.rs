//! Commits of variables that are applied only while the writer owns a change source.
//!
//! A write of a value carries its claim in [`values`](crate::values). Writes under a lock are in
//! [`fenced`](crate::fenced). From [`level::FENCE_LISTS`] on, nodes propose [`fences`](crate::fences) for all three.

use serde::{Deserialize, Serialize};

use crate::base::fault::{Fault, Stop};
use crate::base::level;
use crate::base::operation::{Context, Operation};
use crate::base::refusal::{Field, Refusal, check_id};
use crate::base::table::{Txn, View};
use crate::connectors::ownership::changesources::{self, Fence};
use crate::connectors::stm;
pub use crate::connectors::stm::Reply;

/// A commit that is refused once a claim has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The claim, in the namespace of the commit.
    pub fence: Fence,
    /// The comparisons and writes.
    pub commit: stm::Command,
}

impl Operation for Command {
    type Reply = Reply;

    fn validate(&self) -> Result<(), Refusal> {
        check_id(Field::ChangeSourceId, self.fence.changesource)?;
        self.commit.validate()
    }

    fn level(&self) -> u32 {
        level::CLAIM_FENCES
    }

    fn text_bytes(&self) -> usize {
        self.commit.text_bytes()
    }

    fn growth(&self, view: View<'_>) -> Result<u64, Fault> {
        self.commit.growth(view)
    }

    fn touches(&self, session: u64) -> Vec<Vec<u8>> {
        self.commit.touches(session)
    }

    fn contends_for(&self) -> Option<Vec<u8>> {
        self.commit.contends_for()
    }

    fn apply(&self, txn: &mut Txn<'_>, context: Context) -> Result<Reply, Stop> {
        changesources::check_fence(txn.view(), &self.commit.namespace, self.fence)?;
        self.commit.apply(txn, context)
    }
}
