//! The steps of a delete by prefix, and the level that it and the adds of a commit need.
// guarantee: prefix-deletes

use holdfast_client::{Applied, Error, Reason, Step};
use holdfast_proto::v1;
use prost::Message as _;
use tonic::Code;

use crate::fake::{Action, Node, OBJECT, client};

const CALL: &str = "delete_state_prefix";

fn step(deleted: u64, more: bool) -> Action {
    let (up_to_revision, after_name) = (9, "p/spared".to_owned());
    let answer =
        v1::DeleteStatePrefixResponse { header: None, deleted, more, up_to_revision, after_name };
    Action::Reply(answer.encode_to_vec())
}

#[tokio::test]
async fn later_steps_and_their_retries_keep_the_first_revision() -> Result<(), Error> {
    let node = Node::start(1).await;
    node.on(CALL, [step(5, true), node.no_leader(), step(2, false)]);
    assert_eq!(client(&[&node]).state().delete_prefix(OBJECT, "p/").await?, 7);
    let sent = node.seen(CALL).into_iter().map(|it| it.request::<v1::DeleteStatePrefixRequest>());
    let sent = Vec::from_iter(sent.map(|it| (it.up_to_revision, it.after_name)));
    assert_eq!(sent[0], (0, String::new()));
    assert!(sent.len() >= 3 && sent.ends_with(&vec![(9, "p/spared".to_owned()); 2]), "{sent:?}");
    Ok(())
}

// guarantee: three-outcomes
#[tokio::test]
async fn an_error_halfway_tells_of_the_deleted_keys_and_starts_nothing_again() {
    let node = Node::start(1).await;
    let object = client(&[&node]).state().object("name", "class");
    let ends_with = async |code, reason| {
        node.on(CALL, [step(5, true), node.refusal(code, reason)]);
        object.delete_prefix("p/").await
    };
    let lost = ends_with(Code::FailedPrecondition, "LOCK_LOST").await;
    assert!(
        matches!(&lost, Err(Error::Refused { fields, .. }) if fields["deleted"] == "5"),
        "{lost:?}"
    );
    assert_eq!(ends_with(Code::NotFound, "UNKNOWN_OBJECT").await.ok(), Some(5));
    let expired = ends_with(Code::FailedPrecondition, "SESSION_EXPIRED").await;
    assert_eq!(expired.map_err(|error| error.applied()), Err(Applied::Unknown));
}

#[tokio::test]
async fn a_cluster_of_level_7_gets_no_add_no_kept_lifetime_and_no_prefix() {
    let node = Node::start(1).await;
    node.state().header.cluster_level = 7;
    let (state, at) = (client(&[&node]).state(), ("name", "class"));
    for error in [
        state.commit([Step::add(at, "key", 1)]).await.err(),
        state.commit([Step::put_bytes(at, "key", "1").with_expire_kept()]).await.err(),
        state.delete_prefix(OBJECT, "p/").await.err(),
    ] {
        assert_eq!(error.and_then(|it| it.known_reason()), Some(Reason::UpgradePending));
    }
    assert!(node.seen("commit_state").is_empty() && node.seen(CALL).is_empty());
}
