//! Tests how nodes identify each other.
// guarantee: cluster-identity

use std::assert_matches;

use super::greeting::Stranger;
use super::memory::forgotten;
use super::*;

const CLUSTER: &str = "0197";

fn own(node_id: u64, starts: u64) -> Own {
    Own {
        cluster_id: CLUSTER.to_owned(),
        node_id,
        incarnation: 10 + node_id,
        nonce: 100 * node_id + starts,
        starts,
        peer_endpoint: format!("n{node_id}:7481"),
        ..Own::default()
    }
}

/// The roster of a node with boot count `starts`, which knows n1 to n3 at their usual endpoints.
fn roster(dir: &tempfile::TempDir, node_id: u64, starts: u64) -> Roster {
    let path = dir.path().join(format!("n{node_id}"));
    let dir = DataDir::open(path, Arc::new(|_: &str| {})).expect("open");
    let roster = Roster::new(own(node_id, starts), dir);
    let member = |id| Member {
        peer_endpoint: format!("n{id}:7481"),
        incarnation: 10 + id,
        ..Member::default()
    };
    let members: BTreeMap<u64, Member> = (1..=3).map(|id| (id, member(id))).collect();
    roster.set_members(members.iter());
    started(roster)
}

/// Records in `roster` that its node has read the log at startup and found it empty.
fn started(roster: Roster) -> Roster {
    roster.began_at.set(peer::Progress::default()).expect("it has just begun");
    roster
}

fn caller(from: &Roster, to: Option<u64>) -> Caller {
    let own = from.own();
    Caller {
        cluster_id: own.cluster_id.clone(),
        node_id: own.node_id,
        incarnation: own.incarnation,
        start: Start { starts: own.starts, nonce: own.nonce },
        level: level::KNOWN.into(),
        to: to.map(|id| (id, 10 + id)),
    }
}

fn progress(term: u64, index: u64) -> peer::Progress {
    peer::Progress { term, last: Some(peer::LogId { term, index }) }
}

#[test]
fn a_call_is_taken_by_whom_it_is_for_and_nobody_else() {
    let dir = tempfile::tempdir().expect("a directory");
    let (one, two) = (roster(&dir, 1, 1), roster(&dir, 2, 1));
    assert_eq!(two.admit(&caller(&one, Some(2)), Asks::Vote, false), Ok(()));
    let refused = two.admit(&caller(&one, Some(3)), Asks::Vote, false);
    assert_eq!(refused, Err(Unwelcome::NotMeant { own: 2, meant: 3 }));
    let other_directory = Caller { to: Some((2, 99)), ..caller(&one, None) };
    let refused = two.admit(&other_directory, Asks::Store, false);
    assert_eq!(refused, Err(Unwelcome::OtherIncarnation { own: 2 }));
    assert_eq!(two.admit(&caller(&one, None), Asks::Store, false), Err(Unwelcome::OldRelease(1)));
}

#[test]
fn callers_of_other_clusters_and_directories_are_sent_away() {
    let dir = tempfile::tempdir().expect("a directory");
    let (one, two) = (roster(&dir, 1, 1), roster(&dir, 2, 1));
    let good = caller(&one, Some(2));
    let foreign = Caller { cluster_id: "0200".to_owned(), ..good.clone() };
    let refused = two.admit(&foreign, Asks::Other, false);
    assert_matches!(refused, Err(Unwelcome::OtherCluster { .. }));
    let wiped = Caller { incarnation: 99, ..good.clone() };
    let refused = two.admit(&wiped, Asks::Other, false);
    assert_eq!(refused, Err(Unwelcome::OtherDirectory { node: 1, known: 11, found: 99 }));
    // Only a leader is sure to know all members.
    let unknown = Caller { node_id: 7, ..good };
    assert_eq!(two.admit(&unknown, Asks::Other, false), Ok(()));
    assert_eq!(two.admit(&unknown, Asks::Other, true), Err(Unwelcome::NotMember(7)));
}

