//! Faults: fatal errors that stop the node. Unlike a refusal, a fault is not the outcome of a request.
//!
//! A fault may occur on one node only, for example if its disk is corrupt or it runs an older build. Continuing would
//! let the nodes diverge, so the node reports the fault once and stops. After a fault the state must not be used.

use crate::base::digest::Digest;
use crate::base::encoding::CodecError;
use crate::base::refusal::Refusal;

/// Why a state can no longer be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The entry is not the next one in the log.
    #[error("log entry {actual} cannot be applied; the next entry is {expected}")]
    OutOfOrder {
        /// The expected index.
        expected: u64,
        /// The entry's index.
        actual: u64,
    },
    /// The entry's term is lower than the previous entry's.
    #[error("log entry of term {actual} cannot follow one of term {applied}")]
    TermWentBack {
        /// The term of the last applied entry.
        applied: u64,
        /// The entry's term.
        actual: u64,
    },
    /// A stored row cannot be read.
    #[error("row {key} cannot be read: {source}")]
    CorruptRow {
        /// The row's key in hexadecimal digits.
        key: String,
        /// What is wrong with the row.
        source: CodecError,
    },
    /// A row to be stored cannot be encoded.
    #[error("row {key} cannot be stored: {source}")]
    UnstorableRow {
        /// The row's key in hexadecimal digits.
        key: String,
        /// What is wrong with the row.
        source: CodecError,
    },
    /// Two related rows contradict each other.
    #[error("stored rows are inconsistent: {what} {id}")]
    Contradiction {
        /// The violated rule.
        what: &'static str,
        /// The id of the item that violates the rule.
        id: u64,
    },
    /// The rows do not include a header row.
    #[error("the stored rows have no header row")]
    NoHeader,
    /// The rows do not match the digest in the header.
    #[error("the stored rows have digest {computed}, but their header says {stored}")]
    DigestMismatch {
        /// The digest in the header.
        stored: Digest,
        /// The digest of the rows.
        computed: Digest,
    },
    /// The state is at a feature level that this build does not know.
    #[error("the state is at feature level {level}; this build reads levels up to {known}")]
    UnknownLevel {
        /// The state's level.
        level: u32,
        /// The highest level that this build knows.
        known: u32,
    },
    /// A counter has reached its maximum value.
    #[error("counter {counter} is exhausted")]
    CounterExhausted {
        /// The name of the counter.
        counter: &'static str,
    },
}

/// Why a step was not applied. Using `?` on a refusal or on a fault ends the step.
pub(crate) enum Stop {
    /// A deterministic refusal, which is returned to the caller.
    Refused(Refusal),
    /// A fatal error, which stops the node.
    Fault(Fault),
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Self {
        Stop::Refused(refusal)
    }
}

impl From<Fault> for Stop {
    fn from(fault: Fault) -> Self {
        Stop::Fault(fault)
    }
}

/// Formats a row key for a message.
pub(crate) fn spell_key(key: &[u8]) -> String {
    key.iter().map(|byte| format!("{byte:02x}")).collect()
}
