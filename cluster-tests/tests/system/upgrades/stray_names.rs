//! What 0.11.0 stored under a name or a URI that is now refused can be read and deleted.

use std::process::Command;

use anyhow::ensure;
use holdfast_client::persistence::{Filter, make_store};
use holdfast_cluster_tests::{Ended, HANG, PATIENCE, holdfast};

use super::frozen::{adopt, unpack};
use super::old_data::Node;

/// Runs a command that must succeed. Only a space separates the words of `line`, and `_` stands for a space in a word.
fn run(node: &Node, line: &str) -> anyhow::Result<String> {
    let mut command = Command::new(holdfast()?);
    command.args(line.split(' ').map(|word| word.replace('_', " ")));
    Ended::of(command.envs([PATIENCE, ("HOLDFAST_ENDPOINTS", &node.endpoint)]), HANG)?.ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn data_under_a_stray_name_stays_reachable() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    unpack("0.11.0-stray-names", dir.path())?;
    adopt(&dir.path().join("data"))?;
    let node = Node::start(&holdfast()?, dir.path(), "--form").await?;
    let run = |line: &str| run(&node, line);
    for namespace in ["prod\r", "\u{feff}prod", "prod_"] {
        ensure!(run(&format!("state add o key 1 --namespace {namespace}"))? == "2\n");
        run(&format!("state drop o --namespace {namespace}"))?;
    }
    ensure!(run("state add o\r key\r 1")? == "2\n" && run("stm get key\r")? == "1\n");
    for line in [
        "state del o\r key\r",
        "state drop o\r",
        "stm put key\r 2",
        "stm del key\r",
        "changesource release git\r",
        "changesource claim git\r --as \u{feff}a -- true",
        "changesource remove git\r",
        "master remove \u{feff}a",
    ] {
        run(line)?;
    }
    let store = make_store(&format!("holdfast://{}/jobs%2F", node.endpoint))?;
    let ids = store.list(&Filter::default()).await?;
    ensure!(ids.len() == 1, "{ids:?}");
    store.load(ids[0]).await?;
    store.remove(ids[0]).await?;
    let left = node.client().cluster().namespaces().await?;
    ensure!(left.is_empty(), "{left:?}");
    Ok(())
}
