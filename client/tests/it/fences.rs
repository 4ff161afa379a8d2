//! A fenced write reaches a cluster below level 7 at most once, and never without a fence that the program has named.
// guarantee: fenced-writes, exactly-once

use holdfast_client::{Error, LockFence};
use holdfast_proto::v1;
use tonic::{Code, Status};

use crate::fake::{Action, Node, OBJECT, Seen, client, in_time};

fn lock(token: u64) -> LockFence {
    LockFence { lock: "job".to_owned(), token }
}

fn old_node() -> Action {
    Action::Fail(Status::unimplemented("unknown method"))
}

/// The tokens in `fences` and in `fence`.
fn tokens(seen: &Seen) -> (Vec<u64>, Option<u64>) {
    let request: v1::SetStateRequest = seen.request();
    (request.fences.iter().map(|it| it.token).collect(), request.fence.map(|it| it.token))
}

#[tokio::test]
async fn fallback_keeps_the_seq_of_a_lost_attempt_and_ends_with_the_upgrade() -> Result<(), Error> {
    let node = Node::start(1).await;
    let state = client(&[&node]).state().with_fence(lock(5));
    for refusal in [old_node(), node.refusal(Code::FailedPrecondition, "UPGRADE_PENDING")] {
        let before = node.seen("set_state").len();
        node.on("set_state", [Action::Cut, refusal, Action::Grant]);
        assert!(in_time(state.set(OBJECT, "key", "1")).await?.written);
        let seen = &node.seen("set_state")[before..];
        let sent = Vec::from_iter(seen.iter().map(tokens));
        assert_eq!(sent, [(vec![5], None), (vec![5], None), (vec![], Some(5))]);
        assert!(seen.iter().all(|it| it.number() == seen[0].number()) && seen[2].is_resent());
    }
    in_time(state.set(OBJECT, "key", "2")).await?;
    assert_eq!(Vec::from_iter(node.seen("set_state")[6..].iter().map(tokens)), [(vec![5], None)]);
    Ok(())
}

#[tokio::test]
async fn explicit_fence_that_an_old_node_cannot_check_is_refused() {
    let node = Node::start(1).await;
    let state = client(&[&node]).state().with_fence(lock(5));
    node.script(|seen| match seen.call {
        "set_state" | "import" => old_node(),
        _ => Action::Grant,
    });
    let two = in_time(state.set_fenced(OBJECT, "key", "1", lock(6))).await.err();
    for error in [two, in_time(state.import(Vec::new())).await.err()] {
        let error = error.expect("the node has no such method");
        assert_eq!(error.reason(), Some("UPGRADE_PENDING"), "{error}");
    }
    assert_eq!([node.seen("set_state").len(), node.seen("import").len()], [1, 1]);
}
