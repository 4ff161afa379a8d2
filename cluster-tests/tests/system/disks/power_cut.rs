//! The power of all nodes is cut at once, repeatedly and under load. Every acknowledged write survives, and so does
//! every stored object with its body.
//!
//! Each node has its own ext4 or XFS, which is shut down without a log flush. Unsynced data is lost, as after a power
//! cut. Snapshots and purges are frequent, and some cuts happen while or just after a follower receives a snapshot.
//!
//! With the syncs switched off, the same rounds must show a loss: a missing write, or a node that refuses its files.
// guarantee: durable-writes

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use holdfast_client::Client;
use holdfast_client::persistence::{ClusterStore, Id, Object, Store as _};
use holdfast_cluster_tests::loopfs::{self, LoopFs};
use holdfast_cluster_tests::{Cluster, HANG, Options, noise, report, scale, skip, wait_for};
use tokio::sync::watch;

const NODES: usize = 3;
/// Size of each disk. The image is sparse, so only written data takes space.
const DISK_BYTES: u64 = 6 << 30;
/// Number of most recently acknowledged objects that are read back after each cut.
const OBJECTS_CHECKED: usize = 200;
/// Number of clients that the writers share. Each client has its own session and connections.
const CLIENTS: u64 = 6;
/// To save space, values above this size overwrite a few keys per writer. Each smaller value gets a new key.
const KEPT_BYTES_MAX: usize = 4096;
const LARGE_KEYS: u64 = 3;
/// Time limit for sending a snapshot at full scale. The snapshot exceeds 1 GB, and it has lower priority than the
/// writers, which saturate all CPUs.
const LARGE_SNAPSHOT_MAX: Duration = Duration::from_secs(600);

/// Which writes may have set a key's current value: the last acknowledged write, or a later unanswered write.
#[derive(Debug, Default, Clone, Copy)]
struct Known {
    acked: Option<u64>,
    maybe: Option<u64>,
}

type Ledger = BTreeMap<String, Known>;

/// The acknowledged object saves, in order, as (id, number). `body_of(number)` gives the object's body.
type Objects = Vec<(Id, u64)>;

/// A function that creates a loop-mounted file system, given a parent directory and a size in bytes.
type MakeDisk = fn(&Path, u64) -> anyhow::Result<LoopFs>;

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_power_cuts_of_all_nodes() -> anyhow::Result<()> {
    survives("ext4", LoopFs::create).await
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_power_cuts_on_xfs() -> anyhow::Result<()> {
    survives("XFS", LoopFs::create_xfs).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it checks the test above, so scripts/dev/full-size runs it"]
async fn without_syncs_the_same_cuts_show_a_loss() -> anyhow::Result<()> {
    let Some(base) = loopfs::usable(env!("CARGO_TARGET_TMPDIR"))? else { return Ok(()) };
    let cuts = scale(20, 4);
    let (mut totals, mut losses, mut refusals) = (Totals::default(), 0, 0);
    for cut in 0..cuts {
        let bed = Bed::make(base, LoopFs::create, true).await?;
        // The cluster itself must outlast the cut, or there would be nothing to compare.
        for disk in &bed.disks {
            rustix::fs::syncfs(std::fs::File::open(disk.path())?)?;
        }
        let Err(error) = bed.round(cut, &mut totals).await else { continue };
        let text = format!("{error:#}");
        // The error of a node that has exited ends with its log, in which each start has such a line.
        let last_start = text.rsplit_once("--- holdfast serve").map_or("", |(_, log)| log);
        // A node that has kept more than the leader notices the loss before the test can read.
        if error.is::<Lost>() || last_start.contains("error[conflicting-history]") {
            losses += 1;
        } else if last_start.contains("error[store-damaged]") {
            refusals += 1;
        } else {
            return Err(error.context(format!("cut {} failed without showing a loss", cut + 1)));
        }
    }
    report(
        "power cut, ext4, syncs switched off",
        format!(
            "after {losses} of {cuts} cuts, acknowledged writes were missing; after {refusals} more, a node \
             refused to start because its files had lost their contents"
        ),
    );
    ensure!(losses + refusals > 0, "none of {cuts} cuts showed a loss");
    Ok(())
}

async fn survives(on: &str, make_disk: MakeDisk) -> anyhow::Result<()> {
    let Some(base) = loopfs::usable(env!("CARGO_TARGET_TMPDIR"))? else { return Ok(()) };
    if let Err(missing) = make_disk(base, DISK_BYTES) {
        return skip(&format!("{missing:#}"));
    }
    let cuts = scale(20, 2);
    let mut failures = Vec::new();
    let mut bed = None;
    let mut totals = Totals::default();
    for cut in 0..cuts {
        let ready = match bed.take() {
            Some(ready) => ready,
            None => Bed::make(base, make_disk, false).await?,
        };
        match ready.round(cut, &mut totals).await {
            Ok(again) => bed = Some(again),
            // The next round begins with new disks.
            Err(error) => failures.push(format!("cut {}: {error:#}", cut + 1)),
        }
    }
    if let Some(bed) = bed {
        bed.cluster.finish().await?;
        bed.end();
    }
    let survived = cuts - failures.len();
    report(
        &format!("power cut, {on}"),
        format!("{survived} of {cuts} cuts lost nothing; {totals}"),
    );
    for failure in &failures {
        println!("{failure}");
    }
    ensure!(failures.is_empty(), "{} of {cuts} cuts: {}", failures.len(), failures[0]);
    ensure!(totals.installs > 0, "no snapshot was installed before any of the cuts");
    ensure!(totals.purges > 0, "no log was purged before any of the cuts");
    Ok(())
}

#[derive(Debug, Default)]
struct Totals {
    acks: u64,
    checked: usize,
    objects: usize,
    bytes: u64,
    installs: u64,
    purges: u64,
}

impl std::fmt::Display for Totals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} acknowledged writes ({} MiB), {} values and {} objects compared, {} snapshots \
             installed, logs purged in {} rounds",
            self.acks,
            self.bytes >> 20,
            self.checked,
            self.objects,
            self.installs,
            self.purges
        )
    }
}

