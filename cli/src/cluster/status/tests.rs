//! Tests of the verdict and its exact text for every kind of answer.

use holdfast_client::health::{self, ClusterHealth, MemberState};
use serde_json::{Value, json};

use super::testing::{Scene, endpoint};
use super::text::text;
use super::*;
use crate::cluster::testing::node_status;

fn plain(assessment: &Assessment) -> String {
    let failure = assessment.failure().unwrap();
    anstream::adapter::strip_str(&failure.to_text()).to_string()
}

fn status_of(answers: &mut Answers, id: u64) -> &mut NodeStatus {
    answers.seen.get_mut(&endpoint(id)).unwrap().as_mut().unwrap()
}

#[test]
fn healthy() {
    let mut answers = Scene::healthy().answers();
    let assessment = assess(&answers);
    assert_eq!((assessment.exit(), assessment.is_settled()), (Exit::Done, true));
    assert_eq!(
        text(&assessment, None),
        "Healthy. One more node can fail.\n\
         leader n2 (term 7) · 3 of 3 voters · change sources 14 of 14 owned · masters 3 alive\n\
         round trips n1-n2 0.3 ms · n1-n3 0.3 ms · n2-n3 0.3 ms"
    );
    status_of(&mut answers, 2).leader_since_unix_ms = 100_000_000;
    assert!(text(&assess(&answers), None).contains("leader n2 since 1970-01-0"));
}

#[test]
fn json_has_the_verdict_the_nodes_and_the_links() {
    let json = json::json(&Scene::healthy().assess());
    let fields = ["schema", "verdict", "can_lose", "leader", "term", "judged_by", "voters_sound"];
    let values: Vec<&Value> = fields.iter().map(|field| &json[field]).collect();
    assert_eq!(json!(values), json!(["holdfast.status/v1", "healthy", 1, "n2", "7", "n2", 3]));
    assert_eq!(
        json["nodes"][0].to_string(),
        "{\"answers\":true,\"applied\":\"50\",\"endpoint\":\"127.0.0.1:7480\",\"node\":\"n1\",\
         \"problem\":null,\"ready\":true,\"reason\":null,\"revision\":\"40\",\"role\":\"follower\",\
         \"silent_ms\":null,\"state\":\"sound\",\"version\":\"0.1.0\",\"voter\":true}"
    );
    assert_eq!(
        json["links"][0].to_string(),
        "{\"failing\":false,\"from\":\"n1\",\"last_error\":null,\"round_trip_ms\":0.3,\
         \"since_ms\":60000,\"to\":\"n2\"}"
    );
}

#[test]
fn a_dead_follower_is_named_with_its_links() {
    let mut scene = Scene::healthy();
    scene.kill(3);
    let assessment = scene.assess();
    assert_eq!((assessment.exit(), assessment.is_settled()), (Exit::Degraded, true));
    assert_eq!(
        text(&assessment, None),
        "Degraded: n3 unreachable 45 s. No spare: one failure can stop writes.\n\
         leader n2 (term 7) · 2 of 3 voters · change sources 14 of 14 owned · masters 3 alive\n\
         the leader cannot reach n3: connection refused\n\
         FROM  TO  ROUND TRIP  LINK              LAST ERROR\n\
         n1    n2  0.3 ms      working for 60 s  -\n\
         n1    n3  -           failing for 45 s  connection refused\n\
         n2    n1  0.3 ms      working for 60 s  -\n\
         n2    n3  -           failing for 45 s  connection refused"
    );
}

#[test]
fn one_follower_is_enough_for_a_verdict() {
    let assessment = Scene { reached: vec![1], ..Scene::healthy() }.assess();
    assert_eq!((assessment.exit(), assessment.can_lose), (Exit::Done, 1));
    assert_eq!((assessment.voters_answering(), assessment.voters_sound()), (1, 3));
    let line = "\nnot reachable from here, but from the cluster: n2 (127.0.0.1:7490: connection \
                refused) and n3 (127.0.0.1:7500: connection refused)\n";
    assert!(text(&assessment, None).contains(line), "{}", text(&assessment, None));
}

