//! All nodes eventually list the same cluster events, such as joins, without duplicates and across restarts.
// guarantee: status-without-quorum

use anyhow::ensure;
use holdfast_cluster_tests::{Cluster, Options, http};
use holdfast_proto::peer::event::What;
use holdfast_proto::peer::{Event, EventList};
use prost::Message as _;

/// Reads the events from a node's file, because the status page shows only rounded times.
fn stored(cluster: &Cluster, index: usize) -> Option<Vec<Event>> {
    let text = std::fs::read_to_string(cluster.data_dir(index).join("EVENTS")).ok()?;
    let list = hex::decode(text.lines().find_map(|line| line.strip_prefix("list "))?).ok()?;
    Some(EventList::decode(&*list).ok()?.events)
}

/// Waits until the running nodes agree on their events, and those events include the wanted one.
async fn agreed(
    cluster: &Cluster,
    what: &str,
    is_wanted: impl Fn(&What) -> bool,
) -> anyhow::Result<Vec<Event>> {
    let look = async || {
        let mut lists = cluster.running().into_iter().map(|index| stored(cluster, index));
        let first = lists.next()??;
        let has_it = first.iter().flat_map(|event| &event.what).any(&is_wanted);
        (has_it && lists.all(|list| list.as_ref() == Some(&first))).then_some(first)
    };
    cluster.wait(what, look).await
}

fn is_fail_over(event: &&Event) -> bool {
    matches!(event.what, Some(What::FailOver(_)))
}

#[tokio::test(flavor = "multi_thread")]
async fn events_outlast_restarts_and_need_no_quorum() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options::electing()).await?;
    let client = cluster.client();
    let (masters, sources) = (client.masters(), client.change_sources());
    let source = sources.find_id("git-main").await?;
    for name in ["first-master", "second-master"] {
        sources.unset_master(source).await?;
        sources.set_master(source, masters.find_id(name).await?).await?;
    }
    // The leader is killed next, and might be the only node with the join event. So wait until all nodes have it.
    agreed(&cluster, "a node has joined", |it| matches!(it, What::Joined(_))).await?;
    let leader = cluster.leader().await?;
    let (id, term) = (leader as u64 + 1, cluster.status(leader).await?.header.term);
    cluster.kill(leader);
    agreed(
        &cluster,
        "the leader is silent",
        |it| matches!(it, What::Silent(it) if it.node_id == id),
    )
    .await?;
    let is_next = |it: &What| matches!(it, What::Election(it) if it.term > term && it.leaderless_ms > Some(0));
    let before = agreed(&cluster, "another one is elected", is_next).await?;
    let moves: Vec<_> = before.iter().filter(is_fail_over).collect();
    ensure!(moves.len() == 1 && moves[0].namespace == "default", "{before:#?}");
    ensure!(before.iter().any(|it| matches!(it.what, Some(What::Joined(_)))), "{before:#?}");

    // The node with the damaged file gets the events from the other nodes.
    std::fs::write(cluster.data_dir(leader).join("EVENTS"), "damaged")?;
    cluster.start_node(leader)?;
    let after =
        agreed(&cluster, "it is back", |it| matches!(it, What::Back(it) if it.node_id == id))
            .await?;
    ensure!(after.iter().filter(is_fail_over).eq(moves.iter().copied()), "{after:#?}");
    let of_members = |it: &&Event| matches!(it.what, Some(What::Joined(_) | What::Left(_)));
    ensure!(after.iter().filter(of_members).eq(before.iter().filter(of_members)), "{after:#?}");

    // Running alone, the node reads the events from its own file.
    cluster.kill_all();
    cluster.start_node(leader)?;
    let shows_them = async || {
        let page = http::get(&cluster.endpoint(leader), "/").await.ok()?.body;
        (page.contains("Handover") && page.contains(&format!("n{id} is back"))).then_some(())
    };
    cluster.wait("the page shows the events", shows_them).await
}
