//! A client sends its cluster's id with its calls, and switches clusters if that cluster is replaced.
// guarantee: exactly-once, three-outcomes

use std::assert_matches;
use std::time::Duration;

use holdfast_client::stm::{Content, Key, Plan};
use holdfast_client::{Client, Error, Instance, LeaseHolder, Loss, Opened, Step};

use crate::fake::{Action, CLUSTER, Node, OBJECT, PAUSE, SESSION, SHORT, client, in_time};
use crate::scale::HANG;

const OTHER: &str = "0192f0c1-2c5e-7000-8000-000000000002";

fn refused(error: &Error) -> Option<&str> {
    matches!(error, Error::Refused { .. }).then(|| error.reason()).flatten()
}

#[tokio::test]
async fn every_call_after_the_first_answer_names_the_cluster() -> Result<(), Error> {
    let node = Node::start(1).await;
    let client = client(&[&node]);
    client.state().get(1, "key").await?;
    client.state().get(1, "key").await?;
    client.state().set(1, "key", "value").await?;
    client.close().await?;
    let named = |call: &str| -> Vec<_> {
        node.seen(call).into_iter().map(|seen| seen.cluster.is_some_and(|c| c == CLUSTER)).collect()
    };
    assert_eq!(named("get_state"), [false, true]);
    for call in ["open_session", "set_state", "close_session"] {
        assert_eq!(named(call), [true], "{call}");
    }
    Ok(())
}

#[tokio::test]
async fn new_field_does_not_go_on_in_a_new_cluster_of_a_lower_level() -> Result<(), Error> {
    let node = Node::start(1).await;
    let state = client(&[&node]).state();
    state.set(OBJECT, "key", "value").await?;
    node.replace(OTHER);
    node.state().header.cluster_level = 7;
    let error = in_time(state.commit([Step::add(("name", "class"), "key", 1)])).await.err();
    assert_eq!(error.as_ref().and_then(refused), Some("UPGRADE_PENDING"), "{error:?}");
    assert!(node.seen("commit_state").iter().all(|it| it.cluster.as_deref() == Some(CLUSTER)));
    Ok(())
}

#[tokio::test]
async fn write_without_numbers_goes_on_in_the_new_cluster() -> Result<(), Error> {
    let node = Node::start(1).await;
    let client = client(&[&node]);
    client.state().set(OBJECT, "key", "value").await?;
    node.replace(OTHER);
    let object = in_time(client.state().get_object_id("name", "class")).await?;
    let contexts: Vec<_> = node.seen("get_object_id").iter().filter_map(|c| c.context).collect();
    let [old, new] = contexts[..] else { panic!("{contexts:?}") };
    assert_eq!((old.session_id, new.session_id, new.seq), (SESSION, SESSION + 1, 1));
    assert!(in_time(client.state().set(object, "key", "value")).await?.written);
    Ok(())
}

// guarantee: safe-restore
#[tokio::test]
async fn client_never_goes_to_the_cluster_that_its_own_was_recovered_from() -> Result<(), Error> {
    let node = Node::start(1).await;
    let client = client(&[&node]);
    client.state().get_object_id("name", "class").await?;
    node.replace(&CLUSTER.replace("0192", "0191"));
    let state = client.with_timeout(SHORT).state();
    let error = state.get_object_id("name", "class").await.expect_err("an older cluster");
    assert!(error.to_string().contains("belongs to cluster 0191"), "{error}");
    Ok(())
}

