//! Tests which node a client calls. It prefers the leader, and skips nodes that are down, hung or in another cluster.

use std::assert_matches;
use std::time::Instant;

use holdfast_client::Error;
use holdfast_proto::v1;

use crate::fake::{
    Action, Gate, Node, SHORT, await_known, client, client_of, closed_address, hedging_client,
    in_time,
};

// guarantee: any-node-serves
#[tokio::test]
async fn leader_hint_of_a_response_is_followed() -> Result<(), Error> {
    let (follower, leader) = (Node::start(1).await, Node::start(2).await);
    follower.hint(&leader, 3);
    // The leader is not among the configured endpoints.
    let client = client(&[&follower]);
    client.state().get(1, "first").await?;
    assert_eq!(client.endpoints(), [follower.address.clone(), leader.address.clone()]);
    await_known(&client, &[&follower, &leader]).await;
    client.state().get(1, "second").await?;
    assert_eq!(follower.seen("get_state").len(), 1);
    assert_eq!(leader.seen("get_state")[0].request::<v1::GetStateRequest>().name, "second");
    Ok(())
}

// guarantee: any-node-serves
#[tokio::test]
async fn leader_hint_of_an_error_is_followed_within_the_call() -> Result<(), Error> {
    let (follower, leader) = (Node::start(1).await, Node::start(2).await);
    follower.hint(&leader, 3);
    follower.always(follower.no_leader());
    let client = client(&[&follower]);
    let written = client.state().set(1, "key", "value").await?;
    assert!(written.written);
    // The follower was asked first but executed nothing, so the leader sees each call once.
    assert_eq!(leader.seen("open_session").len(), 1);
    assert_eq!(leader.seen("set_state").len(), 1);
    Ok(())
}

#[tokio::test]
async fn hint_of_an_older_term_is_passed_over() -> Result<(), Error> {
    let (one, old, new) = (Node::start(1).await, Node::start(2).await, Node::start(3).await);
    one.hint(&new, 8);
    new.hint(&old, 7);
    let client = client(&[&one]);
    for name in ["a", "b", "c"] {
        client.state().get(1, name).await?;
        await_known(&client, &[&one, &new]).await;
    }
    assert_eq!(one.seen("get_state").len(), 1);
    assert_eq!(new.seen("get_state").len(), 2);
    assert_eq!(old.seen("get_state").len(), 0);
    Ok(())
}

// A request to an unreachable node counts as never sent.
// guarantee: three-outcomes
#[tokio::test]
async fn unreachable_node_costs_no_attempt() -> Result<(), Error> {
    let node = Node::start(1).await;
    let client = client_of(vec![closed_address(), node.address.clone()]);
    client.state().set(1, "key", "value").await?;
    let seen = node.seen("set_state");
    assert_eq!(seen.len(), 1);
    assert!(!seen[0].is_resent());
    Ok(())
}

// guarantee: three-outcomes
#[tokio::test]
async fn hung_node_costs_an_attempt_and_not_the_deadline() -> Result<(), Error> {
    let (hung, sound) = (Node::start(1).await, Node::start(2).await);
    hung.on("set_state", [Action::Hang]);
    let client = hedging_client(&[&hung, &sound]);
    in_time(client.state().set(1, "key", "value")).await?;
    let (first, second) = (hung.seen("set_state"), sound.seen("set_state"));
    assert_eq!((first.len(), second.len()), (1, 1));
    assert!(!first[0].is_resent() && second[0].is_resent());
    assert_eq!(first[0].seq(), second[0].seq());
    // From then on the healthy node is asked first.
    in_time(client.state().set(1, "key", "other")).await?;
    assert_eq!((hung.seen("set_state").len(), sound.seen("set_state").len()), (1, 2));
    Ok(())
}

// A node without a leader keeps the call waiting. The client must not treat that delay as a failure.
// guarantee: any-node-serves
#[tokio::test]
async fn held_call_takes_the_first_answer() -> Result<(), Error> {
    let (one, two) = (Node::start(1).await, Node::start(2).await);
    let gate = Gate::default();
    for node in [&one, &two] {
        node.on("set_state", [gate.then(Action::Grant)]);
    }
    let client = hedging_client(&[&one, &two]);
    let state = client.state();
    let (written, ()) = tokio::join!(in_time(state.set(1, "key", "value")), async {
        one.await_seen("set_state", 1).await;
        two.await_seen("set_state", 1).await;
        gate.open();
    });
    assert!(written?.written);
    Ok(())
}

