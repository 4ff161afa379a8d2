//! Linearizable reads, using one ReadIndex round for all waiting reads (Raft dissertation, section 6.4).
//!
//! Reads wait in a queue. A task takes all waiting reads and asks the leader, locally or over the network, for its
//! commit index as confirmed by a quorum. The task waits until this node has applied that index, and then releases the
//! reads. Reads that arrive in the meantime join the next round, so a round never serves a read that arrived after the
//! round began.
//!
//! The task runs on the threads of the client port. So a round on the leader crosses no threads, and a round on a follower
//! crosses to those of consensus once.
//!
//! Reads do not rely on a leader lease. A restarted voter votes immediately, so such a lease would guarantee nothing.

use std::time::Duration;

use holdfast_machine::State;
use openraft::async_runtime::WatchReceiver as _;
use tokio::sync::{mpsc, oneshot};

use super::leadership::{Epoch, Lead, Leader};
use crate::liveness::timers::COMMIT_WAIT_MAX;
use crate::raft::network::Peers;
use crate::raft::replication::confirm::{Asker, Confirmer};
use crate::raft::replication::inbox::Inbox;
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
    rounds: Rounds,
    queue: mpsc::Sender<Waiting>,
}

impl Reads {
    pub(crate) fn start(
        inbox: &Inbox,
        lead: &watch::Receiver<Lead>,
        peers: &Peers,
        tasks: &runtime::Tasks,
        clients: runtime::Spawner,
    ) -> Reads {
        let (queue, waiting) = mpsc::channel(WAITING_MAX);
        let confirmer = Confirmer::start(inbox, peers, tasks, &clients);
        let rounds = Rounds { inbox: inbox.clone(), peers: peers.clone(), confirmer };
        tasks.keep(clients(Box::pin(rounds.clone().run(lead.clone(), waiting))));
        Reads { rounds, queue }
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
            Some(Ok(outcome)) => outcome.map(|()| self.rounds.inbox.applied.state()),
        }
    }

    /// Confirms that this node still leads in `epoch`, and has applied every write acknowledged before the call.
    pub(crate) async fn barrier_here(&self, epoch: &Epoch) -> bool {
        self.rounds.confirm_here(epoch, runtime::now() + self.round_max()).await
    }

    /// Timeout for one read round, based on the measured round-trip times of the links.
    pub(crate) fn round_max(&self) -> Duration {
        self.rounds.round_max()
    }

    /// Returns the log index that a follower's reads must wait for; `None` unless a quorum confirms this leader.
    pub(crate) async fn read_index(
        &self,
        epoch: &Epoch,
        asker: Asker,
        deadline: Instant,
    ) -> Option<u64> {
        runtime::until(deadline, self.rounds.confirmer.read_index(epoch.term, Some(asker))).await?
    }
}

/// Runs ReadIndex rounds. This struct must not hold a sender of the read queue, or the queue would never close.
#[derive(Clone)]
struct Rounds {
    inbox: Inbox,
    peers: Peers,
    confirmer: Confirmer,
}

impl Rounds {
    async fn run(self, mut lead: watch::Receiver<Lead>, mut queue: mpsc::Receiver<Waiting>) {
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
                    let is_confirmed = self.round(leader).await;
                    if !is_confirmed {
                        runtime::sleep(RETRY_PAUSE).await;
                    }
                    is_confirmed
                };
                runtime::select! {
                    is_confirmed = round => if is_confirmed { break Ok(()) },
                    () = self.stays_behind(term) => break Err(ReadFailed::Behind),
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

    fn round_max(&self) -> Duration {
        self.inbox.tracker.links.patience_for_any(ROUND_MAX, ROUND_TRIPS)
    }

    /// Completes only if openraft is still below `term`, the term of the known leader, after `BEHIND_MAX`.
    async fn stays_behind(&self, term: u64) {
        let metrics = self.inbox.raft.server_metrics();
        let is_behind = || metrics.borrow_watched().vote.leader_id.term < term;
        if is_behind() {
            runtime::sleep(BEHIND_MAX).await;
        }
        if !is_behind() {
            std::future::pending().await
        }
    }

    async fn round(&self, leader: Leader) -> bool {
        let deadline = runtime::now() + self.round_max();
        match leader {
            Leader::None => false,
            Leader::Me(epoch) => self.confirm_here(&epoch, deadline).await,
            Leader::Other(id) => match self.peers.read_index(id, self.inbox.term(), deadline).await
            {
                // Another round would only ask for a later index, which a lagging node would miss again.
                Ok(read) => self.reach(read.index, deadline + COMMIT_WAIT_MAX).await,
                Err(_) => false,
            },
        }
    }

    async fn confirm_here(&self, epoch: &Epoch, deadline: Instant) -> bool {
        match runtime::until(deadline, self.confirmer.read_index(epoch.term, None)).await {
            Some(Some(index)) => self.reach(index, deadline).await,
            Some(None) | None => false,
        }
    }

    async fn reach(&self, index: u64, deadline: Instant) -> bool {
        let applied = &self.inbox.applied;
        applied.index() >= index || applied.reach(index, deadline).await.is_some()
    }
}
