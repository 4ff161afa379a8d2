//! Three nodes are stopped. One gets a damaged file, and another lacks the latest writes. No acknowledged write may be
//! lost, either while those two nodes run alone or after the third node returns.
//!
//! If the damaged node and the lagging node elected a leader, it would truncate the log of the intact third node.
// guarantee: cluster-identity, nodes-catch-up

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::loopfs::{self, LoopFs};
use holdfast_cluster_tests::{Cluster, HANG, Options, report, scale, timed, wait_for};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::damage::{damage, files, names};

const DISK_BYTES: u64 = 2 << 30;
const VALUES: usize = 200;
/// Maximum time that the damaged node and the lagging node run alone, long enough for several elections. An untimed run
/// allows five times as long, because its elections are slow.
const ALONE_MAX: Duration = Duration::from_secs(1);

/// Test fixture: three stopped nodes on one disk. Each case starts from a saved image of that disk.
struct Bed {
    // Declared before the disk, because the cluster's processes must exit before the unmount.
    cluster: Cluster,
    disk: LoopFs,
    late: usize,
    object: i64,
    values: Vec<(String, Vec<u8>)>,
    revision: u64,
}

/// How the nodes ended before the damage.
#[derive(Debug, Clone, Copy)]
enum End {
    Killed,
    Stopped,
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_node_and_a_late_one_do_not_outvote_the_third_after_a_kill() -> anyhow::Result<()>
{
    damaged_everywhere(End::Killed).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_node_and_a_late_one_do_not_outvote_the_third_after_a_stop() -> anyhow::Result<()>
{
    damaged_everywhere(End::Stopped).await
}

async fn damaged_everywhere(end: End) -> anyhow::Result<()> {
    let Some(base) = loopfs::usable(env!("CARGO_TARGET_TMPDIR"))? else { return Ok(()) };
    let mut bed = Bed::make(base, end).await?;
    let cases = scale(500, timed(8, 2));
    let (mut refused, mut failed) = (0, Vec::new());
    for seed in 0..cases {
        match bed.case(seed).await {
            Ok(has_refused) => refused += usize::from(has_refused),
            Err(error) => failed.push(format!("{error:#}")),
        }
    }
    let served = cases as usize - failed.len();
    report(
        &format!("damage to one of three {end:?} nodes, another one late").to_lowercase(),
        format!(
            "{served} of {cases} times nothing was lost; the damaged node refused {refused} times"
        ),
    );
    ensure!(failed.is_empty(), "{} of {cases} cases:\n{}", failed.len(), failed.join("\n"));
    Ok(())
}

impl Bed {
    async fn make(base: &Path, end: End) -> anyhow::Result<Bed> {
        let disk = LoopFs::create(base, DISK_BYTES)?;
        // These options cause many checkpoints and log purges.
        let options = Options {
            data_dirs: Some((1..=3).map(|id| disk.path().join(format!("n{id}"))).collect()),
            ..Options::electing().with_short_log((50, 20))
        };
        let cluster = Cluster::start(3, options).await?;
        let (late, client) = (cluster.follower().await?, cluster.client());
        let object = client.state().get_object_id("damage", "Test").await?;
        let (mut values, mut revision) = (Vec::new(), 0);
        for nth in 0..VALUES {
            if nth == VALUES / 2 {
                cluster.kill(late);
            }
            let (name, value) =
                (format!("key {nth:03}"), vec![b'0' + (nth % 10) as u8; 1 + nth * 7]);
            revision = client.state().set(object, &name, value.clone()).await?.revision;
            values.push((name, value));
        }
        if let End::Stopped = end {
            for index in cluster.running() {
                cluster.stop(index).await?;
            }
        }
        cluster.kill_all();
        let mut bed = Bed { cluster, disk, late, object, values, revision };
        bed.disk.keep()?;
        Ok(bed)
    }

    /// Damages a file of an up-to-date node. Returns whether that node then refused to start.
    async fn case(&mut self, seed: u64) -> anyhow::Result<bool> {
        self.cluster.kill_all();
        self.disk.put_back()?;
        let up_to_date: Vec<usize> = (0..3).filter(|index| *index != self.late).collect();
        let mut random = StdRng::seed_from_u64(seed);
        let damaged = up_to_date[random.random_range(0..2)];
        let dir = self.cluster.data_dir(damaged);
        let files = files(&dir)?;
        let file = &files[random.random_range(0..files.len())];
        let how = damage(&mut random, file)?;
        let what =
            format!("seed {seed}: n{} {} {how}", damaged + 1, file.strip_prefix(&dir)?.display());
        let third = up_to_date.into_iter().find(|index| *index != damaged).context("a third")?;
        self.start_and_compare(damaged, file, third).await.with_context(|| what)
    }

    async fn start_and_compare(
        &self,
        damaged: usize,
        file: &Path,
        third: usize,
    ) -> anyhow::Result<bool> {
        let refused = AtomicBool::new(false);
        self.cluster.start_node(damaged)?;
        self.cluster.start_node(self.late)?;
        let alone =
            wait_for("they lead", timed(ALONE_MAX, 5 * ALONE_MAX), || self.is_led(file, &refused))
                .await;
        // Usually the damaged node and the lagging node elect no leader until the third node starts.
        if let Ok(led) = alone {
            led?;
            self.compare().await.context("with the damaged and the late node alone")?;
        }
        self.cluster.start_node(third)?;
        wait_for("there is a leader", HANG, || self.is_led(file, &refused)).await??;
        self.compare().await.context("with all that start")?;
        Ok(refused.into_inner())
    }

    /// Returns `Some(Ok(()))` once there is a leader. Sets `refused` if the damaged node refused to start. Returns an
    /// error if a node exits for any other reason.
    async fn is_led(&self, file: &Path, refused: &AtomicBool) -> Option<anyhow::Result<()>> {
        if let Err(ended) = self.cluster.check() {
            let said = format!("{ended:#}");
            if !names(&said, file) || !said.contains("exit status: 8") {
                return Some(Err(ended));
            }
            refused.store(true, Ordering::SeqCst);
        }
        self.cluster.leader_now().await.map(|_| Ok(()))
    }

    /// Checks that all acknowledged data is present, and that a new write gets a higher revision than that data.
    async fn compare(&self) -> anyhow::Result<()> {
        let state = self.cluster.client().state();
        let found = state.list(self.object).await?.into_iter().map(|item| (item.name, item.bytes));
        let mut found: Vec<(String, Vec<u8>)> = found.filter(|(name, _)| name != "next").collect();
        found.sort();
        ensure!(found == self.values, "{} values of {VALUES}", found.len());
        let next = state.set(self.object, "next", self.revision.to_string()).await?.revision;
        ensure!(next > self.revision, "revision {next} comes after {}", self.revision);
        Ok(())
    }
}
