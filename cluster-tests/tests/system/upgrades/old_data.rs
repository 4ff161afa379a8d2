//! The data directories and backups of all releases open without loss.
//!
//! `cluster-tests/data/README.md` describes the frozen files, and says how to record those of a new release.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::TryStreamExt as _;
use holdfast_client::persistence::{ClusterStore, Filter, Object, Store as _};
use holdfast_client::{Client, ClientConfig, Row};
use holdfast_cluster_tests::{
    Ended, HANG, NodeProcess, connect, holdfast, patient, ports, released, releases, serve_args,
    wait_for,
};
use holdfast_proto::v1;
use holdfast_proto::v1::upload_request::Staged;
use rustix::process::Signal;

use super::frozen::{adopt, archive, tar, unpack};
use crate::support::raw::Raw;

/// The node's advertised address. Nothing listens there, so clients keep using the endpoint that the test gave them.
const NOWHERE: &str = "127.0.0.1:1";
/// Values and bodies above 128 KiB are stored as files beside the database.
const LARGE_BYTES: usize = 200 << 10;
/// Idle timeout of the archived session. It must keep the session alive until a test opens the archived directory.
const SESSION_IDLE: Duration = Duration::from_secs(24 * 60 * 60);
/// Name and class of the object that the session in the archived directory writes to.
const OBJECT: (&str, &str) = ("scheduler-1", "Scheduler");
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// The ids of: a lease that owns a change source, a lease queued for that source, an open upload, the upload's object.
type Open = [u64; 4];

// guarantee: old-data-opens
#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_every_release_opens_whole() -> anyhow::Result<()> {
    for release in releases() {
        let (name, dir) = (format!("{release}-busy"), tempfile::tempdir()?);
        if std::env::var_os("UPDATE_GOLDENFILES").is_some() && !archive(&name).exists() {
            record(&released(release)?.context("its program")?, &archive(&name)).await?;
        }
        unpack(&name, dir.path()).context("cluster-tests/data/README.md says how to record it")?;
        adopt(&dir.path().join("data"))?;
        is_whole(dir.path(), "--form").await.context(release)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_the_first_release_opens_whole() -> anyhow::Result<()> {
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("data");
    let (contents, dir) = (data.join("0.1.0.txt"), tempfile::tempdir()?);
    unpack("0.1.0", dir.path())?;
    // `--moved` is needed because the directory was unpacked from an archive.
    let node = Node::start(&holdfast()?, dir.path(), "--moved").await?;
    node.answers_again().await?;
    let (now, then) = (node.contents().await?, std::fs::read_to_string(&contents)?);
    ensure!(now == then, "it held\n{then}\nand holds\n{now}");
    Ok(())
}

/// `format-1.backup` is a backup of the archived directory. Its timestamp is 0, which is in the past on every clock.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_the_first_format_is_restored_whole() -> anyhow::Result<()> {
    let (data, dir) = (Path::new(env!("CARGO_MANIFEST_DIR")).join("data"), tempfile::tempdir()?);
    let mut restore = Command::new(holdfast()?);
    restore.arg("restore").arg(data.join("format-1.backup")).args(["--data-dir", "data"]);
    Ended::of(restore.current_dir(&dir), HANG)?.ok()?;
    let node = Node::start(&holdfast()?, dir.path(), "--moved").await?;
    ensure!(node.contents().await? == std::fs::read_to_string(data.join("0.1.0.txt"))?);
    Ok(())
}

