//! What a node knows about its leader without asking openraft.
//!
//! openraft's core blocks for disk IO while it saves a vote, and reports nothing in the meantime. So this module keeps
//! two facts that the core may not know yet ([`Aside`]): the last leader that this node heard from, and the term in
//! which this node resigned as leader.

use std::sync::Mutex;
use std::time::Duration;

use crate::runtime::{self, Instant, locked, watch};

/// When this node last heard from a leader, and what it knows ahead of openraft.
#[derive(Debug)]
pub(crate) struct LeaderContact {
    heard: Mutex<Option<Instant>>,
    aside: watch::Sender<Aside>,
}

/// Leadership information that openraft's core may not have yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Aside {
    /// The latest leader heard from, if any.
    pub(crate) heard: Option<Heard>,
    /// The term in which this node has permanently resigned as leader; 0 if there is no such term.
    pub(crate) resigned: u64,
    /// The term in which this node has stopped sending appends as leader; 0 if there is no such term.
    pub(crate) silent: u64,
}

/// A leader that this node has heard from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Heard {
    pub(crate) term: u64,
    pub(crate) leader: u64,
}

impl Default for LeaderContact {
    fn default() -> LeaderContact {
        LeaderContact { heard: Mutex::default(), aside: watch::channel(Aside::default()).0 }
    }
}

impl LeaderContact {
    pub(crate) fn heard(&self) {
        *locked(&self.heard) = Some(runtime::now());
    }

    /// Records the leader of a term, as learned from that leader's appends.
    pub(crate) fn heard_leader(&self, term: u64, leader: u64) {
        self.aside.send_if_modified(|aside| {
            let is_news = aside.heard.is_none_or(|before| before.term < term);
            if is_news {
                aside.heard = Some(Heard { term, leader });
            }
            is_news
        });
    }

    /// Resigns as leader of a term, regardless of what openraft's core reports later.
    pub(crate) fn resign(&self, term: u64) {
        self.aside.send_if_modified(|aside| std::mem::replace(&mut aside.resigned, term) != term);
    }

    /// Stops sending appends for a term, so that the other nodes hold an election.
    pub(crate) fn fall_silent(&self, term: u64) {
        self.aside.send_if_modified(|aside| std::mem::replace(&mut aside.silent, term) != term);
    }

    /// Whether this node may send appends as leader of a term.
    pub(crate) fn may_send(&self, term: u64) -> bool {
        self.aside.borrow().silent != term
    }

    /// Subscribes to the leadership information that is kept outside openraft's core.
    pub(crate) fn aside(&self) -> watch::Receiver<Aside> {
        self.aside.subscribe()
    }

    /// The time since a leader was last heard from; `None` if never.
    pub(crate) fn silence(&self) -> Option<Duration> {
        locked(&self.heard).map(|heard| heard.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // guarantee: disk-faults-are-contained
    #[test]
    fn latest_leader_that_was_heard_is_known() {
        let contact = LeaderContact::default();
        let heard = |term, leader| {
            contact.heard_leader(term, leader);
            contact.aside().borrow().heard.map(|heard| (heard.term, heard.leader))
        };
        assert_eq!(heard(3, 1), Some((3, 1)));
        assert_eq!(heard(2, 2), Some((3, 1)), "an earlier leader that does not know it yet");
        assert_eq!(heard(4, 2), Some((4, 2)));
    }

    // guarantee: disk-faults-are-contained
    #[test]
    fn silence_is_about_one_term() {
        let contact = LeaderContact::default();
        assert!(contact.may_send(1));
        contact.resign(1);
        assert!(contact.may_send(1), "what the next leader needs still goes to it");
        contact.fall_silent(1);
        assert!(!contact.may_send(1) && contact.may_send(2));
    }
}
