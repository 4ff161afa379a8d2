//! What nodes say while frozen disks stop the writes, or stop one follower.
// guarantee: one-health-verdict, disk-faults-are-contained

use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::loopfs::{self, LoopFs};
use holdfast_cluster_tests::{Cluster, HANG, Options, bound, http, millis, wait_for};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::system::monitoring::metrics::Exposition;

/// Ten seconds, and the time to tell all nodes.
const SAID_WITHIN: Duration = Duration::from_secs(13);

/// A cluster that n1 leads, in which some nodes share a disk that can freeze.
struct Site {
    cluster: Cluster,
    disk: LoopFs,
    _others: TempDir,
}

impl Site {
    async fn start(size: usize, on_disk: &[usize]) -> anyhow::Result<Option<Site>> {
        let Some(base) = loopfs::usable(env!("CARGO_TARGET_TMPDIR"))? else { return Ok(None) };
        let (disk, others) = (LoopFs::create(base, 2 << 30)?, tempfile::tempdir()?);
        let data_dir = |node| {
            let parent = if on_disk.contains(&node) { disk.path() } else { others.path().into() };
            parent.join(format!("n{}", node + 1))
        };
        let data_dirs = Some((0..size).map(data_dir).collect());
        let cluster = Cluster::start(size, Options { data_dirs, ..Options::default() }).await?;
        cluster.client().cluster().move_lead(Some(1)).await?;
        cluster.written_everywhere().await?;
        Ok(Some(Site { cluster, disk, _others: others }))
    }

    async fn is_ready(&self, node: usize) -> anyhow::Result<bool> {
        Ok(http::get(&self.cluster.endpoint(node), "/readyz").await?.status == 200)
    }

    /// Freezes the disk under a write, until every node admits the outage and `status` gives this help.
    async fn stops_writes(&self, help: &str) -> anyhow::Result<()> {
        let cluster = &self.cluster;
        let state = cluster.client_with(|config| config.call_timeout = 3 * HANG).state();
        let frozen = self.disk.freeze()?;
        let write = tokio::spawn(async move { state.get_object_id("waits", "Test").await });
        let is_admitted = async || {
            for node in cluster.running() {
                let shown = Exposition::of(cluster, node).await.ok()?;
                let verdict = shown.value(r#"holdfast_cluster_verdict{verdict="no-quorum"}"#);
                (verdict == Some(1.0) && !self.is_ready(node).await.ok()?).then_some(())?;
            }
            cluster
                .command(&["status"])
                .ok()
                .filter(|it| it.code == Some(4) && it.stderr.contains(help))
        };
        let said = wait_for("the outage is admitted", bound(SAID_WITHIN), is_admitted).await;
        said.with_context(|| format!("{:?}", cluster.command(&["status"])))?;
        let advice = cluster.command(&["doctor"])?.stdout;
        ensure!(
            !advice.contains("free disk space on") && !advice.contains("firewalls"),
            "{advice}"
        );
        for stopped in (0..cluster.size()).filter(|node| cluster.pid(*node).is_none()) {
            let dir = cluster.data_dir(stopped).display().to_string();
            let recovery = cluster.command(&["recover", &dir])?;
            ensure!(recovery.stderr.contains("needs no recovery"), "{recovery:?}");
        }
        drop(frozen);
        write.await??;
        cluster.wait("n1 is ready", async || self.is_ready(0).await.ok()?.then_some(())).await?;
        cluster.finish().await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_with_a_frozen_disk_has_no_quorum() -> anyhow::Result<()> {
    let Some(site) = Site::start(1, &[0]).await? else { return Ok(()) };
    site.stops_writes("check the disk of n1.").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_frozen_disk_is_needed_has_no_quorum() -> anyhow::Result<()> {
    let Some(site) = Site::start(3, &[0]).await? else { return Ok(()) };
    site.cluster.kill(2);
    site.stops_writes("check the disk of n1.").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it waits for seconds, so scripts/dev/full-size runs it"]
async fn frozen_disks_of_both_followers_are_named() -> anyhow::Result<()> {
    let Some(site) = Site::start(3, &[1, 2]).await? else { return Ok(()) };
    site.stops_writes("check the disk of n2 and n3.").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it takes half a minute, so scripts/dev/full-size runs it"]
async fn a_follower_with_a_frozen_disk_stays_unready() -> anyhow::Result<()> {
    let Some(site) = Site::start(3, &[2]).await? else { return Ok(()) };
    let frozen = site.disk.freeze()?;
    site.cluster.client_only(0).state().get_object_id("written", "Test").await?;
    sleep(SAID_WITHIN).await;
    let began = Instant::now();
    while began.elapsed() < SAID_WITHIN {
        ensure!(!site.is_ready(2).await?, "n3 is ready");
        sleep(millis(100)).await;
    }
    ensure!(site.cluster.command(&["status"])?.code == Some(6), "the others still write");
    drop(frozen);
    site.cluster.finish().await
}
