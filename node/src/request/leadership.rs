//! Who leads, as this node knows it.
//!
//! The model: a term has at most one leader. A node that leads takes calls only after the entry
//! that opened its term is applied here (the *epoch* exists from then on): before that its state
//! may lack writes that the previous leader acknowledged. The epoch carries the cluster clock:
//! the state's clock at that moment plus the monotonic time since. A leader that falls silent is
//! not known any more after one election time-out, so that calls are held, not sent into the void.
//!
//! The core of openraft stands still while it saves a vote. On a disk that hangs it would go on saying who
//! led before, so a leader of a later term that was heard counts for more, and a lead that this node has
//! given up for nothing (see [`Aside`]).
//!
//! Invariant: an epoch is used for proposals of its own term only; each proposal names the term.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;

use crate::raft::replication::inbox::Inbox;
use crate::raft::storage::machine::Applied;
use crate::runtime::{self, Aside, Instant, watch};

/// For how many round trips a far leader may be silent, if that is longer than the election timeout.
pub(crate) const SILENT_TRIPS: u32 = 3;
/// How often a node whose leader is silent looks whether it was heard again: a heartbeat.
const SILENT_LOOK_EVERY: Duration = Duration::from_millis(50);
/// Timers are no finer: a look that is to come after a time comes this much later.
const FINEST: Duration = Duration::from_millis(1);

/// What one node knows of the lead.
#[derive(Clone, Debug)]
pub(crate) struct Lead {
    /// The term that this node is in.
    pub(crate) term: u64,
    pub(crate) leader: Leader,
    /// When the term or the leader last changed.
    pub(crate) since: Instant,
    /// In how many terms this process has known a leader, and the last of them.
    pub(crate) changes: u64,
    led_term: u64,
}

#[derive(Clone, Debug)]
pub(crate) enum Leader {
    /// Nobody, or nobody heard of lately; also this node between winning and being ready.
    None,
    /// This node, ready to take calls.
    Me(Arc<Epoch>),
    /// Another node.
    Other(u64),
}

/// One node's time as the ready leader of one term.
#[derive(Debug)]
pub(crate) struct Epoch {
    pub(crate) term: u64,
    clock_base_ms: u64,
    pub(crate) since: Instant,
    /// Wall-clock time at which it began, milliseconds since 1970; display only.
    pub(crate) since_unix_ms: u64,
}

impl Epoch {
    /// The cluster clock now, in milliseconds.
    pub(crate) fn clock_ms(&self) -> u64 {
        let elapsed = self.since.elapsed().as_millis();
        self.clock_base_ms + u64::try_from(elapsed).expect("an epoch lasts less than 2^64 ms")
    }

    /// How long until the cluster clock shows `clock_ms`; zero if it does already.
    pub(crate) fn until(&self, clock_ms: u64) -> std::time::Duration {
        std::time::Duration::from_millis(clock_ms.saturating_sub(self.clock_ms()))
    }
}

/// Starts following raft; the receiver always holds the newest knowledge.
///
/// A leader that was not heard for `silence_max_ms` is not known any more: without a quorum that would
/// elect another one, raft itself would name it for ever.
pub(crate) fn follow(
    inbox: &Inbox,
    silence_max_ms: u64,
    tasks: &runtime::Tasks,
) -> watch::Receiver<Lead> {
    let Inbox { raft, roster, pace, applied, .. } = inbox.clone();
    let since = runtime::now();
    let (sender, receiver) =
        watch::channel(Lead { term: 0, leader: Leader::None, since, changes: 0, led_term: 0 });
    let mut metrics = raft.server_metrics();
    let id = *raft.node_id();
    let near = Duration::from_millis(silence_max_ms);
    let mut applied_index = applied.watch();
    let mut aside = pace.aside();
    tasks.spawn(async move {
        loop {
            let besides = *aside.borrow_and_update();
            let (term, learned) = {
                let metrics = metrics.borrow_watched();
                let own_term = metrics.vote.leader_id.term;
                let (term, leader) = latest(besides, own_term, metrics.current_leader);
                let silence = pace.silence();
                let silence_max =
                    near.max(roster.distances.trips(leader.unwrap_or(id), SILENT_TRIPS));
                let is_silent = silence.is_none_or(|silence| silence > silence_max);
                let leads = metrics.state.is_leader() && term == own_term;
                let learned = match leader {
                    _ if leads && besides.resigned == term => Learned::Nobody,
                    _ if leads => lead_myself(&sender.borrow(), term, &applied),
                    Some(other) if other != id && is_silent => Learned::Silent,
                    Some(other) if other != id => {
                        let left = silence_max.saturating_sub(silence.unwrap_or_default());
                        Learned::Other { leader: other, left }
                    }
                    Some(_) | None => Learned::Nobody,
                };
                (term, learned)
            };
            let leader = match &learned {
                Learned::Me(epoch) => Leader::Me(Arc::clone(epoch)),
                Learned::Other { leader, .. } => Leader::Other(*leader),
                Learned::NotReady | Learned::Silent | Learned::Nobody => Leader::None,
            };
            announce(&sender, id, term, leader);
            let look_again = async {
                match learned {
                    Learned::Me(_) | Learned::Nobody => std::future::pending().await,
                    Learned::Other { left, .. } => runtime::sleep(left + FINEST).await,
                    Learned::Silent => runtime::sleep(SILENT_LOOK_EVERY).await,
                    // An error means that the node stops, and this task with it.
                    Learned::NotReady => drop(applied_index.changed().await),
                }
            };
            runtime::select! {
                changed = metrics.changed() => if changed.is_err() { return },
                changed = aside.changed() => if changed.is_err() { return },
                () = look_again => {}
            }
        }
    });
    receiver
}

