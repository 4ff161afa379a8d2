//! Small calls share a stream.
// guarantee: three-outcomes

use std::assert_matches;

use holdfast_client::Error;
use holdfast_proto::v1;
use prost::Message as _;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use crate::fake::{Action, Node, Seen, client, in_time};

/// Longest value that is sent on the stream, leaving space for the rest of its request.
const SMALL_BYTES: usize = (64 << 10) - 64;

fn calls_of_each_message(node: &Node) -> Vec<usize> {
    let calls = |seen: &Seen| seen.request::<v1::ExchangeRequest>().calls.len();
    node.seen("exchange").iter().map(calls).collect()
}

#[tokio::test]
async fn small_calls_share_messages_and_find_their_answers() -> Result<(), Error> {
    let node = Node::start(1).await;
    let state = client(&[&node]).state();
    in_time(state.set(1, "first", "value")).await?;
    node.script(|seen| {
        let mod_revision = seen.request::<v1::SetStateRequest>().object_id.unsigned_abs();
        let response = v1::SetStateResponse { written: true, mod_revision, ..Default::default() };
        Action::Reply(response.encode_to_vec())
    });
    let mut sets = JoinSet::new();
    for object in 1..=100 {
        let state = state.clone();
        sets.spawn(async move { (object, state.set(object, "name", "value").await) });
    }
    for (object, written) in in_time(sets.join_all()).await {
        let answered = written?.mod_revision;
        assert_eq!(answered, i64::unsigned_abs(object), "it is another call's answer");
    }
    let messages = calls_of_each_message(&node);
    assert_eq!(messages.iter().sum::<usize>(), 102, "one opens the session: {messages:?}");
    assert!(messages.len() < 20, "calls that come together share messages: {messages:?}");
    Ok(())
}

#[tokio::test]
async fn a_long_request_goes_by_itself() -> Result<(), Error> {
    let node = Node::start(1).await;
    let state = client(&[&node]).state();
    in_time(state.set(1, "name", vec![b'7'; SMALL_BYTES])).await?;
    node.always(Action::Fail(Status::unimplemented("")));
    let refused = in_time(state.set(1, "name", vec![b'7'; 64 << 10])).await;
    let error = refused.expect_err("the node knows no such call");
    assert_matches!(&error, Error::Refused { code: Code::Unimplemented, .. });
    assert_eq!(calls_of_each_message(&node).iter().sum::<usize>(), 2);
    Ok(())
}
