//! Decides whether a leader can commit, and whether it must give way to a connected majority.
//!
//! The leader judges each member twice: whether it answers ([`Contact`]), and whether the entries that it lacks move
//! towards it ([`Flow`]). A member counts for commits only while both hold.
//!
//! A voter refuses all candidates while it hears a leader, even one that has lost its quorum (openraft's issue 2080).
//! Such a leader therefore *pauses* the heartbeats to each follower that reports working links to a majority. The
//! leader keeps its term, and resumes the heartbeats if its quorum returns before an election.
//!
//! Invariant: slow disks and overload pause nobody. A node that waits for its disk still answers the health survey. It
//! would not help another leader either, so it counts for no majority.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::majority;
use super::timers::{KNOWN_FAULT_STANDSTILL_MAX, STANDSTILL_MAX};

/// How a member answers the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Contact {
    /// It answers the leader's appends. A member whose heartbeats are paused need only answer the survey.
    Following,
    /// It answers only the survey, and may be in a slow sync.
    Busy,
    /// It has answered only the survey for longer than a sync may take.
    Hung,
    /// It answers nothing, but for less than an election timeout.
    Doubtful,
    /// It is cut off or down.
    Lost,
}

/// How the leader's entries move towards a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flow {
    /// It has all entries, or they have advanced lately.
    Moving,
    /// They stand still, but another leader would do no better: the link shows no fault, or the last leader failed too.
    Stuck,
    /// They stand still, and their transfer fails: for the link, or because the member's disk takes nothing.
    Blocked,
    /// They stand still on a link that loses large packets.
    Narrow,
}

/// The facts from which a member's [`Contact`] follows.
pub(crate) struct Answers {
    /// The time since it last answered an append, and how long that may be.
    pub(crate) silence: Duration,
    pub(crate) silence_max: Duration,
    pub(crate) election_max: Duration,
    pub(crate) answers_survey: bool,
    pub(crate) is_paused: bool,
}

/// The facts from which a member's [`Flow`] follows.
#[derive(Default)]
pub(crate) struct Transfer {
    /// The time since the entries last advanced; zero if the member has all.
    pub(crate) standstill: Duration,
    /// Whether an attempt has failed in that time.
    pub(crate) has_failed: bool,
    /// Whether the link is known to lose large packets.
    pub(crate) is_narrow: bool,
    /// Whether the last leader ended without a quorum, and no write has been committed since.
    pub(crate) follows_failure: bool,
}

/// What a member has reported about itself.
#[derive(Clone)]
pub(crate) struct Report {
    pub(crate) node: u64,
    pub(crate) term: u64,
    /// The nodes to which its links work.
    pub(crate) reaches: BTreeSet<u64>,
    /// Whether its disk is slow or full.
    pub(crate) has_disk_alarm: bool,
}

/// The members as the leader of `term` sees them, including the leader itself.
pub(crate) struct View<'a> {
    pub(crate) leader: u64,
    pub(crate) term: u64,
    /// One set of voters, or two during a change.
    pub(crate) voters: &'a [BTreeSet<u64>],
    pub(crate) members: BTreeMap<u64, (Contact, Flow)>,
}

/// What the leader concludes from a [`View`].
pub(crate) struct Decision {
    /// Whether a quorum stores its entries, or may be about to.
    pub(crate) can_commit: bool,
    /// The followers that get no heartbeats, so that they can vote.
    pub(crate) paused: BTreeSet<u64>,
}

impl Answers {
    pub(crate) fn contact(&self) -> Contact {
        let Answers { silence, silence_max, election_max, answers_survey, is_paused } = *self;
        match answers_survey {
            _ if silence <= silence_max => Contact::Following,
            true if is_paused => Contact::Following,
            true if silence <= election_max.max(STANDSTILL_MAX) => Contact::Busy,
            true => Contact::Hung,
            false if silence <= election_max => Contact::Doubtful,
            false => Contact::Lost,
        }
    }
}

impl Transfer {
    pub(crate) fn flow(&self) -> Flow {
        let Transfer { standstill, has_failed, is_narrow, follows_failure } = *self;
        let is_long = standstill >= STANDSTILL_MAX;
        let is_broken = has_failed && standstill >= KNOWN_FAULT_STANDSTILL_MAX;
        // A proxy accepts the bytes that it cannot pass on, so on a narrow link a transfer may take long to fail.
        if is_narrow && (is_long || is_broken) {
            Flow::Narrow
        } else if is_long && has_failed {
            Flow::Blocked
        } else if is_long || (is_broken && follows_failure) {
            Flow::Stuck
        } else {
            Flow::Moving
        }
    }
}

impl Flow {
    /// Whether another leader might do better.
    fn has_failed(self) -> bool {
        matches!(self, Flow::Blocked | Flow::Narrow)
    }
}

impl View<'_> {
    /// Asks for the members' reports only if the leader has no quorum.
    pub(crate) fn decide(&self, reports: impl FnOnce() -> Vec<Report>) -> Decision {
        let is_served = self.is_quorum(
            &self.those(|contact, flow| contact == Contact::Following && !flow.has_failed()),
        );
        let paused = if is_served { BTreeSet::new() } else { self.held_back(&reports()) };
        let storing = self.those(|contact, flow| {
            !matches!(contact, Contact::Hung | Contact::Lost) && flow == Flow::Moving
        });
        Decision { can_commit: paused.is_empty() && self.is_quorum(&storing), paused }
    }

    /// The members towards which entries have stood still for too long.
    pub(crate) fn standing_still(&self) -> BTreeSet<u64> {
        self.those(|_, flow| flow != Flow::Moving)
    }

    /// The followers that this leader's heartbeats keep from an election that could succeed.
    fn held_back(&self, reports: &[Report]) -> BTreeSet<u64> {
        let mut useless = self.those(|contact, _| matches!(contact, Contact::Busy | Contact::Hung));
        // An alarm outlasts the disk's fault, so it counts only where nothing else explains the standstill.
        let unexplained = self.those(|_, it| matches!(it, Flow::Stuck | Flow::Blocked));
        let alarmed = reports.iter().filter(|it| it.has_disk_alarm).map(|it| it.node).collect();
        useless.extend(unexplained.intersection(&alarmed));
        #[cfg(feature = "sim")]
        holdfast_machine::Case::AlarmBehindNarrowLink
            .meet_if(!self.those(|_, it| it == Flow::Narrow).is_disjoint(&alarmed));
        let could_win = |report: &&Report| {
            let Some(&(Contact::Following, flow)) = self.members.get(&report.node) else {
                return false;
            };
            let mut votes = &(&report.reaches | &[report.node].into()) - &useless;
            if flow.has_failed() {
                // This leader would not vote for a member that lacks its entries.
                votes.remove(&self.leader);
            }
            // A node in a later term needs no pause, and its answer to a heartbeat makes this leader step down.
            report.node != self.leader && report.term <= self.term && self.is_quorum(&votes)
        };
        reports.iter().filter(could_win).map(|report| report.node).collect()
    }

    fn those(&self, is_so: impl Fn(Contact, Flow) -> bool) -> BTreeSet<u64> {
        let members = self.members.iter();
        members.filter(|(_, state)| is_so(state.0, state.1)).map(|(id, _)| *id).collect()
    }

    fn is_quorum(&self, nodes: &BTreeSet<u64>) -> bool {
        majority::is_quorum(self.voters, |id| nodes.contains(&id))
    }
}
