//! A data directory written by the first released program (0.1.0) opens without loss.
//!
//! `cluster-tests/data/0.1.0.tar.gz` holds the data directory of a killed node of that release, and `0.1.0.txt`
//! lists the data in it. These files never change, and each release gets separate files. If an archive is missing and
//! `UPDATE_GOLDENFILES=1` is set, the test runs the released program to create the archive.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::TryStreamExt as _;
use holdfast_client::persistence::{ClusterStore, Filter, Object, Store as _};
use holdfast_client::{Client, ClientConfig, Row};
use holdfast_cluster_tests::{
    Ended, HANG, NodeProcess, connect, holdfast, patient, ports, released, serve_args, wait_for,
};
use holdfast_proto::v1;

use crate::support::raw::Raw;

/// The node's advertised address. Nothing listens there, so clients keep using the endpoint that the test gave them.
const NOWHERE: &str = "127.0.0.1:1";
/// Values and bodies above 128 KiB are stored as files beside the database.
const LARGE_BYTES: usize = 200 << 10;
/// Idle timeout of the archived session. It must keep the session alive until a test opens the archived directory.
const SESSION_IDLE: Duration = Duration::from_secs(24 * 60 * 60);
/// Name and class of the object that the session in the archived directory writes to.
const OBJECT: (&str, &str) = ("scheduler-1", "Scheduler");

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_the_first_release_opens_whole() -> anyhow::Result<()> {
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("data");
    let (archive, contents) = (data.join("0.1.0.tar.gz"), data.join("0.1.0.txt"));
    if let Some(program) = to_record("0.1.0", &archive)? {
        record(&program, &archive, &contents).await?;
    }
    let dir = tempfile::tempdir()?;
    tar(&["-xzf", &archive.to_string_lossy(), "-C", &dir.path().to_string_lossy()])?;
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
    let archive = data.join("0.1.0.tar.gz").to_string_lossy().into_owned();
    let root = dir.path().to_string_lossy();
    tar(&["-xzf", &archive, "-C", &root])?;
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

// guarantee: old-data-opens
#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_0_5_0_opens_whole() -> anyhow::Result<()> {
    opens_whole("0.5.0").await
}

// guarantee: old-data-opens
#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_0_6_0_opens_whole() -> anyhow::Result<()> {
    opens_whole("0.6.0").await
}

// guarantee: old-data-opens
#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_0_7_0_opens_whole() -> anyhow::Result<()> {
    opens_whole("0.7.0").await
}

// guarantee: old-data-opens
#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_0_8_0_opens_whole() -> anyhow::Result<()> {
    opens_whole("0.8.0").await
}

// guarantee: old-data-opens
#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_0_9_0_opens_whole() -> anyhow::Result<()> {
    opens_whole("0.9.0").await
}

// guarantee: old-data-opens
#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_0_10_0_opens_whole() -> anyhow::Result<()> {
    opens_whole("0.10.0").await
}

async fn opens_whole(release: &str) -> anyhow::Result<()> {
    let Some(old) = released(release)? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    let mut node = Node::start(&old, dir.path(), "--form").await?;
    node.fill().await?;
    let contents = node.contents().await?;
    node.process.kill();
    ensure!(Node::start(&holdfast()?, dir.path(), "--form").await?.contents().await? == contents);
    Ok(())
}

/// The way back after the last node was upgraded, as in `docs/operating/upgrading.md`.
// guarantee: old-data-opens
#[tokio::test(flavor = "multi_thread")]
async fn a_release_with_format_3_restores_its_backup_after_an_upgrade() -> anyhow::Result<()> {
    let Some(old) = released("0.4.0")? else { return Ok(()) };
    let dir = tempfile::tempdir()?;
    let run_old =
        |line: &str| Ended::of(Command::new(&old).args(line.split(' ')).current_dir(&dir), HANG);
    let mut node = Node::start(&old, dir.path(), "--form").await?;
    node.fill().await?;
    let contents = node.contents().await?;
    run_old(&format!("backup file --endpoints {}", node.endpoint))?.ok()?;
    node.process.kill();
    let mut node = Node::start(&holdfast()?, dir.path(), "--form").await?;
    ensure!(node.contents().await? == contents);
    node.process.kill();
    run_old("serve --data-dir data --client-addr 127.0.0.1:0 --peer-addr 127.0.0.1:0")?
        .fails(8, &["newer-format"])?;
    std::fs::remove_dir_all(dir.path().join("data"))?;
    run_old("restore file --data-dir data")?.ok()?;
    ensure!(Node::start(&old, dir.path(), "--moved").await?.contents().await? == contents);
    Ok(())
}

/// Returns the binary of release `version`, if available, when `UPDATE_GOLDENFILES` is set and `archive` is missing.
pub(super) fn to_record(version: &str, archive: &Path) -> anyhow::Result<Option<PathBuf>> {
    let is_wanted = std::env::var_os("UPDATE_GOLDENFILES").is_some() && !archive.exists();
    if is_wanted { released(version) } else { Ok(None) }
}

/// Fills a directory using the released program, and records its contents.
async fn record(program: &Path, archive: &Path, contents: &Path) -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut node = Node::start(program, dir.path(), "--form").await?;
    node.fill().await?;
    std::fs::write(contents, node.contents().await?)?;
    node.process.kill();
    let (archive, dir) = (archive.to_string_lossy(), dir.path().to_string_lossy());
    tar(&["--sparse", "-czf", &archive, "-C", &dir, "data"])
}

pub(super) fn tar(args: &[&str]) -> anyhow::Result<()> {
    let status = Command::new("tar").args(args).status().context("run tar")?;
    ensure!(status.success(), "tar {}", args.join(" "));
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

    pub(super) async fn raw(&self) -> anyhow::Result<Raw> {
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

    pub(super) fn store(&self) -> ClusterStore {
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
                    Row::Value { object, name, bytes } => {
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
        // Accept `UNIMPLEMENTED`, because this function also runs against 0.1.0, which has no locks.
        let locks = match client.locks().list().await {
            Err(error) if error.reason() == Some("UNIMPLEMENTED") => Vec::new(),
            locks => locks?,
        };
        for lock in locks {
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
pub(super) fn lines(what: &str) -> Vec<u8> {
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
