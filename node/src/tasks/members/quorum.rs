//! Notices that this leader cannot commit, tells its followers, and lets a connected majority replace it.
//!
//! The leader judges by progress, whatever the cause: a member counts only while it answers, and while the entries
//! that it lacks move towards it ([`Standstill`]).
//! Each append says whether the leader lacks a quorum, so that its remaining followers send their clients elsewhere.
//!
//! A voter refuses all candidates while it hears a leader, even one that has lost its quorum (openraft's issue 2080).
//! Such a leader therefore *releases* each follower that reports working links to a majority: it sends that follower no
//! heartbeats. The leader keeps its term, and resumes the heartbeats if its quorum returns before an election.
//!
//! Invariants:
//! - Slow disks and overload release nobody. A node that waits for its disk still answers the health survey. It would
//!   not help another leader either, so it counts for no majority.
//! - Until something commits, each leader waits twice as long as the last before it gives way for a standstill.
//! - Only liveness depends on this module. To Raft, a release is a loss of messages.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

#[cfg(feature = "sim")]
use holdfast_machine::plant::{self, Plant};
use holdfast_proto::v1;
use openraft::async_runtime::WatchReceiver as _;

use crate::monitoring::alarm::{DISK_LOW, DISK_SLOW};
use crate::monitoring::words::link_error;
use crate::raft::roster::standstill::{STANDSTILL_MAX, Standstill};
use crate::request::node::Node;
use crate::runtime;

/// How often a leader counts its followers. Without a quorum it counts more often, to end an outage promptly.
const LOOK_EVERY: Duration = Duration::from_millis(250);
const LOOK_AGAIN_EVERY: Duration = Duration::from_millis(50);
/// A nearby node counts as cut off if it has not answered the survey for this long: two of the survey's periods.
const CUT_OFF_AFTER: Duration = Duration::from_secs(2);
/// The longest standstill on a link that is known to lose large packets. The usual one outlasts most leases.
const NARROW_STANDSTILL_MAX: Duration = Duration::from_secs(1);
/// The same after a leader has failed and nothing was committed since: the writes have waited under that leader too.
const REPEATED_STANDSTILL_MAX: Duration = Duration::from_secs(1);
/// How often the wait before giving way doubles. A majority that recovers is still found within 160 s.
const DOUBLINGS_MAX: u32 = 4;
/// A longer time between two counts is this node's own pause, and no member's fault.
const PASSED_MAX: Duration = Duration::from_secs(1);
/// How many heartbeats tell a follower of the lost quorum before it is released. It may never hear another leader.
const NOTICE_HEARTBEATS: u32 = 2;

