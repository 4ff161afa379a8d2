//! Greetings: how a node introduces itself, and whether the node that answers is the expected member.

use std::collections::BTreeSet;

use holdfast_machine::level;
use holdfast_proto::peer;

use super::memory::{Start, forgotten};
use super::{ELSEWHERE_MAX, Known, Roster, Trust};
use crate::raft::storage::machine::snapshot_meta;
use crate::runtime::locked;
use crate::store::boot_count::Fork;

/// Why a node's answer is ignored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Stranger {
    #[error("{endpoint} belongs to cluster {theirs}, not to {ours}")]
    OtherCluster { endpoint: String, theirs: String, ours: String },
    #[error("n{found} answers at {endpoint} instead of n{meant}")]
    OtherNode { endpoint: String, found: u64, meant: u64 },
    #[error("the node at {endpoint} is starting, or belongs to no cluster yet")]
    Newcomer { endpoint: String },
    #[error("n{node} at {endpoint} runs on another data directory than it joined with")]
    OtherDirectory { endpoint: String, node: u64 },
    #[error("n{node} has lost data: {what}; remove it and join it again as a new node")]
    Forgetful { node: u64, what: String },
    #[error("n{node} runs a release that is too old for this cluster")]
    OldRelease { node: u64 },
    #[error("n{node} is starting")]
    Starting { node: u64 },
    #[error("n{node} runs on a moved directory, and does not take part yet")]
    InDoubt { node: u64 },
    #[error("n{node} knows that this node has lost data")]
    Witness { node: u64 },
}

impl Roster {
    /// This node's greeting to another node. `to` is that node's id, if known.
    pub(crate) fn greeting(&self, to: Option<u64>) -> peer::HelloRequest {
        let own = self.own.clone();
        let from = peer::Introduction {
            cluster_id: own.cluster_id,
            node_id: own.node_id,
            incarnation: own.incarnation,
            nonce: own.nonce,
            starts: self.start().starts,
            peer_endpoint: own.peer_endpoint,
        };
        let heard = to.and_then(|to| self.testimony(to));
        peer::HelloRequest { from: Some(from), heard, fork: self.invitation() }
    }

    /// This node's answer to a greeting.
    pub(crate) fn answer(&self, greeting: &peer::HelloRequest) -> peer::HelloResponse {
        let from = greeting.from.clone().unwrap_or_default();
        let is_ours = from.cluster_id == self.own.cluster_id;
        let whereabouts = |(id, known): (&u64, &Known)| peer::Whereabouts {
            node_id: *id,
            incarnation: known.member.incarnation,
            key: known.member.key.clone(),
            peer_endpoint: match known.elsewhere.first() {
                Some(endpoint) => endpoint.clone(),
                None => known.member.peer_endpoint.clone(),
            },
        };
        let members = match is_ours {
            true => self.read().iter().map(whereabouts).collect(),
            false => Vec::new(),
        };
        peer::HelloResponse {
            cluster_id: self.own.cluster_id.clone(),
            node_id: self.own.node_id,
            incarnation: self.own.incarnation,
            nonce: self.own.nonce,
            level: level::KNOWN,
            starts: self.own.starts,
            began_at: self.began_at.get().copied().filter(|_| self.trust() != Trust::None),
            heard: if is_ours { self.testimony(from.node_id) } else { None },
            members,
            removed: is_ours && self.removed().contains(&from.node_id),
            removed_ids: self.removed().into_iter().filter(|_| is_ours).collect(),
            key: String::new(),
            standing: Some(peer::Standing { in_doubt: self.is_in_doubt(), ..Default::default() }),
            fork: self.invitation(),
        }
    }

    /// Checks whether an answer from an endpoint came from the intended member, and records the answer's content.
    /// Blocks for disk IO if the member has restarted.
    pub(crate) fn recognise(
        &self,
        meant: u64,
        endpoint: &str,
        answer: &peer::HelloResponse,
    ) -> Result<(), Stranger> {
        if answer.cluster_id != self.own.cluster_id || answer.node_id != meant {
            self.meet(meant, endpoint, answer);
            return Err(self.stranger(meant, endpoint, answer));
        }
        let endpoint = endpoint.to_owned();
        let expected = self.member(meant).map(|member| member.incarnation);
        if expected.is_some_and(|expected| expected != answer.incarnation) {
            return Err(Stranger::OtherDirectory { endpoint, node: meant });
        }
        if answer.level < level::PEER_MIN {
            return Err(Stranger::OldRelease { node: meant });
        }
        answer.members.iter().for_each(|member| self.note_elsewhere(member));
        let is_in_doubt = answer.standing.as_ref().is_some_and(|standing| standing.in_doubt);
        if is_in_doubt {
            self.forks.met_copy();
        }
        if answer.began_at.is_none() {
            let node = meant;
            return Err(if is_in_doubt {
                Stranger::InDoubt { node }
            } else {
                Stranger::Starting { node }
            });
        }
        // Before this node makes further calls to the member, check whether the answer shows that this node lost data.
        // A node whose disk was rolled back must not get the member's vote or truncate the member's log.
        if let Some(lost) = self.loss_in_answer(answer) {
            self.forget(&lost);
            return Err(Stranger::Witness { node: meant });
        }
        let now = Start { starts: answer.starts, nonce: answer.nonce };
        let heard = self.heard(meant);
        if let Some(what) = heard.and_then(|heard| forgotten(now, answer.began_at, &heard)) {
            return Err(Stranger::Forgetful { node: meant, what });
        }
        self.hear(meant, answer.incarnation, now);
        self.note_endpoint(meant, answer.incarnation, &endpoint);
        Ok(())
    }

