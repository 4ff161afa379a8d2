//! A `JsonObject` keeps its id, but only for the cluster that issued it.

use holdfast_client::JsonError;

use crate::fake::{CLUSTER, Node, client};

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
