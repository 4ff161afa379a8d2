//! A cursor outlasts a restore, a recovery or a fork that has all the writes that it has seen.
// guarantee: follow, safe-restore

use anyhow::{Context as _, ensure};
use holdfast_client::{Batch, Error};
use holdfast_cluster_tests::{Cluster, HANG, Options};
use serde_json::Value;
use tokio::time::timeout;

use super::backup::restore;
use super::copies::has_forked;
use super::successors::{Way, replace};
use crate::quick::http_api::follow::Stream;
use crate::quick::http_api::{Caller, expect, shell};

#[tokio::test(flavor = "multi_thread")]
async fn a_chain_of_successors_resumes_all_but_later_cursors() -> anyhow::Result<()> {
    let cluster = &Cluster::start(1, Options::default()).await?;
    let (early, last) = (write(cluster, "o", "a").await?, write(cluster, "o", "b").await?);
    cluster.ok("backup @/file")?;
    let (later, unborn) = (write(cluster, "o", "lost").await?, write(cluster, "new", "a").await?);
    restore(cluster).await?;
    resumes(cluster, &early, &["b"]).await?;
    resumes(cluster, &last, &[]).await?;

    let second = write(cluster, "o", "c").await?;
    replace(cluster, Way::Recover)?;
    cluster.settled().await?;
    resumes(cluster, &early, &["b"]).await?;
    resumes(cluster, &last, &["c"]).await?;
    resumes(cluster, &second, &[]).await?;

    let Err(Error::Refused { reason, fields, message, .. }) = first(cluster, "o", &later).await?
    else {
        anyhow::bail!("the later cursor is not refused");
    };
    let restored = fields.get("cursor").context("it names a cursor")?;
    ensure!(reason == "OTHER_CLUSTER" && message.contains(restored) && message.contains("mirror"));
    assert_eq!(restored.split_once(':').map(|it| it.1), last.split_once(':').map(|it| it.1));
    let line = format!("state follow o --after {later}");
    cluster.refused(&line, 8, "foreign-cluster", &format!("--after {restored}; a mirror"))?;
    let line = format!("GET /v1/state/follow?object=o&after={later}");
    let answer = expect(&Caller::of(cluster, 0), 410, &line, &[], "")?;
    assert_eq!(answer.json()?["cursor"], *restored);
    resumes(cluster, restored, &["c"]).await?;

    // This object has the name of one that the backup lacks, but another id.
    for (cursor, expected) in [(&early, "BAD_CURSOR"), (&unborn, "OTHER_CLUSTER")] {
        let error = first(cluster, "new", cursor).await?.err().context("it is refused")?;
        ensure!(
            error.reason() == Some(expected) && !error.to_string().contains("resume"),
            "{error}"
        );
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fork_resumes_cursors_but_ends_a_running_follower() -> anyhow::Result<()> {
    let cluster = &Cluster::start(2, Options::electing()).await?;
    let (old, cursor) =
        (cluster.status(0).await?.header.cluster_id, write(cluster, "o", "a").await?);
    let state = cluster.client().state();
    let mut running = state.follow(state.get_object_id("o", "cli").await?, None);
    running.next().await?;
    replace(cluster, Way::Fork)?;
    has_forked(cluster, &old).await?;
    write(cluster, "o", "b").await?;
    let ended = timeout(HANG, running.next()).await?.err().context("it goes on")?;
    assert_eq!(ended.reason(), Some("OTHER_CLUSTER"));
    resumes(cluster, &cursor, &["b"]).await?;
    cluster.finish().await
}

/// Writes a key, and returns the cursor of its batch.
async fn write(cluster: &Cluster, object: &str, key: &str) -> anyhow::Result<String> {
    let state = cluster.client().state();
    let id = state.get_object_id(object, "cli").await?;
    state.set(id, key, "1").await?;
    let mut follower = state.follow(id, None);
    loop {
        let batch = timeout(HANG, follower.next()).await??;
        if batch.values.contains_key(key) {
            return Ok(batch.cursor);
        }
    }
}

/// What a new client gets first after a cursor.
async fn first(
    cluster: &Cluster,
    object: &str,
    after: &str,
) -> anyhow::Result<Result<Batch, Error>> {
    let state = cluster.client().state();
    let mut follower = state.follow(state.get_object_id(object, "cli").await?, Some(after));
    Ok(timeout(HANG, follower.next()).await?)
}

/// Checks that the library, the command and HTTP all report a gap, in a batch with these keys.
async fn resumes(cluster: &Cluster, after: &str, keys: &[&str]) -> anyhow::Result<()> {
    let batch = first(cluster, "o", after).await??;
    ensure!(batch.after_gap && batch.values.keys().eq(keys), "{batch:?}");
    let script = r#"holdfast state follow o --timeout 1m --after "$0" -o jsonl | head -1"#;
    let printed = shell(cluster)?.args(["-c", script, after]).output()?.stdout;
    let sent = Stream::open(&Caller::of(cluster, 0), "object=o", after)?.data()?;
    for json in [&printed[..], sent.as_bytes()] {
        let json: Value = serde_json::from_slice(json)?;
        let items = json["items"].as_array().context("items")?;
        let has_keys =
            items.iter().map(|item| item["key"].as_str()).eq(keys.iter().copied().map(Some));
        ensure!(json["after_gap"] == true && has_keys, "{json}");
    }
    Ok(())
}
