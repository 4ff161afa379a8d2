//! No node dies of the cluster's own writes, and whatever waits for disk space says how much it needs.
// guarantee: bounded-resources, reserved-disk-space

mod rewrites;
mod site;

use std::ops::Range;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{bytes_below, report, scale};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::quota::fill;
use site::{FileSystem, Kind, MIB, Plan, Site};

const SMALL: Plan = Plan {
    nodes: 1,
    file_system: FileSystem::Ext4,
    disk: 1024 * MIB,
    floor: 64 * MIB,
    quota: 256 * MIB,
    kind: Kind::Variables,
    item_bytes: 50_000,
};
const NEEDS: &str = "more bytes of disk space";

/// Starts a site, stores items, and then fills its disks.
async fn on_full_disks(plan: Plan) -> anyhow::Result<Option<Site>> {
    // A purge takes several steps, so one log file may still go after the last fill. Even with that space and the
    // ballast, a new copy of two fifths of these bytes must not fit, if they are bodies.
    let (bytes, free, purged_log) =
        scale((150_000_000, 76, 90_000_000), (80_000_000, 24, 25 * MIB));
    let Some(mut site) = Site::start(plan).await? else { return Ok(None) };
    ensure!(site.write(0..usize::try_from(bytes)? / plan.item_bytes, 0).await?.is_none());
    for (node, disk) in site.disks.iter().take(plan.nodes).enumerate() {
        let state = site.cluster.data_dir(node).join("state-1");
        let is_stored = async || bytes_below(&state).ok().filter(|it| *it > bytes);
        site.cluster.wait("the items are in sled", is_stored).await?;
        // The log shrinks as the disk fills up, which frees space once.
        fill(&disk.path(), free * MIB)?;
        let log = site.cluster.data_dir(node).join("raft-log");
        let is_purged = async || bytes_below(&log).ok().filter(|it| *it < purged_log);
        site.cluster.wait("the log is purged", is_purged).await?;
        std::fs::remove_file(disk.path().join("filler"))?;
        fill(&disk.path(), free * MIB)?;
    }
    Ok(Some(site))
}

