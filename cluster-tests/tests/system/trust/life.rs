//! TLS and credentials over a cluster's life: enabling and renewing them, restore, recovery, and wrong clocks.
// guarantee: secure-by-default, safe-restore

use std::process::Command;
use std::time::UNIX_EPOCH;

use anyhow::{Context as _, ensure};
use holdfast_client::Client;
use holdfast_cluster_tests::{Cluster, HANG, Options, run_holdfast};

use super::{add, client, is_private, new_node, text};

async fn value(client: &Client) -> anyhow::Result<Vec<u8>> {
    let object = client.state().get_object_id("a", "cli").await?;
    Ok(client.state().get(object, "b").await?.context("it was set")?.bytes)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_cluster_is_secured_by_one_command() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let (plain, file) = (cluster.client(), cluster.dir().join("admin.credential"));
    cluster.succeed(&["state", "set", "a", "b", "7"])?;
    value(&plain).await?;
    let (secure, follower) =
        (["trust", "secure", "--file", text(&file)], cluster.follower().await?);
    cluster.kill(follower);
    cluster.command(&secure)?.refused(5, "refused", "does not answer")?;
    cluster.start_node(follower)?;
    cluster.settled().await?;

    cluster.succeed(&secure)?;
    cluster.use_credential(&file)?;
    let refusal = plain.state().list_objects().await.err().context("plain text is refused")?;
    ensure!(refusal.reason() == Some("TLS_REQUIRED"), "{refusal}");
    // The new node replays a log in which the first members have no keys.
    cluster.join()?;
    cluster.settled().await?;
    cluster.kill_all();
    (0..4).try_for_each(|index| cluster.start_electing(index))?;
    cluster.settled().await?;
    ensure!(value(&cluster.client()).await? == b"7");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_ends_old_files_and_lines_and_reaches_a_node_that_was_away() -> anyhow::Result<()>
{
    let cluster = Cluster::start_secured(3).await?;
    cluster.succeed(&["state", "set", "a", "b", "7"])?;
    let (ci, line, dir) =
        (add(&cluster, "ci", &[])?, cluster.invite(&[])?, cluster.dir().join("new"));
    let (running, away) = (client(&ci), cluster.follower().await?);
    value(&running).await?;
    cluster.kill(away);
    cluster.succeed(&["trust", "renew", text(&dir)])?;
    cluster.use_credential(&dir.join("admin.credential"))?;
    cluster.start_node(away)?;
    cluster.settled().await?;
    cluster.refused("status --credential @/ci.credential", 5, "unauthenticated", "renewed")?;
    new_node(&cluster, &["join", &line])?.refused(5, "not-invited", "another CA")?;
    let (mut stolen, file) = (ci.file().clone(), cluster.dir().join("stolen"));
    stolen.ca.clone_from(&cluster.credential().context("secured")?.file().ca);
    stolen.write(&file)?;
    cluster.refused("status --credential @/stolen", 5, "unauthenticated", "token")?;

    std::fs::rename(dir.join("ci.credential"), ci.path())?;
    // The client's session ended when the old token became invalid.
    cluster
        .wait("a running client takes its new file", async || value(&running).await.ok())
        .await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_outlive_a_recovery_and_a_restore() -> anyhow::Result<()> {
    let cluster = Cluster::start_secured(3).await?;
    let (ci, backup) = (add(&cluster, "ci", &[])?, cluster.dir().join("a.backup"));
    cluster.succeed(&["state", "set", "a", "b", "7"])?;
    cluster.succeed(&["backup", text(&backup), "--verify"])?;
    is_private(&backup)?;
    cluster.written_everywhere().await?;
    cluster.use_credential(ci.path())?;
    let (dir, old) = (cluster.data_dir(0), cluster.dir().join("old"));
    // Stop gracefully, so that the node writes all applied changes to disk.
    cluster.stop(0).await?;
    std::fs::rename(&dir, &old)?;
    let recover = ["recover", text(&old), "--into", text(&dir)];
    let blind = run_holdfast(&recover, &[], HANG)?;
    blind.refused(5, "unauthenticated", "may still work")?;
    cluster.kill_all();

    for (command, old_node) in
        [(recover, Some(1)), (["restore", text(&backup), "--data-dir", text(&dir)], None)]
    {
        cluster.succeed(&command)?;
        cluster.start_node(0)?;
        ensure!(value(&client(&ci)).await? == b"7");
        let admin = dir.join("admin.credential");
        cluster.wait("there is a new admin", async || admin.exists().then_some(())).await?;
        ensure!(
            cluster.succeed(&["clients", "--credential", text(&admin)])?.stdout.contains("admin-2")
        );
        if let Some(index) = old_node {
            cluster.start_electing(index)?;
            cluster.wait_end(index, HANG).await?;
            ensure!(cluster.log(index)?.contains("error[replaced]"));
        }
        cluster.kill(0);
        std::fs::remove_dir_all(&dir)?;
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_replaces_a_lost_admin_file() -> anyhow::Result<()> {
    let cluster = Cluster::start_secured(2).await?;
    cluster.kill(1);
    cluster.start_node_with(1, &["--new-admin".to_owned()])?;
    let file = cluster.data_dir(1).join("admin.credential");
    cluster.wait("there is a new admin", async || cluster.use_credential(&file).ok()).await?;
    cluster.succeed(&["clients", "remove", "admin"])?;
    cluster.finish().await
}

/// A library that moves the wall clock of a process by `OFFSET` seconds.
const WRONG_CLOCK: &str = "#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += OFFSET;
    return result;
}";

#[tokio::test(flavor = "multi_thread")]
async fn clocks_that_are_a_year_wrong_stop_nothing() -> anyhow::Result<()> {
    const YEAR_S: i64 = 366 * 86_400;
    let dir = tempfile::tempdir()?;
    let (source, library) = (dir.path().join("clock.c"), dir.path().join("clock.so"));
    std::fs::write(&source, WRONG_CLOCK)?;
    let set_for_new_processes = |offset: i64| {
        let (next, define) = (library.with_extension("new"), format!("-DOFFSET={offset}"));
        ensure!(
            Command::new("cc")
                .args(["-shared", "-fPIC", &define, "-o", text(&next), text(&source)])
                .status()?
                .success()
        );
        Ok(std::fs::rename(next, &library)?)
    };
    set_for_new_processes(0)?;
    let mut options = Options { secured: true, ..Options::electing() };
    options.env.push(("LD_PRELOAD".to_owned(), text(&library).to_owned()));
    let cluster = Cluster::start(3, options).await?;
    for offset in [YEAR_S, -YEAR_S] {
        let line = cluster.invite(&[])?;
        set_for_new_processes(offset)?;
        // At first one node's clock is wrong, and in the end all clocks are wrong.
        for index in cluster.running() {
            cluster.restart(index)?;
            cluster.settled().await?;
        }
        let leader = cluster.status(cluster.leader().await?).await?;
        let ahead = (leader.leader_since_unix_ms / 1000).cast_signed()
            - UNIX_EPOCH.elapsed()?.as_secs().cast_signed();
        ensure!((ahead - offset).abs() < 600, "the leader's clock is {ahead} s ahead");
        cluster.join_with(&line)?;
        cluster.settled().await?;
        if offset > 0 {
            restore_from_the_future(&cluster)?;
        }
    }
    cluster.finish().await
}

/// Restores a backup on a machine whose clock is behind the clocks of the original nodes.
fn restore_from_the_future(cluster: &Cluster) -> anyhow::Result<()> {
    let (file, dir) = (cluster.dir().join("file"), cluster.dir().join("restored"));
    cluster.succeed(&["backup", text(&file), "--verify"])?;
    let restore = ["restore", text(&file), "--data-dir", text(&dir), "--trust-clock"];
    cluster.command(&restore[..4])?.refused(9, "clock-behind", "--trust-clock")?;
    cluster.succeed(&restore).map(drop)
}
