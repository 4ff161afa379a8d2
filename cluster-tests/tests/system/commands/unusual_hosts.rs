//! A local cluster on NFS, in a container that forbids `pidfd_open`, and on a machine that is too slow.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Ended, HANG, User, has_strace, http, skip, wait_for};
use tempfile::TempDir;

/// A directory on bindfs. As on NFS, a removed file keeps a hidden name in its directory while it is open.
struct LikeNfs(TempDir);

impl LikeNfs {
    fn mount() -> anyhow::Result<LikeNfs> {
        let dir = tempfile::tempdir()?;
        Ended::of(Command::new("bindfs").arg("--no-allow-other").args([dir.path(); 2]), HANG)?
            .ok()?;
        Ok(LikeNfs(dir))
    }
}

impl Drop for LikeNfs {
    fn drop(&mut self) {
        // fusermount prints its own errors.
        let _ = Command::new("fusermount").arg("-uz").arg(self.0.path()).status();
    }
}

fn count(dir: &Path, prefix: &str) -> anyhow::Result<usize> {
    let entries = fs::read_dir(dir)?.collect::<Result<Vec<_>, _>>()?;
    Ok(entries.iter().filter(|it| it.file_name().to_string_lossy().starts_with(prefix)).count())
}

/// Runs a test as a user whose local clusters are on bindfs.
async fn on_nfs(test: impl AsyncFnOnce(&mut User) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let nfs = match LikeNfs::mount() {
        Ok(nfs) => nfs,
        Err(error) => return skip(&format!("bindfs is missing, or not allowed: {error:#}")),
    };
    test(&mut User::under(nfs.0.path())?).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_leaves_nothing_on_nfs() -> anyhow::Result<()> {
    on_nfs(async |user| {
        user.ok("up --base-port 0 -n 1")?;
        user.ok("down --purge")?;
        for dir in [user.local_clusters(), user.local_data()] {
            ensure!(count(&dir, "")? == 0, "{} is not empty", dir.display());
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_that_a_snapshot_replaces_is_removed_on_nfs() -> anyhow::Result<()> {
    on_nfs(async |user| {
        for name in ["HOLDFAST_SNAPSHOT_EVERY_ENTRIES", "HOLDFAST_LOG_KEEP_ENTRIES"] {
            user.env.push((name.to_owned(), "1".to_owned()));
        }
        user.ok("up --base-port 0 -n 1")?;
        let status = user.json("status")?;
        let endpoint = status["nodes"][0]["endpoint"].as_str().context("an endpoint")?;
        wait_for("the log is purged", HANG, async || {
            user.ok("state set object key 1").ok()?;
            let page = http::get(endpoint, "/metrics").await.ok()?.body;
            let index =
                page.lines().find_map(|it| it.strip_prefix("holdfast_raft_purged_index "))?;
            (index != "0").then_some(())
        })
        .await?;
        user.ok("local join")?;
        let dir = user.local_data().join("default/n2");
        wait_for("only the snapshot's state is left", HANG, async || {
            (!dir.join("state-1").exists() && count(&dir, "state-").ok()? == 1).then_some(())
        })
        .await
    })
    .await
}

#[test]
fn down_stops_the_nodes_where_pidfd_open_is_forbidden() -> anyhow::Result<()> {
    if !has_strace() {
        return skip("strace is missing, or not allowed");
    }
    let user = User::new()?;
    user.ok("up --base-port 0 -n 1")?;
    let line = "-f --trace=pidfd_open --inject=pidfd_open:error=EPERM holdfast down";
    let ended = Ended::of(user.command("strace").args(line.split(' ')), HANG)?;
    ensure!(ended.stderr.contains("(INJECTED)"), "{ended:?}");
    let said = ended.ok()?;
    ensure!(said.starts_with("Stopped n1 "), "{said}");
    Ok(())
}

#[test]
fn a_node_repeats_the_system_calls_that_a_signal_interrupts() -> anyhow::Result<()> {
    if !has_strace() {
        return skip("strace is missing, or not allowed");
    }
    let (user, calls) = (User::new()?, "fallocate,statfs,fstatfs");
    // Every other call fails.
    let line =
        format!("-f --seccomp-bpf --trace={calls} --inject={calls}:error=EINTR:when=1+2 sh -c");
    let script = "holdfast serve --form --data-dir n --client-addr 127.0.0.1:0 --peer-addr 127.0.0.1:0 2>log &
        until grep -qs 'raised the feature level\\|^error' log; do sleep 0.1; done; kill $!; wait $!; cat log";
    let ended = Ended::of(user.command("strace").args(line.split(' ')).arg(script), HANG)?;
    ensure!(
        ended.stderr.contains("(INJECTED)") && !ended.stdout.contains("Interrupted"),
        "{ended:?}"
    );
    ensure!(ended.stdout.contains("raised the feature level"), "{ended:?}");
    Ok(())
}

#[test]
fn a_start_that_takes_too_long_quotes_the_logs() -> anyhow::Result<()> {
    if !has_strace() {
        return skip("strace is missing, or not allowed");
    }
    let user = User::new()?;
    for verb in ["up --direct --base-port 0", "demo"] {
        // The nodes accept no connection.
        let line = format!(
            "-fo/dev/null --trace=accept4 --inject=accept4:error=EAGAIN holdfast {verb} --timeout 1s"
        );
        let ended = Ended::of(user.command("strace").args(line.split(' ')), HANG)?;
        ended.fails(4, &["error[not-ready]", "n1 has logged", "--timeout"])?;
        ensure!(!ended.stderr.contains("holdfast logs"), "{ended:?}");
    }
    Ok(())
}