/// Checks the quorum whenever this node leads. Runs until the node stops.
pub(crate) async fn check_quorum(node: Arc<Node>) {
    #[cfg(feature = "sim")]
    if plant::is(Plant::FollowersKept) {
        return;
    }
    let (mut changes, mut looked) = (node.raft_changes.clone(), runtime::now());
    loop {
        // Ask Raft, because a leader that is cut off before its first commit never shows in `Node::lead`.
        let metrics = node.raft.server_metrics().borrow_watched().clone();
        if metrics.state.is_leader() {
            let voters = metrics.membership_config.membership().get_joint_config();
            let passed = std::mem::replace(&mut looked, runtime::now()).elapsed().min(PASSED_MAX);
            note_progress(&node, metrics.vote.leader_id.term, passed);
            let can_commit = look(&node, metrics.vote.leader_id.term, voters);
            runtime::next_period(if can_commit { LOOK_EVERY } else { LOOK_AGAIN_EVERY }).await;
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Counts the followers once, and returns whether this leader can commit.
fn look(node: &Node, term: u64, voters: &[BTreeSet<u64>]) -> bool {
    let (roster, view) = (node.peers.roster(), View::of(node, term, voters));
    let mut released =
        view.released(|| node.reports.all(&roster.distances).into_values().collect());
    released.remove(&roster.own().node_id);
    let can_commit = view.can_commit() && released.is_empty();
    let is_news = roster.quorum_loss.duration(term).is_none();
    roster.quorum_loss.note(term, !can_commit, node.applied.index());
    if is_news && !view.still.is_empty() && roster.quorum_loss.duration(term).is_some() {
        let links = still_links(node, term, &view.still);
        tracing::error!(term, "this leader's entries reach no majority: {links}");
    }
    if !released.is_empty() && !view.starved.is_empty() {
        roster.quorum_loss.note_starved(node.applied.index());
    }
    if roster.quorum_loss.duration(term) < Some(node.pace.heartbeat() * NOTICE_HEARTBEATS) {
        released.clear();
    }
    for id in roster.followed.set_released(term, &released) {
        tracing::warn!(
            term,
            "this leader reaches no majority, but n{id} does; pausing its heartbeats so that it can vote"
        );
    }
    can_commit
}

/// Names the link to each of these members, and its last error.
fn still_links(node: &Node, term: u64, members: &BTreeSet<u64>) -> String {
    let (followed, own) = (&node.peers.roster().followed, node.peers.own().node_id);
    let describe = |&id: &u64| match followed.contact(id, term).and_then(|it| it.standstill) {
        Some(standstill) if id != own => Some(link_error(own, id, &standstill.to_string())),
        standstill => standstill.map(|_| "its own disk has not stored them".to_owned()),
    };
    members.iter().filter_map(describe).collect::<Vec<_>>().join("; ")
}

fn note_progress(node: &Node, term: u64, passed: Duration) {
    let metrics = node.raft.data_metrics().borrow_watched().clone();
    let (roster, last) = (node.peers.roster(), metrics.last_log.map(|last| last.index));
    for (id, matched) in metrics.replication.into_iter().flatten() {
        // Without this condition, a member that returns would have stood still for all of its absence.
        let is_there = id == roster.own().node_id
            || roster.distances.has_answered_within(id, CUT_OFF_AFTER)
            || roster
                .followed
                .contact(id, term)
                .is_some_and(|it| it.heard.elapsed() < CUT_OFF_AFTER);
        let passed = if is_there { passed } else { Duration::ZERO };
        roster.followed.stored(id, term, (matched.map(|matched| matched.index), last), passed);
    }
}

/// How the members answer the leader of `term`. A member that is in no set is cut off or down.
#[derive(Default)]
struct View<'a> {
    leader: u64,
    term: u64,
    /// One set of voters, or two during a change.
    voters: &'a [BTreeSet<u64>],
    /// The leader, the members that answer its appends, and the released members that it still reaches.
    following: BTreeSet<u64>,
    /// The members that answer only the survey.
    stalled: BTreeSet<u64>,
    /// The members that are not in `following`, but have not been silent for long enough to give up on them.
    awaited: BTreeSet<u64>,
    /// The members towards which entries have stood still for too long.
    still: BTreeSet<u64>,
    /// The members of `still` whose links fail, and for which this leader has waited long enough to give way.
    starved: BTreeSet<u64>,
}

impl<'a> View<'a> {
    fn of(node: &Node, term: u64, voters: &'a [BTreeSet<u64>]) -> View<'a> {
        let roster = node.peers.roster();
        let election_max = Duration::from_millis(node.config.election_max_ms);
        let (own, failures) =
            (roster.own().node_id, roster.quorum_loss.failures(term, node.applied.index()));
        let mut view =
            View { leader: own, term, voters, following: [own].into(), ..View::default() };
        view.still.extend((roster.followed.standstill(own, term) >= STANDSTILL_MAX).then_some(own));
        for id in roster.others() {
            let is_reached = roster.distances.has_answered_within(id, CUT_OFF_AFTER);
            let contact = roster.followed.contact(id, term);
            let silence = contact.as_ref().map_or(Duration::ZERO, |it| it.heard.elapsed());
            let is_released = contact.as_ref().is_some_and(|it| it.is_released);
            if let Some(standstill) = contact.and_then(|it| it.standstill) {
                view.judge(id, &standstill, roster.distances.is_narrow(id), failures);
            }
            if silence <= node.silent_after(id) || (is_released && is_reached) {
                view.following.insert(id);
            } else {
                view.stalled.extend(is_reached.then_some(id));
                let is_awaited =
                    silence <= election_max || (is_reached && silence <= STANDSTILL_MAX);
                view.awaited.extend(is_awaited.then_some(id));
            }
        }
        view
    }

    /// Adds a member to `still`, and to `starved` after a wait that the earlier leaders' failures double.
    fn judge(&mut self, id: u64, standstill: &Standstill, is_narrow: bool, failures: u32) {
        let has_failed = standstill.error.is_some();
        let limit = if is_narrow && has_failed { NARROW_STANDSTILL_MAX } else { STANDSTILL_MAX };
        let is_over = standstill.lasted >= limit * (1 << failures.min(DOUBLINGS_MAX));
        let limit = if failures > 0 { limit.min(REPEATED_STANDSTILL_MAX) } else { limit };
        self.still.extend((standstill.lasted >= limit).then_some(id));
        // A proxy accepts the bytes that it cannot pass on, so a transfer over it takes long to fail.
        self.starved.extend((is_over && (has_failed || is_narrow)).then_some(id));
    }

    /// Whether a quorum stores this leader's entries, or may be about to.
    fn can_commit(&self) -> bool {
        self.is_quorum(&(&(&self.following | &self.awaited) - &self.still))
    }

    /// The followers to release. Asks for the members' reports only if the leader has no quorum.
    fn released(&self, reports: impl FnOnce() -> Vec<v1::NodeReport>) -> BTreeSet<u64> {
        if self.is_quorum(&(&self.following - &self.starved)) {
            return BTreeSet::new();
        }
        let reports = reports();
        // A transfer also fails if the member's disk takes nothing.
        let blocked = reports.iter().filter(|it| has_disk_alarm(it)).map(|it| it.node_id);
        let useless = &(&blocked.collect::<BTreeSet<_>>() & &self.still) | &self.stalled;
        reports
            .iter()
            .filter(|report| self.holds_back(report, &useless))
            .map(|it| it.node_id)
            .collect()
    }

    /// Whether this leader's heartbeats keep the reporting node from an election that could succeed.
    fn holds_back(&self, report: &v1::NodeReport, useless: &BTreeSet<u64>) -> bool {
        let reached = report.links.iter().filter(|link| !link.failing).map(|link| link.node_id);
        // This leader would not vote for a member that lacks its entries.
        let refusing = self.starved.contains(&report.node_id).then_some(self.leader);
        let sound = reached
            .chain([report.node_id])
            .filter(|id| !useless.contains(id) && Some(*id) != refusing);
        // A node in a later term needs no release, and its answer to a heartbeat makes this leader step down.
        report.term <= self.term
            && self.following.contains(&report.node_id)
            && self.is_quorum(&sound.collect())
    }

    fn is_quorum(&self, nodes: &BTreeSet<u64>) -> bool {
        self.voters.iter().all(|voters| voters.intersection(nodes).count() > voters.len() / 2)
    }
}

fn has_disk_alarm(report: &v1::NodeReport) -> bool {
    report.alarms.iter().any(|line| line.starts_with(DISK_SLOW) || line.starts_with(DISK_LOW))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERM: u64 = 7;

    /// Whether the leader n1 releases n2, which is in `term` and reaches these nodes.
    fn releases(view: &View<'_>, term: u64, reached: &[u64]) -> bool {
        let link = |node_id| v1::Link {
            node_id,
            failing: !reached.contains(&node_id),
            ..Default::default()
        };
        let links = [1, 3, 4, 5].map(link).into();
        view.released(|| vec![v1::NodeReport { node_id: 2, term, links, ..Default::default() }])
            .contains(&2)
    }

    fn followed_by_n2(voters: &[BTreeSet<u64>]) -> View<'_> {
        View { leader: 1, term: TERM, voters, following: [1, 2].into(), ..View::default() }
    }

    // guarantee: connected-majority-serves
    #[test]
    fn a_follower_is_released_only_for_an_election_that_can_succeed() {
        let voters = [(1..=5).collect()];
        let view = followed_by_n2(&voters);
        assert!(releases(&view, TERM, &[1, 3]));
        assert!(!releases(&view, TERM, &[1]), "the others are down");
        assert!(!releases(&view, TERM + 1, &[1, 3]), "the election has begun");
        assert!(!releases(&View { following: [1, 2, 5].into(), ..view }, TERM, &[1, 3]));
    }

    // guarantee: disk-faults-are-contained
    #[test]
    fn nodes_with_hung_logs_count_for_no_majority() {
        let (voters, all) = ([(1..=5).collect()], [1, 3, 4, 5]);
        let stalled = |stalled| View { stalled, ..followed_by_n2(&voters) };
        assert!(!releases(&stalled([3, 4, 5].into()), TERM, &all));
        assert!(releases(&stalled([5].into()), TERM, &all), "n3 and n4 are cut off");
    }

    // guarantee: disk-faults-are-contained
    #[test]
    fn a_slow_sync_of_the_only_sound_follower_releases_nobody() {
        let voters = [(1..=3).collect()];
        let (still, starved, stalled, awaited) = ([2].into(), [2].into(), [3].into(), [3].into());
        let view = View { still, starved, stalled, awaited, ..followed_by_n2(&voters) };
        assert!(view.can_commit() && !releases(&view, TERM, &[1, 3]));
    }

    #[test]
    fn a_narrow_link_needs_no_failed_transfer_after_the_usual_wait() {
        let voters = [(1..=3).collect()];
        for (seconds, error, expected) in
            [(1, Some("lost"), true), (9, None, false), (10, None, true)]
        {
            let (mut view, mut standstill) = (followed_by_n2(&voters), Standstill::new(None, 0));
            standstill.lasted = Duration::from_secs(seconds);
            standstill.error = error.map(str::to_owned);
            view.judge(2, &standstill, true, 0);
            assert_eq!(releases(&view, TERM, &[3]), expected, "after {seconds} s");
        }
    }

    #[test]
    fn while_voters_change_both_majorities_count() {
        let voters = [(1..=3).collect(), (1..=4).collect()];
        assert!(releases(&followed_by_n2(&voters), TERM, &[3, 4]));
        assert!(!releases(&followed_by_n2(&voters), TERM, &[1]));
    }

    #[test]
    fn a_slow_member_counts_for_commits_and_a_starved_one_does_not() {
        let voters = [(1..=5).collect()];
        assert!(!followed_by_n2(&voters).can_commit());
        assert!(View { awaited: [3].into(), ..followed_by_n2(&voters) }.can_commit());
        let starved = |starved: BTreeSet<u64>| View {
            following: (1..=5).collect(),
            still: starved.clone(),
            starved,
            ..followed_by_n2(&voters)
        };
        let outcome = |view| (releases(&view, TERM, &[3, 4]), view.can_commit());
        assert_eq!(outcome(starved([2, 3].into())), (false, true));
        assert_eq!(outcome(starved([2, 3, 4].into())), (true, false));
    }

    // guarantee: connected-majority-serves, disk-faults-are-contained
    #[test]
    fn a_standstill_ends_readiness_but_releases_only_for_a_link_and_after_the_doubled_wait() {
        let voters = [(1..=3).collect()];
        for (seconds, error, alarm, failures, expected) in [
            (9, Some("lost"), "", 0, (true, 0)),
            (10, Some("lost"), "", 0, (false, 1)),
            (0, None, "", 1, (true, 0)),
            (1, None, "", 1, (false, 0)),
            (39, Some("lost"), "", 2, (false, 0)),
            (40, Some("lost"), "", 2, (false, 1)),
            (160, Some("lost"), "", 99, (false, 1)),
            (999, None, "", 0, (false, 0)),
            (999, Some("no answer"), DISK_SLOW, 0, (false, 0)),
        ] {
            let (mut view, mut standstill) = (followed_by_n2(&voters), Standstill::new(None, 0));
            standstill.lasted = Duration::from_secs(seconds);
            standstill.error = error.map(str::to_owned);
            view.judge(2, &standstill, false, failures);
            let links = vec![v1::Link { node_id: 3, ..Default::default() }];
            let alarms = vec![alarm.to_owned()];
            let report = v1::NodeReport { node_id: 2, links, alarms, ..Default::default() };
            assert_eq!((view.can_commit(), view.released(|| vec![report]).len()), expected);
        }
    }
}
