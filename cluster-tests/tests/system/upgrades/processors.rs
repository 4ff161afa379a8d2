//! Nodes on different processors work together, and can use each other's files.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Ended, HANG, holdfast};
use rustix::process::Signal;

use super::mixed::loses_no_write;
use super::old_data::Node;

/// The program for the other processor.
fn foreign() -> anyhow::Result<PathBuf> {
    let named = std::env::var_os("HOLDFAST_FOREIGN_BINARY");
    Ok(named.context("HOLDFAST_FOREIGN_BINARY is not set; run scripts/dev/test-arm")?.into())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it needs an emulator, so scripts/dev/test-arm runs it"]
async fn a_secured_cluster_of_both_processors_loses_no_write() -> anyhow::Result<()> {
    loses_no_write(foreign()?, "aarch64").await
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