/// Neither command migrates the directory, so the old release can still open it.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_and_a_plan_leave_an_old_directory_as_it_is() -> anyhow::Result<()> {
    let (data, dir) = (Path::new(env!("CARGO_MANIFEST_DIR")).join("data"), tempfile::tempdir()?);
    let archive = archive("0.1.0").to_string_lossy().into_owned();
    let root = dir.path().to_string_lossy();
    unpack("0.1.0", dir.path())?;
    let succeed = |line: &str| {
        let ended = Command::new(holdfast()?).args(line.split(' ')).current_dir(&dir).output()?;
        ensure!(ended.status.success(), "{line}: {ended:?}");
        Ok(())
    };
    succeed("backup file --data-dir data")?;
    succeed("recover data")?;
    tar(&["--compare", "-zf", &archive, "-C", &root, "--exclude", "LOCK"])?;
    std::fs::remove_dir_all(dir.path().join("data"))?;
    succeed("restore file --data-dir data --trust-clock")?;
    let node = Node::start(&holdfast()?, dir.path(), "--moved").await?;
    ensure!(node.contents().await? == std::fs::read_to_string(data.join("0.1.0.txt"))?);
    Ok(())
}

/// Starts a node on an unpacked `busy` archive, and checks its data and its open work.
pub(super) async fn is_whole(dir: &Path, how: &str) -> anyhow::Result<()> {
    let (contents, [owner, waiter, upload_id, id]): (String, Open) =
        serde_json::from_slice(&std::fs::read(dir.join("expected.json"))?)?;
    let node = Node::start(&holdfast()?, dir, how).await?;
    node.answers_again().await?;
    ensure!(node.contents().await? == contents);
    let (client, mut raw) = (node.client(), node.raw().await?);
    client.masters().close_lease(owner).await?;
    let source = client.change_sources().get(raw.source("busy").await?).await?;
    ensure!(source.and_then(|source| source.claimant?.lease) == Some(waiter), "the queue is lost");
    let commit = v1::CommitUploadRequest {
        context: raw.context(),
        upload_id,
        objects: 1,
        ..Default::default()
    };
    raw.objects.commit_upload(commit).await?;
    ensure!(node.store().load(id.to_string().parse()?).await?.root().body == lines("staged"));
    Ok(())
}

/// Runs a release's program to fill a data directory, and archives it.
async fn record(program: &Path, archive: &Path) -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut node = Node::start(program, dir.path(), "--form").await?;
    // Fill in two parts. The clean stop saves the first part in the state store; the second stays in the Raft log.
    node.fill().await?;
    node.process.signal(Signal::TERM)?;
    node.process.wait_end(HANG)?;
    let mut node = Node::start(program, dir.path(), "--form").await?;
    let open = begin_work(&node).await?;
    hold_lock(&node, "nightly", None).await?;
    hold_lock(&node, "weighted", Some(3)).await?;
    let expected = serde_json::to_vec(&(node.contents().await?, open))?;
    std::fs::write(dir.path().join("expected.json"), expected)?;
    node.process.kill();
    let (archive, root) = (archive.to_string_lossy(), dir.path().to_string_lossy());
    tar(&["--sparse", "-cJf", &archive, "-C", &root, "data", "expected.json"])
}

async fn begin_work(node: &Node) -> anyhow::Result<Open> {
    let mut raw = node.raw().await?;
    let (owner, waiter) = (raw.lease("owner", DAY_MS).await?, raw.lease("waiter", DAY_MS).await?);
    let source = raw.source("busy").await?;
    raw.claim(source, owner).await?;
    node.client().change_sources().await_claim(waiter, source).await?;
    let ids = v1::LeaseIdsRequest { context: raw.context(), count: 1, ..Default::default() };
    let id = raw.objects.lease_ids(ids).await?.into_inner().first_id;
    let open =
        v1::OpenUploadRequest { context: raw.context(), idle_ms: DAY_MS, ..Default::default() };
    let upload_id = raw.objects.open_upload(open).await?.into_inner().upload_id;
    let record = Some(v1::ObjectRecord { id, class_name: "Job".to_owned(), ..Default::default() });
    let objects = vec![v1::StagedObject { record, body: lines("staged"), chunks: Vec::new() }];
    let staged = Some(Staged::Objects(v1::StagedObjects { objects }));
    let request = v1::UploadRequest { upload_id, number: 1, staged, ..Default::default() };
    let mut answers = raw.objects.upload(futures::stream::iter([request])).await?.into_inner();
    while answers.message().await?.is_some() {}
    Ok([owner, waiter, upload_id, id])
}