    /// Records whichever node answered at an endpoint where a member was expected.
    pub(crate) fn meet(&self, expected: u64, endpoint: &str, answer: &peer::HelloResponse) {
        self.note_invitation(&answer.fork);
        if answer.cluster_id == self.own.cluster_id {
            self.note_endpoint(answer.node_id, answer.incarnation, endpoint);
        }
        if answer.cluster_id != self.own.cluster_id || answer.node_id != expected {
            self.tell(expected, &self.stranger(expected, endpoint, answer));
        }
    }

    /// Logs that `stranger` answered instead of member `expected`, unless that repeats the last such message.
    pub(crate) fn tell(&self, expected: u64, stranger: &Stranger) {
        let text = stranger.to_string();
        let mut told = locked(&self.told);
        if told.get(&expected) == Some(&text) {
            return;
        }
        match stranger {
            Stranger::OtherNode { found, .. } if *found == self.own.node_id => tracing::warn!(
                "{text}, and n{found} is this node: n{expected} does not count until it is found; \
                 earlier releases counted such answers as those of n{expected}, so writes that they \
                 acknowledged may be on this node only"
            ),
            // Not a warning, because every node gives such answers while it joins or restarts.
            Stranger::Newcomer { .. } => tracing::info!("{text}; its answers are ignored"),
            Stranger::InDoubt { .. } => tracing::info!("{text}"),
            Stranger::Starting { .. } | Stranger::Witness { .. } => tracing::debug!("{text}"),
            Stranger::OtherNode { .. }
            | Stranger::OtherCluster { .. }
            | Stranger::OtherDirectory { .. }
            | Stranger::Forgetful { .. }
            | Stranger::OldRelease { .. } => tracing::warn!("{text}; its answers are ignored"),
        }
        told.insert(expected, text);
    }

    /// Parses `line`, which describes the fork that created a peer's cluster. Records it if our cluster was forked.
    pub(crate) fn note_invitation(&self, line: &str) {
        if let Some(fork) = Fork::parse(line).filter(|fork| fork.from == self.own.cluster_id) {
            self.forks.invite(fork);
        }
    }

    fn invitation(&self) -> String {
        self.own.fork.as_ref().map(Fork::to_string).unwrap_or_default()
    }

    /// Identifies the node that answered in a member's place.
    fn stranger(&self, meant: u64, endpoint: &str, answer: &peer::HelloResponse) -> Stranger {
        let (endpoint, theirs) = (endpoint.to_owned(), answer.cluster_id.clone());
        if theirs.is_empty() {
            Stranger::Newcomer { endpoint }
        } else if theirs != self.own.cluster_id {
            if holdfast_proto::succeeds(&theirs, &self.own.cluster_id) {
                self.successor.get_or_init(|| theirs.clone());
            }
            Stranger::OtherCluster { endpoint, theirs, ours: self.own.cluster_id.clone() }
        } else {
            Stranger::OtherNode { endpoint, found: answer.node_id, meant }
        }
    }

    /// Records a member's reported address, as a fallback if the member is not found at its known address.
    fn note_elsewhere(&self, told: &peer::Whereabouts) {
        let mut known = self.write();
        let Some(known) = known.get_mut(&told.node_id) else { return };
        let endpoint = &told.peer_endpoint;
        let is_new = *endpoint != known.member.peer_endpoint && !known.elsewhere.contains(endpoint);
        let is_other = told.node_id != self.own.node_id && !endpoint.is_empty();
        if is_new && is_other && known.member.incarnation == told.incarnation {
            known.elsewhere.truncate(ELSEWHERE_MAX - 1);
            known.elsewhere.push(endpoint.clone());
        }
    }

    /// The ids of removed nodes, according to the applied state.
    fn removed(&self) -> BTreeSet<u64> {
        let Some(applied) = self.applied.get() else { return BTreeSet::new() };
        // The error can be ignored here: the state machine also detects an unreadable membership, and stops the node.
        let Ok(meta) = snapshot_meta(&applied.state()) else { return BTreeSet::new() };
        let members = meta.last_membership.membership();
        let removed = members.nodes().flat_map(|(_, member)| member.removed.iter().copied());
        removed.filter(|id| members.get_node(id).is_none()).collect()
    }
}
