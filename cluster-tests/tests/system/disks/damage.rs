//! Damages each file of a stopped node at a random place. The node must then either have everything it acknowledged, or
//! name the damaged file and say what to do. It never starts with missing or wrong data.
//!
//! In particular, a flipped bit in the log must not silently drop the writes after it.
// guarantee: disk-faults-are-contained

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures::StreamExt as _;
use holdfast_client::persistence::{ClusterStore, Id, Object, Store as _};
use holdfast_client::{Client, ClientConfig};
use holdfast_cluster_tests::{
    HANG, NodeProcess, bound, copy_dir, patient, ports, report, scale, wait_for,
};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::process::Signal;

use super::damaged_body::load_from;

/// Time limit for starting a node and checking its data. Normally these steps take a fraction of this time.
const START_MAX: Duration = Duration::from_secs(20);
/// How long the client retries loading a damaged object body. No other node has a copy, so every retry fails.
const LOAD_MAX: Duration = Duration::from_secs(3);
/// Number of nodes tested concurrently.
const AT_ONCE: usize = 3;
const VALUES: usize = 400;
/// Sizes in bytes of a small body, and of a body that is stored in its own file.
const BODIES: [usize; 2] = [2_000, 200 << 10];

/// The writes that the node acknowledged before the damage, and therefore must not lose.
struct Kept {
    object: i64,
    values: Vec<(String, Vec<u8>)>,
    bodies: Vec<(Id, Vec<u8>)>,
    revision: u64,
}

struct Node {
    process: NodeProcess,
    client: Client,
    _ports: Vec<ports::Port>,
}

impl Node {
    fn start(data: &Path, how: &str) -> anyhow::Result<Node> {
        let ports = ports::reserve(2)?;
        // These flags cause many checkpoints and log purges.
        let flags = [how, "--snapshot-every-entries=50", "--log-keep-entries=20"];
        let process = NodeProcess::serve(data, &ports, &flags, Vec::new())?;
        let client = Client::connect(patient(vec![ports[0].address()]));
        Ok(Node { process, client, _ports: ports })
    }

    async fn is_ready(&self) -> bool {
        let endpoint = &self.client.endpoints()[0];
        self.client.cluster().status(endpoint).await.is_ok_and(|status| status.ready)
    }

    fn store(&self, call_timeout: Duration) -> ClusterStore {
        ClusterStore::new(ClientConfig {
            call_timeout,
            ..ClientConfig::new(self.client.endpoints())
        })
    }

    async fn fill(&self, random: &mut StdRng) -> anyhow::Result<Kept> {
        let state = self.client.state();
        let object = state.get_object_id("damage", "Test").await?;
        let (mut values, mut bodies, mut revision) = (Vec::new(), Vec::new(), 0);
        for nth in 0..VALUES {
            let value = vec![random.random::<u8>(); random.random_range(1..3_000)];
            let name = format!("key {nth}");
            revision = state.set(object, &name, value.clone()).await?.revision;
            values.push((name, value));
        }
        for bytes in BODIES {
            let body: Vec<u8> = (0..bytes).map(|_| random.random()).collect();
            bodies
                .push((self.store(HANG).save(&Object::new("Damaged", body.clone())).await?, body));
        }
        values.sort();
        Ok(Kept { object, values, bodies, revision })
    }

    /// Checks that the node has all acknowledged data, and that a new write gets a higher revision.
    async fn has(&self, kept: &Kept) -> anyhow::Result<()> {
        let state = self.client.state();
        let found = state.list(kept.object).await?.into_iter().map(|item| (item.name, item.bytes));
        let mut found: Vec<(String, Vec<u8>)> = found.collect();
        found.sort();
        ensure!(found == kept.values, "{} values of {}", found.len(), kept.values.len());
        for (id, body) in &kept.bodies {
            let is_served = load_from(&self.client.endpoints()[0], *id).await?.is_ok();
            match self.store(if is_served { HANG } else { LOAD_MAX }).load(*id).await {
                Ok(tree) => ensure!(tree.root().body == *body, "another body"),
                // A load may fail, but only with an error that says the body is damaged.
                Err(error) => ensure!(error.to_string().contains("damaged"), "{error}"),
            }
        }
        let next = state.set(kept.object, "next", "1").await?.revision;
        ensure!(next > kept.revision, "revision {next} comes after {}", kept.revision);
        Ok(())
    }
}

