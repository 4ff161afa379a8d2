//! No permitted call can bring down a cluster on small disks, and a node can start on a completely full disk.
// guarantee: bounded-resources

use std::fs::File;

use anyhow::{Context as _, ensure};
use holdfast_client::Client;
use holdfast_cluster_tests::loopfs::{self, LoopFs};
use holdfast_cluster_tests::{Cluster, Options, bytes_below, report, scale};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use super::quota::{AtWork, free};

const DISK: u64 = 250_000_000;
const FLOOR: u64 = 64 << 20;
const BALLAST: u64 = 64 << 20;
const VALUE_BYTES: usize = 1_000_000;

/// Helper that writes and deletes large values under one object.
struct Values {
    client: Client,
    object: i64,
}

impl Values {
    async fn of(cluster: &Cluster) -> anyhow::Result<Values> {
        let client = cluster.client();
        let object = client.state().get_object_id("values", "Test").await?;
        Ok(Values { client, object })
    }

    /// Writes a value that differs in each round. Returns false if the disks are full.
    async fn set(&self, nth: u32, round: u32) -> anyhow::Result<bool> {
        let value = round.to_le_bytes().repeat(VALUE_BYTES / 4);
        match self.client.state().set(self.object, &nth.to_string(), value).await {
            Ok(_) => Ok(true),
            Err(error) if error.reason() == Some("DISK_FULL") => Ok(false),
            Err(error) => Err(error).with_context(|| format!("value {nth}, round {round}")),
        }
    }

    async fn delete(&self, nth: u32) -> anyhow::Result<()> {
        let deleted = self.client.state().delete(self.object, &nth.to_string()).await;
        ensure!(deleted.with_context(|| format!("delete value {nth}"))?, "value {nth} is lost");
        Ok(())
    }
}

/// Uses up all free space.
fn fill(disk: &LoopFs) -> anyhow::Result<()> {
    let file = File::options().create(true).append(true).open(disk.path().join("filler"))?;
    // Blocks that were just freed count as free space only after a sync.
    rustix::fs::syncfs(&file)?;
    for bytes in [free(&disk.path())?, 1 << 20, 1 << 10] {
        loop {
            match fallocate(&file, FallocateFlags::empty(), file.metadata()?.len(), bytes.max(1)) {
                Ok(()) => {}
                Err(Errno::NOSPC) => break,
                Err(error) => return Err(error.into()),
            }
        }
    }
    ensure!(free(&disk.path())? == 0, "the disk is not full");
    Ok(())
}

/// Uses up all inodes.
fn fill_inodes(disk: &LoopFs) -> anyhow::Result<()> {
    let inodes = rustix::fs::statvfs(disk.path())?.f_favail;
    (0..inodes).try_for_each(|nth| File::create(disk.path().join(nth.to_string())).map(drop))?;
    Ok(())
}

/// A cluster with a small disk for each node; `None` if the test must be skipped.
async fn start(size: usize) -> anyhow::Result<Option<(Vec<LoopFs>, Cluster)>> {
    let Some(base) = loopfs::usable(env!("CARGO_TARGET_TMPDIR"))? else { return Ok(None) };
    let disks = (0..size).map(|_| LoopFs::create_for(base, DISK, 1024));
    let disks = disks.collect::<anyhow::Result<Vec<_>>>()?;
    let data_dirs = Some(disks.iter().map(|disk| disk.path().join("data")).collect());
    let args = vec!["--disk-floor-bytes".to_owned(), FLOOR.to_string()];
    let cluster = Cluster::start(size, Options { args, data_dirs, ..Options::default() }).await?;
    Ok(Some((disks, cluster)))
}

async fn wait_for_ballast(cluster: &Cluster) -> anyhow::Result<()> {
    let is_whole = async || {
        let bytes = bytes_below(&cluster.data_dir(0).join("ballast")).ok()?;
        (bytes >= BALLAST).then_some(())
    };
    cluster.wait("the ballast is allocated", is_whole).await
}

