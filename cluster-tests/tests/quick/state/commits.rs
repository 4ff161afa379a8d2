//! Commits over several values, conditional deletes and lists and deletes with a prefix, through the Rust client.

use anyhow::{Context as _, ensure};
use holdfast_client::{Reason, Row, Step};
use holdfast_cluster_tests::Cluster;

const JOBS: (&str, &str) = ("jobs", "cli");

// guarantee: state-commits
#[tokio::test]
async fn a_commit_is_one_batch_or_names_what_has_changed() -> anyhow::Result<()> {
    let state = Cluster::shared().await?.client().state();
    let (jobs, log) = (state.object("jobs", "cli"), ("log", "Test"));
    jobs.set("todo", "make").await?;
    let todo = jobs.get_item::<String>("todo").await?.context("no job")?;
    let mut follower = state.follow(state.get_object_id("jobs", "cli").await?, None);
    follower.next().await?;
    let steps = [
        Step::delete(JOBS, "todo"),
        Step::expect(JOBS, "todo", todo.mod_revision),
        Step::expect(JOBS, "done", 0),
        Step::put(JOBS, "done", &todo.value)?,
        Step::put_bytes(log, "last", "7"),
    ];
    let first = state.commit(steps.clone()).await?;
    ensure!(first.committed && first.failed.is_empty(), "{first:?}");
    let batch = follower.next().await?;
    let values = [("done".to_owned(), Some(b"\"make\"".to_vec())), ("todo".to_owned(), None)];
    assert_eq!((batch.revision, batch.values), (first.revision, values.into()));
    assert_eq!(state.object("log", "Test").get("last").await?, Some(7));

    let again = state.commit(steps).await?;
    let failed = Vec::from_iter(again.failed.iter().map(|it| (it.nth, it.mod_revision)));
    assert_eq!((again.committed, failed), (false, vec![(1, 0), (2, first.revision)]));
    Ok(())
}

// guarantee: state-commits, bounded-resources
#[tokio::test]
async fn the_largest_commit_arrives_and_a_larger_one_is_refused() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Default::default()).await?;
    let state = cluster.client().state();
    // The names of a step take 10 bytes.
    let put = |nth, bytes: usize| Step::put_bytes(JOBS, &format!("{nth:03}"), vec![1; bytes - 10]);
    let largest = || (0..256).map(|nth| put(nth, 32 << 10));
    for (steps, reason) in [
        (
            Vec::from_iter(largest().skip(1).chain([put(0, (32 << 10) + 1)])),
            Reason::TransactionTooLarge,
        ),
        (Vec::from_iter((0..257).map(|nth| put(nth, 11))), Reason::TransactionTooLarge),
        (vec![put(0, (1 << 20) + 11)], Reason::ValueTooLarge),
    ] {
        assert_eq!(state.commit(steps).await.unwrap_err().known_reason(), Some(reason));
    }
    let id = state.get_object_id("jobs", "cli").await?;
    state.set(id, "first", "1").await?;
    let mut follower = state.follow(id, None);
    follower.next().await?;
    ensure!(state.commit(largest()).await?.committed);
    assert_eq!(follower.next().await?.values.len(), 256);
    cluster.finish().await
}

// guarantee: first-writer-wins
#[tokio::test]
async fn a_conditional_delete_spares_a_newer_value() -> anyhow::Result<()> {
    let jobs = Cluster::shared().await?.client().state().object("jobs", "cli");
    let delete = async |revision| {
        jobs.delete_if("key", revision).await.map(|it| (it.deleted, it.mod_revision))
    };
    assert_eq!(delete(1).await?, (false, 0));
    let old = jobs.set("key", &1).await?.mod_revision;
    let new = jobs.set("key", &2).await?.mod_revision;
    for (revision, outcome) in
        [(old, (false, new)), (0, (false, new)), (new, (true, 0)), (new, (false, 0))]
    {
        assert_eq!(delete(revision).await?, outcome, "{revision}");
    }
    Ok(())
}

// guarantee: prefix-deletes
#[tokio::test]
async fn a_prefix_holds_on_every_page_and_in_a_delete() -> anyhow::Result<()> {
    let state = Cluster::shared().await?.client().state();
    let object = state.get_object_id("jobs", "cli").await?;
    let row = |name: String| Row::Value { object, name, bytes: Vec::new() };
    state.import((0..1_000).map(|nth| row(format!("todo/{nth}"))).collect()).await?;
    state.import(["done/1", "todo/", "todo0"].map(|key| row(key.into())).into()).await?;
    let items = state.list_prefix(object, "todo/").await?;
    ensure!(items.len() == 1_001 && items.iter().all(|it| it.name.starts_with("todo/")));

    let [jobs, missing] = ["jobs", "missing"].map(|name| state.object(name, "cli"));
    assert_eq!(
        [jobs.delete_prefix("todo/").await?, missing.delete_prefix("todo/").await?],
        [1_001, 0]
    );
    for refused in [state.delete_prefix(object, "").await, missing.delete_prefix("").await] {
        assert_eq!(refused.map_err(|error| error.known_reason()), Err(Some(Reason::NameEmpty)));
    }
    assert_eq!(state.list(object).await?.len(), 2);
    Ok(())
}
