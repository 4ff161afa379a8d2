//! Decides whether this node can currently serve linearizable calls, and if not, why.
//!
//! A leader is ready while a quorum answers it. A follower or learner is ready while it hears from the leader, can
//! reach the leader, and has caught up. Readiness ends after a silence of one election timeout (longer on slow links),
//! because another node may lead by then. A node whose Raft is blocked on the disk is not ready, because it cannot
//! apply what the others commit. A node whose disk is only slow is ready, and reports the slow disk.

use std::fmt;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver as _;

use crate::monitoring::alarm;
use crate::monitoring::words::millis;
use crate::request::leadership::{Lead, Leader, SILENT_TRIPS};
use crate::request::node::Node;

/// How long calls must fail before the leader counts as unreachable. A single call can fail when a connection is
/// replaced.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(1);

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
    #[error("this node is waiting for its disk while n{leader} leads: {slow}")]
    Behind { leader: u64, slow: String },
    #[error("this node is catching up: it has applied entry {applied} of {committed}")]
    CatchingUp { applied: u64, committed: u64 },
    #[error("this node hears the leader, n{leader}, but cannot reach it: {cause}")]
    Unreachable { leader: u64, cause: String },
    /// Keep the prefix "moved" in this message, because `holdfast status` matches on it.
    #[error("moved: {0}")]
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
        match lead.leader {
            Leader::None => Err(NotReady::NoLeader { term }),
            Leader::Me(_) if !in_touch => Err(NotReady::NoQuorum { limit_ms }),
            Leader::Other(leader) if !in_touch => Err(NotReady::Silent { leader, limit_ms }),
            Leader::Me(_) => Ok(Ready { leader: self.peers.own().node_id, term, slow }),
            Leader::Other(leader) => match slow {
                Some(slow) if self.is_behind(term) => Err(NotReady::Behind { leader, slow }),
                slow => self.follows(&lead, leader).map(|()| Ready { leader, term, slow }),
            },
        }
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
        match self.peers.roster().distances.link(leader) {
            Some(link)
                if link.failed_at > Some(lead.since)
                    && link.since.elapsed() > UNREACHABLE_AFTER =>
            {
                Err(NotReady::Unreachable { leader, cause: link.last_error })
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