#[test]
fn a_node_in_doubt_first_only_listens() {
    let dir = tempfile::tempdir().expect("a directory");
    let (one, two) = (roster(&dir, 1, 1), roster(&dir, 2, 1));
    let call = caller(&one, Some(2));
    let allowed = || {
        [Asks::Other, Asks::Store, Asks::Vote, Asks::Stand]
            .map(|asks| two.admit(&call, asks, false).is_ok())
    };
    for (trust, expected) in [
        (Trust::None, [true, false, false, false]),
        (Trust::Follows, [true, true, false, false]),
        (Trust::Votes, [true, true, true, false]),
        (Trust::Full, [true, true, true, true]),
    ] {
        two.set_trust(trust);
        assert_eq!(allowed(), expected, "{trust:?}");
    }
}

#[test]
fn an_answer_counts_only_from_whom_was_asked() {
    let dir = tempfile::tempdir().expect("a directory");
    let (one, two, three) = (roster(&dir, 1, 1), roster(&dir, 2, 1), roster(&dir, 3, 1));
    let answer = two.answer(&one.greeting(Some(2)));
    assert_eq!(one.recognise(2, "n2:7481", &answer), Ok(()));
    // Until a node has read its log, nobody can tell whether the node has lost data.
    let early = peer::HelloResponse { began_at: None, ..answer };
    assert_eq!(one.recognise(2, "n2:7481", &early), Err(Stranger::Starting { node: 2 }));
    // A leader may dial a member's address and reach itself. It must not count that answer as a second replica.
    let itself = one.answer(&one.greeting(Some(2)));
    let stranger = one.recognise(2, "here:7481", &itself);
    assert_matches!(stranger, Err(Stranger::OtherNode { found: 1, meant: 2, .. }));
    // n3 answers at n2's address. From then on, n1 looks for n3 at that address first.
    let answer = three.answer(&one.greeting(Some(2)));
    assert!(one.recognise(2, "n2:7481", &answer).is_err());
    assert_eq!(one.endpoints(3), ["n2:7481", "n3:7481"]);
    let newcomer = peer::HelloResponse { incarnation: 12, ..Default::default() };
    assert_matches!(one.recognise(2, "x:1", &newcomer), Err(Stranger::Newcomer { .. }));
}

#[test]
fn an_older_directory_is_noticed_by_its_number_of_starts() {
    let dir = tempfile::tempdir().expect("a directory");
    let one = roster(&dir, 1, 1);
    let at_start = |starts| {
        let two = started(Roster::new(own(2, starts), one.dir.clone()));
        two.answer(&one.greeting(Some(2)))
    };
    assert_eq!(one.recognise(2, "n2:7481", &at_start(3)), Ok(()));
    assert_eq!(one.recognise(2, "n2:7481", &at_start(4)), Ok(()));
    let forgetful = one.recognise(2, "n2:7481", &at_start(3));
    assert_matches!(forgetful, Err(Stranger::Forgetful { node: 2, .. }));
    // The node learns of its data loss from the greeting, even if the greeting's sender has restarted.
    drop(one);
    let one = roster(&dir, 1, 2);
    let two = Roster::new(own(2, 3), one.dir.clone());
    assert!(two.own_loss(one.greeting(Some(2)).heard.as_ref()).is_some());
    let two = Roster::new(own(2, 5), one.dir.clone());
    assert_eq!(two.own_loss(one.greeting(Some(2)).heard.as_ref()), None);
}

#[test]
fn a_log_that_lost_its_end_is_noticed_by_who_counted_on_it() {
    let now = Start { starts: 5, nonce: 5 };
    let heard = |acknowledged, starts| peer::Heard {
        incarnation: 12,
        starts,
        nonce: starts,
        acknowledged,
        acknowledged_by: 4,
    };
    // The loss is also detected if the peer recorded the node's new boot before it saw the node's log position.
    let lost = |has, had| {
        let lost = [4, 5].map(|starts| forgotten(now, has, &heard(had, starts)).is_some());
        assert_eq!(lost[0], lost[1]);
        lost[0]
    };
    assert!(lost(Some(progress(3, 99)), Some(progress(3, 100))));
    assert!(!lost(Some(progress(3, 100)), Some(progress(3, 100))));
    // A new leader may truncate a log, so a shorter log in a newer term is fine. An older term means a vote was lost.
    assert!(!lost(Some(progress(4, 90)), Some(progress(3, 100))));
    assert!(lost(Some(progress(2, 200)), Some(progress(3, 100))));
    assert!(!lost(None, Some(progress(3, 100))));
    assert!(!lost(Some(progress(3, 1)), None));
    // No data is lost: this same process opened its log at entry 99, and later received and acknowledged entry 100.
    let itself = peer::Heard { acknowledged_by: 5, ..heard(Some(progress(3, 100)), 5) };
    assert_eq!(forgotten(now, Some(progress(3, 99)), &itself), None);
}

