//! A `JsonObject` keeps its id, but only for the cluster that issued it.

use holdfast_client::{JsonError, Reason, Step};
use holdfast_proto::v1;
use prost::Message as _;

use crate::fake::{Action, CLUSTER, Node, client};

#[tokio::test]
async fn get_of_a_present_value_is_one_call_after_the_first() -> Result<(), JsonError> {
    let node = Node::start(1).await;
    let object = client(&[&node]).state().object("name", "class");
    object.set("key", &1).await?;
    for _ in 0..10 {
        assert_eq!(object.clone().get("key").await?, Some(1));
    }
    assert_eq!(["get_object_id", "get_state"].map(|call| node.seen(call).len()), [1, 10]);
    Ok(())
}

#[tokio::test]
async fn id_is_looked_up_again_though_the_new_cluster_has_issued_it() -> Result<(), JsonError> {
    let node = Node::start(1).await;
    let state = client(&[&node]).state();
    let [reader, writer, other] = ["a", "b", "c"].map(|name| state.object(name, "class"));
    for object in [&reader, &writer, &other] {
        object.set("key", &1).await?;
    }
    node.replace(&CLUSTER.replace("0001", "0002"));
    // The fake gives every object the same id.
    other.set("key", &2).await?;
    let lookups = node.seen("get_object_id").len();
    reader.get::<u8>("key").await?;
    writer.set("key", &3).await?;
    assert_eq!(node.seen("get_object_id").len(), lookups + 2);
    Ok(())
}

/// Names are valid in any cluster, but a revision of the old one could match another value by chance.
// guarantee: state-commits
#[tokio::test]
async fn revision_of_the_old_cluster_is_not_compared_in_the_new_one() -> Result<(), JsonError> {
    let node = Node::start(1).await;
    let state = client(&[&node]).state();
    let object = state.object("name", "class");
    object.set("key", &1).await?;
    node.replace(&CLUSTER.replace("0001", "0002"));
    object.set("key", &2).await?;
    let commit = state.commit([Step::expect(("name", "class"), "key", 412)]).await;
    for error in [commit.err(), object.delete_if("key", 412).await.err()] {
        assert_eq!(error.and_then(|it| it.known_reason()), Some(Reason::OtherCluster));
    }
    assert!(node.seen("commit_state").is_empty() && node.seen("delete_state").is_empty());
    Ok(())
}

/// A node sends no bytes if a large winner has expired before its answer.
// guarantee: value-lifetimes
#[tokio::test]
async fn create_that_loses_to_a_vanished_value_tries_again() -> Result<(), JsonError> {
    let node = Node::start(1).await;
    let answer = |created| {
        let response = v1::CreateStateResponse { created, mod_revision: 1, ..Default::default() };
        Action::Reply(response.encode_to_vec())
    };
    node.on("create_state", [answer(false), answer(true)]);
    let object = client(&[&node]).state().object("name", "class");
    assert_eq!(object.atomic_create("key", || 7).await?, 7);
    Ok(())
}