/// Lists, in order, the files below `dir` that a test can damage.
pub(crate) fn files(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(self::files(&path)?);
        } else if !path.ends_with("LOCK") && path.metadata()?.len() > 0 {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

/// Damages a used part of a file, and returns a description of the damage.
pub(crate) fn damage(random: &mut StdRng, file: &Path) -> anyhow::Result<String> {
    let mut bytes = std::fs::read(file)?;
    // The last block of a log file holds only a marker, and no records.
    let is_log = file.extension().is_some_and(|extension| extension == "log");
    let records = if is_log { bytes.len().saturating_sub(4096) } else { bytes.len() };
    let used = bytes[..records].iter().rposition(|byte| *byte != 0).map_or(1, |last| last + 1);
    let at = random.random_range(0..used);
    let how = match random.random_range(0..4) {
        0 => {
            bytes.truncate(at);
            "cut"
        }
        1 => {
            let end = (at + 4096).min(bytes.len());
            bytes[at..end].fill(0);
            "zeroed"
        }
        _ => {
            bytes[at] ^= 1 << random.random_range(0..8);
            "flipped"
        }
    };
    std::fs::write(file, bytes)?;
    Ok(format!("{how} at byte {at} of {used}"))
}

/// Whether the last error in `log` suggests a remedy, and names either `file` or that file's database directory.
pub(crate) fn names(log: &str, file: &Path) -> bool {
    let (_, error) = log.rsplit_once("error[").unwrap_or_default();
    let mut names = file.iter().rev().map(|name| name.to_string_lossy());
    let database = names.clone().find(|name| name.starts_with("state-") || name == "raft-log");
    let name = database.or_else(|| names.next()).unwrap_or_default();
    error.contains(&*name) && error.contains("join a new")
}

/// Starts a node on a copy of the data directory `image` with one file damaged. Returns true if the start is refused.
async fn case(image: &Path, kept: &Kept, seed: u64) -> anyhow::Result<bool> {
    let temp = tempfile::tempdir()?;
    let data = temp.path().join("data");
    copy_dir(image, &data)?;
    let mut random = StdRng::seed_from_u64(seed);
    let files = files(&data)?;
    // Rotate through the files, so that a few cases cover all of them.
    let file = &files[usize::try_from(seed)? % files.len()];
    let how = damage(&mut random, file)?;
    let what = format!("seed {seed}: {} {how}", file.strip_prefix(&data)?.display());
    // `--moved` is needed because the directory is a copy.
    let mut node = Node::start(&data, "--moved")?;
    let started = async {
        loop {
            if let Some(status) = node.process.try_end()? {
                let said = node.process.tail(10);
                let names_it = names(&said, file);
                ensure!(status.code() == Some(8) && names_it, "it ended with {status}: {said}");
                return Ok(true);
            }
            if node.is_ready().await {
                return node.has(kept).await.map(|()| false);
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    match tokio::time::timeout(bound(START_MAX), started).await {
        Ok(outcome) => outcome.with_context(|| what),
        Err(_) => bail!("{what}: neither ready nor refused: {}", node.process.tail(10)),
    }
}

async fn damaged_everywhere(is_killed: bool) -> anyhow::Result<()> {
    let temp = tempfile::tempdir()?;
    let image = temp.path().join("data");
    let mut node = Node::start(&image, "--form")?;
    wait_for("it is ready", HANG, || async { node.is_ready().await.then_some(()) }).await?;
    let kept = node.fill(&mut StdRng::seed_from_u64(0)).await?;
    if is_killed {
        node.process.kill();
    } else {
        node.process.signal(Signal::TERM)?;
        node.process.wait_end(HANG)?;
    }
    let cases = scale(500, 2 * files(&image)?.len() as u64);
    let outcomes = futures::stream::iter(0..cases).map(|seed| case(&image, &kept, seed));
    let outcomes: Vec<Result<bool, anyhow::Error>> =
        outcomes.buffer_unordered(AT_ONCE).collect().await;
    let failed: Vec<String> = outcomes
        .iter()
        .filter_map(|outcome| Some(format!("{:#}", outcome.as_ref().err()?)))
        .collect();
    let refused = outcomes.iter().filter(|outcome| matches!(outcome, Ok(true))).count();
    let how = if is_killed { "a killed node" } else { "a stopped node" };
    let whole = outcomes.len() - refused - failed.len();
    report(
        &format!("damage to {how}"),
        format!("{whole} of {cases} started with everything, {refused} refused"),
    );
    ensure!(failed.is_empty(), "{} of {cases} cases:\n{}", failed.len(), failed.join("\n"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_file_of_a_killed_node_costs_nothing_silently() -> anyhow::Result<()> {
    damaged_everywhere(true).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_file_of_a_stopped_node_costs_nothing_silently() -> anyhow::Result<()> {
    damaged_everywhere(false).await
}
