//! A node rewrites its state when that frees space, and only then.
// guarantee: idle-nodes-rest

use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::persistence::{Object, Store as _};
use holdfast_cluster_tests::{report, store_at};

use super::super::quota::free;
use super::site::{FileSystem, Kind, MIB, Plan, Site};
use crate::system::monitoring::metrics::Exposition;

const FLOOR: u64 = 256 * MIB;
/// About what a small ext4 keeps for itself. The manual's sizes are free space, and `Site` allows only for XFS's part.
const EXT4_OWN_BYTES: u64 = 48 * MIB;
/// Longer than the wait for a checkpoint and the next look at the disk.
const REST: Duration = Duration::from_secs(8);

/// If large objects counted as part of the database, overwrites could grow it by four times their size.
#[tokio::test(flavor = "multi_thread")]
async fn large_objects_do_not_put_off_a_rewrite() -> anyhow::Result<()> {
    let Some(mut site) = filled(FileSystem::Ext4, 2, 12).await? else { return Ok(()) };
    overwrite(&mut site, 24).await?;
    let newest = until_small(&site).await?;
    let counted = Exposition::of(&site.cluster, 0).await?.value("holdfast_state_rewrites_total");
    ensure!(newest == 2 && counted == Some(1.0), "generation {newest}, {counted:?} rewrites");
    site.cluster.logged(0, "rewrote the state").await?;
    site.finish().await
}

/// XFS can preallocate as much again as a file holds. That must not make an idle node rewrite its state repeatedly.
#[tokio::test(flavor = "multi_thread")]
async fn xfs_allocates_nothing_ahead_of_the_state() -> anyhow::Result<()> {
    let Some(site) = filled(FileSystem::Xfs, 20, 0).await? else { return Ok(()) };
    let database = site.cluster.data_dir(0).join("state-1/db");
    let is_stored = async || database.metadata().ok().filter(|it| it.len() > 19 * MIB);
    let about = site.cluster.wait("the values are in sled", is_stored).await?;
    let allocated = about.blocks() * 512;
    ensure!(allocated <= about.len() + 2 * MIB, "{allocated} bytes for {}", about.len());
    site.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it takes minutes, so scripts/dev/full-size runs it"]
async fn a_node_comes_to_rest_and_keeps_to_its_documented_disk_on_xfs() -> anyhow::Result<()> {
    at_all_sizes(FileSystem::Xfs).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it takes minutes, so scripts/dev/full-size runs it"]
async fn a_node_comes_to_rest_and_keeps_to_its_documented_disk_on_ext4() -> anyhow::Result<()> {
    at_all_sizes(FileSystem::Ext4).await
}

async fn at_all_sizes(file_system: FileSystem) -> anyhow::Result<()> {
    // Each database is just above a power of two, where XFS would allocate the most ahead.
    for (values, objects) in [250, 62, 126].into_iter().flat_map(|it| [(it, 160), (it, 0)]) {
        let name = format!(
            "rewrites on {file_system:?}, {values} MiB of values, {objects} MiB of objects"
        );
        let Some(site) = filled(file_system, values, objects).await? else { return Ok(()) };
        report(&name, rests_and_fits(site).await.context(name.clone())?);
    }
    Ok(())
}

async fn rests_and_fits(mut site: Site) -> anyhow::Result<String> {
    tokio::time::sleep(REST).await;
    ensure!(generations(&site)? == [1], "a state without waste was rewritten");
    let least_free = overwrite(&mut site, 4).await?;
    tokio::time::sleep(REST).await;
    let newest = until_small(&site).await?;
    tokio::time::sleep(REST).await;
    ensure!(generations(&site)? == [newest], "the idle node rewrites its state");
    ensure!(!site.cluster.log(0)?.contains("disk-low"), "the disk ran low");
    site.finish().await?;
    let spare = least_free.saturating_sub(FLOOR) / MIB;
    Ok(format!(
        "{} under overwrites, none while idle; {spare} MiB stayed free above the floor",
        newest - 1
    ))
}

/// Starts a node with values and objects of 1 MiB each. The disk has the size that docs/operating/sizing.md gives for
/// the values, and room for each object once.
async fn filled(file_system: FileSystem, values: u8, objects: u8) -> anyhow::Result<Option<Site>> {
    let [rows, bodies] = [values + 2, objects].map(|count| u64::from(count) * MIB);
    let own = if matches!(file_system, FileSystem::Ext4) { EXT4_OWN_BYTES } else { 0 };
    // A nearly full quota would raise an alarm.
    let (disk, quota) = (4 * rows + bodies + 437 * MIB + FLOOR + own, 2 * (rows + bodies));
    let plan = Plan {
        nodes: 1,
        file_system,
        disk,
        floor: FLOOR,
        quota,
        kind: Kind::Values,
        item_bytes: 1 << 20,
    };
    let Some(mut site) = Site::start(plan).await? else { return Ok(None) };
    let store = store_at(site.cluster.endpoints());
    for nth in 0..objects {
        // Equal chunks would be stored once.
        let body = [[nth, 0].repeat(1 << 18), [nth, 1].repeat(1 << 18)].concat();
        store.save(&Object::new("Large", body)).await?;
    }
    ensure!(site.write(0..values.into(), 0).await?.is_none(), "there is room");
    Ok(Some(site))
}

/// Overwrites all values several times, and returns the least free space meanwhile.
async fn overwrite(site: &mut Site, rounds: u32) -> anyhow::Result<u64> {
    let mut least_free = u64::MAX;
    for round in 1..=rounds {
        for nth in 0..site.count() {
            ensure!(site.write(nth..nth + 1, round).await?.is_none(), "round {round} is refused");
            least_free = least_free.min(free(&site.disks[0].path())?);
        }
    }
    Ok(least_free)
}

/// Waits until only a rewritten database of the documented size is left, and returns the number of its generation.
async fn until_small(site: &Site) -> anyhow::Result<u64> {
    let bytes_max = site.count() as u64 * MIB * 17 / 10 + 35 * MIB;
    let is_small = async || {
        let [only @ (2..)] = generations(site).ok()?[..] else { return None };
        let about = site.cluster.data_dir(0).join(format!("state-{only}/db")).metadata().ok()?;
        (about.blocks() * 512 <= bytes_max).then_some(only)
    };
    site.cluster.wait("the state is rewritten", is_small).await
}

fn generations(site: &Site) -> anyhow::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in std::fs::read_dir(site.cluster.data_dir(0))? {
        if let Some(number) = entry?.file_name().to_string_lossy().strip_prefix("state-") {
            numbers.push(number.parse()?);
        }
    }
    Ok(numbers)
}