/// After `DISK_FULL`, overwrites must not use up the disk space that is kept in reserve.
#[tokio::test(flavor = "multi_thread")]
async fn overwrites_leave_room_for_masters_and_deletes() -> anyhow::Result<()> {
    let Some((disks, cluster)) = start(scale(3, 1)).await? else { return Ok(()) };
    let (at_work, values) = (AtWork::start(&cluster).await?, Values::of(&cluster).await?);
    let mut count = 0;
    while values.set(count, 0).await? {
        count += 1;
    }
    let (mut written, mut least_free) = (0, u64::MAX);
    let rounds = scale(200, 10);
    for round in 1..=rounds {
        let sets = (0..8).map(|nth| values.set((round * 8 + nth) % count, round));
        written += futures::future::try_join_all(sets).await?.into_iter().filter(|ok| *ok).count();
        at_work.keeps_its_claims().await.with_context(|| format!("round {round}"))?;
        for disk in &disks {
            least_free = least_free.min(free(&disk.path())?);
        }
    }
    ensure!(least_free > FLOOR / 4, "only {least_free} bytes were free");
    let (tried, least_free) = (rounds * 8, least_free >> 20);
    let figures = format!("{written} of {tried} on {count} values; at least {least_free} MiB free");
    report("overwrites on full disks", figures);

    // Deleting frees space, without an operator's help.
    for nth in 0..count {
        values.delete(nth).await?;
    }
    let has_room = async || values.set(0, 0).await.ok()?.then_some(());
    cluster.wait("new data is accepted again", has_room).await?;
    at_work.keeps_its_claims().await?;
    ensure!(cluster.log(0)?.contains("the disk is too small for the quota"), "nobody was warned");
    cluster.finish().await
}

/// A node must start on a completely full disk, or nothing could be deleted.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_starts_on_a_full_disk_and_deletes() -> anyhow::Result<()> {
    let Some((disks, cluster)) = start(1).await? else { return Ok(()) };
    let (disk, values) = (&disks[0], Values::of(&cluster).await?);
    // These writes fill most of the log's first file.
    for nth in 0..8 {
        ensure!(values.set(nth, 0).await?, "there is room");
    }
    wait_for_ballast(&cluster).await?;
    // The first restart frees some disk space. Fill the disk a second time to use up that space too.
    for nth in 0..2 {
        cluster.kill(0);
        fill(disk)?;
        cluster.start_node(0)?;
        cluster.leader().await?;
        Values::of(&cluster).await?.delete(nth).await?;
        ensure!(!values.set(7, 1).await?, "an overwrite uses the rest of the reserve");
    }
    std::fs::remove_file(disk.path().join("filler"))?;
    wait_for_ballast(&cluster).await?;

    cluster.kill(0);
    fill_inodes(disk)?;
    cluster.start_node(0)?;
    cluster.leader().await?;
    values.delete(2).await?;
    cluster.finish().await
}

/// Every overwrite adds to the pages of the state, so only a rewrite limits the disk and the time to start.
// guarantee: reserved-disk-space
#[tokio::test(flavor = "multi_thread")]
async fn endless_overwrites_take_a_limited_space() -> anyhow::Result<()> {
    /// The size above which the node rewrites a state of three values, rounded up.
    const STATE_BYTES_MAX: u64 = 42 << 20;
    let cluster = Cluster::start(1, Options::default()).await?;
    let (values, rounds) = (Values::of(&cluster).await?, scale(300, 20));
    for round in 0..rounds {
        for nth in 0..3 {
            ensure!(values.set(nth, round).await?, "there is room");
        }
    }
    let is_small = async || {
        let mut bytes = 0;
        for entry in std::fs::read_dir(cluster.data_dir(0)).ok()?.flatten() {
            if entry.file_name().to_string_lossy().starts_with("state-") {
                bytes += bytes_below(&entry.path()).ok()?;
            }
        }
        (bytes <= STATE_BYTES_MAX && !cluster.data_dir(0).join("state-1").exists()).then_some(())
    };
    cluster.wait("the state is rewritten", is_small).await?;
    cluster.restart(0)?;
    let found = values.client.state().get(values.object, "2").await?.context("it is lost")?;
    ensure!(found.bytes.starts_with(&(rounds - 1).to_le_bytes()), "an older value is back");
    cluster.finish().await
}

/// The log is purged even if no single run of the node writes as much as the limit.
#[tokio::test(flavor = "multi_thread")]
async fn the_log_keeps_its_limit_across_restarts() -> anyhow::Result<()> {
    /// Maximum log size: 128 MiB kept before the snapshot that the node starts from, plus an 8 MiB file at each end.
    const LOG_BYTES_MAX: u64 = (128 + 2 * 8) << 20;
    let cluster = Cluster::start(1, Options::default()).await?;
    let values = Values::of(&cluster).await?;
    let (starts, writes) = scale((7, 100), (2, 80));
    for start in 0..starts {
        for write in 0..writes {
            ensure!(values.set(0, start * writes + write).await?, "there is room");
        }
        cluster.restart(0)?;
    }
    cluster.leader().await?;
    let log = cluster.data_dir(0).join("raft-log");
    let is_purged = async || bytes_below(&log).ok().filter(|bytes| *bytes <= LOG_BYTES_MAX);
    let bytes = cluster.wait("the log is purged", is_purged).await?;
    report("log after restarts", format!("{} MiB after {} MB", bytes >> 20, starts * writes));
    cluster.finish().await
}
