//! What nodes remember about each other, and how these memories reveal a rolled-back directory.
//!
//! For each peer, a node remembers the latest start (boot) and the last log position. The leader learns a follower's
//! position from the follower's acknowledgements. Followers learn the leader's position because the leader reports how
//! far it has synced. A node syncs a peer's new start to disk immediately. It writes log positions only periodically,
//! so after a crash it may remember an earlier position.

use std::io;

#[cfg(feature = "sim")]
use holdfast_machine::plant::{self, Plant};
use holdfast_proto::peer;

use super::{Roster, Trust};
use crate::raft::{Raft, convert};
use crate::store::HeardOf;
use crate::store::boot_count::DurablePosition;

/// Identifies one boot of a node on its data directory, by a boot count and a nonce.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Start {
    pub(crate) starts: u64,
    pub(crate) nonce: u64,
}

impl Roster {
    /// Returns the `Start` to send in calls. A node in doubt sends a boot count of 0, and peers do not record that.
    pub(crate) fn start(&self) -> Start {
        let starts = if self.trust() == Trust::None { 0 } else { self.own.starts };
        Start { starts, nonce: self.own.nonce }
    }

    /// Tracks how far Raft has synced the log.
    pub(crate) fn follow_syncs(&self, raft: &Raft) {
        let (own, flushed) = (self.own.node_id, raft.watch_log_progress());
        let synced = move || {
            let point = flushed.get()?;
            let (leader, last) =
                (point.vote.leader_id, point.last_log_id.map(convert::log_id_to_wire));
            let leads = point.vote.committed && leader.voted_for == own;
            // Right after startup, Raft's synced position is just the stored vote, without an entry.
            (leads && last.is_some()).then_some(peer::Progress { term: leader.term, last })
        };
        // `set` cannot fail here: this function is called only once, because a process runs only one node.
        let _ = self.synced.set(Box::new(synced));
    }

    /// The last entry on this node's disk, if this node is the leader of `term`.
    pub(crate) fn synced(&self, term: u64) -> Option<peer::LogId> {
        self.synced.get()?().filter(|synced| synced.term == term)?.last
    }

    /// Records the log position that a member has acknowledged to this node while this node was the leader.
    pub(crate) fn note_acknowledged(&self, id: u64, acknowledged: peer::Progress) {
        self.note_durable(id, self.nonce(id).unwrap_or(0), acknowledged);
    }

    /// Records the last log position on a member's disk. `nonce` identifies the boot in which the member reported it.
    pub(crate) fn note_durable(&self, id: u64, nonce: u64, progress: peer::Progress) {
        let (term, Some(last)) = goes_to(progress) else { return };
        let mut known = self.write();
        let Some(known) = known.get_mut(&id) else { return };
        if known.durable.is_none_or(|before| (before.term, before.last) < (term, last)) {
            known.durable = Some(DurablePosition { term, last, nonce });
        }
    }

    /// Saves the last known log position of each member. Blocks for disk IO if a position has changed.
    pub(crate) fn save_logs(&self) -> io::Result<()> {
        let heard = self.members().into_keys().filter_map(|id| Some((id, self.memory(id)?)));
        self.dir.hear_all(&heard.collect::<Vec<_>>())
    }

    /// Describes the data that this node has lost, according to another node's `Hello` request. A node in doubt ignores
    /// such requests and returns `None`: it considers only the answers to its own `Hello` calls.
    pub(crate) fn own_loss(&self, heard: Option<&peer::Heard>) -> Option<String> {
        self.loss(heard.filter(|_| self.trust() != Trust::None)?)
    }

    /// Describes the data that this node has lost, according to a `Hello` answer. Accepting a loss disables the data
    /// directory, which a fork may still need. So a node in doubt believes only a leader that has a quorum.
    pub(crate) fn loss_in_answer(&self, answer: &peer::HelloResponse) -> Option<String> {
        let is_final = answer.standing.as_ref().is_none_or(|it| it.leader_id == answer.node_id);
        self.loss(answer.heard.as_ref().filter(|_| is_final || self.trust() != Trust::None)?)
    }

    fn loss(&self, heard: &peer::Heard) -> Option<String> {
        if heard.incarnation != self.own.incarnation {
            return None;
        }
        let now = Start { starts: self.own.starts, nonce: self.own.nonce };
        forgotten(now, self.began_at.get().copied(), heard).or_else(|| {
            // If a leader's disk and RAM were both rolled back, no restart is visible. So check its log position too.
            let (had, has) = (heard.acknowledged?, self.synced.get()?()?);
            let is_same_lead = heard.acknowledged_by == now.nonce && had.term == has.term;
            (is_same_lead && goes_to(has) < goes_to(had)).then(|| shortened(had, has))
        })
    }

