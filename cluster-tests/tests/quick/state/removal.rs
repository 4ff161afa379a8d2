//! What watchers learn of a removal.
// guarantee: safe-removal, ordered-watches

use anyhow::{Context as _, ensure};
use holdfast_client::{Client, Event, Row, Watch, WatchFilter, WatchOptions};
use holdfast_cluster_tests::{Cluster, HANG, http};
use holdfast_machine::limits::{PAGE_MAX, REMOVED_ROWS_PER_TICK_MAX};

async fn watch(
    client: &Client,
    filter: &WatchFilter,
    from: Option<u64>,
) -> Result<Watch, holdfast_client::Error> {
    client.watch(WatchOptions { from_revision: from, filters: vec![filter.clone()] }).await
}

/// Reads a watch until it is refused. Returns its events and the reason.
async fn until_refused(mut watch: Watch) -> anyhow::Result<(Vec<Event>, String)> {
    let mut events = Vec::new();
    loop {
        match tokio::time::timeout(HANG, watch.next()).await? {
            Ok(change) => events.push(change.event),
            Err(error) => return Ok((events, error.reason().context(error.clone())?.to_owned())),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_sees_each_value_deleted_and_then_ends() -> anyhow::Result<()> {
    let cluster = Cluster::shared().await?;
    let client = cluster.client();
    let object = client.state().get_object_id("job", "Test").await?;
    let names: Vec<String> =
        (0..REMOVED_ROWS_PER_TICK_MAX + 100).map(|nth| format!("{nth:04}")).collect();
    let row = |name: &String| Row::Value { object, name: name.clone(), bytes: b"1".to_vec() };
    client.state().import(names.iter().map(row).collect()).await?;
    let deleted = names.iter().map(|name| Event::StateDeleted { object, name: name.clone() });
    let expected = (deleted.collect(), "UNKNOWN_OBJECT".to_owned());

    let filter = WatchFilter::State { object: Some(object), name_prefix: "0".to_owned() };
    let present = watch(&client, &filter, None).await?;
    let from = present.revision() + 1;
    client.removal().remove_object(object).await?;
    ensure!(until_refused(present).await? == expected);
    ensure!(until_refused(watch(&client, &filter, Some(from)).await?).await? == expected);
    let late = watch(&client, &filter, None).await.err().context("the object is gone")?;
    ensure!(late.reason() == Some("UNKNOWN_OBJECT"), "{late}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_get_with_a_removed_id_is_refused() -> anyhow::Result<()> {
    let cluster = Cluster::shared().await?;
    let (client, state) = (cluster.client(), cluster.client().state());
    let old = state.get_object_id("job", "Test").await?;
    ensure!(state.get(old, "key").await?.is_none());
    client.removal().remove_object(old).await?;
    state.object("job", "Test").set("key", &1).await?;

    let refused = state.get(old, "key").await.err().context("the key was called absent")?;
    ensure!(refused.reason() == Some("UNKNOWN_OBJECT"), "{refused}");
    for never_issued in [0, -1, i64::MAX] {
        ensure!(state.get(never_issued, "key").await?.is_none(), "{never_issued}");
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_removal_of_a_namespace_ends_watches_and_waits() -> anyhow::Result<()> {
    let cluster = Cluster::shared().await?;
    let (client, namespace) = (cluster.client(), cluster.namespace());
    let master = client.masters().find_id("alpha").await?;
    let source = client.change_sources().find_id("git").await?;
    let object = client.state().get_object_id("job", "cli").await?;
    let after = client.state().set(object, "key", "1").await?.revision;
    let of_master = watch(&client, &WatchFilter::Master(Some(master)), None).await?;
    let of_source = watch(&client, &WatchFilter::ChangeSource(Some(source)), None).await?;

    let unnamed = client.removal().remove_namespace("").await.err().context("it has no name")?;
    ensure!(unnamed.reason() == Some("NAME_EMPTY"), "{unnamed}");
    ensure!(client.removal().remove_namespace(&namespace).await?);
    ensure!(until_refused(of_master).await? == (vec![], "UNKNOWN_MASTER".to_owned()));
    ensure!(until_refused(of_source).await? == (vec![], "UNKNOWN_CHANGE_SOURCE".to_owned()));

    // HTTP waits by name. Each of these would outlast the test if it missed the removal.
    ensure!(client.state().get_object_id("job", "cli").await? > object);
    for path in ["state?object=job&key=key&", "masters?", "changesources?"] {
        let path = format!("/v1/{path}namespace={namespace}&after={after}&wait=1h");
        let page = http::get_whole(&cluster.endpoint(0), &path).await?;
        ensure!(
            page.status == if path.contains("key") { 404 } else { 200 },
            "{path}: {}",
            page.body
        );
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_removed_ends_as_free_and_inactive() -> anyhow::Result<()> {
    let cluster = Cluster::shared().await?;
    let client = cluster.client();
    let master = client.masters().find_id("alpha").await?;
    let source = client.change_sources().find_id("git").await?;
    client.masters().set_state(master, true).await?;
    client.change_sources().set_master(source, master).await?;
    let of_master = watch(&client, &WatchFilter::Master(Some(master)), None).await?;
    let of_source = watch(&client, &WatchFilter::ChangeSource(Some(source)), None).await?;

    client.removal().remove_change_source(source).await?;
    client.removal().remove_master(master).await?;
    let free = Event::ChangeSource { id: source, name: "git".into(), owner: None, group: None };
    ensure!(until_refused(of_source).await?.0 == [free]);
    let (events, _) = until_refused(of_master).await?;
    ensure!(
        matches!(events[..], [_, Event::Master { active: false, claims: 0, .. }]),
        "{events:?}"
    );
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_objects_keep_their_names_for_earlier_watches() -> anyhow::Result<()> {
    let cluster = Cluster::shared().await?;
    let (client, ids) = (cluster.client(), 1..=i64::try_from(PAGE_MAX + 1)?);
    let row = |id: i64| Row::Object { id, name: id.to_string(), class_name: "Job".to_owned() };
    for rows in Vec::from_iter(ids.clone().map(row)).chunks(PAGE_MAX) {
        client.state().import(rows.to_vec()).await?;
    }
    let filter = WatchFilter::State { object: Some(*ids.end()), name_prefix: String::new() };
    let of_last = watch(&client, &filter, None).await?;
    let from = of_last.revision() + 1;
    client.removal().remove_namespace(&cluster.namespace()).await?;
    until_refused(of_last).await?;

    let removed = client.removal().list_removed_objects(from).await?;
    ensure!(removed.into_iter().map(|it| (it.id, it.name)).eq(ids.map(|id| (id, id.to_string()))));
    let later = client.state().list_objects_page(0, 0).await?.revision + 1;
    ensure!(client.removal().list_removed_objects(later).await?.is_empty());
    ensure!(client.with_namespace("unused").removal().list_removed_objects(from).await?.is_empty());
    cluster.finish().await
}
