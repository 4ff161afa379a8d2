//! Linearizable reads: ReadIndex (Raft dissertation, section 6.4), one for all reads that wait.
//!
//! The model: a read joins the waiting ones; a task takes all that wait, asks the leader (itself,
//! or over the wire) up to which index a quorum-confirmed leader has committed, waits until this
//! node has applied that much, and lets them go. Whoever arrives meanwhile takes part in the next
//! round: a round never serves a read that began after it.
//!
//! There is no lease read: a restarted voter votes at once, so a leader's lease promises nothing.

use std::sync::Arc;
use std::time::Duration;

use holdfast_machine::State;
#[cfg(feature = "sim")]
use holdfast_machine::plant::{self, Plant};
use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver as _;
use tokio::sync::{mpsc, oneshot};

use super::leadership::{Lead, Leader};
use crate::raft::Raft;
use crate::raft::network::Peers;
use crate::raft::roster::Roster;
use crate::raft::storage::machine::Applied;
use crate::runtime::{self, Instant, watch};

/// How many reads wait at most; one more is refused as overloaded.
const WAITING_MAX: usize = 16_384;
/// The round trips of a round at a follower: to the leader, from there to a quorum, and the entries that were on
/// their way. One more for a connection.
const ROUND_TRIPS: u32 = 4;
/// How long one round between near nodes may take before it is tried again; a leader that lost its quorum never
/// answers. Longer than an election, so that a round is not repeated for nothing.
const ROUND_MAX: Duration = Duration::from_millis(1000);
/// Pause between rounds that failed at once, such as against a leader that has just stepped down.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// A node whose consensus has not come to the leader's term for so long waits for its disk, and what is
/// committed does not arrive in its state. A disk in order takes milliseconds to save a term.
const BEHIND_MAX: Duration = Duration::from_millis(200);

/// Why a linearizable read has no answer. It changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadFailed {
    /// No quorum confirmed a leader before the deadline.
    NoLeader,
    /// This node cannot follow the leader; others may.
    Behind,
    Overloaded,
    Stopping,
}

/// Waits for a round, and learns how it ended.
type Waiting = oneshot::Sender<Result<(), ReadFailed>>;

/// The way to a linearizable state.
#[derive(Clone)]
pub(crate) struct Reads {
    confirmer: Confirmer,
    queue: mpsc::Sender<Waiting>,
}

impl Reads {
    pub(crate) fn start(
        raft: Raft,
        applied: Arc<Applied>,
        lead: watch::Receiver<Lead>,
        peers: Peers,
        tasks: &runtime::Tasks,
    ) -> Reads {
        let (queue, waiting) = mpsc::channel(WAITING_MAX);
        let confirmer = Confirmer { raft, applied, roster: Arc::clone(peers.roster()) };
        tasks.spawn(rounds(confirmer.clone(), lead, peers, waiting));
        Reads { confirmer, queue }
    }

    /// How many reads wait for the next round.
    pub(crate) fn waiting(&self) -> usize {
        self.queue.max_capacity() - self.queue.capacity()
    }

    /// A state at least as new as every write acknowledged before this call, anywhere.
    pub(crate) async fn linearizable(&self, deadline: Instant) -> Result<State, ReadFailed> {
        let (done, confirmed) = oneshot::channel();
        self.queue.try_send(done).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => ReadFailed::Overloaded,
            mpsc::error::TrySendError::Closed(_) => ReadFailed::Stopping,
        })?;
        match runtime::until(deadline, confirmed).await {
            None => Err(ReadFailed::NoLeader),
            Some(Err(_)) => Err(ReadFailed::Stopping),
            Some(Ok(outcome)) => outcome.map(|()| self.confirmer.applied.state()),
        }
    }

    /// Confirms that this node leads and has applied whatever was acknowledged before the call.
    pub(crate) async fn barrier_here(&self) -> bool {
        self.confirmer.confirm_here(runtime::now() + self.round_max()).await
    }

    /// How long one round may take on the measured links.
    pub(crate) fn round_max(&self) -> Duration {
        self.confirmer.round_max()
    }

    /// The index that a linearizable read must see, if this node leads and a quorum confirms it.
    pub(crate) async fn read_index(&self, deadline: Instant) -> Option<u64> {
        self.confirmer.read_index(deadline).await
    }
}

