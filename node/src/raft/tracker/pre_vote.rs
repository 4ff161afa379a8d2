//! Delays elections to suit the measured round-trip times.
//!
//! openraft's election timeouts are fixed. Between distant nodes, the timeouts expire before an answer can arrive.
//! However, every election begins with a pre-vote, and a pre-vote changes no Raft state. So this module drops a
//! pre-vote that is too early for the measured round-trip times, and openraft tries again later. Between nearby nodes,
//! the election timeouts are always longer than the delay that this module requires.
//!
//! Only liveness depends on this module.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use crate::liveness::timers::STAND_BACK;
use crate::runtime::{self, Instant, locked};

/// How many round trips a node waits for its last leader, or for the candidate that it voted for. TCP needs about two
/// round trips to resend a lost packet.
pub(crate) const LEADER_TRIPS: u32 = 4;
/// How many round trips a node waits for a voter's answer before it asks that voter again.
pub(crate) const ANSWER_TRIPS: u32 = 2;

/// How many times per term a node lets one candidate go first. The candidate may never win, so there is a limit.
const YIELDS_MAX: u32 = 2;

/// Decides when this node may ask for votes.
#[derive(Default)]
pub(crate) struct Candidacy(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    /// The leader that was last heard from, or the candidate that last got this node's vote.
    awaited: Option<(u64, Instant)>,
    /// The term whose leader is handing over, and how long its successor may take.
    hand_over: Option<(u64, Instant)>,
    /// When this node last sent each voter a request for a pre-vote or a vote.
    asked: BTreeMap<u64, Instant>,
    /// When this node last granted a pre-vote to a node with a lower id.
    yielded: Option<Instant>,
    /// For each candidate: the last term in which this node let the candidate go first, and how often in that term.
    yields: BTreeMap<u64, (u64, u32)>,
    /// The last term in which this node stood for election, and the number of terms in which it has stood.
    campaigns: (u64, u64),
    /// The voters that have not yet answered a request for their vote, with its term.
    voting: BTreeMap<u64, u64>,
    /// For each candidate: the last term that it may be about to claim or to make needless, and when that was learned.
    rivals: BTreeMap<u64, (u64, Instant)>,
    /// When this node first held back a pre-vote in `stands_back`, since it last knew a leader or stood.
    stands_back_since: Option<Instant>,
}

impl Candidacy {
    /// Records that `node` is the leader, or is about to become the leader.
    pub(crate) fn await_leader(&self, node: u64) {
        let mut inner = locked(&self.0);
        (inner.awaited, inner.stands_back_since) = (Some((node, runtime::now())), None);
        inner.voting.clear();
    }

    /// Returns whether to hold back a pre-vote on a link that loses large packets, so that other candidates go first.
    pub(crate) fn stands_back(&self) -> bool {
        locked(&self.0).stands_back_since.get_or_insert_with(runtime::now).elapsed() < STAND_BACK
    }

    /// Stops waiting for a leader whose process has exited.
    pub(crate) fn leader_ended(&self) {
        let mut inner = locked(&self.0);
        (inner.awaited, inner.hand_over) = (None, None);
    }

    /// Leaves the term after `term` to the successor that its leader has chosen, until the deadline.
    pub(crate) fn await_heir(&self, term: u64, deadline: Instant) {
        let mut inner = locked(&self.0);
        // A repeated hand-over must not put the election off again.
        if inner.hand_over.is_none_or(|(known, _)| known < term) {
            inner.hand_over = Some((term, deadline));
        }
    }

    /// Whether `term` is still left to a chosen successor.
    pub(crate) fn is_left_to_heir(&self, term: u64) -> bool {
        let hand_over = locked(&self.0).hand_over;
        hand_over.is_some_and(|(led, deadline)| {
            term.checked_sub(1) == Some(led) && runtime::now() < deadline
        })
    }

