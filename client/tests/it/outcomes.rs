//! The three outcomes of a write: applied, definitely not applied, unknown. `vectors.rs` has more cases.

use std::assert_matches;
use std::time::Duration;

use holdfast_client::{Applied, Error};
use tonic::Code;

use crate::fake::{
    Action, CLUSTER, Gate, Node, SESSION, SHORT, Seen, client, client_of, closed_address,
    hedging_client, in_time,
};

// guarantee: three-outcomes
#[tokio::test]
async fn silence_until_the_deadline_is_unknown() {
    let node = Node::start(1).await;
    node.on("set_state", [Action::Hang]);
    let client = client(&[&node]).with_timeout(SHORT);
    let error = in_time(client.state().set(1, "key", "value")).await.expect_err("no answer");
    assert_matches!(&error, Error::OutcomeUnknown { .. });
    assert_eq!(error.applied(), Applied::Unknown);
    assert!(error.to_string().contains(&format!("{}: no answer", node.address)), "{error}");
}

// If an endpoint answers and then goes silent, the error keeps that answer, which may explain the failure.
// guarantee: three-outcomes
#[tokio::test]
async fn silence_does_not_hide_what_was_said_before() {
    let node = Node::start(1).await;
    node.on("get_state", [node.no_leader(), Action::Hang]);
    let client = client(&[&node]).with_timeout(SHORT);
    let error = in_time(client.state().get(1, "key")).await.expect_err("no answer");
    let expected = format!("{}: no answer; before that: NO_LEADER", node.address);
    assert!(error.to_string().contains(&expected), "{error}");
    assert!(error.has_answer());
}

// guarantee: three-outcomes
#[tokio::test]
async fn definite_answers_until_the_deadline_are_not_applied() {
    let node = Node::start(1).await;
    node.on("set_state", [node.no_leader()]);
    let state = client(&[&node]).with_timeout(SHORT).state();
    let write = node.limit_attempts("set_state", 3, state.set(1, "key", "value"));
    let error = write.await.expect_err("no leader");
    assert_matches!(&error, Error::NotApplied { .. });
    assert_eq!(error.applied(), Applied::No);
    assert!(error.has_answer());
    assert_eq!(error.header().map(|header| header.node_id), Some(1));
    let seen = node.seen("set_state");
    assert!(seen.len() > 1, "it was tried again");
    assert!(seen.iter().all(|attempt| attempt.seq() == 1));
    assert!(seen[1..].iter().all(|attempt| attempt.is_resent()));
}

// The client does not resend just before the deadline, because a rejection of that resend would arrive too late.
// guarantee: three-outcomes
#[tokio::test]
async fn late_no_is_not_followed_by_another_attempt() {
    let (node, gate) = (Node::start(1).await, Gate::default());
    node.on("set_state", [gate.then(node.no_leader())]);
    let state = client(&[&node]).with_timeout(SHORT).state();
    let hold = async {
        let told = node.await_seen("set_state", 1).await[0].timeout;
        tokio::time::sleep(told - Duration::from_millis(90)).await;
        gate.open();
    };
    let (written, ()) = tokio::join!(in_time(state.set(1, "key", "value")), hold);
    written.expect_err("no leader");
    assert_eq!(node.seen("set_state").len(), 1);
}

// A gRPC error that does not come from Holdfast never proves that a write was not applied, whatever its code.
// guarantee: three-outcomes
#[tokio::test]
async fn foreign_status_is_not_a_definite_answer() {
    let check = async |code| {
        let node = Node::start(1).await;
        node.on("set_state", [Action::Fail(tonic::Status::new(code, "from a proxy"))]);
        let client = client(&[&node]).with_timeout(SHORT);
        let error = in_time(client.state().set(1, "key", "value")).await.expect_err("no answer");
        assert_matches!(&error, Error::OutcomeUnknown { .. }, "{code:?}: {error:?}");
    };
    let codes = [Code::Unavailable, Code::InvalidArgument, Code::NotFound, Code::Internal];
    futures::future::join_all(codes.map(check)).await;
}

// guarantee: three-outcomes
#[tokio::test]
async fn unreachable_cluster_is_not_applied() {
    let client = client_of(vec![closed_address()]).with_timeout(SHORT);
    let error = in_time(client.state().set(1, "key", "value")).await.expect_err("nobody there");
    assert_matches!(&error, Error::NotApplied { .. });
    assert!(!error.has_answer());
}

#[tokio::test]
async fn refusal_says_why() {
    let node = Node::start(1).await;
    node.on("set_state", [node.refusal(Code::NotFound, "UNKNOWN_OBJECT"), Action::Grant]);
    let client = client(&[&node]);
    let error = in_time(client.state().set(1, "key", "value")).await.expect_err("refused");
    let Error::Refused { reason, code, message, fields, header } = &error else {
        panic!("{error:?}");
    };
    assert_eq!((reason.as_str(), *code), ("UNKNOWN_OBJECT", Code::NotFound));
    assert_eq!(message, "UNKNOWN_OBJECT said node 1");
    assert_eq!(fields.iter().collect::<Vec<_>>(), [(&"detail".to_owned(), &"17".to_owned())]);
    assert_eq!(header.as_ref().map(|header| header.cluster_id.as_str()), Some(CLUSTER));
    assert_eq!(node.seen("set_state").len(), 1);
}

