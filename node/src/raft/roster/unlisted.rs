//! Lets a node in doubt (on a copied directory) find members that its stored membership does not list.
//!
//! A node in doubt stores no entries until it has asked the leader. So its log does not show which nodes joined after
//! the copy was made. The node hears of these newer members from the members that it knows. If all known members are
//! gone, it hears of newer members from the nodes that greet it.

use holdfast_proto::peer;

use super::Roster;
use crate::raft::types::Member;
use crate::runtime::locked;

/// Maximum number of unlisted nodes to remember. One live node is enough, because that node reports the others.
pub(super) const UNLISTED_MAX: usize = 16;

impl Roster {
    /// Adds the members that another node knows.
    pub(crate) fn learn_members(&self, answer: &peer::HelloResponse) {
        for told in &answer.members {
            self.add_member(told.node_id, &member(told.incarnation, &told.peer_endpoint));
        }
    }

    /// Adds as members the nodes of this cluster that this node has talked to, but that its membership does not list.
    pub(crate) fn learn_unlisted(&self) {
        let unlisted = std::mem::take(&mut *locked(&self.unlisted));
        for (id, member) in &unlisted {
            self.add_member(*id, member);
        }
    }

    pub(super) fn note_unlisted(&self, id: u64, incarnation: u64, endpoint: &str) {
        let mut unlisted = locked(&self.unlisted);
        unlisted.insert(id, member(incarnation, endpoint));
        if unlisted.len() > UNLISTED_MAX {
            // Drop the lowest id, which usually belongs to the oldest node.
            unlisted.pop_first();
        }
    }
}

fn member(incarnation: u64, endpoint: &str) -> Member {
    Member { peer_endpoint: endpoint.to_owned(), incarnation, ..Member::default() }
}
