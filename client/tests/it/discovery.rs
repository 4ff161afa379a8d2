//! A client learns the other nodes, and uses only those that it has reached.
// guarantee: one-endpoint-is-enough

use holdfast_client::{Client, Error, WatchOptions};
use holdfast_proto::v1::watch_event::Event;

use crate::fake::{Action, Node, await_known, client, hedging_client, in_time, until};

async fn start() -> [Node; 4] {
    tokio::join!(Node::start(1), Node::start(2), Node::start(3), Node::start(4)).into()
}

/// Makes these nodes the members, and the first of them the leader of `term`.
fn form(nodes: &[&Node], term: u64) {
    for node in nodes {
        node.hint(nodes[0], term);
        node.state().members = nodes.iter().map(|node| node.address.clone()).collect();
    }
}

/// Makes a read, and returns the id of the node that answered.
async fn served_by(client: &Client) -> Result<u64, Error> {
    Ok(in_time(client.cluster().members()).await?.header.node_id)
}

#[tokio::test]
async fn order_is_leader_given_learned_removed() -> Result<(), Error> {
    let [leader, given, learned, other] = &start().await;
    form(&[leader, learned, given, other], 1);
    other.on("list_members", [Action::Grant, other.no_leader()]);
    let client = client(&[given]);
    assert_eq!(served_by(&client).await?, 2);
    await_known(&client, &[leader, given, learned, other]).await;
    assert_eq!(served_by(&client).await?, 1);
    leader.always(leader.no_leader());
    given.always(given.no_leader());
    assert_eq!(served_by(&client).await?, 3);
    given.always(Action::Grant);
    assert_eq!(served_by(&client).await?, 2);

    // The removed node still answers, with its outdated list.
    form(&[leader, learned], 2);
    leader.always(leader.no_leader());
    served_by(&client).await?;
    await_known(&client, &[leader, given, learned]).await;
    assert_eq!(served_by(&client).await?, 3);
    Ok(())
}

#[tokio::test]
async fn silent_and_foreign_addresses_get_no_calls() -> Result<(), Error> {
    let [silent, given, foreign, late] = &start().await;
    form(&[silent, given, foreign, late], 1);
    silent.always(Action::Hang);
    foreign.replace("another");
    late.on("list_members", [Action::Cut, Action::Grant]);
    let client = client(&[given]);
    client.state().get(1, "key").await?;
    foreign.await_seen("list_members", 2).await;
    await_known(&client, &[given, late]).await;
    given.always(given.no_leader());
    in_time(client.state().get(1, "key")).await?;
    assert_eq!([silent, foreign, late].map(|node| node.seen("get_state").len()), [0, 0, 1]);
    Ok(())
}

#[tokio::test]
async fn watch_outlives_all_nodes() -> Result<(), Error> {
    let [given, second, third, _] = start().await;
    form(&[&given, &second], 1);
    let client = client(&[&given]);
    let mut watch = client.watch(WatchOptions::default()).await?;
    await_known(&client, &[&given, &second]).await;
    // Only the regular refresh can find this member.
    form(&[&given, &third], 1);
    await_known(&client, &[&given, &third]).await;
    third.on("watch", [Action::Report(vec![Event::ObjectCreated(Default::default())])]);
    drop((given, second));
    assert_eq!(in_time(watch.next()).await?.revision, 2);
    Ok(())
}

#[test]
fn discovery_moves_to_a_new_runtime_and_ends_with_its_client()
-> Result<(), Box<dyn std::error::Error>> {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
    let servers = tokio::runtime::Runtime::new()?;
    let [given, learned, silent, _] = &servers.block_on(start());
    let client = client(&[given]);
    runtime()?.block_on(served_by(&client))?;
    form(&[given, learned, silent], 1);
    silent.always(Action::Hang);
    runtime()?.block_on(async {
        served_by(&client).await?;
        await_known(&client, &[given, learned]).await;
        drop(client);
        let metrics = tokio::runtime::Handle::current().metrics();
        until(async || metrics.num_alive_tasks() == 0).await;
        Ok(())
    })
}

#[tokio::test]
async fn first_write_gets_around_its_only_endpoint() -> Result<(), Error> {
    let [leader, cut_off, ..] = &start().await;
    form(&[leader, cut_off], 1);
    cut_off.script(|seen| if seen.call == "list_members" { Action::Grant } else { Action::Hang });
    in_time(hedging_client(&[cut_off]).state().set(1, "key", "1")).await?;
    assert_eq!(leader.seen("set_state").len(), 1);
    Ok(())
}
