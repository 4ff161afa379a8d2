//! Tests a full quota and a full disk. Writes that grow the state (*growth*) are refused with the reason and the sizes.
//! Masters keep their leases and claims. Space is reclaimed without an operator.
// guarantee: bounded-resources

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use holdfast_client::{Claimed, Client, Error, LeaseHolder};
use holdfast_cluster_tests::loopfs::{self, LoopFs};
use holdfast_cluster_tests::{
    Cluster, Ended, Options, bound, bytes_below, holder, is_timed, millis, report, scale, wait_for,
};
use holdfast_machine::grouped;
use tokio::time::Instant;
use tonic_types::StatusExt as _;

use crate::support::raw::Raw;
use crate::system::monitoring::metrics::Exposition;
use crate::system::monitoring::status::verdict;

/// A quota equal to four values of the maximum size.
const QUOTA: u64 = 4 << 20;
/// Size of a test value, about a twentieth of the quota.
const VALUE_BYTES: usize = 200 << 10;
/// The master's lease ttl in a timed run. It is short, so that delayed keep-alives would make the lease expire.
const TTL: Duration = Duration::from_secs(2);
/// Free space below which growth is refused: 128 MiB for each of three nodes. At that point, each node may still have
/// to write up to 32 MiB of rows in its next checkpoint.
const FLOOR: u64 = 3 * (128 << 20);
const DISK: u64 = 2 << 30;
/// How long the node may take to notice free space: two disk checks.
const NOTICED_WITHIN: Duration = millis(2_500);

/// A working master. It holds a lease and a change source, and must lose neither.
pub(crate) struct AtWork {
    client: Client,
    holder: LeaseHolder,
    source: i64,
    token: u64,
    object: i64,
    spare: i64,
}

impl AtWork {
    pub(crate) async fn start(cluster: &Cluster) -> anyhow::Result<AtWork> {
        let client = cluster.client();
        let object = client.state().get_object_id("poller", "Test").await?;
        client.state().set(object, "last", "00000000").await?;
        let source = client.change_sources().find_id("owned").await?;
        let spare = client.change_sources().find_id("spare").await?;
        // Register this master now. A new name grows the state, so it will be refused once the quota or disk is full.
        client.masters().find_id("known").await?;
        let holder = holder(&client, "at-work", bound(TTL)).await?;
        let Claimed::Granted { token } = holder.claim(source).await? else { bail!("it is free") };
        Ok(AtWork { client, holder, source, token, object, spare })
    }

    /// Checks everything that must keep working when growth is refused.
    async fn goes_on(&self, round: u32) -> anyhow::Result<()> {
        let state = self.client.state();
        state.set(self.object, "last", format!("{round:08}")).await.context("an overwrite")?;
        self.keeps_its_claims().await
    }

    /// Checks the lease and claim operations, which must keep working even when the cluster refuses to store any value.
    pub(crate) async fn keeps_its_claims(&self) -> anyhow::Result<()> {
        let sources = self.client.change_sources();
        self.holder.check().context("the lease")?;
        self.client.masters().keep_alive(self.holder.lease().id).await.context("a keep-alive")?;
        let Claimed::Granted { token } = self.holder.claim(self.spare).await.context("a claim")?
        else {
            bail!("nobody else wants it");
        };
        ensure!(self.holder.release(self.spare, token).await.context("a release")?);
        // Open a new session and a lease for a known master, then close the lease.
        let known = holder(&self.client, "known", bound(TTL)).await.context("a lease")?;
        known.close().await.context("the end of a lease")?;
        let owner = sources.get(self.source).await?.and_then(|source| source.claimant);
        ensure!(owner.context("it is owned")?.token == self.token, "it has changed hands");
        Ok(())
    }
}

/// Helper that fills the quota or the disk, by adding values to one object until a write is refused.
struct Pile {
    client: Client,
    object: i64,
    values: u32,
}

impl Pile {
    async fn start(client: &Client) -> anyhow::Result<Pile> {
        let object = client.state().get_object_id("pile", "Test").await?;
        Ok(Pile { client: client.clone(), object, values: 0 })
    }

    async fn grow(&mut self) -> Result<(), Error> {
        let name = format!("value-{}", self.values);
        self.client.state().set(self.object, &name, vec![b'7'; VALUE_BYTES]).await?;
        self.values += 1;
        Ok(())
    }

