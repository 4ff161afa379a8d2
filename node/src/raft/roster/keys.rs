//! Maps TLS public keys to the members of a secured cluster.
//!
//! The membership records the keys. A node that is new or was offline may have an incomplete membership, so it also
//! accepts keys that a member reports. Node ids are never reused, so the set of known keys only grows.
//!
//! Invariant: once a node is known to be removed, its key is rejected, even if a member still reports that key.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_proto::peer;

use super::Roster;
use crate::runtime::locked;

#[derive(Default)]
pub(super) struct Vouched {
    keys: BTreeMap<u64, String>,
    removed: BTreeSet<u64>,
}

impl Roster {
    /// The member that has this key.
    pub(crate) fn holder(&self, key: &str) -> Option<u64> {
        let (known, vouched) = (self.read(), locked(&self.vouched));
        let recorded = known.iter().map(|(id, known)| (id, &known.member.key));
        let is_unrecorded = |id: &u64| match known.get(id) {
            Some(known) => known.member.key.is_empty(),
            None => !known.values().any(|known| known.member.removed.contains(id)),
        };
        let mut all = recorded.chain(vouched.keys.iter().filter(|(id, _)| is_unrecorded(id)));
        let found = all.find(|(id, theirs)| *theirs == key && !vouched.removed.contains(id));
        found.filter(|_| !key.is_empty()).map(|(id, _)| *id)
    }

    /// Trusts each given key as belonging to the node id paired with it. Skips empty keys.
    pub(crate) fn vouch(&self, keys: impl IntoIterator<Item = (u64, String)>) {
        locked(&self.vouched).keys.extend(keys.into_iter().filter(|(_, key)| !key.is_empty()));
    }

    /// Returns whether to trust `answer`. Its sender has already proved that it owns `answer.key`. If the answer is
    /// trusted, this function also records the members that the answer lists.
    pub(crate) fn believe(&self, answer: &peer::HelloResponse) -> bool {
        let holder = self.holder(&answer.key);
        if answer.cluster_id != self.own.cluster_id {
            // Trust a node that claims no cluster and no node id. Also trust a node of another cluster whose key is
            // known, because a cluster that was recovered from a surviving node keeps that node's key.
            return (answer.cluster_id.is_empty() && answer.node_id == 0) || holder.is_some();
        }
        if holder != Some(answer.node_id) {
            return false;
        }
        self.vouch(answer.members.iter().map(|member| (member.node_id, member.key.clone())));
        locked(&self.vouched).removed.extend(&answer.removed_ids);
        true
    }
}