/// Creates test data: one lease that holds a lock, and a second lease that waits for that lock.
async fn hold_lock(node: &Node, name: &str, weight: Option<u64>) -> anyhow::Result<()> {
    let mut raw = node.raw().await?;
    for _ in 0..2 {
        let context = raw.context();
        let open = v1::OpenLockLeaseRequest { context, ttl_ms: DAY_MS, ..Default::default() };
        let lease_id = raw.locks.open_lock_lease(open).await?.into_inner().lease_id;
        let (context, name) = (raw.context(), name.to_owned());
        let capacity = weight.map(|weight| 2 * weight - 1);
        raw.locks
            .acquire(v1::AcquireRequest {
                context,
                name,
                lease_id,
                capacity,
                weight,
                ..Default::default()
            })
            .await?;
    }
    Ok(())
}

/// A single node that runs on a given data directory.
pub(super) struct Node {
    pub(super) process: NodeProcess,
    pub(super) endpoint: String,
    _ports: Vec<ports::Port>,
}

impl Node {
    pub(super) async fn start(program: &Path, dir: &Path, how: &str) -> anyhow::Result<Node> {
        let ports = ports::reserve(2)?;
        let flags = [how, "--advertise-client", NOWHERE, "--advertise-peer", NOWHERE];
        let (endpoint, args) = (ports[0].address(), serve_args(&dir.join("data"), &ports, &flags));
        // An emulated node cannot look its callers up. Older releases ignore the variable.
        let env = vec![("HOLDFAST_ALLOW_USER".to_owned(), "all".to_owned())];
        let mut process = NodeProcess::new(args, env, &dir.join("log"))?;
        process.set_program(program.to_owned());
        process.start()?;
        let node = Node { process, endpoint, _ports: ports };
        let cluster = node.client().cluster();
        let is_ready = async || {
            let status = cluster.status(&node.endpoint).await.ok()?;
            status.ready.then_some(())
        };
        let ready = wait_for("the node is ready", HANG, is_ready).await;
        ready.with_context(|| node.process.tail(20))?;
        Ok(node)
    }

    pub(super) fn client(&self) -> Client {
        Client::connect(self.config())
    }

    fn config(&self) -> ClientConfig {
        patient(vec![self.endpoint.clone()])
    }

    async fn raw(&self) -> anyhow::Result<Raw> {
        Raw::on(connect(&self.endpoint).await?).await
    }

    /// Stores samples of every kind of data that a cluster keeps.
    pub(super) async fn fill(&self) -> anyhow::Result<()> {
        let client = self.client();
        let state = client.state();
        let object = state.get_object_id(OBJECT.0, OBJECT.1).await?;
        state.set(object, "last_build", "17").await?;
        state.set(object, "last_build", "18").await?;
        state.set(object, "large", lines("value")).await?;
        state.set(object, "gone", "1").await?;
        state.delete(object, "gone").await?;

        let (masters, sources) = (client.masters(), client.change_sources());
        let master = masters.find_id("master-a").await?;
        masters.find_id("master-b").await?;
        masters.set_state(master, true).await?;
        let owned = sources.find_id("git-main").await?;
        sources.set_master(owned, master).await?;
        let free = sources.find_id("git-docs").await?;
        sources.set_group(free, Some("git")).await?;

        let mut raw = self.raw().await?;
        for (key, value) in [("a", "1"), ("a", "2"), ("b", "1")] {
            let write = v1::VariableWrite {
                key: key.into(),
                codec: v1::Codec::Json.into(),
                value: value.into(),
                ..Default::default()
            };
            raw.commit(Vec::new(), vec![write]).await?;
        }

        let mut root = Object::new("Job", lines("body"));
        root.metadata.insert("owner".to_owned(), "anna".to_owned());
        root.children.push(Arc::new(Object::new("Step", "make")));
        self.store().save(&root).await?;

        // A session stores the answer to its last write. Make one write, so that `answers_again` can resend it.
        raw.open_session(u64::try_from(SESSION_IDLE.as_millis())?).await?;
        ensure!(raw.create(object, "once", b"1").await?, "it is new");
        state.set(object, "session", raw.session.to_string()).await?;
        Ok(())
    }

