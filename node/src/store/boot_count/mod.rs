//! What a data directory remembers of its own life, and of the lives of other nodes.
//!
//! A *life* is the time from one start of a directory to the next. A node whose peers have heard of
//! a later start than it remembers lives in an older copy of its directory; what follows from that is
//! decided elsewhere. How it is kept on disk is the store's affair.
//!
//! Invariant: the count of starts never falls, and what was forgotten stays forgotten.

mod fork;

use std::collections::BTreeMap;

pub(crate) use fork::{Fork, Guest};

/// What was heard of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeardOf {
    /// Of its data directory.
    pub incarnation: u64,
    /// The latest start of that directory.
    pub starts: u64,
    /// The nonce that came with it. Another one with the same start is that of another copy of the
    /// directory.
    pub nonce: u64,
    /// How far its log is known to have gone. It may lag behind what the running node knows.
    pub had: Option<Had>,
}

/// What a node had on its disk. Later values are greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Had {
    /// The term of the leader at that time.
    pub term: u64,
    /// The term and the index of its last entry.
    pub last: (u64, u64),
    /// The nonce of the start that said so.
    pub nonce: u64,
}

/// What a directory remembers of its own life.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct BootRecord {
    /// Those of commit ea948bb do not count.
    pub(crate) starts: u64,
    /// Whether this was copied here, and nobody has accepted that yet.
    pub(crate) is_copy: bool,
    /// Why the node may never vote or acknowledge again.
    pub(crate) forgot: Option<String>,
    /// A random number that every copy draws anew; 0 before the first one.
    pub(crate) ticket: u64,
    /// The last fork that this node has decided to take part in.
    pub(crate) fork: Option<Fork>,
    /// The node stands for election only with a state of this term or a later one: that of its fork.
    pub(crate) first_term: u64,
}

impl BootRecord {
    /// The number of the start that begins now.
    pub(crate) fn begin(&mut self) -> u64 {
        self.starts = self.starts.saturating_add(1);
        self.starts
    }

    /// Keeps the first reason, on one line.
    pub(crate) fn forget(&mut self, why: &str) {
        let words: Vec<&str> = why.split_whitespace().collect();
        self.forgot.get_or_insert_with(|| words.join(" "));
    }
}

/// The latest start of each other node, by node id.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Heard(pub(crate) BTreeMap<u64, HeardOf>);

impl Heard {
    pub(crate) fn of(&self, node: u64) -> Option<HeardOf> {
        self.0.get(&node).copied()
    }

    /// Whether that is not known, and no earlier start or shorter log than the one known.
    pub(crate) fn is_news(&self, node: u64, heard: &HeardOf) -> bool {
        self.0.get(&node).is_none_or(|known| {
            known.incarnation != heard.incarnation
                || (known.starts, known.nonce) != (heard.starts, heard.nonce)
                    && known.starts <= heard.starts
                || known.starts == heard.starts && known.had < heard.had
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_reason_to_have_forgotten_stays() {
        let mut own = BootRecord::default();
        own.forget("n2 has heard\nof start 9");
        own.forget("another");
        own.begin();
        assert_eq!(own.forgot.as_deref(), Some("n2 has heard of start 9"));
    }

    #[test]
    fn an_earlier_start_is_no_news() {
        let known = HeardOf { incarnation: 7, starts: 3, nonce: 1, had: None };
        let heard = Heard(BTreeMap::from([(2, known)]));
        assert!(!heard.is_news(2, &known));
        assert!(!heard.is_news(2, &HeardOf { starts: 2, nonce: 2, ..known }));
        assert!(heard.is_news(2, &HeardOf { nonce: 2, ..known }));
        assert!(heard.is_news(2, &HeardOf { starts: 4, ..known }));
        assert!(heard.is_news(2, &HeardOf { incarnation: 8, starts: 1, nonce: 2, had: None }));
        assert!(heard.is_news(3, &known));
        let had = Some(Had { term: 1, last: (1, 5), nonce: 1 });
        assert!(heard.is_news(2, &HeardOf { had, ..known }));
        assert!(!heard.is_news(2, &HeardOf { had, starts: 2, ..known }));
    }
}
