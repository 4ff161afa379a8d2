//! The power is cut while processes save trees of objects into a file-based store. Afterwards every acknowledged tree
//! must exist, and no tree may be incomplete.
// guarantee: unique-object-ids, atomic-saves

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, ensure};
use futures::TryStreamExt as _;
use holdfast_client::persistence::{FilesystemStore, Filter, Id, Listed, Store as _};
use holdfast_cluster_tests::loopfs::{self, LoopFs};
use holdfast_cluster_tests::saver::{self, SaverProcess};
use holdfast_cluster_tests::{report, scale};

/// Size of the disk. The image is sparse, so only written data takes space.
const DISK_BYTES: u64 = 1 << 30;
const SAVERS: usize = 3;
/// Number of trees that each saver is told to save. It is high enough that no saver finishes before the power cut.
const ROUNDS: usize = 1000;
/// Number of acknowledged saves before the power is cut. The saved trees must fit in about a thousand files.
const ACKS: usize = 45;

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_trees_survive_power_cuts() -> anyhow::Result<()> {
    let Some(base) = loopfs::usable(env!("CARGO_TARGET_TMPDIR"))? else { return Ok(()) };
    let mut disks = [LoopFs::create(base, DISK_BYTES)?];
    let path = disks[0].path().join("site/objects");
    let cuts = scale(20, 3);
    let (mut acknowledged, mut others) = (0, 0);
    let mut given_out = BTreeSet::new();
    for cut in 0..cuts {
        let saved = save_until(ACKS, &path, cut, || loopfs::cut(&disks)).await?;
        disks[0].reboot()?;
        let store = FilesystemStore::new(&path);
        let all: Vec<Listed> = store.records(Filter::default()).try_collect().await?;
        let roots = saver::roots(&all)?;
        for id in &roots {
            saver::check(&store.load(*id).await?).with_context(|| format!("cut {cut}"))?;
        }
        for id in &saved {
            ensure!(roots.contains(id), "cut {cut}: {id} was acknowledged, and is lost");
            ensure!(given_out.insert(*id), "cut {cut}: {id} was given out twice");
        }
        (acknowledged, others) = (acknowledged + saved.len(), others + roots.len() - saved.len());
        // Remove the roots before their leaves.
        for id in roots.iter().chain(all.iter().map(|it| &it.id).filter(|id| !roots.contains(id))) {
            store.remove(*id).await?;
        }
    }
    report(
        "power cut under a directory of objects",
        format!(
            "{cuts} of {cuts} cuts lost none of {acknowledged} acknowledged trees; {others} others whole"
        ),
    );
    Ok(())
}

/// Runs savers until enough trees are acknowledged, cuts the power, and returns the acknowledged trees.
async fn save_until(
    acks: usize,
    path: &Path,
    cut: usize,
    cut_power: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<Vec<Id>> {
    let uri = path.to_str().context("a plain name")?;
    let mut savers = Vec::new();
    for nth in 0..SAVERS {
        savers.push(SaverProcess::start(uri, &format!("cut-{cut}-{nth}"), ROUNDS)?);
    }
    let mut saved = Vec::new();
    while saved.len() < acks {
        for saver in &mut savers {
            let (_, id) = saver.saved().await?.context("it has more to save than that")?;
            saved.push(id);
        }
    }
    cut_power()?;
    for mut saver in savers {
        saved.extend(saver.kill().await?.into_iter().map(|(_, id)| id));
    }
    Ok(saved)
}
