//! What a data directory remembers about its own boots and the boots of other nodes.
//!
//! A *boot* lasts from one start of a node on a directory to the next start. If peers have seen a later boot of a node
//! than the node itself remembers, then the node is running on an older copy of its directory. Other modules decide how
//! to handle such a node. The store only persists the records that this module defines.
//!
//! Invariant: the boot count never decreases, and a directory that is marked as having lost data stays marked.

mod fork;

use std::collections::BTreeMap;

pub(crate) use fork::{Fork, Guest};

/// What this node has heard about a peer: the peer's latest boot and its last log position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeardOf {
    /// The incarnation of the other node's data directory.
    pub incarnation: u64,
    /// How many times the other node's directory has been started, as far as this node knows.
    pub starts: u64,
    /// The nonce of the latest start. Two different nonces for one start count reveal two copies of the directory.
    pub nonce: u64,
    /// The peer's last known log position. This node may know a newer position that it has not stored yet.
    pub durable: Option<DurablePosition>,
}

/// The last log position that a node had on disk. A later position compares as greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DurablePosition {
    /// The leader's term at the time when the node reported this position.
    pub term: u64,
    /// The term and the index of the log's last entry.
    pub last: (u64, u64),
    /// The nonce of the boot during which the node reported this position.
    pub nonce: u64,
}

/// What a directory remembers about its own boots.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct BootRecord {
    /// The number of starts. A directory of release 0.1.0 has no count.
    pub(crate) starts: u64,
    /// Whether the directory is a copy that has not yet been accepted as the original.
    pub(crate) is_copy: bool,
    /// Why the node may never vote or acknowledge again: it lost data, or a new cluster was recovered from its data.
    pub(crate) forgot: Option<String>,
    /// A random number that tells copies of the directory apart. Each copy gets a new one; 0 before the first copy.
    pub(crate) ticket: u64,
    /// The last fork that this node has decided to take part in.
    pub(crate) fork: Option<Fork>,
    /// The first term of the joined fork. The node stands for election only once its state has reached this term.
    pub(crate) first_term: u64,
}

impl BootRecord {
    /// Counts a new start and returns its number.
    pub(crate) fn begin(&mut self) -> u64 {
        self.starts = self.starts.saturating_add(1);
        self.starts
    }

    /// Records that the directory has lost data. Keeps only the first reason, as one line.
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

    /// Whether `heard` is new information. A report of an earlier start or of a shorter log is not new.
    pub(crate) fn is_news(&self, node: u64, heard: &HeardOf) -> bool {
        self.0.get(&node).is_none_or(|known| {
            known.incarnation != heard.incarnation
                || (known.starts, known.nonce) != (heard.starts, heard.nonce)
                    && known.starts <= heard.starts
                || known.starts == heard.starts && known.durable < heard.durable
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
        let known = HeardOf { incarnation: 7, starts: 3, nonce: 1, durable: None };
        let heard = Heard(BTreeMap::from([(2, known)]));
        assert!(!heard.is_news(2, &known));
        assert!(!heard.is_news(2, &HeardOf { starts: 2, nonce: 2, ..known }));
        assert!(heard.is_news(2, &HeardOf { nonce: 2, ..known }));
        assert!(heard.is_news(2, &HeardOf { starts: 4, ..known }));
        assert!(heard.is_news(2, &HeardOf { incarnation: 8, starts: 1, nonce: 2, durable: None }));
        assert!(heard.is_news(3, &known));
        let durable = Some(DurablePosition { term: 1, last: (1, 5), nonce: 1 });
        assert!(heard.is_news(2, &HeardOf { durable, ..known }));
        assert!(!heard.is_news(2, &HeardOf { durable, starts: 2, ..known }));
    }
}
