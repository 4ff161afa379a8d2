//! Linearizable reads, using one ReadIndex round for all waiting reads (Raft dissertation, section 6.4).
//!
//! Reads wait in a queue. A task takes all waiting reads and asks the leader, locally or over the network, for its
//! commit index as confirmed by a quorum. The task waits until this node has applied that index, and then releases the
//! reads. Reads that arrive in the meantime join the next round, so a round never serves a read that arrived after the
//! round began.
//!
//! The task runs on the threads of the client port. So a round crosses to the threads of consensus once, not each read.
//!
//! Reads do not rely on a leader lease. A restarted voter votes immediately, so such a lease would guarantee nothing.

use std::sync::Arc;
use std::time::Duration;

use holdfast_machine::State;
#[cfg(feature = "sim")]
use holdfast_machine::plant::{self, Plant};
use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver as _;
use tokio::sync::{mpsc, oneshot};

use super::leadership::{Lead, Leader};
use crate::liveness::timers::COMMIT_WAIT_MAX;
use crate::raft::Raft;
use crate::raft::network::Peers;
use crate::raft::storage::applied::Applied;
use crate::raft::tracker::Tracker;
use crate::runtime::{self, Instant, watch};

/// Maximum number of waiting reads. Further reads are refused as overloaded.
const WAITING_MAX: usize = 16_384;
/// Number of round trips in one read round on a follower: one to the leader, one from the leader to a quorum, one for
/// the entries in flight, and one to connect.
const ROUND_TRIPS: u32 = 4;
/// Timeout for one round between nearby nodes. A timeout is needed because a leader that has lost its quorum never
/// answers. The timeout is longer than an election, to avoid needless retries.
const ROUND_MAX: Duration = Duration::from_millis(1000);
/// Pause after a round that failed immediately, for example because the leader has just stepped down.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Maximum time for openraft on this node to adopt the leader's term. A healthy disk saves a term in milliseconds. If
/// it takes longer than this, openraft is blocked on the disk and cannot apply committed entries.
const BEHIND_MAX: Duration = Duration::from_millis(200);

/// Why a linearizable read failed. A failed read changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadFailed {
    /// No quorum confirmed a leader before the deadline.
    NoLeader,
    /// This node lags behind the leader and cannot serve the read. Another node may be able to serve it.
    Behind,
    Overloaded,
    Stopping,
}

/// The reply channel of a read that waits for a ReadIndex round.
type Waiting = oneshot::Sender<Result<(), ReadFailed>>;

/// Serves linearizable reads.
#[derive(Clone)]
pub(crate) struct Reads {
    confirmer: Confirmer,
    queue: mpsc::Sender<Waiting>,
}

impl Reads {
    pub(crate) fn start(
        raft: &Raft,
        applied: &Arc<Applied>,
        lead: &watch::Receiver<Lead>,
        peers: &Peers,
        tasks: &runtime::Tasks,
        clients: runtime::Spawner,
    ) -> Reads {
        let (queue, waiting) = mpsc::channel(WAITING_MAX);
        let (applied, tracker) = (Arc::clone(applied), Arc::clone(peers.tracker()));
        let confirmer = Confirmer { raft: raft.clone(), applied, tracker };
        let rounds = rounds(confirmer.clone(), lead.clone(), peers.clone(), waiting);
        tasks.keep(clients(Box::pin(rounds)));
        Reads { confirmer, queue }
    }

    /// How many reads wait for the next round.
    pub(crate) fn waiting(&self) -> usize {
        self.queue.max_capacity() - self.queue.capacity()
    }

    /// A state that includes every write that any node acknowledged before this call.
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

    /// Confirms that this node is the leader and has applied every write acknowledged before the call.
    pub(crate) async fn barrier_here(&self) -> bool {
        self.confirmer.confirm_here(runtime::now() + self.round_max()).await
    }

    /// Timeout for one read round, based on the measured round-trip times of the links.
    pub(crate) fn round_max(&self) -> Duration {
        self.confirmer.round_max()
    }

    /// Returns the log index that a linearizable read must wait for; `None` unless a quorum confirms this leader.
    pub(crate) async fn read_index(&self, deadline: Instant) -> Option<u64> {
        self.confirmer.read_index(deadline).await
    }
}

/// Runs ReadIndex rounds. This struct must not hold a sender of the read queue, or the queue would never close.
#[derive(Clone)]
struct Confirmer {
    raft: Raft,
    applied: Arc<Applied>,
    tracker: Arc<Tracker>,
}

async fn rounds(
    confirmer: Confirmer,
    mut lead: watch::Receiver<Lead>,
    peers: Peers,
    mut queue: mpsc::Receiver<Waiting>,
) {
    let (mut waiting, mut is_busy) = (Vec::new(), false);
    while queue.recv_many(&mut waiting, WAITING_MAX).await > 0 {
        if is_busy {
            // Let the requests that have already arrived join this round.
            runtime::yield_now().await;
            let room = WAITING_MAX - waiting.len();
            waiting.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(room));
        }
        is_busy = waiting.len() > 1;
        let outcome = loop {
            // Drop the reads whose deadline has passed.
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
                // Retry when the leader changes, because the old leader may never answer.
                changed = lead.changed() => if changed.is_err() { return },
            }
        };
        for done in waiting.drain(..) {
            // A failed send is harmless: the reader has given up at its deadline.
            let _ = done.send(outcome);
        }
    }
}

impl Confirmer {
    fn round_max(&self) -> Duration {
        self.tracker.links.patience_for_any(ROUND_MAX, ROUND_TRIPS)
    }

    async fn read_index(&self, deadline: Instant) -> Option<u64> {
        #[cfg(feature = "sim")]
        if plant::is(Plant::ReadWithoutQuorum) {
            return Some(crate::raft::storage::applied::applied_index(&self.applied.state()));
        }
        let began = runtime::now();
        let confirmed = async {
            let read = self.raft.get_read_log_id(ReadPolicy::ReadIndex).await;
            let (read, _applied) = read.ok()?;
            // Confirm leadership in the term of the read index. Leading a later term does not prove that index current.
            let term = read.committed_leader_id().term;
            let membership =
                Arc::clone(&self.raft.server_metrics().borrow_watched().membership_config);
            let (own, voters) = (*self.raft.node_id(), membership.membership());
            self.tracker.read_index.after(began, term, own, voters.get_joint_config()).await;
            Some(read.index())
        };
        runtime::until(deadline, confirmed).await?
    }

    /// Completes only if openraft is still below `term`, the term of the known leader, after `BEHIND_MAX`.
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
                // Another round would only ask for a later index, which a lagging node would miss again.
                Ok(index) => self.applied.reach(index, deadline + COMMIT_WAIT_MAX).await.is_some(),
                Err(_) => false,
            },
        }
    }
}
