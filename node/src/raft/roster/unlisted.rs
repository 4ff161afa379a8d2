//! Members that a node in doubt does not find in its own directory.
//!
//! Such a node stores nothing before it has asked the leader, so the log cannot tell it who joined later.
//! It learns that from the members that it knows, or, if they are all gone, from the nodes that greet it.

use holdfast_proto::peer;

use super::Roster;
use crate::raft::types::Member;
use crate::runtime::locked;

/// How many unlisted nodes are remembered. One that is alive is enough, because it names the others.
pub(super) const UNLISTED_MAX: usize = 16;

impl Roster {
    /// Adds the members that another node knows.
    pub(crate) fn learn_members(&self, answer: &peer::HelloResponse) {
        for told in &answer.members {
            self.add_member(told.node_id, &member(told.incarnation, &told.peer_endpoint));
        }
    }

    /// Adds the nodes of this cluster that this node has met without knowing them.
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
            // The lowest id is usually the oldest node.
            unlisted.pop_first();
        }
    }
}

fn member(incarnation: u64, endpoint: &str) -> Member {
    Member { peer_endpoint: endpoint.to_owned(), incarnation, ..Member::default() }
}
