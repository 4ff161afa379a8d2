//! Holds elections back for as long as the links need.
//!
//! openraft's election timeouts are fixed, and at a distance they end before an answer can arrive. But each election
//! that they start begins with a pre-vote, which changes nothing. So a pre-vote that comes too early for the measured
//! links is not sent, and openraft tries again. Between near nodes the timeouts are always the longer wait.
//!
//! Only liveness depends on this module.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use crate::runtime::{self, Instant, locked};

/// For how many round trips a node waits for the leader that it heard, or the candidate that it voted for. TCP
/// needs about two to resend a lost packet.
pub(crate) const LEADER_TRIPS: u32 = 4;
/// For how many round trips a node waits for a voter's answer before it asks that voter again.
pub(crate) const ANSWER_TRIPS: u32 = 2;

/// How often a node yields to one candidate for one term. A candidate that asks more often may be unable to win.
const YIELDS_MAX: u32 = 2;

/// When this node may ask for votes.
#[derive(Default)]
pub(crate) struct Candidacy(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    /// The leader that was last heard, or the candidate that last got this node's vote.
    awaited: Option<(u64, Instant)>,
    /// When each voter was last asked.
    asked: BTreeMap<u64, Instant>,
    /// When this node last granted a pre-vote to a node with a lower id.
    yielded: Option<Instant>,
    /// For which term it last yielded to each candidate, and how often.
    yields: BTreeMap<u64, (u64, u32)>,
    /// The last term that this node stood in, and the number of such terms.
    campaigns: (u64, u64),
}

impl Candidacy {
    /// Notes that a node leads, or is about to.
    pub(crate) fn await_leader(&self, node: u64) {
        locked(&self.0).awaited = Some((node, runtime::now()));
    }

    /// Stops waiting for a leader whose process has ended.
    pub(crate) fn leader_ended(&self) {
        locked(&self.0).awaited = None;
    }

    /// Whether to send a voter a pre-vote now. `trips` gives the time of so many round trips to a node.
    pub(crate) fn may_ask(&self, voter: u64, trips: impl Fn(u64, u32) -> Duration) -> bool {
        let (mut inner, now) = (locked(&self.0), runtime::now());
        let leader = inner.awaited.map(|(node, at)| at + trips(node, LEADER_TRIPS));
        let answer = inner.asked.get(&voter).map(|at| *at + trips(voter, ANSWER_TRIPS));
        let may_ask = leader.max(answer).is_none_or(|awaited| awaited <= now);
        if may_ask {
            inner.asked.insert(voter, now);
        }
        may_ask
    }

    /// Notes that a voter is asked for its vote in a term.
    pub(crate) fn stands(&self, voter: u64, term: u64) {
        let mut inner = locked(&self.0);
        inner.asked.insert(voter, runtime::now());
        if term > inner.campaigns.0 {
            inner.campaigns = (term, inner.campaigns.1 + 1);
        }
    }

    /// Notes that this node has granted a pre-vote for a term to a node with a lower id.
    pub(crate) fn yields(&self, candidate: u64, term: u64) {
        let mut inner = locked(&self.0);
        let before = inner.yields.get(&candidate).filter(|(asked, _)| *asked == term);
        let count = before.map_or(0, |(_, count)| *count);
        if count < YIELDS_MAX {
            inner.yields.insert(candidate, (term, count + 1));
            inner.yielded = Some(runtime::now());
        }
    }

    /// Whether a pre-vote that was sent at `sent` has crossed that of a node with a lower id. If both went on to
    /// stand, each would vote for itself.
    pub(crate) fn has_yielded_since(&self, sent: Instant) -> bool {
        locked(&self.0).yielded.is_some_and(|yielded| yielded > sent)
    }

    /// The number of elections in which this process has asked others for votes.
    pub(crate) fn campaigns(&self) -> u64 {
        locked(&self.0).campaigns.1
    }
}

#[cfg(all(test, not(feature = "sim")))]
mod tests {
    use super::*;

    const FAR: u64 = 3;

    fn trips(node: u64, trips: u32) -> Duration {
        if node == FAR { Duration::from_secs(3600) * trips } else { Duration::ZERO }
    }

    // N10
    #[test]
    fn a_far_voter_is_not_asked_again_before_it_can_answer_and_a_near_one_is() {
        let candidacy = Candidacy::default();
        assert_eq!([2, FAR].map(|voter| candidacy.may_ask(voter, trips)), [true, true]);
        assert_eq!([2, FAR].map(|voter| candidacy.may_ask(voter, trips)), [true, false]);
    }

    // A near node that could not win kept the only one that could from standing.
    #[test]
    fn a_node_yields_twice_to_a_candidate_for_a_term() {
        let (candidacy, sent) = (Candidacy::default(), runtime::now() - Duration::from_millis(1));
        let yields = |term| {
            locked(&candidacy.0).yielded = None;
            candidacy.yields(1, term);
            candidacy.has_yielded_since(sent)
        };
        assert_eq!([7, 7, 7, 8].map(yields), [true, true, false, true]);
    }

    // N10
    #[test]
    fn only_a_far_leader_that_may_still_run_holds_an_election_back() {
        let candidacy = Candidacy::default();
        candidacy.await_leader(1);
        assert!(candidacy.may_ask(2, trips));
        candidacy.await_leader(FAR);
        assert!(!candidacy.may_ask(2, trips));
        candidacy.leader_ended();
        assert!(candidacy.may_ask(2, trips));
    }
}
