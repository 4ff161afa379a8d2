//! Fenced writes: changes to values and variables that are applied only while the writer holds a lock.
//!
//! # Model
//!
//! A write carries the name of a lock, and the fencing token that the writer got when it acquired the lock. If the lock
//! is still held under that token, the write runs as usual. Otherwise the write is refused and changes nothing. So a
//! holder that was presumed dead cannot overwrite the next holder's work.
//!
//! Nodes propose this command only below [`level::FENCE_LISTS`]. From there on, they use [`fences`](crate::fences).

use serde::{Deserialize, Serialize};

use crate::base::fault::{Fault, Stop};
use crate::base::level;
use crate::base::operation::{Context, Operation};
use crate::base::refusal::{Field, Refusal, check_name};
use crate::base::table::{Txn, View};
use crate::connectors::ownership::locks;
use crate::connectors::{stm, values};

/// A write that is applied only if the writer still holds `lock`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The name of the lock, in the namespace of the write.
    pub lock: String,
    /// The fencing token that the writer got when it acquired the lock.
    pub token: u64,
    /// What to do.
    pub write: Write,
}

/// The kinds of write that can be made conditional on holding a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Write {
    /// A write to object state.
    State(values::Command),
    /// A write to variables.
    Stm(stm::Command),
}

/// The reply to a write under a lock. It equals the reply that the write would get without a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The reply to a write to object state.
    State(values::Reply),
    /// The reply to a write to variables.
    Stm(stm::Reply),
}

impl Command {
    fn check(&self, view: View<'_>) -> Result<(), Stop> {
        let namespace = match &self.write {
            Write::State(command) => command.namespace(),
            Write::Stm(command) => &command.namespace,
        };
        locks::check(view, namespace, &self.lock, self.token)
    }
}

impl Operation for Command {
    type Reply = Reply;

    fn validate(&self) -> Result<(), Refusal> {
        check_name(Field::Lock, &self.lock)?;
        match &self.write {
            Write::State(command) => command.validate(),
            Write::Stm(command) => command.validate(),
        }
    }

    fn level(&self) -> u32 {
        level::LOCKS.max(match &self.write {
            Write::State(command) => command.level(),
            Write::Stm(command) => command.level(),
        })
    }

    fn text_bytes(&self) -> usize {
        self.lock.len()
            + match &self.write {
                Write::State(command) => command.text_bytes(),
                Write::Stm(command) => command.text_bytes(),
            }
    }

    fn growth(&self, view: View<'_>) -> Result<u64, Fault> {
        match &self.write {
            Write::State(command) => command.growth(view),
            Write::Stm(command) => command.growth(view),
        }
    }

    fn touches(&self, session: u64) -> Vec<Vec<u8>> {
        match &self.write {
            Write::State(command) => command.touches(session),
            Write::Stm(command) => command.touches(session),
        }
    }

    fn contends_for(&self) -> Option<Vec<u8>> {
        match &self.write {
            Write::State(command) => command.contends_for(),
            Write::Stm(command) => command.contends_for(),
        }
    }

    fn apply(&self, txn: &mut Txn<'_>, context: Context) -> Result<Reply, Stop> {
        self.check(txn.view())?;
        match &self.write {
            Write::State(command) => command.apply(txn, context).map(Reply::State),
            Write::Stm(command) => command.apply(txn, context).map(Reply::Stm),
        }
    }
}
