//! An upgrade can be undone until its last node raises the feature level, and it interrupts no master.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{
    Child, Cluster, HANG, Options, holdfast, isolated, previous_release, released, report, scale,
};
use holdfast_machine::level;
use rustix::process::Signal;
use tokio::sync::mpsc::error::TryRecvError;
use tokio::time::timeout;

use crate::support::writers::Writers;

/// The default lease of `changesource claim`.
const TTL: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread")]
async fn masters_work_through_an_upgrade_and_back() -> anyhow::Result<()> {
    let release = previous_release();
    let Some(old) = released(release)? else { return Ok(()) };
    let new = holdfast()?;
    let options = Options { program: Some(old.clone()), secured: true, ..Options::electing() };
    let cluster = Cluster::start(3, options).await?;
    let mut pairs = [
        Pair::start(&cluster, "old-owner", &old, &new).await?,
        Pair::start(&cluster, "new-owner", &new, &old).await?,
    ];
    let writers = Writers::start(&[cluster.client()], scale(8, 2)).await?;
    let own = env!("CARGO_PKG_VERSION");
    for (program, version, count) in [(&new, own, 2), (&old, release, 2), (&new, own, 3)] {
        for index in 0..count {
            replace_leader(&cluster, index, program.clone()).await?;
            ensure!(cluster.status(index).await?.version == version);
            writers.go_on(scale(500, 5)).await?;
        }
        if count == 3 {
            cluster.wait("the level rises", async || has_risen(&cluster).then_some(())).await?;
        }
        // A master that cannot renew its lease at these nodes ends within one ttl.
        let said = timeout(TTL, pairs[0].owner.lines.recv()).await;
        ensure!(said.is_err(), "an owner has ended under {version}: {said:?}");
        ensure!(has_risen(&cluster) == (count == 3), "the level has risen beside an old node");
        for pair in &mut pairs {
            pair.is_undisturbed(&cluster).await.with_context(|| format!("under {version}"))?;
        }
    }
    refuses_to_go_back(&cluster, old, new).await?;
    let (written, _) = writers.end().await?;
    for pair in &mut pairs {
        pair.owner.signal(Signal::TERM)?;
        ensure!(started(&mut pair.standby).await? > pair.fence);
        pair.standby.signal(Signal::TERM)?;
        ensure!(timeout(HANG, pair.standby.lines.recv()).await?.is_none());
    }
    report(
        &format!("upgrade from {release}, undone once"),
        format!("{written} writes, 0 failed; 0 of 4 masters interrupted"),
    );
    cluster.finish().await
}

/// Whether a leader has raised the feature level to the newest one.
fn has_risen(cluster: &Cluster) -> bool {
    let line = format!("raised the feature level of the state to {}", level::KNOWN);
    (0..cluster.size()).any(|index| cluster.log(index).is_ok_and(|log| log.contains(&line)))
}

/// The previous release stops on a directory of the new level, and leaves it usable.
async fn refuses_to_go_back(cluster: &Cluster, old: PathBuf, new: PathBuf) -> anyhow::Result<()> {
    cluster.stop(0).await?;
    cluster.set_program(0, old);
    cluster.start_node(0)?;
    let (ended, log) = (cluster.wait_end(0, HANG).await?, cluster.log(0)?);
    let cause = format!("the state is at feature level {}", level::KNOWN);
    ensure!(!ended.success() && log.contains(&cause), "it ended with {ended}");
    cluster.set_program(0, new);
    cluster.start_node(0)?;
    cluster.settled().await
}

/// Restarts a node with another program. It leads first, because the leader's restart disturbs clients most.
async fn replace_leader(cluster: &Cluster, index: usize, program: PathBuf) -> anyhow::Result<()> {
    let line = format!("members lead n{}", index + 1);
    cluster.wait(&line, async || cluster.ok(&line).ok()).await?;
    cluster.stop(index).await?;
    cluster.set_program(index, program);
    cluster.start_node(index)?;
    cluster.settled().await
}

/// The owner of a change source and its standby. Without `--rejoin`, a master that loses its claim exits.
struct Pair {
    source: i64,
    fence: u64,
    owner: Child,
    standby: Child,
}

impl Pair {
    async fn start(
        cluster: &Cluster,
        name: &str,
        owner: &Path,
        standby: &Path,
    ) -> anyhow::Result<Pair> {
        let credential = cluster.credential().context("the cluster is secured")?;
        let master = |program: &Path, role: &str| {
            let mut claim = isolated(program);
            claim.args(["changesource", "claim", name, "--as", &format!("{name}-{role}")]);
            claim.args(["--", "sh", "-c", "echo $HOLDFAST_FENCE; exec sleep 3600"]);
            claim.env("HOLDFAST_ENDPOINTS", cluster.endpoints().join(","));
            Child::start(claim.env("HOLDFAST_CREDENTIAL", credential.path()))
        };
        let mut owner = master(owner, "a")?;
        let fence = started(&mut owner).await?;
        let standby = master(standby, "b")?;
        let sources = cluster.client().change_sources();
        let source = sources.find_id(name).await?;
        cluster
            .wait("a master waits", async || sources.waiting(source).await.ok()??.pop().map(drop))
            .await?;
        Ok(Pair { source, fence, owner, standby })
    }

    /// Checks that the owner still has its first claim, and that no command has started or ended.
    async fn is_undisturbed(&mut self, cluster: &Cluster) -> anyhow::Result<()> {
        let source = cluster.client().change_sources().get(self.source).await?;
        let fence = source.and_then(|source| source.claimant).map(|owner| owner.token);
        ensure!(fence == Some(self.fence), "the fence was {}, and is {fence:?}", self.fence);
        for master in [&mut self.owner, &mut self.standby] {
            let said = master.lines.try_recv();
            ensure!(said == Err(TryRecvError::Empty), "a master has started or ended: {said:?}");
        }
        Ok(())
    }
}

/// Waits until a master starts its command, and returns the fencing token.
async fn started(master: &mut Child) -> anyhow::Result<u64> {
    let line = timeout(HANG, master.lines.recv()).await.context("no command has started")?;
    Ok(line.context("a master has exited")?.parse()?)
}
