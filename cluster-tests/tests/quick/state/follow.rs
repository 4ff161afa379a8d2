//! A follower delivers the latest value of each key in order, and long lists are printed whole.
// guarantee: follow

use anyhow::Context as _;
use holdfast_client::{Follower, Row};
use holdfast_cluster_tests::{Cluster, HANG, Options};

/// The next batch as text, and its cursor.
async fn next(follower: &mut Follower) -> anyhow::Result<(String, String)> {
    let batch = tokio::time::timeout(HANG, follower.next()).await??;
    let words = batch.values.iter().map(|(key, value)| match value {
        Some(value) => format!("{key}={}", value.escape_ascii()),
        None => format!("-{key}"),
    });
    Ok((Vec::from_iter(words).join(" "), batch.cursor))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gap_hides_only_overwritten_values_and_unknown_deletes() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let client = cluster.client().with_namespace("a b:c");
    let state = client.state();
    let object = state.get_object_id("o", "cli").await?;
    state.set(object, "z", "1").await?;
    let mut running = state.follow(object, None);
    let (_, cursor) = next(&mut running).await?;
    assert!(cursor.contains(":a%20b%3Ac:"), "{cursor}");
    for (key, value) in [("a", "1"), ("b", "1"), ("a", "2")] {
        state.set(object, key, value).await?;
    }
    state.delete(object, "z").await?;
    cluster.stop(0).await?;
    cluster.start_node(0)?;
    let mut resumed = state.follow(object, Some(&cursor));
    assert_eq!([next(&mut running).await?.0, next(&mut resumed).await?.0], ["b=1 -z", "b=1"]);

    let row = |name: &str| Row::Value { object, name: name.to_owned(), bytes: Vec::new() };
    state.import(vec![row("c"), row("d")]).await?;
    state.delete(object, "a").await?;
    for expected in ["a=2", "c= d=", "-a"] {
        assert_eq!([next(&mut running).await?.0, next(&mut resumed).await?.0], [expected; 2]);
    }

    for (object, cursor, reason) in [
        (object, "12".to_owned(), "BAD_CURSOR"),
        (object, format!("{cursor}000"), "BAD_CURSOR"),
        (object, cursor.replace("%20", ""), "BAD_CURSOR"),
        (object, format!("0{cursor}"), "OTHER_CLUSTER"),
        (state.get_object_id("other", "cli").await?, cursor, "BAD_CURSOR"),
    ] {
        let error = state.follow(object, Some(&cursor)).next().await.err().context(cursor)?;
        assert_eq!(error.reason(), Some(reason));
    }
    client.removal().remove_object(object).await?;
    assert_eq!(next(&mut running).await?.0, "-b -c -d");
    assert_eq!(running.next().await.err().context("it goes on")?.reason(), Some("UNKNOWN_OBJECT"));
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_of_many_pages_are_whole_and_name_their_revision() -> anyhow::Result<()> {
    /// The rows that the command aligns together.
    const ROWS: usize = 10_000;
    let cluster = Cluster::start(1, Options::default()).await?;
    let state = cluster.client().state();
    let object = state.get_object_id("o", "cli").await?;
    let row = |nth| Row::Value { object, name: format!("{nth}"), bytes: b"1".to_vec() };
    for rows in Vec::from_iter((0..ROWS).map(row)).chunks(1000) {
        state.import(rows.to_vec()).await?;
    }
    assert_eq!(cluster.ok("state list o")?.lines().count(), 1 + ROWS);
    let revision = state.set(object, "!", "1").await?.revision.to_string();
    let text = cluster.succeed(&["state", "list", "o"])?;
    assert_eq!(text.stdout.lines().count(), 1 + ROWS + 1);
    assert!(text.stderr.ends_with(&format!("at revision {revision}\n")), "{}", text.stderr);
    let (json, field) = (cluster.json("state list o")?, format!("\"revision\":\"{revision}\""));
    assert_eq!(json["items"].as_array().map(Vec::len), Some(ROWS + 1));
    assert_eq!(json["revision"], revision);
    assert_eq!(cluster.ok("state list o -o jsonl")?.matches(&field).count(), ROWS + 1);

    let mut follower = state.follow(object, None);
    for _ in 0..ROWS / 1000 {
        assert_eq!(follower.next().await?.values.len(), 1000);
    }
    assert_eq!(next(&mut follower).await?.0, "!=1");
    cluster.finish().await
}