/// Keys whose acknowledged write is missing after a cut.
#[derive(Debug)]
struct Lost {
    keys: usize,
    of: usize,
    first: String,
}

impl std::fmt::Display for Lost {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {} keys lost their write: {}", self.keys, self.of, self.first)
    }
}

/// A cluster on disks that can lose their power.
struct Bed {
    // Declared before the disks, because the cluster's processes must exit before the unmount.
    cluster: Cluster,
    disks: Vec<LoopFs>,
    object: i64,
    ledger: Ledger,
    objects: Objects,
    /// Counter that gives each write a unique number. Each value contains the number of the write that stored it.
    next: Arc<AtomicU64>,
}

impl Bed {
    async fn make(base: &Path, make_disk: MakeDisk, is_unsafe: bool) -> anyhow::Result<Bed> {
        let mut disks = Vec::new();
        for _ in 0..NODES {
            disks.push(make_disk(base, DISK_BYTES)?);
        }
        // Under load each entry holds many requests, so these flags give a few snapshots and purges per second.
        let mut args = vec!["--snapshot-every-entries=20", "--log-keep-entries=5"];
        if is_unsafe {
            args.push("--unsafe-no-sync");
        }
        let options = Options {
            args: args.into_iter().map(str::to_owned).collect(),
            data_dirs: Some(disks.iter().map(|disk| disk.path().join("data")).collect()),
            ..Options::electing()
        };
        let cluster = Cluster::start(NODES, options).await?;
        let object = cluster.client().state().get_object_id("power", "cut").await?;
        let (ledger, objects, next) = (Ledger::default(), Objects::new(), Arc::default());
        Ok(Bed { cluster, disks, object, ledger, objects, next })
    }

    /// Runs one round: writes under load, cuts the power, restarts the nodes, and checks for lost writes.
    async fn round(mut self, cut: usize, totals: &mut Totals) -> anyhow::Result<Bed> {
        let load = Load::start(&self.cluster, self.object, &self.next);
        let prepared = self.until_the_cut(cut, &load, totals).await;
        if prepared.is_ok() {
            tokio::task::block_in_place(|| loopfs::cut(&self.disks))?;
        }
        self.cluster.kill_all();
        let (acks, bytes) = load.stop(&mut self.ledger, &mut self.objects).await;
        prepared?;
        totals.acks += acks;
        totals.bytes += bytes;
        for disk in &mut self.disks {
            disk.reboot()?;
        }
        for index in 0..NODES {
            self.cluster.start_node(index)?;
        }
        // A node that lagged at the cut needs a snapshot.
        let within = scale(LARGE_SNAPSHOT_MAX, HANG);
        self.cluster.settled_within(within).await.context("the cluster does not come back")?;
        totals.checked += self.compare().await?;
        totals.objects += self.compare_objects().await?;
        println!("cut {}: {acks} acknowledgements, all of them there", cut + 1);
        Ok(self)
    }