/// One large transaction of deletes must not stop a node with ENOSPC.
#[tokio::test(flavor = "multi_thread")]
async fn a_mass_delete_of_rows_needs_no_space() -> anyhow::Result<()> {
    let nodes = scale(3, 1);
    let Some(mut site) = on_full_disks(Plan { nodes, ..SMALL }).await? else { return Ok(()) };
    site.delete(site.count() * 3 / 5, usize::MAX).await?;
    for node in 0..nodes {
        let old = site.cluster.data_dir(node).join("state-1");
        site.cluster.wait("the state is rewritten", async || (!old.exists()).then_some(())).await?;
        let log = site.cluster.log(node)?;
        ensure!(!log.contains("a checkpoint of the state needs"), "{log}");
        site.cluster.restart(node)?;
    }
    site.check_items().await?;
    site.delete(site.count() - 10, usize::MAX).await?;
    site.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn removing_a_namespace_frees_a_full_disk() -> anyhow::Result<()> {
    let plan = Plan { nodes: scale(3, 1), ..SMALL };
    let Some(mut site) = on_full_disks(plan).await? else { return Ok(()) };
    // At full scale, the disks are still above the floor.
    for disk in site.disks.iter().take(plan.nodes) {
        std::fs::remove_file(disk.path().join("filler"))?;
        fill(&disk.path(), 24 * MIB)?;
    }
    site.status_says(&["disk-low"]).await?;
    site.remove_all()?;
    site.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mass_delete_of_bodies_waits_for_space_and_a_further_one_ends_the_wait()
-> anyhow::Result<()> {
    let nodes = scale(3, 1);
    let plan = Plan { nodes, kind: Kind::Objects, item_bytes: 120_000, ..SMALL };
    let Some(mut site) = on_full_disks(plan).await? else { return Ok(()) };
    site.delete(site.count() * 3 / 5, usize::MAX).await?;
    site.status_says(&[NEEDS]).await?;
    (0..nodes).try_for_each(|node| site.cluster.restart(node))?;
    site.status_says(&[NEEDS]).await?;
    site.check_items().await?;
    site.delete(site.count() - 10, 20).await?;
    site.finish().await
}

/// The follower must neither stop with ENOSPC nor refuse snapshots without saying why.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_without_space_falls_behind_and_says_what_it_needs() -> anyhow::Result<()> {
    let plan =
        Plan { nodes: 3, disk: 300 * MIB, kind: Kind::Objects, item_bytes: 500_000, ..SMALL };
    let Some(mut site) = Site::start(plan).await? else { return Ok(()) };
    let follower = site.cluster.follower().await?;
    let filler = fill(&site.disks[follower].path(), 21 * MIB)?;
    // The leader keeps up to 128 MiB of log for a follower that answers.
    for round in 0..2 {
        ensure!(site.write(0..60, round).await?.is_none(), "the others have room");
    }
    site.cluster.logged(follower, "the log needs").await?;
    site.status_says(&[NEEDS]).await?;
    std::fs::remove_file(filler)?;
    site.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_does_not_fit_is_named_on_both_nodes() -> anyhow::Result<()> {
    let plan = Plan { disk: 280 * MIB, kind: Kind::Values, ..SMALL };
    let Some(mut site) = Site::start(plan).await? else { return Ok(()) };
    ensure!(site.write(0..400, 0).await?.is_none());
    let is_purged = async || site.cluster.status(0).await.ok().filter(|it| it.purged_index > 0);
    let filler = fill(&site.disks[0].path(), 66 * MIB)?;
    site.cluster.wait("the log is purged", is_purged).await?;
    std::fs::remove_file(filler)?;

    let filler = fill(&site.disks[1].path(), 44 * MIB)?;
    let joined = site.cluster.join()?;
    for node in [0, joined] {
        site.cluster.logged(node, "the leader's snapshot needs").await?;
    }
    site.status_says(&["the leader's snapshot needs"]).await?;
    std::fs::remove_file(filler)?;
    site.cluster.settled().await?;
    site.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it takes minutes, so scripts/dev/full-size runs it"]
async fn disks_of_the_documented_size_hold_their_quota() -> anyhow::Result<()> {
    let page = include_str!("../../../../../docs/operating/sizing.md");
    let size = page.lines().find_map(|line| line.strip_prefix("| 128 MiB | ")?.split(' ').next());
    let disk = size.context("a size")?.replace(',', "").parse::<u64>()? * MIB;
    let plan =
        Plan { nodes: 3, disk, floor: 256 * MIB, quota: 128 * MIB, kind: Kind::Values, ..SMALL };
    let Some(mut site) = Site::start(plan).await? else { return Ok(()) };
    ensure!(site.write(0..1_000_000, 0).await? == Some("quota"));
    // Refusals have left gaps among the last items.
    for round in 1..=2 {
        ensure!(site.write(0..site.count() - 20, round).await?.is_none(), "round {round}");
    }
    let old = site.cluster.follower().await?;
    site.cluster.join()?;
    site.cluster.settled().await?;
    site.cluster.kill(old);
    site.cluster.ok(&format!("members remove n{}", old + 1))?;
    site.check_items().await?;
    let count = site.count();
    site.delete(count, 200).await?;
    for node in 0..4 {
        ensure!(!site.cluster.log(node)?.contains("disk-low"), "n{} ran short", node + 1);
    }
    site.finish().await?;
    let name = format!("a quota of 128 MiB on disks of {} MiB", disk / MIB);
    report(&name, format!("{count} values written three times and deleted; no disk was low"));
    Ok(())
}

/// `HOLDFAST_SEED=N` or `N..M` chooses the seeds. Odd seeds run on XFS.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "it takes minutes, so scripts/dev/full-size runs it"]
async fn deleting_leads_from_any_full_disk_back_to_health() -> anyhow::Result<()> {
    let first = u64::from(rand::random::<u32>());
    let seeds: Range<u64> =
        holdfast_cluster_tests::given_seeds()?.unwrap_or(first..first + scale(40, 2));
    let (mut full, mut waited, mut snapshots) = (0, 0, 0);
    for seed in seeds.clone() {
        let Some(logs) = search(seed).await.with_context(|| format!("HOLDFAST_SEED={seed}"))?
        else {
            return Ok(());
        };
        full += u32::from(logs.contains("disk-low"));
        waited += u32::from(logs.contains(NEEDS));
        snapshots += u32::from(logs.contains(" a snapshot"));
    }
    let figure = format!(
        "seeds {seeds:?}: {full} with a low disk, {waited} with a wait for space, {snapshots} with a \
         snapshot; no node stopped, and all ended healthy"
    );
    report("small disks", figure);
    Ok(())
}

/// Runs one seed, and returns the logs of its nodes.
async fn search(seed: u64) -> anyhow::Result<Option<String>> {
    let mut random = SmallRng::seed_from_u64(seed);
    let plan = Plan {
        nodes: 3,
        file_system: if seed.is_multiple_of(2) { FileSystem::Ext4 } else { FileSystem::Xfs },
        disk: random.random_range(200..400) * MIB,
        quota: random.random_range(20..120) * MIB,
        kind: *[Kind::Values, Kind::Variables, Kind::Objects].choose(&mut random).unwrap(),
        item_bytes: *[4_000, 20_000, 50_000, 120_000, 900_000].choose(&mut random).unwrap(),
        ..SMALL
    };
    let (rounds, is_away) = (random.random_range(0..3), random.random_bool(0.5));
    let at_a_time = *[20, 500, usize::MAX].choose(&mut random).unwrap();
    println!("seed {seed}: {plan:?}, {rounds} overwrites, away: {is_away}, deletes of {at_a_time}");
    let Some(mut site) = Site::start(plan).await? else { return Ok(None) };
    let follower = site.cluster.follower().await?;
    if is_away {
        site.cluster.kill(follower);
    }
    site.write(0..1_000_000, 0).await?;
    for round in 1..=rounds {
        site.write(0..site.count(), round).await?;
    }
    if is_away {
        site.cluster.start_node(follower)?;
    }
    site.delete(site.count() * random.random_range(1..10) / 10, at_a_time).await?;
    site.cluster.restart(random.random_range(0..3))?;
    site.status_says(&["Healthy", "disk-low", "quota-"]).await?;
    site.check_items().await?;
    site.delete(site.count(), at_a_time).await?;
    site.status_says(&["Healthy"]).await?;
    let logs = (0..3).map(|node| site.cluster.log(node)).collect::<anyhow::Result<_>>()?;
    site.finish().await.map(|()| Some(logs))
}