#[tokio::test]
async fn numbers_of_the_old_cluster_are_refused_until_the_new_one_tells_them() -> Result<(), Error>
{
    let node = Node::start(1).await;
    let client = client(&[&node]);
    let state = client.state();
    state.set(OBJECT, "key", "value").await?;
    node.replace(OTHER);
    for _ in 0..2 {
        let error = in_time(state.set(OBJECT, "key", "stray")).await.expect_err("another object");
        assert_eq!(refused(&error), Some("OTHER_CLUSTER"), "{error:?}");
        assert!(
            error.to_string().contains(CLUSTER) && error.to_string().contains(OTHER),
            "{error}"
        );
        let error = in_time(state.get(OBJECT, "key")).await.expect_err("another object");
        assert_eq!(refused(&error), Some("OTHER_CLUSTER"), "{error:?}");
    }
    let object = state.get_object_id("name", "class").await?;
    assert_eq!(state.get(object, "key").await?, None, "nothing stray was written");
    assert!(state.set(object, "key", "value").await?.written);
    assert!(state.get(object + 1, "key").await.is_err(), "nobody has told that one");
    Ok(())
}

#[tokio::test]
async fn write_that_may_have_reached_the_old_cluster_is_unknown() -> Result<(), Error> {
    let node = Node::start(1).await;
    let client = client(&[&node]);
    let state = client.state();
    state.set(OBJECT, "key", "value").await?;
    node.always(Action::Hang);
    let (error, ()) = tokio::join!(in_time(state.set(OBJECT, "key", "late")), async {
        node.await_seen("set_state", 2).await;
        node.always(Action::Grant);
        node.replace(OTHER);
        node.cut();
    });
    let error = error.expect_err("its cluster is gone");
    assert_matches!(&error, Error::OutcomeUnknown { .. });
    Ok(())
}

#[tokio::test]
async fn copy_of_a_variable_is_of_its_cluster() -> Result<(), Box<dyn std::error::Error>> {
    let node = Node::start(1).await;
    let store = client(&[&node]).stm().with_budget(HANG);
    let key = Key::new("counter")?;
    let mut copy = store.usevar(&key).await?;
    copy.set(&1)?;
    copy.commit().await?;
    node.replace(OTHER);
    // Give the new cluster's variable the same version and revision as the copy.
    let write = || Plan::new().put(key.clone(), Content::json(&5).expect("a number"));
    client(&[&node]).stm().with_budget(HANG).prepare(write()).commit().await?;
    copy.set(&2)?;
    let error = in_time(copy.commit()).await.expect_err("it was read elsewhere");
    assert!(error.to_string().contains(OTHER), "{error}");
    // A transaction works on the new cluster, because it reruns. A commit without comparisons is simply sent.
    let add = async |transaction: holdfast_client::stm::Transaction| {
        let sum = transaction.get::<i64>(&key).await?.unwrap_or(0) + 1;
        transaction.put(&key, &sum)?;
        Ok::<_, holdfast_client::stm::Interrupt>(sum)
    };
    assert_eq!(in_time(store.transact(add)).await?, 6);
    Ok(())
}

#[tokio::test]
async fn lease_is_lost_with_its_cluster() -> Result<(), Error> {
    let node = Node::start(1).await;
    let client = client(&[&node]);
    let (instance, ttl) = (Instance::random(), Duration::from_secs(3600));
    let Opened::Granted(lease) = LeaseHolder::open(&client, "master", &instance, ttl).await? else {
        panic!("nobody else is there");
    };
    lease.claim(1).await?;
    node.replace(OTHER);
    let error = in_time(lease.claim(1)).await.expect_err("it is lost");
    assert_matches!(&error, Error::LeaseLost { .. });
    assert_eq!(lease.lost().await, Loss::Ended);
    let error = client.masters().keep_alive(lease.lease().id).await.expect_err("another lease");
    assert_eq!(refused(&error), Some("OTHER_CLUSTER"));
    let opened = in_time(LeaseHolder::open(&client, "master", &instance, ttl)).await?;
    assert_matches!(opened, Opened::Granted(_));
    Ok(())
}