/// What a look at raft has shown.
enum Learned {
    Me(Arc<Epoch>),
    /// This node has won its term, and has not applied the entry that opens it.
    NotReady,
    /// Another node leads, and was heard; without another word it is silent once this has passed.
    Other {
        leader: u64,
        left: Duration,
    },
    /// Raft names another node that was not heard for too long.
    Silent,
    Nobody,
}

/// The newest term that this node knows of, and its leader, from what consensus says and what was heard
/// besides.
fn latest(besides: Aside, term: u64, leader: Option<u64>) -> (u64, Option<u64>) {
    match besides.heard {
        Some(heard) if heard.term > term || (heard.term == term && leader.is_none()) => {
            (heard.term, Some(heard.leader))
        }
        Some(_) | None => (term, leader),
    }
}

fn lead_myself(before: &Lead, term: u64, applied: &Applied) -> Learned {
    if let Leader::Me(epoch) = &before.leader
        && epoch.term == term
    {
        return Learned::Me(Arc::clone(epoch));
    }
    let state = applied.state();
    if state.header().applied.is_none_or(|position| position.term != term) {
        return Learned::NotReady;
    }
    Learned::Me(Arc::new(Epoch {
        term,
        clock_base_ms: state.header().clock_ms,
        since: runtime::now(),
        since_unix_ms: runtime::wall_ms(),
    }))
}

/// Publishes what changed, and logs one line for each change of the leader.
fn announce(sender: &watch::Sender<Lead>, id: u64, term: u64, leader: Leader) {
    let before = sender.borrow().clone();
    let same_leader = match (&before.leader, &leader) {
        (Leader::None, Leader::None) => true,
        (Leader::Me(old), Leader::Me(new)) => old.term == new.term,
        (Leader::Other(old), Leader::Other(new)) => old == new,
        (Leader::None | Leader::Me(_) | Leader::Other(_), _) => false,
    };
    if same_leader && before.term == term {
        return;
    }
    let changed = (!same_leader).then(|| leader.clone());
    let led_term = if matches!(leader, Leader::None) { before.led_term } else { term };
    let changes = before.changes + u64::from(led_term != before.led_term);
    sender.send_replace(Lead { term, leader, since: runtime::now(), changes, led_term });
    // Behind that: a log on a disk that hangs would hold it up.
    match changed {
        Some(Leader::Me(epoch)) => tracing::info!(term = epoch.term, "n{id} leads"),
        Some(Leader::Other(other)) => tracing::info!(term, "n{other} leads"),
        Some(Leader::None) => tracing::info!(term, "no leader"),
        None => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::Pace;

    // N9
    #[test]
    fn leader_that_was_heard_counts_until_consensus_knows_its_term() {
        let besides = |term, leader| {
            let pace = Pace::new(Duration::ZERO, Duration::ZERO);
            pace.heard_leader(term, leader);
            *pace.aside().borrow()
        };
        assert_eq!(latest(Aside::default(), 3, Some(1)), (3, Some(1)));
        assert_eq!(latest(besides(4, 2), 3, Some(1)), (4, Some(2)), "it waits for its disk");
        assert_eq!(latest(besides(4, 2), 4, None), (4, Some(2)), "it has saved its vote");
        assert_eq!(latest(besides(4, 2), 5, None), (5, None), "an election since");
        assert_eq!(latest(besides(4, 2), 5, Some(3)), (5, Some(3)));
    }
}
