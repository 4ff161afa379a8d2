//! After a fork, a recovery or a restore, no second command starts under a lock whose old holder may run.
// guarantee: safe-restore, lost-locks-are-reported

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::ensure;
use holdfast_client::LockOptions;
use holdfast_cluster_tests::{
    Cluster, HANG, LONG_TTL, Options, PATIENCE, copy_dir, holdfast, report, scale, wait_for,
};

/// The old command. It holds a lock of the kernel on the file `$0` for as long as it lives.
const OLD: &str = r#"trap '' TERM; exec 9>"$0"; flock 9; echo runs >&2; exec sleep 3600"#;
/// The next command. It fails if the old one lives.
const NEXT: &str = r#"flock --nonblock "$0" echo alone >&2 || echo together >&2"#;

#[derive(Clone, Copy, Debug)]
pub(super) enum Way {
    Fork,
    Recover,
    Restore,
}

// If the successor granted the lock at once, both commands would run together.
#[tokio::test(flavor = "multi_thread")]
async fn a_fork_withholds_locks() -> anyhow::Result<()> {
    withholds(Way::Fork).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_withholds_locks() -> anyhow::Result<()> {
    withholds(Way::Recover).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_withholds_locks_that_were_renewed_after_the_backup() -> anyhow::Result<()> {
    withholds(Way::Restore).await
}

async fn withholds(way: Way) -> anyhow::Result<()> {
    let size = if matches!(way, Way::Fork) { scale(3, 2) } else { 1 };
    let cluster = Cluster::start(size, Options::electing()).await?;
    let (client, ttl) = (cluster.client(), Duration::from_secs(scale(90, 15)));
    let long = LockOptions { ttl: LONG_TTL, ..Default::default() };
    let held = client.locks().hold("long", &long).await?;
    let old = Job::start(&cluster, "old", &format!("deploy --ttl {ttl:?}"), OLD)?;
    old.says("runs", HANG).await?;
    let waiting = |name: &str| format!("{name} --ttl {}s", scale(30, 10));
    let next = Job::start(&cluster, "next", &waiting("deploy"), NEXT)?;
    let waiter = Job::start(&cluster, "waiter", &waiting("long"), "echo runs >&2")?;
    next.says("waiting for lock", HANG).await?;
    waiter.says("waiting for lock", HANG).await?;
    succeed(&cluster, way).await?;

    // The lock `long` outlasts the test, so only the operator frees it.
    waiter.says("holdfast lock release long --withheld", HANG).await?;
    let write = format!("state set a b 1 --lock long:{}", held.grant().token);
    cluster.refused(&write, 5, "stale-fence", "")?;
    let is_explained =
        async || cluster.run("lock long --nonblock -- true").ok()?.fails(1, &["is withheld"]).ok();
    cluster.wait("a refusal says why", is_explained).await?;
    ensure!(cluster.json("lock release long --withheld")?["released"] == 1);
    waiter.says("runs\n", HANG).await?;

    next.says("alone", ttl + HANG).await?;
    old.says("lock deploy was lost", HANG).await?;
    report(&format!("{way:?} under a lock with a ttl of {ttl:?}"), "the next command ran alone");
    cluster.finish().await
}

/// Stops the cluster, and starts its successor at the same addresses.
async fn succeed(cluster: &Cluster, way: Way) -> anyhow::Result<()> {
    if matches!(way, Way::Restore) {
        cluster.ok("backup @/file")?;
        renewed(cluster).await?;
    }
    if let Some(said) = replace(cluster, way)? {
        ensure!(said.contains("withholds 2 locks") && said.contains("cannot know"), "{said}");
    }
    Ok(())
}

/// Kills the nodes, and starts their successor; a restore reads `@/file`. Returns what its command has printed.
pub(super) fn replace(cluster: &Cluster, way: Way) -> anyhow::Result<Option<String>> {
    cluster.kill_all();
    let original = |index: usize| cluster.dir().join(format!("original-{index}"));
    (0..cluster.size())
        .try_for_each(|index| fs::rename(cluster.data_dir(index), original(index)))?;
    let line = match way {
        Way::Recover => "recover @/original-0 --into @/n1",
        Way::Restore => "restore @/file --data-dir @/n1",
        Way::Fork => {
            for index in 0..cluster.size() {
                copy_dir(&original(index), &cluster.data_dir(index))?;
                cluster.start_node_with(index, &["--moved".to_owned()])?;
            }
            return Ok(None);
        }
    };
    let said = cluster.ok(line)?;
    cluster.start_node(0)?;
    Ok(Some(said))
}

/// Waits until the holder of `deploy` has renewed its lease.
async fn renewed(cluster: &Cluster) -> anyhow::Result<()> {
    let (client, last) = (cluster.client(), std::sync::Mutex::new(Duration::MAX));
    let has_risen = async || {
        let left = client.locks().describe("deploy").await.ok()??.holders.first()?.0.remaining;
        (std::mem::replace(&mut *last.lock().unwrap(), left) < left).then_some(())
    };
    cluster.wait("the holder renews", has_risen).await
}

/// A `holdfast lock` process with its standard error in a file. It is killed on drop.
struct Job(Child, PathBuf);

impl Job {
    fn start(cluster: &Cluster, name: &str, options: &str, script: &str) -> anyhow::Result<Job> {
        let (mut command, said) = (Command::new(holdfast()?), cluster.dir().join(name));
        command.args(["lock", "--endpoints", &cluster.endpoints().join(",")]).envs([PATIENCE]);
        command.args(options.split(' ')).args(["--", "sh", "-c", script]);
        command.arg(cluster.dir().join("resource")).stdin(Stdio::null()).stdout(Stdio::null());
        Ok(Job(command.stderr(File::create(&said)?).spawn()?, said))
    }

    async fn says(&self, text: &str, within: Duration) -> anyhow::Result<()> {
        let said = || fs::read_to_string(&self.1);
        let found =
            wait_for(text, within, async || said().ok()?.contains(text).then_some(())).await;
        ensure!(found.is_ok(), "{} lacks {text:?}: {}", self.1.display(), said()?);
        Ok(())
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
