//! Finds the index that a linearizable read must see, and confirms that this node still leads.
//!
//! The leader asks just enough voters for their term, and asks the others when one is late. Neither side involves
//! openraft's core, which costs several times as much as the messages. `lines` carries the questions, and
//! [`answers`](crate::raft::tracker::answers) counts the replies.
//!
//! Invariants:
//! - The index is at least each commit index that this leader had announced or applied when the read arrived. A
//!   follower can apply an entry before the leader does, so the applied index is not enough.
//! - The leader's own term is checked like any voter's, because it may have voted for its successor.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use holdfast_machine::level;
#[cfg(feature = "sim")]
use holdfast_machine::plant::{self, Plant};
use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver as _;

use super::inbox::Inbox;
use super::lines::Lines;
use crate::raft::Raft;
use crate::raft::network::Peers;
use crate::raft::storage::applied::Applied;
use crate::raft::storage::log::Log;
use crate::raft::tracker::answers::Quorum;
use crate::runtime;

/// How long the first voters have until all are asked. Distance does not matter, since a needless question is cheap.
const LATE_AFTER: Duration = Duration::from_millis(4);
/// How often an unconfirmed read asks again, because a voter may have returned.
const ASK_AGAIN_EVERY: Duration = Duration::from_millis(50);

/// Confirms reads on the leader. Clones share the lines.
#[derive(Clone)]
pub(crate) struct Confirmer {
    raft: Raft,
    log: Log,
    applied: Arc<Applied>,
    peers: Peers,
    lines: Arc<Lines>,
}

/// A follower that asks for a read's index, and the term that it had after the read arrived.
#[derive(Clone, Copy)]
pub(crate) struct Asker {
    pub(crate) id: u64,
    pub(crate) term: u64,
}

impl Confirmer {
    pub(crate) fn start(
        inbox: &Inbox,
        peers: &Peers,
        tasks: &runtime::Tasks,
        clients: &runtime::Spawner,
    ) -> Confirmer {
        let Inbox { raft, log, applied, .. } = inbox.clone();
        let lines = Lines::start(peers, tasks, clients);
        Confirmer { raft, log, applied, peers: peers.clone(), lines }
    }

    /// The index for the reads that arrived before this call. Waits for a quorum, and returns `None` if this node has
    /// left `term`. It must have applied the first entry of that term as the leader.
    pub(crate) async fn read_index(&self, term: u64, asker: Option<Asker>) -> Option<u64> {
        #[cfg(feature = "sim")]
        if plant::is(Plant::ReadWithoutQuorum) {
            return Some(self.applied.index());
        }
        if self.applied.level() < level::CONFIRM {
            return Box::pin(self.read_index_by_heartbeats()).await;
        }
        let index = self.commit_index();
        let membership = Arc::clone(&self.raft.server_metrics().borrow_watched().membership_config);
        // openraft publishes a membership a moment after it has sent it.
        if *membership.log_id() < self.log.membership_of(term) {
            return None;
        }
        let own = self.peers.own().node_id;
        let known = [own, asker.filter(|asker| asker.term == term).map_or(own, |asker| asker.id)];
        let voters = membership.membership().get_joint_config();
        let quorum = Quorum { term, voters, known: &known };
        if !quorum.is_reached(|_| false) {
            self.ask_until_confirmed(quorum).await;
        } else if asker.is_none() {
            // A sole voter waits for nobody. Let other requests catch up, because equal reads share their answer.
            runtime::yield_now().await;
        }
        (self.log.term() == term).then_some(index)
    }

    fn commit_index(&self) -> u64 {
        #[cfg(feature = "sim")]
        if plant::is(Plant::ReadAtAppliedIndex) {
            return self.applied.index();
        }
        let announced = self.peers.tracker().announced.load(Ordering::SeqCst);
        self.log.committed().map_or(0, |commit| commit.index).max(announced)
    }

    /// Returns once the quorum has answered, or this node has left its term.
    async fn ask_until_confirmed(&self, quorum: Quorum<'_>) {
        let question = self.lines.ask(|answers, question| answers.first_asked(question, quorum));
        #[cfg(feature = "sim")]
        let question = question - u64::from(plant::is(Plant::ConfirmationTooOld));
        let mut patience = LATE_AFTER;
        while self.log.term() == quorum.term {
            let confirmed = self.lines.confirmation(question, quorum);
            if runtime::until(runtime::now() + patience, confirmed).await.is_some() {
                return;
            }
            self.lines.ask(|_, _| quorum.others());
            patience = ASK_AGAIN_EVERY;
        }
    }

    /// Asks openraft, which sends heartbeats. Nodes of 0.13.0 need this, so it goes when the floor rises to level 8.
    async fn read_index_by_heartbeats(&self) -> Option<u64> {
        let began = runtime::now();
        let (read, _applied) = self.raft.get_read_log_id(ReadPolicy::ReadIndex).await.ok()?;
        // Confirm leadership in the term of the read index. Leading a later term does not prove that index current.
        let term = read.committed_leader_id().term;
        let membership = Arc::clone(&self.raft.server_metrics().borrow_watched().membership_config);
        let (own, voters) = (self.peers.own().node_id, membership.membership().get_joint_config());
        self.peers.tracker().accepted.after(began, term, own, voters).await;
        Some(read.index())
    }
}