// When one attempt is refused, the client waits for the other attempts in flight, as one may have been applied.
// guarantee: three-outcomes
#[tokio::test]
async fn refusal_waits_for_the_attempts_in_flight() -> Result<(), Error> {
    let (one, two, three) = (Node::start(1).await, Node::start(2).await, Node::start(3).await);
    let gate = Gate::default();
    one.on("set_state", [gate.then(Action::Grant), Action::Grant]);
    two.on("set_state", [two.refusal(Code::ResourceExhausted, "QUOTA"), Action::Grant]);
    let client = hedging_client(&[&one, &two, &three]);
    let state = client.state();
    let (written, ()) = tokio::join!(in_time(state.set(1, "key", "value")), async {
        two.await_seen("set_state", 1).await;
        // Allow time for the refusal to arrive, and for any wrongly sent further attempt.
        tokio::time::sleep(Duration::from_millis(50)).await;
        gate.open();
    });
    assert!(written?.written);
    let attempts = [&one, &two, &three].map(|node| node.seen("set_state").len());
    assert_eq!(attempts, [1, 1, 0]);
    Ok(())
}

/// Scripts two nodes. Node `one` holds its first write until the returned gate opens, and handles further writes with
/// the action `later`. Node `two` never answers its first write.
fn hedged(one: &Node, two: &Node, later: Action) -> Gate {
    let gate = Gate::default();
    one.on("set_state", [gate.then(Action::Grant), later]);
    two.on("set_state", [Action::Hang, Action::Grant]);
    gate
}

// A node may answer a write's first attempt without recording the write in the session. The cluster could then
// execute a second attempt as well. So while a second attempt is in flight, the first answer is not final.
// guarantee: exactly-once, first-writer-wins
#[tokio::test]
async fn answer_to_the_first_attempt_is_not_enough_beside_a_second() -> Result<(), Error> {
    let (one, two, three) = (Node::start(1).await, Node::start(2).await, Node::start(3).await);
    let gate = hedged(&one, &two, Action::Grant);
    let client = hedging_client(&[&one, &two, &three]);
    let state = client.state();
    let (written, _) = tokio::join!(in_time(state.set(1, "key", "value")), async {
        two.await_seen("set_state", 1).await;
        gate.open();
    });
    assert!(written?.written);
    let attempts: Vec<_> = [&one, &three].iter().flat_map(|node| node.seen("set_state")).collect();
    assert_eq!(attempts.iter().filter(|attempt| attempt.is_resent()).count(), 1, "{attempts:?}");
    assert!(attempts.iter().all(|attempt| attempt.seq() == 1));
    Ok(())
}

// guarantee: exactly-once, three-outcomes
#[tokio::test]
async fn answer_to_the_first_attempt_alone_leaves_the_outcome_open() {
    let (one, two) = (Node::start(1).await, Node::start(2).await);
    let gate = hedged(&one, &two, Action::Hang);
    let client = client(&[&one, &two]);
    // Open the session first, so that only the write can have a second attempt. It comes after a quarter of the timeout.
    client.state().get_object_id("name", "class").await.expect("it is answered");
    let state = client.with_timeout(SHORT * 4 / 3).state();
    let (result, _) = tokio::join!(in_time(state.set(1, "key", "value")), async {
        two.await_seen("set_state", 1).await;
        gate.open();
    });
    let error = result.expect_err("the second attempt may still be carried out");
    assert_matches!(&error, Error::OutcomeUnknown { .. });
}

// guarantee: exactly-once
#[tokio::test]
async fn expired_session_is_reported_and_the_write_not_moved() -> Result<(), Error> {
    let node = Node::start(1).await;
    let expired = node.refusal(Code::FailedPrecondition, "SESSION_EXPIRED");
    node.on("set_state", [expired, Action::Grant]);
    let client = client(&[&node]);
    let error = in_time(client.state().set(1, "key", "first")).await.expect_err("expired");
    assert_matches!(&error, Error::SessionExpired { session: SESSION, .. });
    assert_eq!(error.applied(), Applied::No);
    // The next write opens a new session, whose sequence numbers start afresh.
    in_time(client.state().set(1, "key", "second")).await?;
    let seen = node.seen("set_state");
    let texts: Vec<_> = seen.iter().map(Seen::value).collect();
    assert_eq!(texts, ["first", "second"]);
    assert_eq!(seen[1].number(), (SESSION + 1, 1));
    Ok(())
}

#[tokio::test]
async fn dropped_write_is_given_up() -> Result<(), Error> {
    let node = Node::start(1).await;
    node.on("set_state", [Action::Hang, Action::Grant]);
    let client = client(&[&node]);
    {
        let state = client.state();
        let write = state.set(1, "key", "dropped");
        tokio::select! {
            _ = write => panic!("it hangs"),
            _ = node.await_seen("set_state", 1) => {}
        }
    }
    in_time(client.state().set(1, "key", "next")).await?;
    let seen = node.seen("set_state");
    assert_eq!(seen.iter().map(Seen::value).collect::<Vec<_>>(), ["dropped", "next"]);
    // Late attempts of the previous write must now be ignored. Only a write through the log tells the cluster so.
    assert_eq!(seen[1].context.map(|c| (c.seq, c.first_incomplete)), Some((2, 2)));
    assert!(seen[1].is_resent());
    in_time(client.state().set(1, "key", "last")).await?;
    assert!(!node.seen("set_state")[2].is_resent());
    Ok(())
}

#[tokio::test]
async fn oversized_value_is_refused_before_it_is_sent() {
    let node = Node::start(1).await;
    let state = client(&[&node]).state();
    let error = state.set(1, "key", vec![0; (1 << 20) + 1]).await.expect_err("too large");
    assert_eq!(error.reason(), Some("VALUE_TOO_LARGE"));
    assert!(error.to_string().contains("1,048,577 bytes; the limit is 1,048,576"), "{error}");
    assert_eq!(node.seen("set_state").len(), 0);
    in_time(state.set(1, "key", vec![0; 1 << 20])).await.expect("the limit itself is allowed");
}
