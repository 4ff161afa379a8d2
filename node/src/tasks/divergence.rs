//! Detects nodes whose states have diverged.
//!
//! All nodes record a digest of their state at the same log indexes, and the voters compare theirs. If a majority of
//! the voters shares one digest, a voter with another digest has a wrong state and stops. If digests differ without
//! such a majority, nobody knows which is wrong. Writes are then refused, with an alarm, until the nodes agree.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::v1::AlarmKind;

use crate::request::node::Node;
use crate::runtime;

/// How often nodes compare digests.
const COMPARE_EVERY: Duration = Duration::from_secs(2);
/// Timeout for fetching a peer's digests, not counting network delay.
const ANSWER_MAX: Duration = Duration::from_millis(500);
/// The version of the digest's content and algorithm. Digests of different versions are not compared.
pub(crate) const DIGEST_VERSION: u32 = 1;

/// The result of comparing this node's state digest with the digests of the voters.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Agree,
    /// Some voter differs, and no majority shows which state is right.
    Unclear,
    /// A majority of the voters has a different state.
    Wrong,
}

/// Compares digests periodically. Returns only if this node's state is wrong, with a description of the mismatch.
pub(crate) async fn watch(node: Arc<Node>) -> String {
    loop {
        runtime::next_period(COMPARE_EVERY).await;
        let Some((index, own, others)) = collect(&node).await else { continue };
        let voters = node.raft.voter_ids().count();
        match judge(own, &others, voters) {
            Verdict::Agree => node.alarms.clear(AlarmKind::Diverged),
            Verdict::Unclear => {
                let text = format!("voters have different states at index {index}");
                node.alarms.raise(AlarmKind::Diverged, text);
            }
            Verdict::Wrong => {
                if node.is_leader() {
                    let deadline = node.hand_over_deadline(Duration::from_secs(1));
                    if let Err(refused) = node.move_lead(None, deadline).await {
                        tracing::error!("cannot hand over the lead: {refused}");
                    }
                }
                return format!(
                    "the state of this node differs from that of a majority of voters at index {index}"
                );
            }
        }
    }
}

type Digests = BTreeMap<u64, Vec<u8>>;

/// Finds the newest index at which both this node and other voters have a digest. Returns the index and the digests.
async fn collect(node: &Node) -> Option<(u64, [u8; 32], Digests)> {
    let own_id = node.peers.own().node_id;
    let voters: Vec<u64> = node.raft.voter_ids().collect();
    if !voters.contains(&own_id) {
        return None;
    }
    for (index, own) in node.applied.digests().into_iter().rev().take(4) {
        let mut others = Digests::new();
        for voter in voters.iter().copied().filter(|voter| *voter != own_id) {
            let deadline = node.peers.tracker().links.deadline(voter, ANSWER_MAX, 1);
            let Ok(answer) = node.peers.digest(voter, index, deadline).await else { continue };
            if let Some(digest) = answer.digest.filter(|_| answer.version == DIGEST_VERSION) {
                others.insert(voter, digest.to_vec());
            }
        }
        if !others.is_empty() {
            return Some((index, own, others));
        }
    }
    None
}

fn judge(own: [u8; 32], others: &Digests, voters: usize) -> Verdict {
    let mut counts: BTreeMap<&[u8], usize> = BTreeMap::new();
    for digest in others.values() {
        *counts.entry(digest.as_slice()).or_default() += 1;
    }
    let against = counts.iter().filter(|(digest, _)| **digest != own.as_slice());
    match against.map(|(_, count)| *count).max() {
        None => Verdict::Agree,
        Some(most) if 2 * most > voters => Verdict::Wrong,
        Some(_) => Verdict::Unclear,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn others(digests: &[u8]) -> Digests {
        (1_u64..).zip(digests).map(|(node, digest)| (node, vec![*digest; 32])).collect()
    }

    // guarantee: replicas-agree
    #[test]
    fn only_a_majority_of_the_voters_proves_a_node_wrong() {
        assert_eq!(judge([1; 32], &others(&[1, 1]), 3), Verdict::Agree);
        assert_eq!(judge([1; 32], &others(&[1]), 3), Verdict::Agree);
        assert_eq!(judge([1; 32], &others(&[2, 2]), 3), Verdict::Wrong);
        assert_eq!(judge([1; 32], &others(&[1, 2]), 3), Verdict::Unclear);
        assert_eq!(judge([1; 32], &others(&[2]), 3), Verdict::Unclear);
        assert_eq!(judge([1; 32], &others(&[2, 3]), 3), Verdict::Unclear);
        assert_eq!(judge([1; 32], &others(&[2, 2, 1, 1]), 5), Verdict::Unclear);
        assert_eq!(judge([1; 32], &others(&[2, 2, 2, 1]), 5), Verdict::Wrong);
    }
}
