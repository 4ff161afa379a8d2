//! Decides whether this node accepts a call from another node.

use holdfast_machine::level;

use super::memory::{Start, forgotten};
use super::{Roster, Trust};

/// What a call between nodes asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asks {
    /// The caller asks this node to stand for election.
    Stand,
    /// The caller asks for a vote.
    Vote,
    /// The caller asks this node to store log entries or a snapshot, or to confirm a read.
    Store,
    /// Any call that does not ask this node to vote, stand for election or store anything.
    Other,
}

/// The sender and the target of a call.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) cluster_id: String,
    pub(crate) node_id: u64,
    pub(crate) incarnation: u64,
    /// The caller's boot count and nonce. The count is 0 if the caller is in doubt (on a copied directory).
    pub(crate) start: Start,
    /// The highest feature level that the caller supports; 0 if it does not say.
    pub(crate) level: u64,
    /// The target's id and incarnation. A `Hello` has no target.
    pub(crate) to: Option<(u64, u64)>,
}

impl Caller {
    /// Whether the caller's release is below the floor.
    pub(crate) fn is_old(&self) -> bool {
        self.level < level::PEER_MIN.into()
    }
}

/// Why a caller is refused. The first word of each message is stable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unwelcome {
    #[error("foreign-cluster: n{node} belongs to cluster {ours}, the caller to {theirs:?}")]
    OtherCluster { node: u64, ours: String, theirs: String },
    #[error("other-node: this is n{own}, but the call is for n{meant}")]
    NotMeant { own: u64, meant: u64 },
    #[error("other-node: the call is for another data directory of n{own}")]
    OtherIncarnation { own: u64 },
    #[error("old-release: n{0} runs a release that is too old for this cluster")]
    OldRelease(u64),
    #[error(
        "in-doubt: n{0} runs on a moved directory and does not vote until the others have a leader"
    )]
    InDoubt(u64),
    #[error("removed: n{0} is not a member of this cluster; join it again with an empty directory")]
    NotMember(u64),
    #[error(
        "wiped-directory: n{node} was set up with incarnation {known:016x}, but the caller has \
         {found:016x}; remove n{node} and join again with an empty directory"
    )]
    OtherDirectory { node: u64, known: u64, found: u64 },
    #[error("outdated-directory: n{node} has lost data: {what}")]
    Forgetful { node: u64, what: String },
    #[error(
        "copied-directory: n{node} is alive at {endpoint}; the caller runs on a copy of its \
         directory and must stop"
    )]
    Copy { node: u64, endpoint: String },
}

impl Roster {
    /// Checks that a call is addressed to this node and comes from a member. `leads` means that this node is the
    /// leader, and therefore knows all members.
    pub(crate) fn admit(&self, caller: &Caller, asks: Asks, leads: bool) -> Result<(), Unwelcome> {
        let own = self.own.node_id;
        let is_allowed = match asks {
            Asks::Stand => self.is_trusted(),
            Asks::Vote => !self.is_in_doubt(),
            Asks::Store => self.trust() != Trust::None,
            Asks::Other => true,
        };
        if !is_allowed {
            return Err(Unwelcome::InDoubt(own));
        }
        match caller.to {
            Some((meant, _)) if meant != own => Err(Unwelcome::NotMeant { own, meant }),
            Some((_, incarnation)) if incarnation != self.own.incarnation => {
                Err(Unwelcome::OtherIncarnation { own })
            }
            Some(_) if !caller.is_old() => self.admit_member(caller, leads),
            Some(_) | None => {
                self.admit_member(caller, leads)?;
                Err(Unwelcome::OldRelease(caller.node_id))
            }
        }
    }

    /// Checks that a call is from this node's cluster.
    pub(crate) fn admit_cluster(&self, theirs: &str) -> Result<(), Unwelcome> {
        let (node, ours) = (self.own.node_id, self.own.cluster_id.clone());
        match ours == theirs {
            true => Ok(()),
            false => Err(Unwelcome::OtherCluster { node, ours, theirs: theirs.to_owned() }),
        }
    }

    /// Checks that a call is from a member, regardless of its target.
    pub(crate) fn admit_member(&self, caller: &Caller, leads: bool) -> Result<(), Unwelcome> {
        self.admit_cluster(&caller.cluster_id)?;
        let node = caller.node_id;
        let Some(member) = self.member(node) else {
            // Only the leader refuses an unknown caller. Any other node may lag, and not know of a new member yet.
            return if leads { Err(Unwelcome::NotMember(node)) } else { Ok(()) };
        };
        let (known, found) = (member.incarnation, caller.incarnation);
        if known != found {
            return Err(Unwelcome::OtherDirectory { node, known, found });
        }
        let heard = self.heard(node).filter(|_| caller.start.starts > 0);
        match heard.and_then(|heard| forgotten(caller.start, None, &heard)) {
            Some(what) => Err(Unwelcome::Forgetful { node, what }),
            None => Ok(()),
        }
    }
}
