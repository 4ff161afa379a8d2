//! The current build migrates each old release's data directory without loss, including open leases and uploads. This
//! holds even if the node is killed at any step of the migration.
//!
//! `cluster-tests/data/*-busy.tar.gz` were recorded as `old_data.rs` describes.
// guarantee: old-data-opens

use std::io::{BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use holdfast_client::persistence::Store as _;
use holdfast_cluster_tests::loopfs::{self, LoopFs};
use holdfast_cluster_tests::{
    Cluster, HANG, Options, has_strace, holdfast, released, report, scale, skip,
};
use holdfast_proto::v1;
use holdfast_proto::v1::upload_request::Staged;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::process::{Pid, Signal, kill_process_group};

use super::old_data::{Node, lines, tar, to_record};
use crate::system::disks::quota::free;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// The system calls that mark the end of a migration step.
const STEPS: &str = "/^(fsync|fdatasync|rename.*|unlink.*|mkdir.*|rmdir)$";

/// The ids of: a lease that owns a change source, a lease queued for that source, an open upload, the upload's object.
type Open = [u64; 4];

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_of_0_1_0_survives_a_kill_at_each_step() -> anyhow::Result<()> {
    killed_at_each_step("0.1.0", 17, async |_| Ok(())).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_of_0_2_0_survives_a_kill_at_each_step() -> anyhow::Result<()> {
    killed_at_each_step("0.2.0", 17, async |node| hold_lock(node, "nightly", None).await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_of_0_3_0_survives_a_kill_at_each_step() -> anyhow::Result<()> {
    killed_at_each_step("0.3.0", 11, async |node| {
        hold_lock(node, "nightly", None).await?;
        hold_lock(node, "weighted", Some(3)).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_survives_a_power_cut_at_each_step() -> anyhow::Result<()> {
    let Some(base) = loopfs::usable(env!("CARGO_TARGET_TMPDIR"))? else { return Ok(()) };
    if !has_strace() {
        return skip("strace is missing, or not allowed");
    }
    let mut disks = [LoopFs::create(base, 200 << 20)?];
    for release in &["0.3.0", "0.2.0", "0.1.0"][..scale(3, 1)] {
        for (cuts, steps) in (1..).zip((scale(1, 9)..).step_by(scale(1, 13))) {
            let dir = disks[0].path().join("node");
            std::fs::create_dir(&dir)?;
            tar(&["-xzf", &archive(release), "-C", &dir.to_string_lossy()])?;
            rustix::fs::syncfs(std::fs::File::open(&dir)?)?;
            let had_started = kill_after(steps, &dir.join("data"))?;
            loopfs::cut(&disks)?;
            disks[0].reboot()?;
            check(&dir).await.with_context(|| format!("{release}, cut after {steps} steps"))?;
            std::fs::remove_dir_all(&dir)?;
            if had_started {
                ensure!(cuts > 2, "the migration was not seen");
                let name = format!("power cut between the steps of migrating {release}");
                report(&name, format!("whole after {cuts} of {cuts} cuts"));
                break;
            }
        }
    }
    Ok(())
}

/// Keys and certificates expire, so the data directory cannot be checked in. Instead, the old release creates the
/// directory each time that the test runs.
#[tokio::test(flavor = "multi_thread")]
async fn credentials_of_0_2_0_survive_a_kill_at_each_step() -> anyhow::Result<()> {
    let program @ Some(_) = released("0.2.0")? else { return Ok(()) };
    if !has_strace() {
        return skip("strace is missing, or not allowed");
    }
    let cluster =
        Cluster::start(1, Options { program, secured: true, ..Options::default() }).await?;
    for name in ["kept", "removed"] {
        cluster.ok(&format!("clients add {name} --file @/{name}"))?;
    }
    cluster.ok("clients remove removed")?;
    cluster.ok("state set demo key 1")?;
    let listed = cluster.json("clients list")?;
    cluster.kill(0);
    let (data, archive) = (cluster.data_dir(0), cluster.dir().join("old.tar"));
    let [data_text, archive] = [&data, &archive].map(|path| path.to_string_lossy());
    tar(&["--sparse", "-cf", &archive, "-C", &data_text, "."])?;
    cluster.set_program(0, holdfast()?);
    for steps in (scale(1, 30)..).step_by(scale(1, 1000)) {
        std::fs::remove_dir_all(&data)?;
        std::fs::create_dir(&data)?;
        tar(&["-xf", &archive, "-C", &data_text])?;
        let had_started = kill_after(steps, &data)?;
        cluster.start_node_with(0, &["--moved".to_owned()])?;
        cluster.leader().await?;
        let get = |file| cluster.run(&format!("state get demo key --credential @/{file}"));
        ensure!(get("kept")?.stdout.trim() == "1", "killed after {steps} steps");
        ensure!(get("removed")?.code == Some(5), "killed after {steps} steps");
        ensure!(cluster.json("clients list")? == listed);
        cluster.kill(0);
        if had_started {
            report(
                "migration of 0.2.0 with credentials",
                format!("whole after each of {steps} steps"),
            );
            break;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_room_the_directory_stays_with_its_release() -> anyhow::Result<()> {
    without_room("0.2.0", "0.2.0", &["CURRENT", "state-1", "raft-log"]).await?;
    // The size of format 3 is known only after sled has opened it, which changes its files.
    without_room("0.3.0", "0.4.0", &["CURRENT", "raft-log"]).await
}

/// Starts on a full disk with the archive of `writer`, and then goes back to the release `reader`.
async fn without_room(writer: &str, reader: &str, unchanged: &[&str]) -> anyhow::Result<()> {
    let Some(base) = loopfs::usable(env!("CARGO_TARGET_TMPDIR"))? else { return Ok(()) };
    let Some(old) = released(reader)? else { return Ok(()) };
    let disk = LoopFs::create(base, 200 << 20)?;
    let (dir, archive) = (disk.path(), archive(writer));
    let (root, filler) = (dir.to_string_lossy(), dir.join("filler"));
    tar(&["-xzf", &archive, "-C", &root])?;
    let all_but = free(&dir)? - (16 << 20);
    fallocate(std::fs::File::create(&filler)?, FallocateFlags::empty(), 0, all_but)?;
    let serve = |program: &Path| {
        let addresses = ["--client-addr", "127.0.0.1:0", "--peer-addr", "127.0.0.1:0"];
        let mut serve = Command::new(program);
        serve.args(["serve", "--moved", "--data-dir"]).arg(dir.join("data")).args(addresses);
        serve.output().map(|ended| String::from_utf8_lossy(&ended.stderr).into_owned())
    };
    let said = serve(&holdfast()?)?;
    ensure!(said.contains("error[no-room-to-migrate]") && said.contains("needs 2"), "{said}");
    // The refused start has changed only the modes of these files.
    tar(&["-xzf", &archive, "-C", &root, "--one-top-level=before"])?;
    for name in unchanged {
        let [before, now] = ["before/data", "data"].map(|data| dir.join(data).join(name));
        ensure!(Command::new("diff").arg("-r").args([before, now]).status()?.success(), "{name}");
    }
    std::fs::remove_file(filler)?;
    Node::start(&old, &dir, "--moved").await?.answers_again().await?;
    check(&dir).await?;
    let said = serve(&old)?;
    ensure!(said.contains("error[newer-format]"), "{said}");
    Ok(())
}

fn archive(release: &str) -> String {
    format!("{}/data/{release}-busy.tar.gz", env!("CARGO_MANIFEST_DIR"))
}

/// Kills the migration of a directory from `release` at each step, or below full scale at every `stride`th.
/// `more` adds release-specific data; see [`record`].
async fn killed_at_each_step(
    release: &str,
    stride: usize,
    more: impl AsyncFn(&Node) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let archive = archive(release);
    if let Some(program) = to_record(release, Path::new(&archive))? {
        record(&program, &archive, more).await?;
    }
    let dir = tempfile::tempdir()?;
    tar(&["-xzf", &archive, "-C", &dir.path().to_string_lossy()])?;
    check(dir.path()).await?;
    if !has_strace() {
        return skip("strace is missing, or not allowed");
    }
    for (kills, steps) in (1..).step_by(scale(1, stride)).enumerate() {
        let dir = tempfile::tempdir()?;
        tar(&["-xzf", &archive, "-C", &dir.path().to_string_lossy()])?;
        let had_started = kill_after(steps, &dir.path().join("data"))?;
        check(dir.path()).await.with_context(|| format!("killed after {steps} steps"))?;
        if had_started {
            ensure!(kills > 2, "the migration was not seen");
            report(
                &format!("migration of {release}, killed between its steps"),
                format!("whole after {kills} of {kills} kills"),
            );
            break;
        }
    }
    Ok(())
}

/// Starts a slowed node, and kills it after `steps` migration steps. Returns whether it was serving by then.
fn kill_after(steps: usize, data: &Path) -> anyhow::Result<bool> {
    let mut strace = Command::new("strace");
    strace.args([
        "-f",
        "-qq",
        "--seccomp-bpf",
        &format!("--trace={STEPS}"),
        &format!("--inject={STEPS}:delay_enter=2000"),
    ]);
    strace.arg(holdfast()?).args(["serve", "--moved", "--data-dir"]).arg(data);
    strace.args(["--client-addr", "127.0.0.1:0", "--peer-addr", "127.0.0.1:0"]);
    let mut strace = strace.stderr(Stdio::piped()).process_group(0).spawn()?;
    let (mut done, mut outcome, mut said) = (0, None, String::new());
    // Read strace's output to the end. The output ends when the node exits.
    for line in BufReader::new(strace.stderr.take().context("a pipe")?).lines() {
        let line = line?;
        done += usize::from(line.contains("(DELAYED)"));
        if outcome.is_none() && (done == steps || line.contains("serves clients")) {
            kill_process_group(Pid::from_child(&strace), Signal::KILL)?;
            outcome = Some(done < steps);
        }
        said += &line;
    }
    strace.wait()?;
    if let Ok(lock) = std::fs::File::open(data.join("LOCK")) {
        lock.lock()?;
    }
    outcome.context(said)
}

async fn check(dir: &Path) -> anyhow::Result<()> {
    let (contents, [owner, waiter, upload_id, id]): (String, Open) =
        serde_json::from_slice(&std::fs::read(dir.join("expected.json"))?)?;
    let node = Node::start(&holdfast()?, dir, "--moved").await?;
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

/// Runs an old release's binary to fill a data directory, and archives it. `more` adds data specific to that release.
async fn record(
    program: &Path,
    archive: &str,
    more: impl AsyncFn(&Node) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut node = Node::start(program, dir.path(), "--form").await?;
    // Fill in two parts. The clean stop saves the first part in the state store; the second stays in the Raft log.
    node.fill().await?;
    node.process.signal(Signal::TERM)?;
    node.process.wait_end(HANG)?;
    let mut node = Node::start(program, dir.path(), "--form").await?;
    let open = begin_work(&node).await?;
    more(&node).await?;
    let expected = serde_json::to_vec(&(node.contents().await?, open))?;
    std::fs::write(dir.path().join("expected.json"), expected)?;
    node.process.kill();
    let root = dir.path().to_string_lossy();
    tar(&["--sparse", "-czf", archive, "-C", &root, "data", "expected.json"])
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
