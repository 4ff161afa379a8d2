//! Decides whether a node can currently serve linearizable calls, and if not, why.
//!
//! A leader is ready while a quorum answers it. A follower or learner is ready while it hears from the leader, can
//! reach the leader, and has caught up. Readiness ends after a silence of one election timeout (longer on slow links),
//! because another node may lead by then. A node whose Raft is blocked on the disk is not ready, because it cannot
//! apply what the others commit. A node whose disk is only slow is ready, and reports the slow disk.
//! No node is ready while its leader has no quorum or an overdue entry, even if heartbeats pass.

use std::fmt;
use std::time::Duration;

use holdfast_proto::v1::NotReadyKind;

use super::outlook::Outlook;
use super::timers::{COMMIT_WAIT_MAX, UNREACHABLE_AFTER};

/// The status of a ready node, including the leader that executes its calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ready {
    pub(crate) leader: u64,
    pub(crate) term: u64,
    /// A description of the problem if this node's disk is slow.
    pub(crate) slow: Option<String>,
}

/// Why a node cannot serve linearizable calls.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NotReady {
    #[error("no leader is known in term {term}")]
    NoLeader { term: u64 },
    #[error("no contact with the leader, n{leader}, for {limit_ms} ms")]
    Silent { leader: u64, limit_ms: u64 },
    #[error("this node leads, but no quorum has answered for {limit_ms} ms")]
    NoQuorum { limit_ms: u64 },
    #[error("the leader, n{leader}, has no quorum that stores its entries")]
    CannotCommit { leader: u64 },
    #[error("writes have stopped: an entry has waited {seconds} s for its commit")]
    Overdue { seconds: u64 },
    #[error("this node has not yet applied an entry of the new leader, n{leader}")]
    NewLeader { leader: u64 },
    #[error("this node is waiting for its disk while n{leader} leads: {slow}")]
    Behind { leader: u64, slow: String },
    #[error("this node is catching up: it has applied entry {applied} of {committed}")]
    CatchingUp { applied: u64, committed: u64 },
    #[error("this node hears the leader, n{leader}, but cannot reach it: {cause}")]
    Unreachable { leader: u64, cause: String },
    #[error("moved: {0}")]
    Moved(String),
    #[error("{0}")]
    WritesRefused(String),
    #[error("this node is stopping: {0}")]
    Stopping(String),
}

/// What a node knows about its leader and itself.
#[derive(Default)]
pub(crate) struct Facts {
    pub(crate) term: u64,
    /// The leader of that term, which may be this node.
    pub(crate) leader: Option<u64>,
    /// Present if the leader is another node.
    pub(crate) follower: Option<Follower>,
    /// The limit in milliseconds, if the leader has been silent for longer. For a leader, the same for its quorum.
    pub(crate) silent_for_ms: Option<u64>,
    pub(crate) outlook: Outlook,
    /// The text of the alarm, if this node's disk is slow.
    pub(crate) slow: Option<String>,
    /// What a moved node waits for.
    pub(crate) moved: Option<String>,
}

/// How far a follower or learner keeps up.
#[derive(Default)]
pub(crate) struct Follower {
    /// The term that its Raft instance has reached. It lags while Raft waits for the disk.
    pub(crate) raft_term: u64,
    /// How long its disk has finished nothing while a write waits.
    pub(crate) hung_for: Duration,
    /// The term and the index of the last applied entry.
    pub(crate) applied_term: u64,
    pub(crate) applied: u64,
    /// The leader's commit index, if this node is catching up.
    pub(crate) behind: Option<u64>,
    /// How long its calls to the leader have failed, and why.
    pub(crate) failing: Option<(Duration, String)>,
}

impl NotReady {
    pub(crate) fn kind(&self) -> NotReadyKind {
        match self {
            NotReady::Overdue { .. } => NotReadyKind::Overdue,
            NotReady::Moved(_) => NotReadyKind::Moved,
            NotReady::NoLeader { .. }
            | NotReady::Silent { .. }
            | NotReady::NoQuorum { .. }
            | NotReady::CannotCommit { .. }
            | NotReady::NewLeader { .. }
            | NotReady::Behind { .. }
            | NotReady::CatchingUp { .. }
            | NotReady::Unreachable { .. }
            | NotReady::WritesRefused(_)
            | NotReady::Stopping(_) => NotReadyKind::Other,
        }
    }
}

impl Facts {
    pub(crate) fn judge(self) -> Result<Ready, NotReady> {
        let Facts { term, leader, follower, silent_for_ms, outlook, slow, moved } = self;
        let leader = match (leader, silent_for_ms, moved) {
            (Some(leader), None, _) => leader,
            (_, _, Some(waits)) => return Err(NotReady::Moved(waits)),
            (None, _, None) => return Err(NotReady::NoLeader { term }),
            (Some(leader), Some(limit_ms), None) if follower.is_some() => {
                return Err(NotReady::Silent { leader, limit_ms });
            }
            (Some(_), Some(limit_ms), None) => return Err(NotReady::NoQuorum { limit_ms }),
        };
        let outlook = outlook.of(term);
        if outlook.lacks_quorum() {
            return Err(NotReady::CannotCommit { leader });
        }
        let ready = Ready { leader, term, slow };
        match follower.and_then(|it| it.obstacle(&ready, outlook)).or_else(|| overdue(outlook)) {
            Some(obstacle) => Err(obstacle),
            None => Ok(ready),
        }
    }
}

impl Follower {
    /// A follower that hears its leader must also be able to call it, and to answer from local state.
    fn obstacle(self, ready: &Ready, outlook: Outlook) -> Option<NotReady> {
        let leader = ready.leader;
        let waits_for_disk = self.raft_term < ready.term || self.hung_for >= COMMIT_WAIT_MAX;
        if let Some(slow) = ready.slow.clone().filter(|_| waits_for_disk) {
            Some(NotReady::Behind { leader, slow })
        } else if let Some(committed) = self.behind {
            Some(NotReady::CatchingUp { applied: self.applied, committed })
        } else if let Some(overdue) = overdue(outlook) {
            Some(overdue)
        } else if self.applied_term < ready.term {
            Some(NotReady::NewLeader { leader })
        } else {
            let (_, cause) = self.failing.filter(|(lasted, _)| *lasted > UNREACHABLE_AFTER)?;
            Some(NotReady::Unreachable { leader, cause })
        }
    }
}

/// The veto: once an entry has waited too long, no node is ready, whatever else it knows.
pub(crate) fn overdue(outlook: Outlook) -> Option<NotReady> {
    let wait = outlook.commit_wait();
    (wait >= COMMIT_WAIT_MAX).then_some(NotReady::Overdue { seconds: wait.as_secs() })
}

impl fmt::Display for Ready {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{} leads in term {}", self.leader, self.term)?;
        self.slow.as_ref().map_or(Ok(()), |slow| write!(f, "; {slow}"))
    }
}
