//! Nodes on different processors work together, and can use each other's files.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Cluster, Ended, HANG, Options, holdfast, report};
use rustix::process::Signal;

use super::old_data::Node;

/// The program for the other processor.
fn foreign() -> anyhow::Result<PathBuf> {
    let named = std::env::var_os("HOLDFAST_FOREIGN_BINARY");
    Ok(named.context("HOLDFAST_FOREIGN_BINARY is not set; run scripts/dev/test-arm")?.into())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it needs an emulator, so scripts/dev/test-arm runs it"]
async fn a_secured_cluster_of_both_processors_loses_no_write() -> anyhow::Result<()> {
    // One emulated node keeps a core busy, so the other two are native.
    let mut options = Options { secured: true, ..Options::default() }.with_short_log((20, 5));
    options.args.push("--heartbeat-ms=1000".to_owned());
    let cluster = Cluster::start(3, options).await?;
    let state = cluster.client().state();
    let object = state.get_object_id("processors", "Test").await?;
    let (emulated, mut written) = (1, Vec::new());
    // It gets a snapshot, then leads and sends one, and at last is the only follower.
    for (leader, away) in [(0, emulated), (emulated, 2), (2, 0)] {
        let line = format!("members lead n{}", leader + 1);
        cluster.wait(&line, async || cluster.ok(&line).ok()).await?;
        cluster.kill(away);
        let had = cluster.status(leader).await?.last_log_index;
        while cluster.status(leader).await?.purged_index <= had {
            let key = format!("{:03}", written.len());
            let revision = state.set(object, &key, key.clone()).await?.mod_revision;
            written.push((key.into_bytes(), revision));
            ensure!(written.len() < 1_000, "the log is not purged");
        }
        if away == emulated {
            cluster.set_program(away, foreign()?);
        }
        cluster.start_node(away)?;
        cluster.settled_within(5 * HANG).await?;
        cluster.snapshots_installed(away).await?;
        // The last leader has its first values from the emulated node's snapshot.
        let items = cluster.client_only(leader).state().list(object).await?;
        let found = items.into_iter().map(|it| (it.bytes, it.mod_revision));
        ensure!(found.collect::<Vec<_>>() == written, "n{} has other values", leader + 1);
    }
    report("mixed with aarch64", format!("{} writes, 0 lost", written.len()));
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it needs an emulator, so scripts/dev/test-arm runs it"]
async fn a_directory_and_a_backup_move_each_way() -> anyhow::Result<()> {
    for (from, to) in [(holdfast()?, foreign()?), (foreign()?, holdfast()?)] {
        let dir = tempfile::tempdir()?;
        let run = |program: &PathBuf, line: &str| {
            Ended::of(Command::new(program).args(line.split(' ')).current_dir(&dir), HANG)?.ok()
        };
        let mut node = Node::start(&from, dir.path(), "--form").await?;
        node.fill().await?;
        let contents = node.contents().await?;
        run(&from, &format!("backup file --endpoints {}", node.endpoint))?;
        // A clean stop puts the state into sled. After a kill, the log alone might restore it.
        node.process.signal(Signal::TERM)?;
        ensure!(node.process.wait_end(HANG)?.success(), "{}", node.process.tail(20));

        let mut node = Node::start(&to, dir.path(), "--form").await?;
        ensure!(node.contents().await? == contents, "the directory of {}", from.display());
        node.answers_again().await?;
        node.process.kill();

        std::fs::remove_dir_all(dir.path().join("data"))?;
        run(&to, "restore file --data-dir data")?;
        let node = Node::start(&to, dir.path(), "--moved").await?;
        ensure!(node.contents().await? == contents, "the backup of {}", from.display());
    }
    Ok(())
}
