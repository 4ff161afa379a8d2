//! Recorded calls on object state.

use std::sync::Arc;

/// The raw bytes of a stored value.
pub type Value = Arc<[u8]>;

/// One call on one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// The calling client. All calls of a client share one session, and may run concurrently.
    pub client: usize,
    /// A label for the key, made of its object and its name. Any format is allowed.
    pub key: Arc<str>,
    /// The time just before the call was first sent, in microseconds on a clock shared by all recorded calls.
    pub invoked_us: u64,
    /// The operation.
    pub op: Op,
    /// The outcome.
    pub outcome: Outcome,
}

/// An operation on a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    /// A linearizable read.
    Get,
    /// Overwrites the value. The cluster may skip the write if another session writes the key concurrently.
    Set {
        /// The new value.
        value: Value,
    },
    /// Overwrites the value only if the key has the expected revision.
    SetIf {
        /// The new value.
        value: Value,
        /// The expected revision. 0 means that the key must be absent.
        if_revision: u64,
    },
    /// Writes the value if the key is absent.
    Create {
        /// The new value.
        value: Value,
    },
    /// Removes the key.
    Delete,
}

/// The outcome of a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The call was answered.
    Returned {
        /// When the answer arrived, in microseconds on the history's clock.
        at_us: u64,
        /// The answer.
        answer: Answer,
    },
    /// The call was not applied and never will be.
    NotApplied,
    /// No answer. The call may take effect at any time after it was sent, or never.
    Unknown,
}

/// A key's current value, and the revision that wrote it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Held {
    /// The value.
    pub value: Value,
    /// The revision that wrote the value.
    pub mod_revision: u64,
}

/// The answer to a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// For [`Op::Get`]: the key is absent.
    Absent,
    /// For [`Op::Get`]: the key has a value.
    Found {
        /// The current value.
        held: Held,
        /// The revision of the read.
        revision: u64,
    },
    /// For [`Op::Set`], [`Op::SetIf`] and [`Op::Create`]: the key now has the given value.
    Written {
        /// The revision that wrote the value. If the key already had that value, the earlier write's revision is
        /// reported.
        mod_revision: u64,
        /// The cluster's revision when it accepted the write.
        revision: u64,
    },
    /// For `Set`, `SetIf` and `Create`: the write was not made, so nothing changed.
    Lost {
        /// The current value, or `None` if the key is absent.
        held: Option<Held>,
        /// The cluster's revision when it rejected the write.
        revision: u64,
    },
    /// For [`Op::Delete`]: whether there was a value.
    Deleted(bool),
}

impl Call {
    /// When the call's answer arrived, or `u64::MAX` if no answer arrived.
    #[must_use]
    pub fn returned_us(&self) -> u64 {
        match &self.outcome {
            Outcome::Returned { at_us, .. } => *at_us,
            Outcome::NotApplied | Outcome::Unknown => u64::MAX,
        }
    }

    /// The call's answer, if there was one.
    #[must_use]
    pub fn answer(&self) -> Option<&Answer> {
        match &self.outcome {
            Outcome::Returned { answer, .. } => Some(answer),
            Outcome::NotApplied | Outcome::Unknown => None,
        }
    }

    /// Whether the call may have changed its key, as far as the client knows.
    #[must_use]
    pub fn may_have_written(&self) -> bool {
        match (&self.op, &self.outcome) {
            (Op::Get, _) | (_, Outcome::NotApplied) => false,
            (_, Outcome::Unknown) => true,
            (_, Outcome::Returned { answer, .. }) => match answer {
                Answer::Written { .. } => true,
                Answer::Deleted(was_there) => *was_there,
                Answer::Absent | Answer::Found { .. } | Answer::Lost { .. } => false,
            },
        }
    }

    /// The value that the call tried to write.
    #[must_use]
    pub fn value(&self) -> Option<&Value> {
        match &self.op {
            Op::Set { value } | Op::SetIf { value, .. } | Op::Create { value } => Some(value),
            Op::Get | Op::Delete => None,
        }
    }
}

impl Answer {
    /// The revision of the call's answer, or `None` if the API reports no revision.
    #[must_use]
    pub fn revision(&self) -> Option<u64> {
        match self {
            Answer::Found { revision, .. }
            | Answer::Written { revision, .. }
            | Answer::Lost { revision, .. } => Some(*revision),
            Answer::Absent | Answer::Deleted(_) => None,
        }
    }
}
