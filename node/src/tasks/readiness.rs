//! Decides whether this node can currently serve linearizable calls, and if not, why.
//!
//! A leader is ready while a quorum answers it. A follower or learner is ready while it hears from the leader, can
//! reach the leader, and has caught up. Readiness ends after a silence of one election timeout (longer on slow links),
//! because another node may lead by then. A node whose Raft is blocked on the disk is not ready, because it cannot
//! apply what the others commit. A node whose disk is only slow is ready, and reports the slow disk.
//! No node is ready while its leader cannot commit, even if heartbeats pass.
//!
//! Watches outlast a short loss of readiness, such as an election. They end once the node is *stale*.

use std::fmt;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver as _;

use crate::monitoring::alarm;
use crate::monitoring::words::{MOVED, millis};
use crate::request::leadership::{Lead, Leader, SILENT_TRIPS};
use crate::request::node::Node;

/// How long calls must fail before the leader counts as unreachable. A single call can fail when a connection is
/// replaced.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(1);
/// How long a node keeps serving watches while it has no contact with a leader, or lags behind the leader.
const OUT_OF_TOUCH_MAX: Duration = Duration::from_secs(3);
/// How long it keeps serving them under a leader that cannot commit. That leader took about two seconds to notice.
const QUORUM_LOSS_MAX: Duration = Duration::from_secs(1);
/// How often a watch without events checks [`Node::is_stale`].
pub(crate) const STALE_CHECK_EVERY: Duration = Duration::from_secs(1);

/// The status of a ready node, including the leader that executes its calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ready {
    pub(crate) leader: u64,
    pub(crate) term: u64,
    /// A description of the problem if this node's disk is slow.
    pub(crate) slow: Option<String>,
}

impl fmt::Display for Ready {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{} leads in term {}", self.leader, self.term)?;
        self.slow.as_ref().map_or(Ok(()), |slow| write!(f, "; {slow}"))
    }
}

/// Why this node cannot serve linearizable calls.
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
    #[error("this node is waiting for its disk while n{leader} leads: {slow}")]
    Behind { leader: u64, slow: String },
    #[error("this node is catching up: it has applied entry {applied} of {committed}")]
    CatchingUp { applied: u64, committed: u64 },
    #[error("this node hears the leader, n{leader}, but cannot reach it: {cause}")]
    Unreachable { leader: u64, cause: String },
    #[error("{MOVED}{0}")]
    Moved(String),
    #[error("{0}")]
    WritesRefused(String),
    #[error("this node is stopping: {0}")]
    Stopping(String),
}

impl Node {
    /// Whether this node can serve linearizable calls now.
    pub(crate) fn readiness(&self) -> Result<Ready, NotReady> {
        if let Some(reason) = self.stop_reason.borrow().clone() {
            return Err(NotReady::Stopping(reason));
        }
        if let Some(reason) = self.alarms.refuses_writes() {
            return Err(NotReady::WritesRefused(reason));
        }
        let lead = self.lead.borrow().clone();
        let limit_ms = self.silence_max_ms(&lead.leader);
        let in_touch = self.is_in_touch(Duration::from_millis(limit_ms));
        let term = lead.term;
        let slow = self.alarms.text(alarm::DISK_SLOW);
        let is_led = in_touch && !matches!(lead.leader, Leader::None);
        if !is_led && let Some(waits) = self.peers.roster().forks.waits() {
            return Err(NotReady::Moved(waits));
        }
        let own = self.peers.own().node_id;
        let lacks_quorum = self.peers.roster().quorum_loss.duration(term).is_some();
        match lead.leader {
            Leader::None => Err(NotReady::NoLeader { term }),
            Leader::Me(_) if !in_touch => Err(NotReady::NoQuorum { limit_ms }),
            Leader::Other(leader) if !in_touch => Err(NotReady::Silent { leader, limit_ms }),
            Leader::Me(_) if lacks_quorum => Err(NotReady::CannotCommit { leader: own }),
            Leader::Other(leader) if lacks_quorum => Err(NotReady::CannotCommit { leader }),
            Leader::Me(_) => Ok(Ready { leader: own, term, slow }),
            Leader::Other(leader) => match slow {
                Some(slow) if self.is_behind(term) => Err(NotReady::Behind { leader, slow }),
                slow => self.follows(&lead, leader).map(|()| Ready { leader, term, slow }),
            },
        }
    }

    /// Whether the cluster may be committing writes of which this node hears nothing. Such a node starts no watch.
    pub(crate) fn is_cut_off(&self) -> bool {
        !self.is_in_touch(OUT_OF_TOUCH_MAX)
            || self.peers.roster().quorum_loss.latest() >= Some(QUORUM_LOSS_MAX)
    }

    /// Whether a watch without events must move to another node. Lag matters because a node with a hung disk or a narrow
    /// link still hears from the leader, but would never report a grant to a waiting client.
    pub(crate) fn is_stale(&self) -> bool {
        self.is_cut_off()
            || self.inbox.lag.behind_for(self.applied.index()) >= Some(OUT_OF_TOUCH_MAX)
    }

    /// The leader that this node hears from. Returns this node's own id if a quorum follows this node.
    pub(crate) fn live_leader(&self) -> Option<u64> {
        let leader = self.lead.borrow().leader.clone();
        let id = match leader {
            Leader::None => return None,
            Leader::Me(_) => self.peers.own().node_id,
            Leader::Other(id) => id,
        };
        self.is_in_touch(Duration::from_millis(self.silence_max_ms(&leader))).then_some(id)
    }

    fn silence_max_ms(&self, leader: &Leader) -> u64 {
        let distances = &self.peers.roster().distances;
        let far = match leader {
            Leader::Other(id) => distances.trips(*id, SILENT_TRIPS),
            Leader::None | Leader::Me(_) => distances.patience_for_any(Duration::ZERO, 2),
        };
        self.config.election_max_ms.max(millis(far))
    }

    /// Checks a follower that hears from its leader. The follower must also be able to call the leader, and to answer
    /// from local state.
    fn follows(&self, lead: &Lead, leader: u64) -> Result<(), NotReady> {
        let applied = self.applied.index();
        if let Some(committed) = self.inbox.lag.behind(applied) {
            return Err(NotReady::CatchingUp { applied, committed });
        }
        let distances = &self.peers.roster().distances;
        let Some(link) = distances.link(leader) else { return Ok(()) };
        let is_current = link.failed_at > Some(lead.since) || distances.is_narrow(leader);
        match link.failure() {
            Some((since, cause)) if is_current && since.elapsed() > UNREACHABLE_AFTER => {
                Err(NotReady::Unreachable { leader, cause: cause.to_owned() })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Whether this node has heard of a term that its Raft instance has not reached yet.
    fn is_behind(&self, term: u64) -> bool {
        self.raft.server_metrics().borrow_watched().vote.leader_id.term < term
    }

    /// Whether this node led a quorum, or heard from a leader, within `recent`.
    pub(crate) fn is_in_touch(&self, recent: Duration) -> bool {
        match self.lead.borrow().leader {
            Leader::None | Leader::Other(_) => {
                self.pace.silence().is_some_and(|silence| silence <= recent)
            }
            Leader::Me(_) => {
                let alone = self.raft.voter_ids().count() == 1;
                let metrics = self.raft.data_metrics();
                let acked = metrics.borrow_watched().last_quorum_acked;
                alone || acked.is_some_and(|acked| acked.elapsed() <= recent)
            }
        }
    }
}
