//! A follower stops if the leader lacks entries that the follower has committed. The follower keeps its data, and its
//! error suggests a remedy that works.
//!
//! The node must neither continue with a mixture of both histories, nor let a snapshot replace its own.
// guarantee: committed-entries-stay

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use holdfast_cluster_tests::{Cluster, HANG, Options};

/// The nodes whose disks are rolled back.
const FORGETFUL: [usize; 2] = [0, 1];
/// The one node whose disk is not rolled back, so it keeps all committed entries.
const WITNESS: usize = 2;
const OBJECTS: usize = 20;

#[tokio::test(flavor = "multi_thread")]
async fn a_node_keeps_committed_entries_from_a_leader_that_lacks_them() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options::electing()).await?;
    cluster.kill_all();
    let snapshot = |index: usize| cluster.dir().join(format!("snapshot-{index}"));
    FORGETFUL.iter().try_for_each(|index| keep(&cluster.data_dir(*index), &snapshot(*index)))?;
    (0..3).try_for_each(|index| cluster.start_node(index))?;
    create(&cluster, "first", OBJECTS).await?;
    cluster.written_everywhere().await?;
    let known_term = cluster.status(WITNESS).await?.header.term;
    cluster.kill_all();

    for index in FORGETFUL {
        put_back(&snapshot(index), &cluster.data_dir(index))?;
    }
    // Restart the rolled-back nodes until their term exceeds the term of `WITNESS`. That node then cannot detect the
    // rollback by comparing their state with what it last heard from them.
    while restart(&cluster, &[]).await? <= known_term {}
    restart(&cluster, &[]).await?;
    is_refused(&cluster).await?;

    // Now the leader's log is longer than the witness's log, and the leader has purged old entries.
    create(&cluster, "second", 2 * OBJECTS).await?;
    restart(&cluster, &["--snapshot-every-entries=10", "--log-keep-entries=1"]).await?;
    create(&cluster, "third", 12).await?;
    let leader = cluster.leader().await?;
    let end = cluster.status(leader).await?.applied_index;
    let is_purged =
        async || (cluster.status(leader).await.ok()?.purged_index + 20 > end).then_some(());
    cluster.wait("the leader purges its log", is_purged).await?;
    is_refused(&cluster).await?;
    ensure!(cluster.log(leader)?.contains("sending n3 a snapshot"), "it was sent entries");

    cluster.kill_all();
    fs::remove_dir_all(cluster.data_dir(0))?;
    cluster.ok("recover @/n3 --into @/n1")?;
    cluster.start_node(0)?;
    let objects = cluster.client().state().list_objects().await?;
    let is_first = objects.iter().all(|object| object.name.starts_with("first"));
    ensure!(objects.len() == OBJECTS && is_first, "{objects:?}");
    cluster.finish().await
}

async fn is_refused(cluster: &Cluster) -> anyhow::Result<()> {
    let said_before = cluster.log(WITNESS)?.len();
    cluster.start_node(WITNESS)?;
    let code = cluster.wait_end(WITNESS, HANG).await?.code();
    let said = cluster.log(WITNESS)?.split_off(said_before);
    let words = ["error[conflicting-history]", "this node has committed entry", "holdfast recover"];
    ensure!(code == Some(8) && words.iter().all(|word| said.contains(word)), "{code:?}: {said}");
    Ok(())
}

/// Kills all nodes, and restarts only those in `FORGETFUL`, with `args`. Returns the term of their new leader.
async fn restart(cluster: &Cluster, args: &[&str]) -> anyhow::Result<u64> {
    let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
    cluster.kill_all();
    FORGETFUL.iter().try_for_each(|index| cluster.start_node_with(*index, &args))?;
    Ok(cluster.status(cluster.leader().await?).await?.header.term)
}

async fn create(cluster: &Cluster, prefix: &str, count: usize) -> anyhow::Result<()> {
    let state = cluster.client().state();
    for number in 0..count {
        state.get_object_id(&format!("{prefix}-{number}"), "Test").await?;
    }
    Ok(())
}

/// Saves a directory as a disk snapshot would. The small files are replaced but never modified, so a hard link
/// preserves their content. The link also preserves the inode, which the node uses to detect a copy.
fn keep(dir: &Path, snapshot: &Path) -> anyhow::Result<()> {
    fs::create_dir(snapshot)?;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let how = if entry.file_type()?.is_dir() { "-a" } else { "-l" };
        ensure!(Command::new("cp").arg(how).arg(entry.path()).arg(snapshot).status()?.success());
    }
    Ok(())
}

fn put_back(snapshot: &Path, dir: &Path) -> anyhow::Result<()> {
    let newer = snapshot.with_extension("newer");
    fs::create_dir(&newer)?;
    for (from, to) in [(dir, &*newer), (snapshot, dir)] {
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            fs::rename(entry.path(), to.join(entry.file_name()))?;
        }
    }
    Ok(())
}