    /// Adds values until a write is refused with `reason`, and returns the refusal.
    async fn grow_until(&mut self, reason: &str, most: u32) -> anyhow::Result<Error> {
        while self.values < most {
            match self.grow().await {
                Ok(()) => {}
                Err(error) if error.reason() == Some(reason) => return Ok(error),
                Err(error) => return Err(error).context("not refused, but failed"),
            }
        }
        bail!("{most} values, and nothing was refused")
    }

    async fn shrink(&mut self) -> anyhow::Result<()> {
        self.values -= 1;
        let name = format!("value-{}", self.values);
        ensure!(self.client.state().delete(self.object, &name).await.context("a delete")?);
        Ok(())
    }
}

/// Checks that the master works while growth is refused. Timed runs repeat this for `lasts`. Returns the round count.
async fn stays_full(
    at_work: &AtWork,
    pile: &mut Pile,
    reason: &str,
    lasts: Duration,
) -> anyhow::Result<u32> {
    let (until, mut round) = (Instant::now() + lasts, 0);
    while round < 3 || (is_timed() && Instant::now() < until) {
        at_work.goes_on(round).await.with_context(|| format!("round {round}"))?;
        let refused = pile.grow().await.err().context("there is no room")?;
        ensure!(refused.reason() == Some(reason), "{refused}");
        round += 1;
    }
    Ok(round)
}

/// Parses the field `name` of an `Error::Refused` as a number.
fn number(error: &Error, name: &str) -> anyhow::Result<u64> {
    let Error::Refused { fields, .. } = error else { bail!("not refused: {error}") };
    Ok(fields.get(name).with_context(|| format!("no {name} in {fields:?}"))?.parse()?)
}

/// Checks the exit code of `holdfast status`, and that it prints this text.
fn status_says(cluster: &Cluster, exit: i32, text: &str) -> anyhow::Result<()> {
    let is_so = |ended: &Ended| ended.code == Some(exit) && ended.stdout.contains(text);
    verdict(|| cluster.command(&["status"]), is_so).map(drop)
}

async fn alarms(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let mut alarms = Vec::new();
    for index in cluster.running() {
        alarms.extend(cluster.status(index).await?.alarms);
    }
    Ok(alarms)
}

