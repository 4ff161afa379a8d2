//! The current build migrates each old release's data directory without loss, including open leases and uploads. This
//! holds even if the node is killed at any step of the migration.
// guarantee: old-data-opens

use std::io::{BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::loopfs::{self, LoopFs};
use holdfast_cluster_tests::{has_strace, holdfast, report, scale, skip};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::process::{Pid, Signal, kill_process_group};

use super::frozen::{reset_to_0_2_0, secured_by_0_2_0, unpack};
use super::old_data::is_whole;
use crate::system::disks::quota::free;

/// The system calls that mark the end of a migration step.
const STEPS: &str = "/^(fsync|fdatasync|rename.*|unlink.*|mkdir.*|rmdir)$";

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_of_0_1_0_survives_a_kill_at_each_step() -> anyhow::Result<()> {
    killed_at_each_step("0.1.0", 17).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_of_0_2_0_survives_a_kill_at_each_step() -> anyhow::Result<()> {
    killed_at_each_step("0.2.0", 17).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_of_0_3_0_survives_a_kill_at_each_step() -> anyhow::Result<()> {
    killed_at_each_step("0.3.0", 11).await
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
            unpack(&format!("{release}-busy"), &dir)?;
            rustix::fs::syncfs(std::fs::File::open(&dir)?)?;
            let had_started = kill_after(steps, &dir.join("data"))?;
            loopfs::cut(&disks)?;
            disks[0].reboot()?;
            is_whole(&dir, "--moved")
                .await
                .with_context(|| format!("{release}, cut after {steps} steps"))?;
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

#[tokio::test(flavor = "multi_thread")]
async fn credentials_of_0_2_0_survive_a_kill_at_each_step() -> anyhow::Result<()> {
    if !has_strace() {
        return skip("strace is missing, or not allowed");
    }
    let cluster = secured_by_0_2_0().await?;
    let data = cluster.data_dir(0);
    for steps in (scale(1, 30)..).step_by(scale(1, 1000)) {
        reset_to_0_2_0(&cluster)?;
        let had_started = kill_after(steps, &data)?;
        cluster.start_node(0)?;
        cluster.leader().await?;
        let get = |file| cluster.run(&format!("state get demo key --credential @/{file}"));
        ensure!(get("kept")?.stdout.trim() == "1", "killed after {steps} steps");
        ensure!(get("removed")?.code == Some(5), "killed after {steps} steps");
        let listed = cluster.json("clients list")?;
        let names = listed["clients"].as_array().into_iter().flatten().map(|it| &it["name"]);
        ensure!(names.eq(["admin", "kept"]), "{listed}");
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
    without_room("0.2.0", &["CURRENT", "state-1", "raft-log"]).await?;
    // The size of format 3 is known only after sled has opened it, which changes its files.
    without_room("0.3.0", &["CURRENT", "raft-log"]).await
}

/// Starts on a full disk with the archive of `release`, and then with enough space.
async fn without_room(release: &str, unchanged: &[&str]) -> anyhow::Result<()> {
    let Some(base) = loopfs::usable(env!("CARGO_TARGET_TMPDIR"))? else { return Ok(()) };
    let disk = LoopFs::create(base, 200 << 20)?;
    let (dir, archive) = (disk.path(), format!("{release}-busy"));
    let (filler, before) = (dir.join("filler"), tempfile::tempdir()?);
    unpack(&archive, &dir)?;
    let all_but = free(&dir)? - (16 << 20);
    fallocate(std::fs::File::create(&filler)?, FallocateFlags::empty(), 0, all_but)?;
    let addresses = ["--client-addr", "127.0.0.1:0", "--peer-addr", "127.0.0.1:0"];
    let mut serve = Command::new(holdfast()?);
    serve.args(["serve", "--moved", "--data-dir"]).arg(dir.join("data")).args(addresses);
    let said = String::from_utf8_lossy_owned(serve.output()?.stderr);
    ensure!(said.contains("error[no-room-to-migrate]") && said.contains("needs 2"), "{said}");
    // The refused start has changed only the modes of these files.
    unpack(&archive, before.path())?;
    for name in unchanged {
        let [before, now] = [before.path(), &dir].map(|root| root.join("data").join(name));
        ensure!(Command::new("diff").arg("-r").args([before, now]).status()?.success(), "{name}");
    }
    std::fs::remove_file(filler)?;
    is_whole(&dir, "--moved").await
}

/// Kills the migration of a directory from `release` at each step, or below full scale at every `stride`th.
async fn killed_at_each_step(release: &str, stride: usize) -> anyhow::Result<()> {
    if !has_strace() {
        return skip("strace is missing, or not allowed");
    }
    for (kills, steps) in (1..).step_by(scale(1, stride)).enumerate() {
        let dir = tempfile::tempdir()?;
        unpack(&format!("{release}-busy"), dir.path())?;
        let had_started = kill_after(steps, &dir.path().join("data"))?;
        is_whole(dir.path(), "--moved")
            .await
            .with_context(|| format!("killed after {steps} steps"))?;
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
