//! If a cluster's only data directory has minor damage, `--salvage` saves everything except the damaged data. Without
//! that flag, no data is discarded.
//!
//! A flipped bit in an old log entry does not prevent a start, `recover` or `backup --data-dir`. One damaged body does
//! not make `recover` refuse the whole state.
// guarantee: safe-restore, committed-entries-stay

use std::path::Path;

use anyhow::ensure;
use holdfast_client::persistence::{Filter, Object, Store as _};
use holdfast_cluster_tests::{Cluster, Options, copy_dir};
use serde_json::json;

use super::damage::files;
use super::damaged_body::{body, damage_at_rest, flip, store};

/// Flips one bit in the Raft log entry that contains `text`.
fn damage_entry(dir: &Path, text: &str) -> anyhow::Result<()> {
    let log = files(&dir.join("raft-log"))?;
    let flipped = log.iter().map(|file| flip(file, text.as_bytes()));
    ensure!(flipped.collect::<Result<Vec<_>, _>>()?.contains(&true), "no entry has {text}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_loses_only_what_is_damaged() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let [dir, behind, hit] = ["n1", "behind", "hit"].map(|name| cluster.dir().join(name));
    cluster.json("state set poller in-the-state 1")?;
    let lost = store(&cluster, 0).save(&Object::new("Job", body(1))).await?;
    let kept = store(&cluster, 0).save(&Object::new("Job", body(2))).await?;
    cluster.stop(0).await?;

    // Damage a log entry that is already applied to the state on disk, so that no data is lost.
    damage_entry(&dir, "in-the-state")?;
    for line in ["recover @/n1", "backup @/file --data-dir @/n1"] {
        ensure!(cluster.json(line)?["lost"] == json!({ "entries": null, "objects": [] }));
    }
    copy_dir(&dir, &behind)?;
    cluster.start_node(0)?;
    cluster.settled().await?;
    ensure!(cluster.log(0)?.contains("repaired without loss"), "{}", cluster.log(0)?);
    cluster.json("state set poller before-the-damage 2")?;
    cluster.json("state set poller in-the-damage 3")?;
    cluster.stop(0).await?;

    // Combine the earlier state with the later log, as after a crash.
    copy_dir(&behind, &hit)?;
    std::fs::remove_dir_all(hit.join("raft-log"))?;
    copy_dir(&dir.join("raft-log"), &hit.join("raft-log"))?;
    damage_entry(&hit, "in-the-damage")?;
    cluster
        .run("serve --data-dir @/hit --moved --client-addr 127.0.0.1:0 --peer-addr 127.0.0.1:0")?
        .fails(8, &["store-damaged"])?;
    damage_at_rest(&hit, &body(1))?;
    std::fs::write(hit.join("LIFE"), "noise")?;
    cluster.run("recover @/hit")?.fails(8, &["LIFE", "move it away"])?;
    std::fs::remove_file(hit.join("LIFE"))?;
    for line in ["recover @/hit --into @/new", "backup @/file --data-dir @/hit --verify"] {
        cluster.run(line)?.fails(8, &["--salvage", "log entries", &format!("object {lost} ")])?;
    }
    let backup = cluster.json("backup @/file --data-dir @/hit --verify --salvage")?;
    let object = json!({ "namespace": "default", "id": lost.to_string(), "class": "Job" });
    ensure!(backup["lost"]["objects"] == json!([object]), "{backup}");

    // If a second directory has an intact copy of the damaged body, `recover` takes the body from there.
    copy_dir(&hit, &cluster.dir().join("twin"))?;
    let both = cluster.json("recover @/behind @/twin --salvage --into @/both")?;
    ensure!(
        both["best"]["lost"]["objects"] == json!([object]) && both["lost"]["objects"] == json!([]),
        "{both}"
    );

    std::fs::remove_dir_all(&dir)?;
    ensure!(cluster.json("recover @/hit --salvage --into @/n1")?["lost"] == backup["lost"]);
    cluster.start_node(0)?;
    cluster.settled().await?;
    for (key, value) in
        [("in-the-state", "1\n"), ("before-the-damage", "2\n"), ("in-the-damage", "")]
    {
        ensure!(cluster.run(&format!("state get poller {key}"))?.stdout == value, "{key}");
    }
    ensure!(store(&cluster, 0).list(&Filter::default()).await? == [kept]);
    ensure!(store(&cluster, 0).load(kept).await?.root().body == body(2));
    cluster.finish().await
}