#[tokio::test]
async fn answers_of_another_cluster_are_thrown_away() -> Result<(), Error> {
    let (ours, theirs) = (Node::start(1).await, Node::start(2).await);
    let client = client(&[&ours, &theirs]);
    client.state().get(1, "key").await?;
    let client = client.with_timeout(SHORT);
    theirs.state().header.cluster_id = "another".to_owned();
    ours.always(ours.no_leader());
    let error = client.state().get(1, "key").await.expect_err("only the foreign one answers");
    assert_matches!(&error, Error::Unavailable { .. });
    assert!(error.to_string().contains("belongs to cluster another"), "{error}");
    // The client also ignores an error response from a node of another cluster.
    theirs.always(theirs.refusal(tonic::Code::NotFound, "UNKNOWN_OBJECT"));
    let error = client.state().get(1, "key").await.expect_err("only the foreign one answers");
    assert_matches!(&error, Error::Unavailable { .. });
    Ok(())
}

// The error says which endpoints failed, and why.
#[tokio::test]
async fn unavailable_names_endpoints_and_reasons() {
    let (closed, wrong) = (closed_address(), "no address at all".to_owned());
    let client = client_of(vec![closed.clone(), wrong.clone()]);
    let client = client.with_timeout(SHORT);
    let begun = Instant::now();
    let error = in_time(client.state().get(1, "key")).await.expect_err("nobody is there");
    assert!(begun.elapsed() >= SHORT, "it was tried until the deadline");
    let text = error.to_string();
    let rest = text.strip_prefix("unavailable: state.get_state got no answer within ");
    let seconds = rest.and_then(|rest| rest.split_once(" s")?.0.parse::<f64>().ok());
    // The text rounds to tenths of a second.
    let possible = SHORT.as_secs_f64()..=begun.elapsed().as_secs_f64() + 0.05;
    assert!(seconds.is_some_and(|seconds| possible.contains(&seconds)), "{text}");
    // The deadline may fall into an attempt.
    let text = text.replace("no answer; before that: ", "");
    assert!(text.contains(&format!("{closed}: Connection refused")), "{text}");
    assert!(text.contains("is not of the form host:port"), "{text}");
    assert!(!error.has_answer());
}

// guarantee: checked-input
#[tokio::test]
async fn hopeless_endpoints_fail_at_once() {
    let client = client_of(["localhost", "a b:1", "localhost:1/"].map(str::to_owned).into());
    let error = in_time(client.state().get(1, "key")).await.expect_err("they are no addresses");
    for wrong in ["localhost", "localhost:1/"] {
        let said = format!("{wrong:?} is not of the form host:port");
        assert!(error.to_string().contains(&said), "{error}");
    }
    let error =
        in_time(client_of(Vec::new()).state().set(1, "key", "value")).await.expect_err("none");
    assert_matches!(&error, Error::NotApplied { .. });
    assert!(error.to_string().contains("there are no endpoints to try"), "{error}");
}

#[tokio::test]
async fn status_asks_one_node_only() -> Result<(), Error> {
    let (one, two) = (Node::start(1).await, Node::start(2).await);
    let client = client(&[&one]);
    assert_eq!(client.cluster().status(&two.address).await?.header.node_id, 2);
    assert_eq!(one.seen("status").len(), 0);
    let closed = closed_address();
    let error = client.cluster().status(&closed).await.expect_err("nobody is there");
    let cause = error.cause().expect("it could not be reached");
    assert_eq!(cause.attempts.len(), 1);
    assert_eq!(cause.attempts[0].endpoint, closed);
    assert_eq!(one.seen("status").len(), 0);
    Ok(())
}

// A membership change whose reply was lost may have been applied, even if the cluster refuses the retry.
#[tokio::test]
async fn membership_change_lost_and_then_refused_is_unknown() {
    let node = Node::start(1).await;
    let refusal = node.refusal(tonic::Code::NotFound, "UNKNOWN_MEMBER");
    node.on("remove_member", [Action::Cut, refusal]);
    let client = client(&[&node]);
    let error = in_time(client.cluster().remove(3)).await.expect_err("refused");
    assert_matches!(&error, Error::OutcomeUnknown { .. });
    let error = in_time(client.cluster().remove(3)).await.expect_err("refused");
    assert_eq!(error.reason(), Some("UNKNOWN_MEMBER"));
}