#[test]
fn a_verdict_with_a_leader_and_the_highest_term_wins() {
    let (mut cut, mut alone) = (Scene::healthy(), Scene::healthy());
    cut.silence(3);
    alone.leave_alone(3);
    alone.health.term = 9;
    let deposed = ClusterHealth { leader_id: 3, term: 6, ..Scene::healthy().health };
    for of_n3 in [alone.health, deposed] {
        let mut answers = cut.answers();
        answers.health.insert(endpoint(3), of_n3);
        let assessment = assess(&answers);
        assert_eq!((assessment.judge, assessment.leader), (Some(2), Some(2)));
        assert_eq!(assessment.troubles(), "n3 cut off 45 s");
        assert!(
            text(&assessment, None).contains("the leader cannot reach n3, which answers here: ")
        );
        assert_eq!(assessment.links().count(), 6, "the links of n3 are those that it tells");
        assert!(!assessment.is_settled(), "it may follow in a moment");
    }
}

#[test]
fn a_leader_that_has_lost_its_majority_outweighs_its_followers() {
    let (mut answers, mut alone) = (Scene::healthy().answers(), Scene::healthy());
    alone.leave_alone(2);
    answers.health.insert(endpoint(2), alone.health);
    assert_eq!(assess(&answers).verdict, Verdict::NoQuorum);
}

#[test]
fn a_node_that_has_just_died_is_looked_at_again() {
    let mut scene = Scene { reached: vec![1, 2], ..Scene::healthy() };
    assert!(scene.assess().is_settled());
    scene.report(2).links[1].failing = true;
    assert!(!scene.assess().is_settled());
}

#[test]
fn a_node_that_catches_up_is_no_spare() {
    let mut scene = Scene::healthy();
    scene.set(3, MemberState::NotReady, "it is catching up");
    let said = text(&scene.assess(), None);
    assert!(said.starts_with("Degraded: n3 not ready. No spare: "), "{said}");
    assert!(said.contains("\nn3 is not ready: it is catching up\n"), "{said}");
}

#[test]
fn alarms_of_members_that_do_not_report_count() {
    let mut scene = Scene::healthy();
    scene.member(1).report = None;
    let mut answers = scene.answers();
    status_of(&mut answers, 1).alarms.push("disk-slow: it hangs".to_owned());
    let assessment = assess(&answers);
    assert_eq!(assessment.verdict, Verdict::Degraded);
    assert_eq!(assessment.troubles(), "1 alarm");
    assert!(text(&assessment, None).contains("\nalarm n1: disk-slow: it hangs\n"));
}

#[test]
fn a_follower_without_a_verdict_is_asked_again() {
    let mut answers = Scene { reached: vec![1], ..Scene::healthy() }.answers();
    answers.health.insert(endpoint(1), ClusterHealth::default());
    let assessment = assess(&answers);
    assert_eq!((assessment.judge, assessment.is_settled()), (None, false));
    let said = plain(&assessment);
    assert!(said.contains("n1 is ready, but has given no") && !said.contains("disks"), "{said}");
}

#[test]
fn lost_disks_are_mentioned_only_if_the_majority_is_away() {
    let mut scene = Scene::healthy();
    scene.leave_alone(1);
    let assessment = scene.assess();
    assert_eq!((assessment.exit(), assessment.is_settled()), (Exit::CannotWrite, true));
    assert_eq!(
        plain(&assessment),
        "error[no-quorum]: the cluster cannot commit writes\n  cause: 1 of 3 voters answers \
         (n1); n2 unreachable 45 s, n3 unreachable 45 s\n   help: bring back n2 or n3. Stale reads \
         work with --local. If disks are lost: holdfast help no-quorum"
    );

    let mut tunnel = scene.answers();
    let refused = Err(Unseen::Failed("connection refused".to_owned()));
    let seen = tunnel.seen.insert(endpoint(1), refused).unwrap();
    tunnel.seen.insert("localhost:1".to_owned(), seen);
    tunnel.health = [("localhost:1".to_owned(), scene.health.clone())].into();
    let said = plain(&assess(&tunnel));
    assert!(said.contains("n1 answers through a proxy") && !said.contains("disks"), "{said}");

    // The node that gives the verdict reaches n3, but the caller does not.
    scene.member(3).state = MemberState::NotReady.into();
    assert_eq!(scene.health.verdict(), health::Verdict::NoQuorum);
    let said = plain(&scene.assess());
    assert!(said.contains("2 of 3 voters answer (n1, n3); none of them leads"), "{said}");
    assert!(said.contains("If this lasts, bring back n2: ") && !said.contains("disks"), "{said}");
    assert!(!scene.assess().is_settled(), "they may elect in a moment");
}

