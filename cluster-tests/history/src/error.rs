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
    /// G2, G4, S3, S4: the calls on a key are linearizable: running them one at a time could give the same answers.
    Linearizable,
    /// G6: an answer's revision is at least as high as every revision seen before the call began. If the call changed
    /// the key, the answer's revision is strictly higher.
    RealTime,
    /// No two different writes have the same revision: each revision belongs to one key and one value.
    OneWrite,
    /// C4, M5: no two owners believe that they own the same change source at the same time.
    Exclusive,
    /// C5: each time a change source is granted, its fencing token is higher than all its earlier tokens.
    FenceRises,
    /// M5: as long as an owner may rely on its claim, no client sees that the change source has been reassigned.
    Held,
    /// S8: once a change source has been granted again, no write with an older fencing token is applied.
    Fenced,
    /// W1: a watch delivers changes in order, without duplicates.
    InOrder,
    /// W1: a watch skips no change.
    Complete,
    /// W1: every reported change really happened, and all watchers see the same changes.
    True,
    /// G2: a read agrees with the watches: replaying their changes up to the read's revision gives the value read.
    ReadsAgree,
    /// S9: an id has one name and one life, which only a removal ends.
    Removal,
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Rule::Linearizable => "linearizability (G2)",
            Rule::RealTime => "order of revisions (G6)",
            Rule::OneWrite => "one write a revision",
            Rule::Exclusive => "one owner at a time (C4)",
            Rule::FenceRises => "rising fences (C5)",
            Rule::Held => "what an owner was told (M5)",
            Rule::Fenced => "writes under a fence (S8)",
            Rule::InOrder => "changes in order (W1)",
            Rule::Complete => "no change missing (W1)",
            Rule::True => "no change made up (W1)",
            Rule::ReadsAgree => "reads as the changes say (G2)",
            Rule::Removal => "one life for each id (S9)",
        })
    }
}