    /// Resends the recorded session's last write. It must get the original answer, not "the value already exists".
    pub(super) async fn answers_again(&self) -> anyhow::Result<()> {
        let state = self.client().state();
        let object = state.find_object_id(OBJECT.0, OBJECT.1).await?.context("its object")?;
        let session = state.get(object, "session").await?.context("the session")?.bytes;
        let (mut another, mut same) = (self.raw().await?, self.raw().await?);
        ensure!(!another.create(object, "once", b"1").await?, "another session created it again");
        same.session = String::from_utf8(session)?.parse()?;
        ensure!(same.create(object, "once", b"1").await?, "its answer is forgotten");
        Ok(())
    }

    fn store(&self) -> ClusterStore {
        ClusterStore::new(self.config())
    }

    /// Dumps all of the node's data as text, one item per line.
    pub(super) async fn contents(&self) -> anyhow::Result<String> {
        let client = self.client();
        let mut text = String::new();
        let mut rows = client.state().export().await?;
        while let Some(part) = rows.next().await? {
            for row in part {
                match row {
                    Row::Object { id, name, class_name } => {
                        writeln!(text, "object {id}: {class_name}/{name}")?;
                    }
                    Row::Value { object, name, bytes }
                    | Row::ExpiringValue { object, name, bytes, .. } => {
                        writeln!(text, "value {object} {name}: {}", short(&bytes))?;
                    }
                    // Masters and change sources are listed below, with their ownership.
                    Row::Master { .. } | Row::ChangeSource { .. } => {}
                }
            }
        }
        for master in client.masters().list().await? {
            let active = if master.active { "active" } else { "inactive" };
            writeln!(text, "master {}: {}, {active}", master.id, master.name)?;
        }
        for source in client.change_sources().list(None, None).await? {
            let owner = source.claimant.map(|owner| (owner.master_name, owner.token));
            let (id, name, group) = (source.id, source.name, source.group);
            writeln!(text, "change source {id}: {name}, owner {owner:?}, group {group:?}")?;
        }
        for lock in client.locks().list().await? {
            let holders: Vec<_> =
                lock.holders.iter().map(|it| (it.lease, it.grant.token)).collect();
            writeln!(text, "lock {}: holders {holders:?}, waiting {:?}", lock.name, lock.waiting)?;
        }
        let variables = client.stm().dump().await?.variables;
        for variable in variables {
            let content = variable.content.context("a dump has contents")?;
            let (key, version) = (variable.key.as_bytes().escape_ascii(), variable.version);
            writeln!(text, "variable {key}: version {version}, {}", short(content.bytes()))?;
        }
        let store = self.store();
        for listed in store.records(Filter::default()).try_collect::<Vec<_>>().await? {
            let tree = store.load(listed.id).await?;
            let stored = tree.root();
            let (id, class, metadata) = (stored.id, &stored.class_name, &stored.metadata);
            let (body, children) = (short(&stored.body), &stored.children);
            writeln!(text, "stored {id}: {class} {metadata:?}, children {children:?}, {body}")?;
        }
        Ok(text)
    }
}

/// A long text that compresses well but never repeats exactly.
fn lines(what: &str) -> Vec<u8> {
    let lines = (0..).flat_map(|number| format!("{what} {number}\n").into_bytes());
    lines.take(LARGE_BYTES).collect()
}

/// Formats up to 64 bytes as escaped text, and anything longer as its length and hash.
fn short(bytes: &[u8]) -> String {
    match bytes.len() {
        0..=64 => bytes.escape_ascii().to_string(),
        length => format!("{length} bytes, blake3 {}", blake3::hash(bytes)),
    }
}
