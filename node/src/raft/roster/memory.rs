//! What nodes remember of each other, and what follows for a directory that went back.
//!
//! A node remembers the latest start of each other one, and how far its log went: the leader from the acknowledgements
//! of its followers, and they from what the leader says that it has synced. A start is durable at once. The end of a
//! log is written now and then, so after a crash a node may remember an earlier one.

use std::io;

#[cfg(feature = "sim")]
use holdfast_machine::plant::{self, Plant};
use holdfast_proto::peer;

use super::{Roster, Trust};
use crate::raft::{Raft, convert};
use crate::store::HeardOf;
use crate::store::boot_count::Had;

/// One start of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Start {
    pub(crate) starts: u64,
    pub(crate) nonce: u64,
}

impl Roster {
    /// This start, as calls name it. Without a number nobody records it.
    pub(crate) fn start(&self) -> Start {
        let starts = if self.trust() == Trust::None { 0 } else { self.own.starts };
        Start { starts, nonce: self.own.nonce }
    }

    /// Follows how far consensus has synced the log.
    pub(crate) fn follow_syncs(&self, raft: &Raft) {
        let (own, flushed) = (self.own.node_id, raft.watch_log_progress());
        let synced = move || {
            let point = flushed.get()?;
            let (leader, last) =
                (point.vote.leader_id, point.last_log_id.map(convert::log_id_to_wire));
            let leads = point.vote.committed && leader.voted_for == own;
            // After a start, the point is the stored vote without an entry.
            (leads && last.is_some()).then_some(peer::Progress { term: leader.term, last })
        };
        // A process has one node.
        let _ = self.synced.set(Box::new(synced));
    }

    /// The last entry on this node's disk, if it is the leader of that term.
    pub(crate) fn synced(&self, term: u64) -> Option<peer::LogId> {
        self.synced.get()?().filter(|synced| synced.term == term)?.last
    }

    /// Remembers what a member has acknowledged to this node as leader of a term.
    pub(crate) fn note_acknowledged(&self, id: u64, acknowledged: peer::Progress) {
        self.note_had(id, self.nonce(id).unwrap_or(0), acknowledged);
    }

    /// Remembers what a start of a member has on its disk.
    pub(crate) fn note_had(&self, id: u64, nonce: u64, progress: peer::Progress) {
        let (term, Some(last)) = goes_to(progress) else { return };
        let mut known = self.write();
        let Some(known) = known.get_mut(&id) else { return };
        if known.had.is_none_or(|before| (before.term, before.last) < (term, last)) {
            known.had = Some(Had { term, last, nonce });
        }
    }

    /// Makes durable what the members had. Blocks for the disk if there is news.
    pub(crate) fn save_logs(&self) -> io::Result<()> {
        let heard = self.members().into_keys().filter_map(|id| Some((id, self.memory(id)?)));
        self.dir.hear_all(&heard.collect::<Vec<_>>())
    }

    /// What this node has forgotten, by the greeting of another one. A node in doubt goes by answers only.
    pub(crate) fn own_loss(&self, heard: Option<&peer::Heard>) -> Option<String> {
        self.loss(heard.filter(|_| self.trust() != Trust::None)?)
    }

    /// The same by an answer. An old copy may still be needed for a fork, unless the leader of a quorum answers.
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
            // A machine that was put back with its memory still leads in the same start.
            let (had, has) = (heard.acknowledged?, self.synced.get()?()?);
            let is_same_lead = heard.acknowledged_by == now.nonce && had.term == has.term;
            (is_same_lead && goes_to(has) < goes_to(had)).then(|| shortened(had, has))
        })
    }

    /// The nonce of a member's newest start that this node has heard of.
    pub(crate) fn nonce(&self, id: u64) -> Option<u64> {
        self.dir.heard(id).map(|heard| heard.nonce)
    }

    /// Returns once some member has started anew.
    pub(crate) async fn renewed(&self) {
        let mut renewed = self.renewed.subscribe();
        if renewed.changed().await.is_err() {
            // The roster is gone, and whoever waits with it.
            std::future::pending::<()>().await;
        }
    }

    /// Remembers a new start of a member, durably. Blocks for the disk.
    pub(crate) fn hear(&self, id: u64, incarnation: u64, start: Start) {
        let Start { starts, nonce } = start;
        let known = self.dir.heard(id).filter(|known| known.incarnation == incarnation);
        let heard = HeardOf { incarnation, starts, nonce, had: known.and_then(|known| known.had) };
        if known == Some(heard) {
            return;
        }
        // A failed write stops the node by the fault of its directory.
        if let Err(error) = self.dir.hear(id, heard) {
            tracing::error!("cannot record the start of n{id}: {error}");
        }
        self.renewed.send_modify(|renewed| *renewed += 1);
    }

    /// What this node tells another one that it has heard from it; nothing while it is in doubt.
    pub(super) fn testimony(&self, id: u64) -> Option<peer::Heard> {
        self.heard(id).filter(|_| self.trust() != Trust::None)
    }

    pub(super) fn heard(&self, id: u64) -> Option<peer::Heard> {
        let HeardOf { incarnation, starts, nonce, had } = self.memory(id)?;
        let acknowledged = had.map(|Had { term, last, .. }| peer::Progress {
            term,
            last: Some(peer::LogId { term: last.0, index: last.1 }),
        });
        let acknowledged_by = had.map_or(0, |had| had.nonce);
        Some(peer::Heard { incarnation, starts, nonce, acknowledged, acknowledged_by })
    }

    /// What this node knows from another one's own word; none of another directory's node.
    fn memory(&self, id: u64) -> Option<HeardOf> {
        let known = self.read().get(&id).map(|known| (known.member.incarnation, known.had));
        let heard = self.dir.heard(id)?;
        let (incarnation, had) = known.unwrap_or((heard.incarnation, None));
        (incarnation == heard.incarnation).then(|| HeardOf { had: heard.had.max(had), ..heard })
    }
}

/// What a directory lacks that its node was once heard to have.
///
/// A directory that was put back to an earlier state counts its starts from there, and so comes by a
/// number that others have heard already. Within one start the log tells: under the leader of one term
/// it only grows.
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
    // A start can be heard of before its log is.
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

/// In the order in which a log grows: under a newer leader it may have been cut.
fn goes_to(progress: peer::Progress) -> (u64, Option<(u64, u64)>) {
    (progress.term, progress.last.map(|last| (last.term, last.index)))
}