async fn wait_for_alarm(cluster: &Cluster, name: &str, count: usize) -> anyhow::Result<()> {
    let what = format!("{count} alarms {name}");
    wait_for(&what, bound(NOTICED_WITHIN), || async {
        let alarms = alarms(cluster).await.ok()?;
        let raised = alarms.iter().filter(|alarm| alarm.starts_with(&format!("{name}: ")));
        (raised.count() == count).then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn at_a_full_quota_masters_live_and_growth_waits_for_room() -> anyhow::Result<()> {
    let args = ["--quota-bytes", &QUOTA.to_string()].map(str::to_owned).to_vec();
    let cluster = Cluster::start(3, Options { args, ..Options::default() }).await?;
    let at_work = AtWork::start(&cluster).await?;
    let mut pile = Pile::start(&at_work.client).await?;
    let refused = pile.grow_until("QUOTA_FULL", 30).await?;
    let (actual, asked) = (number(&refused, "actual")?, number(&refused, "asked")?);
    let allowed = number(&refused, "allowed")?;
    ensure!(allowed == QUOTA && actual <= QUOTA && actual + asked > QUOTA, "{refused}");
    ensure!(asked < (VALUE_BYTES + 256) as u64, "{refused}");
    for told in [actual, asked, allowed] {
        ensure!(refused.to_string().contains(&grouped(told)), "{refused}");
    }
    wait_for_alarm(&cluster, "quota-full", 1).await?;

    let round = stays_full(&at_work, &mut pile, "QUOTA_FULL", scale(5 * TTL, 2 * TTL)).await?;
    let leader = cluster.leader().await?;
    let now = Exposition::of(&cluster, leader).await?;
    ensure!(now.value(r#"holdfast_alarm{name="quota-full"}"#) == Some(1.0));
    ensure!(now.value("holdfast_quota_bytes") == Some(QUOTA as f64));
    ensure!(now.value("holdfast_state_bytes").is_some_and(|bytes| bytes <= QUOTA as f64));
    let counted = now.value(r#"holdfast_growth_refused_total{reason="quota"}"#);
    ensure!(counted.is_some_and(|count| count >= f64::from(round)), "{counted:?}");
    status_says(&cluster, 6, "quota-full: ")?;

    // Deleting one value immediately makes space for exactly one new value.
    pile.shrink().await?;
    pile.grow().await.context("as much as was deleted")?;
    ensure!(pile.grow().await.is_err(), "and no more");
    while pile.values > 2 {
        pile.shrink().await?;
    }
    pile.grow().await.context("there is room")?;
    wait_for_alarm(&cluster, "quota-full", 0).await?;
    wait_for_alarm(&cluster, "quota-near", 0).await?;
    status_says(&cluster, 0, "Healthy.")?;
    at_work.goes_on(round).await?;
    report("full quota", format!("{round} rounds of a master at work, none of them disturbed"));
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn at_the_quota_and_one_byte_beyond() -> anyhow::Result<()> {
    let args = ["--quota-bytes", &QUOTA.to_string()].map(str::to_owned).to_vec();
    let cluster = Cluster::start(3, Options { args, ..Options::default() }).await?;
    // A follower must pass on the leader's refusal, including the byte counts in its fields.
    let mut both = Raw::on_leader_and_follower(&cluster).await?;
    for raw in &mut both {
        let object = raw.object("edge", "Test").await?;
        let mut number_of_values = 0;
        let refused = loop {
            let name = format!("value-{number_of_values}");
            match raw.set(object, &name, &vec![b'7'; VALUE_BYTES]).await {
                Ok(()) => number_of_values += 1,
                Err(status) => break status,
            }
            ensure!(number_of_values < 30, "nothing was refused");
        };
        ensure!(refused.code() == tonic::Code::ResourceExhausted, "{refused:?}");
        let info = refused.get_details_error_info().context("the reason")?;
        ensure!(info.reason == "QUOTA_FULL" && info.metadata["applied"] == "no", "{info:?}");
        let told = |name: &str| info.metadata[name].parse::<u64>();
        // Nothing else is written, and a refusal changes nothing, so the remaining quota is known.
        let (left, asked) = (QUOTA - told("actual")?, told("asked")?);
        // The per-value overhead that counts against the quota. It is the same for all names of equal length.
        let beside = asked - VALUE_BYTES as u64;
        let name = format!("value-{}", "x".repeat(number_of_values.to_string().len()));
        let fits = usize::try_from(left - beside)?;
        let beyond = raw.set(object, &name, &vec![b'7'; fits + 1]).await;
        ensure!(beyond.is_err(), "one byte beyond {left} was taken");
        raw.set(object, &name, &vec![b'7'; fits]).await.context("as much as is left")?;
        // Free the quota for the next pass.
        for value in 0..number_of_values {
            ensure!(raw.delete(object, &format!("value-{value}")).await?);
        }
        ensure!(raw.delete(object, &name).await?);
    }
    cluster.finish().await
}

pub(crate) fn free(path: &Path) -> anyhow::Result<u64> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(stat.f_bavail * stat.f_frsize)
}

/// Uses up space until only `leave` bytes are free.
pub(super) fn fill(path: &Path, leave: u64) -> anyhow::Result<PathBuf> {
    let filler = path.join("filler");
    let file = std::fs::File::create(&filler)?;
    // Blocks that were just freed count as free space only after a sync.
    rustix::fs::syncfs(&file)?;
    let take = free(path)?.checked_sub(leave).context("less is left already")?;
    rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, take)?;
    file.sync_all()?;
    Ok(filler)
}

fn floor() -> Vec<String> {
    ["--disk-floor-bytes", &FLOOR.to_string()].map(str::to_owned).to_vec()
}

#[tokio::test(flavor = "multi_thread")]
async fn on_a_full_disk_masters_live_and_growth_waits_for_room() -> anyhow::Result<()> {
    let Some(base) = loopfs::usable(env!("CARGO_TARGET_TMPDIR"))? else { return Ok(()) };
    let disk = LoopFs::create(base, DISK)?;
    let data_dirs = Some((1..=3).map(|node| disk.path().join(format!("n{node}"))).collect());
    let options = Options { args: floor(), data_dirs, ..Options::default() };
    let cluster = Cluster::start(3, options).await?;
    let at_work = AtWork::start(&cluster).await?;
    let mut pile = Pile::start(&at_work.client).await?;
    pile.grow().await.context("there is room")?;

    let filler = fill(&disk.path(), FLOOR + (32 << 20))?;
    let refused = pile.grow_until("DISK_FULL", 1000).await?;
    let (actual, allowed) = (number(&refused, "actual")?, number(&refused, "allowed")?);
    ensure!(allowed == FLOOR && actual < FLOOR, "{refused}");
    for told in [actual, allowed] {
        ensure!(refused.to_string().contains(&grouped(told)), "{refused}");
    }
    wait_for_alarm(&cluster, "disk-low", 3).await?;
    let round = stays_full(&at_work, &mut pile, "DISK_FULL", scale(10 * TTL, 2 * TTL)).await?;
    pile.shrink().await?;
    status_says(&cluster, 6, "disk-low: ")?;
    report(
        "full disk",
        format!("{round} rounds of a master at work, {} MiB left", free(&disk.path())? >> 20),
    );

    std::fs::remove_file(filler)?;
    let freed = Instant::now();
    wait_for("it grows again", bound(NOTICED_WITHIN), || async {
        let client = at_work.client.state();
        client.set(pile.object, "again", vec![b'7'; VALUE_BYTES]).await.ok()
    })
    .await?;
    report("a disk has room again, and it is used", format!("{} ms", freed.elapsed().as_millis()));
    wait_for_alarm(&cluster, "disk-low", 0).await?;
    at_work.goes_on(round).await?;
    cluster.finish().await
}

/// Deleted data gives its disk space back without a restart.
#[tokio::test(flavor = "multi_thread")]
async fn deleted_data_takes_no_disk_space_before_long() -> anyhow::Result<()> {
    let values = scale(2_000, 400);
    let cluster = Cluster::start(scale(3, 1), Options::default()).await?;
    let mut pile = Pile::start(&cluster.client()).await?;
    while pile.values < values {
        pile.grow().await?;
    }
    let state_bytes = |index: usize| {
        let dir = cluster.data_dir(index);
        let bytes = |name| bytes_below(&dir.join(name)).ok();
        bytes("")?.checked_sub(bytes("raft-log")? + bytes("ballast")?)
    };
    let on_disk =
        async || state_bytes(0).filter(|bytes| *bytes > u64::from(values) * VALUE_BYTES as u64);
    let full = cluster.wait("the values are on disk", on_disk).await?;
    let began = Instant::now();
    while pile.values > 0 {
        pile.shrink().await?;
    }
    for index in 0..cluster.size() {
        // Keep writing, because the deletions reach the writer thread only with the next state change.
        let is_small = async || {
            pile.client.state().set(pile.object, "last", "1").await.ok()?;
            (state_bytes(index)? < full / 2).then_some(())
        };
        cluster.wait("space comes back", is_small).await?;
    }
    report(
        "space comes back",
        format!("from {} MiB to less than half in {:.1?}", full >> 20, began.elapsed()),
    );
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_full_disk_hands_over_the_lead() -> anyhow::Result<()> {
    let Some(base) = loopfs::usable(env!("CARGO_TARGET_TMPDIR"))? else { return Ok(()) };
    let disk = LoopFs::create(base, DISK)?;
    let others = tempfile::tempdir()?;
    let data_dirs =
        vec![disk.path().join("n1"), others.path().join("n2"), others.path().join("n3")];
    let options = Options { args: floor(), data_dirs: Some(data_dirs), ..Options::default() };
    let cluster = Cluster::start(3, options).await?;
    let at_work = AtWork::start(&cluster).await?;
    let mut pile = Pile::start(&at_work.client).await?;
    let admin = cluster.client().cluster();
    admin.move_lead(Some(1)).await?;
    ensure!(cluster.leader().await? == 0, "n1 leads");

    let filler = fill(&disk.path(), FLOOR - (1 << 20))?;
    cluster.leader_other_than(0, bound(NOTICED_WITHIN)).await?;
    wait_for_alarm(&cluster, "disk-low", 1).await?;
    for round in 0..scale(10, 3) {
        pile.grow().await.context("the other two have room")?;
        at_work.goes_on(round).await.with_context(|| format!("round {round}"))?;
    }
    // Make n1 the leader again. It is still short of disk space, so it must hand over leadership again.
    admin.move_lead(Some(1)).await?;
    cluster.leader_other_than(0, bound(NOTICED_WITHIN)).await?;
    std::fs::remove_file(filler)?;
    wait_for_alarm(&cluster, "disk-low", 0).await?;
    admin.move_lead(Some(1)).await?;
    pile.grow().await.context("n1 has room")?;
    at_work.goes_on(11).await?;
    cluster.finish().await
}