    /// Waits for enough acknowledgements since the last cut. In every other round, also waits until a follower is
    /// receiving or has just received a snapshot.
    async fn until_the_cut(
        &self,
        cut: usize,
        load: &Load,
        totals: &mut Totals,
    ) -> anyhow::Result<()> {
        let enough = async || (load.acks() >= scale(1_000, 50)).then_some(());
        let follower = self.cluster.follower().await?;
        if !cut.is_multiple_of(2) {
            self.cluster.kill(follower);
        }
        // Ask all running nodes, because any of them may lead next.
        let statuses = async || {
            let asked = self.cluster.running().into_iter().map(|index| self.cluster.status(index));
            futures::future::try_join_all(asked).await
        };
        let had = statuses().await?.iter().map(|status| status.last_log_index).max();
        let is_purged = async || {
            let purged = statuses().await.ok()?.iter().map(|status| status.purged_index).min();
            (purged > had).then_some(())
        };
        self.cluster.wait("the logs are purged", is_purged).await?;
        self.cluster.wait("enough acknowledgements", enough).await?;
        totals.purges += 1;
        if cut.is_multiple_of(2) {
            return Ok(());
        }
        self.cluster.start_node(follower)?;
        if cut % 4 == 1 {
            let is_installed = || async {
                (self.cluster.status(follower).await.ok()?.snapshots_installed > 0).then_some(())
            };
            let within = scale(LARGE_SNAPSHOT_MAX, HANG);
            wait_for("the follower has installed a snapshot", within, is_installed).await?;
            totals.installs += 1;
        } else {
            // Pick a random time during the follower's start, its first votes, or the snapshot.
            tokio::time::sleep(Duration::from_millis(rand::random_range(0..800))).await;
        }
        Ok(())
    }

    /// Checks that each key's value is from its last acknowledged write or a later unanswered one. Updates the ledger.
    async fn compare(&mut self) -> anyhow::Result<usize> {
        let state = self.cluster.client().state();
        let items = state.list(self.object).await.context("read everything back")?;
        let mut found: BTreeMap<String, Vec<u8>> =
            items.into_iter().map(|item| (item.name, item.bytes)).collect();
        let (mut lost, mut checked) = (Vec::new(), 0);
        for (key, known) in &mut self.ledger {
            let number = found.get(key).and_then(|value| number_of(value));
            let is_whole = number.is_none_or(|number| found[key] == value_of(number));
            let is_known = number == known.acked || (number.is_some() && number == known.maybe);
            if !is_whole || !is_known {
                lost.push(format!("{key}: {known:?}, and there is {number:?}"));
            }
            checked += usize::from(number.is_some());
            // The value has been read, so from now on it counts as acknowledged.
            *known = Known { acked: number, maybe: None };
            found.remove(key);
        }
        if let Some(key) = found.keys().next() {
            bail!("{} keys that nobody wrote, {key} for one", found.len());
        }
        if let Some(first) = lost.first().cloned() {
            bail!(Lost { keys: lost.len(), of: self.ledger.len(), first });
        }
        Ok(checked)
    }

    /// Reads back the most recently acknowledged objects.
    async fn compare_objects(&self) -> anyhow::Result<usize> {
        let store = ClusterStore::of_client(&self.cluster.client());
        let late = &self.objects[self.objects.len().saturating_sub(OBJECTS_CHECKED)..];
        for (id, number) in late {
            let found = store.load_alone(*id).await.with_context(|| format!("load {id}"))?;
            ensure!(found.body == body_of(*number), "object {id} has another body");
        }
        Ok(late.len())
    }

    /// Stops the processes before the disks are removed.
    fn end(self) {
        self.cluster.kill_all();
    }
}

struct Load {
    acks: Arc<AtomicU64>,
    bytes: Arc<AtomicU64>,
    ledger: Arc<Mutex<Ledger>>,
    objects: Arc<Mutex<Objects>>,
    stop: watch::Sender<bool>,
    writers: tokio::task::JoinSet<()>,
}

impl Load {
    fn start(cluster: &Cluster, object: i64, next: &Arc<AtomicU64>) -> Load {
        let clients: Vec<Client> = (0..CLIENTS).map(|_| cluster.client()).collect();
        let mut load = Load {
            acks: Arc::default(),
            bytes: Arc::default(),
            ledger: Arc::default(),
            objects: Arc::default(),
            stop: watch::channel(false).0,
            writers: tokio::task::JoinSet::new(),
        };
        // These clients also save objects: small ones in one request, and large ones as multi-part uploads.
        for client in clients.iter().take(scale(2, 1)) {
            let store = ClusterStore::of_client(client);
            let (next, objects) = (Arc::clone(next), Arc::clone(&load.objects));
            load.writers.spawn(keep(store, next, objects, load.stop.subscribe()));
        }
        for writer in 0..scale(24, 3) {
            let writer = Writer {
                writer,
                object,
                client: clients[usize::try_from(writer % CLIENTS).expect("a few")].clone(),
                next: Arc::clone(next),
                acks: Arc::clone(&load.acks),
                bytes: Arc::clone(&load.bytes),
                ledger: Arc::clone(&load.ledger),
                stop: load.stop.subscribe(),
            };
            load.writers.spawn(writer.run());
        }
        load
    }