// Neither nodes on copied directories, while they wait for a leader, nor the nodes that have met them may accuse the
// original nodes of data loss.
#[test]
fn a_node_in_doubt_leaves_no_trace_and_accuses_nobody() {
    let dir = tempfile::tempdir().expect("a directory");
    let (one, copy) = (roster(&dir, 1, 3), roster(&dir, 2, 1));
    assert_eq!(copy.recognise(1, "n1:7481", &one.answer(&copy.greeting(Some(1)))), Ok(()));
    copy.set_trust(Trust::None);
    let answer = copy.answer(&one.greeting(Some(2)));
    assert_eq!(one.recognise(2, "n2:7481", &answer), Err(Stranger::InDoubt { node: 2 }));
    assert_eq!((one.nonce(2), copy.start().starts), (None, 0));
    assert_eq!((answer.heard, copy.greeting(Some(1)).heard), (None, None));
    // The node on the copied directory may now store entries. So peers record its boot before they count its acks.
    copy.set_trust(Trust::Follows);
    assert_eq!(one.recognise(2, "n2:7481", &copy.answer(&one.greeting(Some(2)))), Ok(()));
    assert_eq!(one.nonce(2), Some(copy.own.nonce));
}

#[test]
fn an_old_copy_gives_up_only_on_the_word_of_a_leader() {
    let dir = tempfile::tempdir().expect("a directory");
    let (one, copy) = (roster(&dir, 1, 1), roster(&dir, 2, 3));
    one.hear(2, 12, Start { starts: 4, nonce: 4 });
    copy.set_trust(Trust::None);
    let mut answer = one.answer(&copy.greeting(Some(1)));
    assert_eq!((copy.loss_in_answer(&answer), copy.own_loss(answer.heard.as_ref())), (None, None));
    answer.standing.get_or_insert_default().leader_id = 1;
    assert!(copy.loss_in_answer(&answer).is_some());
}

// guarantee: cluster-identity
#[test]
fn a_leader_that_went_back_gets_no_line_to_a_follower_that_remembers() {
    let dir = tempfile::tempdir().expect("a directory");
    let two = roster(&dir, 2, 1);
    two.hear(1, 11, Start { starts: 1, nonce: 101 });
    two.note_durable(1, 101, progress(3, 100));
    two.save_logs().expect("write");
    drop(two);
    let two = roster(&dir, 2, 2);
    let dials = |starts, began_at, synced: Option<peer::Progress>| {
        let dir = tempfile::tempdir().expect("a directory");
        let mut one = roster(&dir, 1, starts);
        one.began_at = OnceLock::from(began_at);
        one.synced = OnceLock::from(Box::new(move || synced) as Synced);
        let dialled = one.recognise(2, "n2:7481", &two.answer(&one.greeting(Some(2))));
        assert_eq!(dialled.is_ok(), one.dir.forgot().is_none());
        dialled.is_ok()
    };
    assert!(dials(2, progress(3, 100), None) && !dials(2, progress(3, 99), None));
    // After a normal restart, Raft reports the stored vote without an entry.
    assert!(dials(2, progress(3, 100), Some(peer::Progress { term: 3, last: None })));
    // A leader restored from a snapshot of its running VM keeps boot count 1. Only the log end shows the loss.
    assert!(dials(1, progress(2, 1), Some(progress(3, 100))));
    assert!(!dials(1, progress(2, 1), Some(progress(3, 99))));
}

#[test]
fn the_newest_unlisted_nodes_are_learned_on_request_only() {
    let dir = tempfile::tempdir().expect("a directory");
    let one = roster(&dir, 1, 1);
    let last = 4 + unlisted::UNLISTED_MAX as u64;
    for id in 4..=last {
        one.note_endpoint(id, 10 + id, &format!("n{id}:7481"));
    }
    assert!(one.members().into_keys().eq(1..=3));
    one.learn_unlisted();
    assert!(one.members().into_keys().eq((1..=3).chain(5..=last)));
    assert_eq!(one.endpoints(5), ["n5:7481"]);
}
