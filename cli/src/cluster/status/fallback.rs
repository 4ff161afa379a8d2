//! Computes the health verdict from the statuses of the nodes that answer. This is needed because a leader older than
//! release 0.3 gives no verdict. This fallback cannot tell whether a node is down or just unreachable from the caller.

use std::time::Duration;

use super::{Assessment, NodeView, State, Verdict};
use crate::cluster::probe::{self, NodeStatus};

/// A voter counts as alive if the leader has heard from it within this time, even if the voter does not answer the
/// caller. This time is shorter than the timeout for polling the nodes. So if a voter died before polling began, it no
/// longer counts as alive when polling times out.
const HEARD_WITHIN: Duration = Duration::from_millis(700);

/// Fills in the verdict, the leader, each member's state, and how many voters can still fail.
pub(super) fn judge(assessment: &mut Assessment) {
    let statuses = assessment.nodes.iter().flat_map(|node| &node.status);
    let ready: Vec<NodeStatus> = statuses.filter(|status| status.ready).cloned().collect();
    let answering = probe::leader(&ready).map(|leader| leader.header.node_id);
    let leader = match answering {
        Some(leader) => {
            let is_alive = |v: &&NodeView| v.runs() || v.silent.is_some_and(|s| s < HEARD_WITHIN);
            (assessment.voters().filter(is_alive).count() >= assessment.quorum()).then_some(leader)
        }
        // No node that answered claims to lead, so use the leader that those nodes name. Skip a named leader that
        // answered the caller itself, because it did not claim to lead.
        None => (ready.iter().map(|status| status.header.leader_id))
            .find(|id| *id != 0 && !assessment.node(*id).is_some_and(NodeView::runs))
            .filter(|_| assessment.voters_answering() >= assessment.quorum()),
    };
    let Some(leader) = leader else { return };
    for node in &mut assessment.nodes {
        let Some(status) = &node.status else { continue };
        if answering.is_none() || status.ready && status.header.leader_id == leader {
            node.state = State::Sound;
        } else {
            node.problem = Some("it does not follow the leader".to_owned());
        }
    }
    let keeps_up = |node: &&NodeView| node.state == State::Sound && !node.has_slow_disk();
    let following = assessment.voters().filter(keeps_up).count();
    let all_follow = assessment.nodes.iter().all(|node| node.state == State::Sound);
    assessment.leader = Some(leader);
    assessment.can_lose = following.saturating_sub(assessment.quorum());
    assessment.verdict =
        if all_follow && answering.is_some() { Verdict::Healthy } else { Verdict::Degraded };
}

#[cfg(test)]
mod tests {
    //! Tests of the fallback verdict for nodes that cannot give their own verdict.

    use super::*;
    use crate::cluster::probe::{Answers, Role};
    use crate::cluster::status::assess;
    use crate::cluster::status::testing::Scene;
    use crate::cluster::status::tests::{plain, status_of};

    /// Builds the answers of a three-voter cluster in which only the nodes in `reached` answer. Node `leader` leads and
    /// has not heard from the other nodes for 45 s. A `leader` of 0 means that no node leads.
    fn cluster(reached: &[u64], leader: u64) -> Answers {
        let mut scene = Scene { reached: reached.to_vec(), ..Scene::healthy() };
        scene.health.leader_id = leader;
        let mut answers = scene.answers();
        answers.health.values_mut().for_each(|health| *health = Default::default());
        let members = answers.seen.values_mut().flatten().flat_map(|status| &mut status.members);
        for member in members.filter(|member| leader != 0 && !reached.contains(&member.node_id)) {
            member.silent = Some(Duration::from_secs(45));
        }
        answers
    }

    fn summary(answers: &Answers) -> (Verdict, Option<u64>, usize, bool) {
        let assessment = assess(answers);
        (assessment.verdict, assessment.leader, assessment.can_lose, assessment.is_settled())
    }

    #[test]
    fn the_verdict_follows_from_who_answers() {
        assert_eq!(summary(&cluster(&[1, 2, 3], 2)), (Verdict::Healthy, Some(2), 1, true));
        assert_eq!(summary(&cluster(&[1, 2], 2)), (Verdict::Degraded, Some(2), 0, true));
        assert_eq!(assess(&cluster(&[1, 2], 2)).troubles(), "n3 unreachable 45 s");
        assert_eq!(summary(&cluster(&[1, 3], 2)), (Verdict::Degraded, Some(2), 0, false));
        assert_eq!(summary(&cluster(&[1], 0)), (Verdict::NoQuorum, None, 0, true));
        assert_eq!(summary(&cluster(&[1, 2, 3], 0)), (Verdict::NoQuorum, None, 0, false));
    }

    #[test]
    fn a_node_that_answers_and_does_not_follow_is_as_good_as_away() {
        // The leader is partitioned, but still believes that it leads.
        let mut answers = cluster(&[1, 2, 3], 2);
        let first = status_of(&mut answers, 1);
        (first.role, first.header.leader_id, first.header.term) = (Role::Leader, 1, 6);
        assert_eq!(summary(&answers), (Verdict::Degraded, Some(2), 0, false));
        // Node 1 has now noticed that it is partitioned, and no longer claims to lead.
        let first = status_of(&mut answers, 1);
        (first.role, first.header.leader_id, first.ready) = (Role::Candidate, 0, false);
        assert_eq!(assess(&answers).troubles(), "n1 not ready");
    }

    #[test]
    fn a_slow_disk_counts_as_a_node_that_cannot_be_relied_on() {
        let mut answers = cluster(&[1, 2, 3], 2);
        status_of(&mut answers, 3).alarms.push("disk-slow: it hangs".to_owned());
        assert_eq!(summary(&answers), (Verdict::Degraded, Some(2), 0, true));
    }

    #[test]
    fn a_leader_that_claims_to_be_ready_alone_is_not_believed() {
        let mut answers = cluster(&[1], 1);
        assert_eq!(assess(&answers).verdict, Verdict::NoQuorum);
        // Now the leader hears from the other nodes. So they are up, and it is only the caller that cannot reach them.
        for member in &mut status_of(&mut answers, 1).members[1..] {
            member.silent = Some(Duration::from_millis(40));
        }
        assert_eq!(assess(&answers).verdict, Verdict::Degraded);
    }

    #[test]
    fn a_node_that_does_not_say_that_it_leads_does_not() {
        // After a restart, all nodes may remember a leader that has not been re-elected.
        let mut answers = cluster(&[1, 2, 3], 2);
        status_of(&mut answers, 2).role = Role::Follower;
        assert_eq!(summary(&answers), (Verdict::NoQuorum, None, 0, false));
    }

    #[test]
    fn a_lone_follower_that_hears_its_leader_does_not_suggest_lost_disks() {
        let said = plain(&assess(&cluster(&[1], 2)));
        assert!(said.contains("help: n1 follows n2, but ") && !said.contains("disks"), "{said}");
    }
}