#[test]
fn nobody_answers() {
    let assessment = Scene { reached: Vec::new(), ..Scene::healthy() }.assess();
    assert_eq!((assessment.exit(), assessment.is_settled()), (Exit::Unreachable, true));
    assert_eq!(
        plain(&assessment),
        "error[unreachable]: no node answered\n  cause: 127.0.0.1:7480: connection refused; \
         127.0.0.1:7490: connection refused; 127.0.0.1:7500: connection refused\n   help: \
         start a local cluster with holdfast up, or say where the cluster is: --endpoints \
         host:port"
    );
    let json = json::json(&assessment);
    assert_eq!((&json["verdict"], &json["leader"]), (&json!("unreachable"), &Value::Null));
    assert_eq!(json["error"]["code"], "unreachable");
}

#[test]
fn a_node_of_another_cluster_is_no_member() {
    let mut answers = Scene::healthy().answers();
    status_of(&mut answers, 1).header.cluster_id = "another".to_owned();
    let assessment = assess(&answers);
    assert_eq!(assessment.alarms[0].1.line, "answers for another cluster, another");
    assert_eq!(
        plain(&assessment),
        "error[foreign-cluster]: nodes of different clusters answer\n  cause: 127.0.0.1:7490 and \
         127.0.0.1:7500 belong to cluster 0197-c; 127.0.0.1:7480 belongs to cluster another\n   \
         help: name endpoints of one cluster only. If a node was meant to be in the other cluster, \
         start it with an empty --data-dir and --join HOST:PORT of a member"
    );
    let json = json::json(&assessment);
    assert_eq!((&json["cluster_id"], &json["verdict"]), (&json!("0197-c"), &json!("degraded")));
    assert_eq!((&json["error"]["exit"], assessment.exit()), (&json!(8), Exit::BadData));
    let other = json!([{ "endpoint": "127.0.0.1:7480", "cluster_id": "another" }]);
    assert_eq!(json["other_clusters"], other);
}

// guarantee: committed-entries-stay
#[test]
fn no_directory_is_given_up_during_a_fork() {
    let old = "0192f0c0-2c5e-7000-8000-000012345678";
    let forked = "0192f0c1-2c5e-7000-8123-45ff12345678";
    let recovered = "0192f0c1-2c5e-7000-8000-000012345678";
    for (first, others, waits) in
        [(forked, old, true), (old, forked, true), (old, recovered, false)]
    {
        let mut answers = Scene::healthy().answers();
        for (id, cluster) in [(1, first), (2, others), (3, others)] {
            status_of(&mut answers, id).header.cluster_id = cluster.to_owned();
        }
        let said = plain(&assess(&answers));
        assert_eq!(
            (said.contains("wait, and keep"), said.contains("empty")),
            (waits, !waits),
            "{said}"
        );
    }
}

#[test]
fn a_node_that_has_heard_from_nobody_says_what_to_do() {
    let seen = [(endpoint(2), Ok(node_status(2, 0, &[])))].into();
    let assessment = assess(&Answers { seen, ..Answers::default() });
    assert_eq!(assessment.exit(), Exit::CannotWrite);
    assert_eq!(
        plain(&assessment),
        "error[no-quorum]: the cluster cannot commit writes\n  cause: n2 (127.0.0.1:7490) has not \
         heard from any member\n   help: start the other nodes of the cluster, or start it with \
         --join HOST:PORT of a member"
    );
}