    fn acks(&self) -> u64 {
        self.acks.load(Ordering::SeqCst)
    }

    /// Stops the writers, and adds their acknowledged and unanswered writes to `ledger`.
    async fn stop(mut self, ledger: &mut Ledger, objects: &mut Objects) -> (u64, u64) {
        self.stop.send_replace(true);
        while let Some(ended) = self.writers.join_next().await {
            ended.expect("a writer panicked");
        }
        objects.append(&mut self.objects.lock().expect("no writer panicked"));
        for (key, known) in self.ledger.lock().expect("no writer panicked").iter() {
            let before = ledger.entry(key.clone()).or_default();
            *before = Known { acked: known.acked.or(before.acked), maybe: known.maybe };
        }
        (self.acks(), self.bytes.load(Ordering::SeqCst))
    }
}

struct Writer {
    writer: u64,
    object: i64,
    client: Client,
    next: Arc<AtomicU64>,
    acks: Arc<AtomicU64>,
    bytes: Arc<AtomicU64>,
    ledger: Arc<Mutex<Ledger>>,
    stop: watch::Receiver<bool>,
}

impl Writer {
    async fn run(mut self) {
        let state = self.client.state();
        let mut turn = 0;
        loop {
            let number = self.next.fetch_add(1, Ordering::SeqCst);
            let value = value_of(number);
            let length = value.len();
            let key = if length <= KEPT_BYTES_MAX {
                format!("w{}-small-{number}", self.writer)
            } else {
                turn += 1;
                format!("w{}-large-{}", self.writer, turn % LARGE_KEYS)
            };
            self.note(&key, |known| known.maybe = Some(number));
            let answer = tokio::select! {
                answer = state.set(self.object, &key, value) => answer,
                // The write was sent but not answered, so it may or may not be applied.
                _ = self.stop.wait_for(|stop| *stop) => return,
            };
            match answer {
                Ok(written) if written.written => {
                    self.acks.fetch_add(1, Ordering::SeqCst);
                    self.bytes.fetch_add(length as u64, Ordering::SeqCst);
                    self.note(&key, |known| *known = Known { acked: Some(number), maybe: None });
                }
                Ok(lost) => panic!("nobody else writes {key}, and it lost to {lost:?}"),
                // Stop here: the outcome is unknown, and another write could leave the key with two unknown outcomes.
                Err(_) => return,
            }
        }
    }

    fn note(&self, key: &str, change: impl FnOnce(&mut Known)) {
        let mut ledger = self.ledger.lock().expect("no writer panics while it holds this lock");
        change(ledger.entry(key.to_owned()).or_default());
    }
}

/// Saves objects until it is stopped.
async fn keep(
    store: ClusterStore,
    next: Arc<AtomicU64>,
    objects: Arc<Mutex<Objects>>,
    mut stop: watch::Receiver<bool>,
) {
    loop {
        let number = next.fetch_add(1, Ordering::SeqCst);
        let object = Object::new("Power", body_of(number));
        let saved = tokio::select! {
            saved = store.save(&object) => saved,
            _ = stop.wait_for(|stop| *stop) => return,
        };
        // It is unknown whether the object was saved.
        let Ok(id) = saved else { return };
        objects.lock().expect("no writer panics while it holds this lock").push((id, number));
    }
}

/// Derives an object's body from `number`. Usually it is `value_of(number)`. One body in eight repeats that value until
/// it is too large to be saved in a single request.
fn body_of(number: u64) -> Vec<u8> {
    let value = value_of(number);
    match number % 8 {
        0 => value.repeat((2 << 20) / value.len() + 1),
        _ => value,
    }
}

/// The value of a write: its number, and bytes derived from it. Sizes range from 200 bytes to 1 MiB, mostly small.
fn value_of(number: u64) -> Vec<u8> {
    let mut random = Random(number);
    let length = match random.next() % 100 {
        0..70 => 200 + random.next() % 1_800,
        70..90 => 2_000 + random.next() % 62_000,
        90..98 => 64_000 + random.next() % 200_000,
        _ => (256 << 10) + random.next() % (768 << 10) + 1,
    };
    let mut value = noise(number, usize::try_from(length).expect("at most 1 MiB"));
    value[..8].copy_from_slice(&number.to_be_bytes());
    value
}

/// The number of the write that produced a value.
fn number_of(value: &[u8]) -> Option<u64> {
    value.first_chunk().map(|number| u64::from_be_bytes(*number))
}

/// SplitMix64, a fast generator of bytes from a seed.
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }
}