#[tokio::test]
async fn cluster_that_may_be_out_of_reach_is_not_left() -> Result<(), Error> {
    let (one, two, three) = (Node::start(1).await, Node::start(2).await, Node::start(3).await);
    let client = client(&[&one, &two, &three]);
    client.state().get_object_id("name", "class").await?;
    let client = client.with_timeout(SHORT);
    for silent in [&two, &three] {
        silent.always(Action::Cut);
    }
    one.replace(OTHER);
    let error = client.state().get_object_id("name", "class").await.expect_err("two may come back");
    assert!(error.to_string().contains(&format!("belongs to cluster {OTHER}")), "{error}");
    // The client switches to the new cluster once two of its three nodes belong to that cluster.
    two.always(Action::Grant);
    two.replace(OTHER);
    let client = client.with_timeout(HANG);
    let moves = async {
        // The third node may cut off an attempt of the first call. The outcome of that call is then unknown.
        while let Err(error) = client.state().get_object_id("name", "class").await {
            assert_matches!(error, Error::OutcomeUnknown { .. });
        }
    };
    in_time(moves).await;
    Ok(())
}

async fn fails_with_both(client: &Client, nodes: &[&Node]) {
    let errors = [
        client.state().get(OBJECT, "key").await.expect_err("there are two"),
        client.state().set(OBJECT, "key", "value").await.expect_err("there are two"),
        client.cluster().remove(1).await.expect_err("there are two"),
    ];
    for error in errors {
        assert_eq!(refused(&error), Some("TWO_CLUSTERS"), "{error:?}");
        let text = error.to_string();
        assert!([CLUSTER, OTHER].iter().all(|cluster| text.contains(cluster)), "{text}");
        assert!(nodes.iter().all(|node| text.contains(&node.address)), "{text}");
    }
}

#[tokio::test]
async fn endpoints_of_two_clusters_are_an_error_that_names_both() -> Result<(), Error> {
    let (one, two) = (Node::start(1).await, Node::start(2).await);
    two.state().header.cluster_id = OTHER.to_owned();
    let client = client(&[&one, &two]);
    fails_with_both(&client, &[&one, &two]).await;
    let changes = |node: &Node| node.seen("set_state").len() + node.seen("remove_member").len();
    assert_eq!((changes(&one), changes(&two)), (0, 0));
    // Once the nodes belong to one cluster, the same client works.
    two.state().header.cluster_id = CLUSTER.to_owned();
    let works = async {
        while client.state().set(OBJECT, "key", "value").await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    in_time(works).await;
    Ok(())
}

#[tokio::test]
async fn two_clusters_are_found_though_the_process_stops_during_the_check() {
    let (one, two) = (Node::start(1).await, Node::start(2).await);
    two.replace(OTHER);
    two.script(|_| {
        // The client runs on this thread too.
        std::thread::sleep(PAUSE);
        Action::Grant
    });
    let error = client(&[&one, &two]).state().get(OBJECT, "key").await.expect_err("there are two");
    assert_eq!(refused(&error), Some("TWO_CLUSTERS"), "{error:?}");
}

#[tokio::test]
async fn two_clusters_are_found_though_the_first_has_no_leader_and_the_second_falls_silent() {
    let (one, two) = (Node::start(1).await, Node::start(2).await);
    one.always(one.no_leader());
    two.replace(OTHER);
    two.script(|seen| if seen.call == "list_members" { Action::Hang } else { Action::Grant });
    fails_with_both(&client(&[&one, &two]), &[&one, &two]).await;
}

#[tokio::test]
async fn endpoint_that_does_not_answer_holds_nobody_up() -> Result<(), Error> {
    let (one, silent) = (Node::start(1).await, Node::start(2).await);
    silent.always(Action::Hang);
    let client = client(&[&one, &silent]).with_timeout(Duration::from_secs(600));
    in_time(client.state().set(OBJECT, "key", "value")).await?;
    silent.await_seen("list_members", 1).await;
    in_time(client.state().set(OBJECT, "key", "value")).await?;
    assert_eq!(silent.seen("list_members").len(), 1, "it is asked once");
    Ok(())
}