    /// Returns whether to send a pre-vote to `voter` now. `trips(node, n)` is the time of `n` round trips to `node`.
    pub(crate) fn may_ask(&self, voter: u64, trips: impl Fn(u64, u32) -> Duration) -> bool {
        let (mut inner, now) = (locked(&self.0), runtime::now());
        let leader = inner.awaited.map(|(node, at)| at + trips(node, LEADER_TRIPS));
        let answer = inner.asked.get(&voter).map(|at| *at + trips(voter, ANSWER_TRIPS));
        // A voter that is still saving its vote would then grant the pre-vote too, which would end the new term.
        let may_ask = !inner.voting.contains_key(&voter)
            && leader.max(answer).is_none_or(|awaited| awaited <= now);
        if may_ask {
            inner.asked.insert(voter, now);
        }
        may_ask
    }

    /// Records that this node has asked `voter` for its vote in `term`.
    pub(crate) fn stands(&self, voter: u64, term: u64) {
        let mut inner = locked(&self.0);
        inner.asked.insert(voter, runtime::now());
        inner.voting.insert(voter, term);
        if term > inner.campaigns.0 {
            inner.campaigns = (term, inner.campaigns.1 + 1);
            inner.stands_back_since = None;
        }
    }

    /// Records that the request for the vote of `voter` in `term` has been answered, or has failed.
    pub(crate) fn vote_ended(&self, voter: u64, term: u64) {
        locked(&self.0).voting.retain(|id, asked| (*id, *asked) != (voter, term));
    }

    /// Records a candidate to check on before this node stands in `term`. It has asked for a pre-vote in that term, or
    /// for a vote in the term before. This node's answer does not matter, because the others may grant it.
    pub(crate) fn note_rival(&self, candidate: u64, term: u64) {
        locked(&self.0).rivals.insert(candidate, (term, runtime::now()));
    }

    /// The rivals for `term` that were noted within `recent`.
    pub(crate) fn rivals(&self, term: u64, recent: Duration) -> Vec<u64> {
        let inner = locked(&self.0);
        let rivals =
            inner.rivals.iter().filter(|(_, (asked, at))| *asked == term && at.elapsed() < recent);
        rivals.map(|(id, _)| *id).collect()
    }

    /// Records that this node has granted a pre-vote for `term` to a candidate with a lower id.
    pub(crate) fn yields(&self, candidate: u64, term: u64) {
        let mut inner = locked(&self.0);
        let before = inner.yields.get(&candidate).filter(|(asked, _)| *asked == term);
        let count = before.map_or(0, |(_, count)| *count);
        if count < YIELDS_MAX {
            inner.yields.insert(candidate, (term, count + 1));
            inner.yielded = Some(runtime::now());
        }
    }

    /// Returns whether this node has granted a pre-vote to a candidate with a lower id since `sent`, the time of its
    /// own pre-vote request. If this node and that candidate both stood for election, they would split the vote.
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

    // guarantee: distant-nodes
    #[test]
    fn a_far_voter_is_not_asked_again_before_it_can_answer_and_a_near_one_is() {
        let candidacy = Candidacy::default();
        assert_eq!([2, FAR].map(|voter| candidacy.may_ask(voter, trips)), [true, true]);
        assert_eq!([2, FAR].map(|voter| candidacy.may_ask(voter, trips)), [true, false]);
    }

    // A nearby node that cannot win must not keep the only viable candidate from starting an election.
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

    // guarantee: distant-nodes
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

    #[test]
    fn a_node_with_narrow_links_stands_back_for_a_limited_time_after_each_leader() {
        let candidacy = Candidacy::default();
        assert!(candidacy.stands_back());
        locked(&candidacy.0).stands_back_since = Some(runtime::now() - STAND_BACK);
        assert!(!candidacy.stands_back());
        candidacy.await_leader(1);
        assert!(candidacy.stands_back());
    }

    #[test]
    fn a_voter_gets_no_pre_vote_while_it_saves_its_vote() {
        let candidacy = Candidacy::default();
        candidacy.stands(2, 8);
        candidacy.vote_ended(2, 7);
        assert!(!candidacy.may_ask(2, trips));
        candidacy.vote_ended(2, 8);
        assert!(candidacy.may_ask(2, trips));
    }
}
