//! The errors that a check can find.

use std::fmt;

/// Why a recorded history of calls fails a check.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The history violates a rule.
    #[error("{rule} does not hold: {what}")]
    Broken {
        /// The rule.
        rule: Rule,
        /// The calls that show the violation.
        what: String,
    },
    /// The search reached its step limit before it could decide whether the calls are linearizable.
    #[error("undecided after {steps} steps: {what}")]
    Undecided {
        /// The number of search steps taken before giving up.
        steps: u64,
        /// What was being checked.
        what: String,
    },
}

impl Error {
    pub(crate) fn broken(rule: Rule, what: impl Into<String>) -> Error {
        Error::Broken { rule, what: what.into() }
    }

    /// The violated rule, or `None` if the check could not decide whether the history is valid.
    #[must_use]
    pub fn rule(&self) -> Option<Rule> {
        match self {
            Error::Broken { rule, .. } => Some(*rule),
            Error::Undecided { .. } => None,
        }
    }
}

/// The guarantees that are checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// The calls on a key are linearizable: running them one at a time could give the same answers.
    Linearizable,
    /// An answer's revision is at least as high as every revision seen before the call began. If the call changed
    /// the key, the answer's revision is strictly higher.
    RealTime,
    /// No two different writes have the same revision: each revision belongs to one key and one value.
    OneWrite,
    /// No two owners believe that they own the same change source at the same time.
    Exclusive,
    /// Each time a change source is granted, its fencing token is higher than all its earlier tokens.
    FenceRises,
    /// As long as an owner may rely on its claim, no client sees that the change source has been reassigned.
    Held,
    /// Once a change source has been granted again, no write with an older fencing token is applied.
    Fenced,
    /// A watch delivers changes in order, without duplicates.
    InOrder,
    /// A watch skips no change.
    Complete,
    /// Every reported change really happened, and all watchers see the same changes.
    True,
    /// A read agrees with the watches: replaying their changes up to the read's revision gives the value read.
    ReadsAgree,
    /// An id has one name and one life, which only a removal ends.
    Removal,
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Rule::Linearizable => "linearizability",
            Rule::RealTime => "order of revisions",
            Rule::OneWrite => "one write a revision",
            Rule::Exclusive => "one owner at a time",
            Rule::FenceRises => "rising fences",
            Rule::Held => "what an owner was told",
            Rule::Fenced => "writes under a fence",
            Rule::InOrder => "changes in order",
            Rule::Complete => "no change missing",
            Rule::True => "no change made up",
            Rule::ReadsAgree => "reads as the changes say",
            Rule::Removal => "one life for each id",
        })
    }
}