/// What a round needs; holds no sender of the queue it drains, so that the queue can close.
#[derive(Clone)]
struct Confirmer {
    raft: Raft,
    applied: Arc<Applied>,
    roster: Arc<Roster>,
}

async fn rounds(
    confirmer: Confirmer,
    mut lead: watch::Receiver<Lead>,
    peers: Peers,
    mut queue: mpsc::Receiver<Waiting>,
) {
    let mut waiting = Vec::new();
    while queue.recv_many(&mut waiting, WAITING_MAX).await > 0 {
        let outcome = loop {
            // Those whose deadline has passed are gone.
            waiting.retain(|done| !done.is_closed());
            if waiting.is_empty() {
                break Ok(());
            }
            let Lead { term, leader, .. } = lead.borrow_and_update().clone();
            let round = async {
                let is_confirmed = confirmer.round(leader, &peers).await;
                if !is_confirmed {
                    runtime::sleep(RETRY_PAUSE).await;
                }
                is_confirmed
            };
            runtime::select! {
                is_confirmed = round => if is_confirmed { break Ok(()) },
                () = confirmer.stays_behind(term) => break Err(ReadFailed::Behind),
                // The leader that was asked may never answer; the next one does.
                changed = lead.changed() => if changed.is_err() { return },
            }
        };
        for done in waiting.drain(..) {
            // Gone at its deadline: a read leaves nothing behind.
            let _ = done.send(outcome);
        }
    }
}

impl Confirmer {
    fn round_max(&self) -> Duration {
        self.roster.distances.patience_for_any(ROUND_MAX, ROUND_TRIPS)
    }

    async fn read_index(&self, deadline: Instant) -> Option<u64> {
        #[cfg(feature = "sim")]
        if plant::is(Plant::ReadWithoutQuorum) {
            return Some(crate::raft::storage::machine::applied_index(&self.applied.state()));
        }
        let began = runtime::now();
        let confirmed = async {
            let read = self.raft.get_read_log_id(ReadPolicy::ReadIndex).await;
            let (read, _applied) = read.ok()?;
            // The term in which the index was taken: being followed in a later one proves nothing about it.
            let term = read.committed_leader_id().term;
            let membership =
                Arc::clone(&self.raft.server_metrics().borrow_watched().membership_config);
            let (own, voters) = (self.roster.own().node_id, membership.membership());
            self.roster.followed.after(began, term, own, voters.get_joint_config()).await;
            Some(read.index())
        };
        runtime::until(deadline, confirmed).await?
    }

    /// Returns if consensus on this node does not come to a term in which it has heard a leader.
    async fn stays_behind(&self, term: u64) {
        let metrics = self.raft.server_metrics();
        let is_behind = || metrics.borrow_watched().vote.leader_id.term < term;
        if is_behind() {
            runtime::sleep(BEHIND_MAX).await;
        }
        if !is_behind() {
            std::future::pending().await
        }
    }

    async fn confirm_here(&self, deadline: Instant) -> bool {
        match self.read_index(deadline).await {
            Some(index) => self.applied.reach(index, deadline).await.is_some(),
            None => false,
        }
    }

    async fn round(&self, leader: Leader, peers: &Peers) -> bool {
        let deadline = runtime::now() + self.round_max();
        match leader {
            Leader::None => false,
            Leader::Me(_) => self.confirm_here(deadline).await,
            Leader::Other(id) => match peers.read_index(id, deadline).await {
                Ok(index) => self.applied.reach(index, deadline).await.is_some(),
                Err(_) => false,
            },
        }
    }
}