    /// The nonce of a member's latest known start.
    pub(crate) fn nonce(&self, id: u64) -> Option<u64> {
        self.dir.heard(id).map(|heard| heard.nonce)
    }

    /// Waits until some member has restarted.
    pub(crate) async fn renewed(&self) {
        let mut renewed = self.renewed.subscribe();
        if renewed.changed().await.is_err() {
            // The roster is gone, and the waiter is about to be dropped too.
            std::future::pending::<()>().await;
        }
    }

    /// Durably records a member's new start. Blocks for disk IO.
    pub(crate) fn hear(&self, id: u64, incarnation: u64, start: Start) {
        let Start { starts, nonce } = start;
        let known = self.dir.heard(id).filter(|known| known.incarnation == incarnation);
        let heard =
            HeardOf { incarnation, starts, nonce, durable: known.and_then(|known| known.durable) };
        if known == Some(heard) {
            return;
        }
        // A failed write is a fault of the directory, which stops the node.
        if let Err(error) = self.dir.hear(id, heard) {
            tracing::error!("cannot record the start of n{id}: {error}");
        }
        self.renewed.send_modify(|renewed| *renewed += 1);
    }

    /// Returns the latest known boot and log position of peer `id`; `None` while the local node is in doubt.
    pub(super) fn testimony(&self, id: u64) -> Option<peer::Heard> {
        self.heard(id).filter(|_| self.trust() != Trust::None)
    }

    pub(super) fn heard(&self, id: u64) -> Option<peer::Heard> {
        let HeardOf { incarnation, starts, nonce, durable } = self.memory(id)?;
        let acknowledged = durable.map(|DurablePosition { term, last, .. }| peer::Progress {
            term,
            last: Some(peer::LogId { term: last.0, index: last.1 }),
        });
        let acknowledged_by = durable.map_or(0, |durable| durable.nonce);
        Some(peer::Heard { incarnation, starts, nonce, acknowledged, acknowledged_by })
    }

    /// Returns the latest known boot and log position of peer `id`; `None` if recorded for another incarnation.
    fn memory(&self, id: u64) -> Option<HeardOf> {
        let known = self.read().get(&id).map(|known| (known.member.incarnation, known.durable));
        let heard = self.dir.heard(id)?;
        let (incarnation, durable) = known.unwrap_or((heard.incarnation, None));
        (incarnation == heard.incarnation)
            .then(|| HeardOf { durable: heard.durable.max(durable), ..heard })
    }
}

/// Describes the data that a node's directory has lost, by comparing it with what a peer remembers (`heard`).
///
/// A rolled-back directory resumes its boot count from the earlier state, and so reuses a count that other nodes have
/// already seen. If the node has not restarted, the log reveals the rollback, because a log never shrinks within one
/// leader's term.
pub(super) fn forgotten(
    now: Start,
    began_at: Option<peer::Progress>,
    heard: &peer::Heard,
) -> Option<String> {
    #[cfg(feature = "sim")]
    if plant::is(Plant::ForgetfulGoesOn) {
        return None;
    }
    if now.nonce != heard.nonce && now.starts <= heard.starts {
        let (starts, known) = (now.starts, heard.starts);
        return Some(format!(
            "its data directory counts {starts} starts, but other nodes have seen start {known}: \
             the directory was restored to an earlier state, or a copy of it was used"
        ));
    }
    let (had, has) = (heard.acknowledged?, began_at?);
    // A peer may have recorded this boot before it saw where the log ends. So compare the logs even for a known boot.
    let is_less = now.nonce != heard.acknowledged_by && goes_to(has) < goes_to(had);
    is_less.then(|| shortened(had, has))
}

fn shortened(had: peer::Progress, has: peer::Progress) -> String {
    let index = |progress: peer::Progress| progress.last.map_or(0, |last| last.index);
    format!(
        "it acknowledged log entries up to {} in term {}, but its log ends at {} in term {}",
        index(had),
        had.term,
        index(has),
        has.term
    )
}

/// A sort key for log progress. The term comes first, because a newer leader may have truncated the log.
fn goes_to(progress: peer::Progress) -> (u64, Option<(u64, u64)>) {
    (progress.term, progress.last.map(|last| (last.term, last.index)))
}
