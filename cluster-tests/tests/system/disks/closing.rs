//! A disk whose first failure is the sync with which sled closes a database. sled panics then, which is no bug of ours.

use anyhow::ensure;
use holdfast_cluster_tests::{Cluster, HANG, Options, run_holdfast};
use tempfile::TempDir;

use crate::support::slow_syncs::preload;

/// Fails `fsync` for the files that match the target of the link `DIR/failing`. Only sled's closing sync, and its
/// rare truncations, use `fsync` on a database.
const SOURCE: &str = r#"
#include <errno.h>
#include <fnmatch.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>
int fsync(int fd) {
    char link[64], path[4096] = "", failing[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, 4095) < 0 || readlink(DIR "/failing", failing, 4095) < 0 || fnmatch(failing, path, 0))
        return syscall(SYS_fsync, fd);
    errno = EIO;
    return -1;
}"#;
const CAUSE: &str = "the closing sync of a database failed: Input/output error";

/// Starts a node, and then makes the databases in these directories fail.
async fn start(failing: &str) -> anyhow::Result<(TempDir, Cluster)> {
    let dir = tempfile::tempdir()?;
    let env = vec![preload(SOURCE, dir.path())?];
    let cluster = Cluster::start(1, Options { env, ..Options::default() }).await?;
    std::os::unix::fs::symlink(format!("*/{failing}/db"), dir.path().join("failing"))?;
    Ok((dir, cluster))
}

/// Requires that the node ends with this error, and works again on a sound disk.
async fn ends_with(code: &str, dir: &TempDir, cluster: &Cluster) -> anyhow::Result<()> {
    let (status, log) = (cluster.wait_end(0, HANG).await?, cluster.log(0)?);
    let is_named = log.contains(&format!("error[{code}]")) && log.contains(CAUSE);
    ensure!(!status.success() && is_named, "{status}");
    std::fs::remove_file(dir.path().join("failing"))?;
    cluster.start_node(0)?;
    cluster.settled().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_reports_the_disk() -> anyhow::Result<()> {
    let (dir, cluster) = start("state-*").await?;
    cluster.term(0)?;
    ends_with("node-fault", &dir, &cluster).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_reports_the_disk() -> anyhow::Result<()> {
    let (dir, cluster) = start(".sync-proof-*").await?;
    cluster.restart(0)?;
    ends_with("disk-failed", &dir, &cluster).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_reports_the_disk() -> anyhow::Result<()> {
    // The first generation is empty, and the second has the backup.
    let (dir, cluster) = start("restored*/state-2").await?;
    cluster.ok("backup @/backup")?;
    let [backup, restored] =
        ["backup", "restored"].map(|name| cluster.dir().join(name).display().to_string());
    let (name, library) = preload(SOURCE, dir.path())?;
    let ended =
        run_holdfast(&["restore", &backup, "--data-dir", &restored], &[(&name, &library)], HANG)?;
    ensure!(ended.code != Some(0) && ended.stderr.contains(CAUSE), "{ended:?}");
    cluster.finish().await
}
