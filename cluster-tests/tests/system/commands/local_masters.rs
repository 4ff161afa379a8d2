//! The local cluster runs lasting masters, fails them over, and leaves none of their processes behind.

use std::path::Path;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Child, Ended, HANG, User, wait_for};

use super::local_cluster::script;

/// Waits until a master has logged a job above `after`, and returns the numbers of all its jobs.
async fn jobs(local: &User, master: &str, after: u64) -> anyhow::Result<Vec<u64>> {
    wait_for("another job", HANG, async || {
        let log = script(local, &format!("logs {master}")).ok()?;
        let number = |line: &str| line.split_once(" job ")?.1.split(' ').next()?.parse().ok();
        let numbers: Vec<u64> = log.lines().filter_map(number).collect();
        (*numbers.last()? > after).then_some(numbers)
    })
    .await
}

fn states(local: &User) -> anyhow::Result<Vec<String>> {
    let listed = local.json("ps")?;
    let masters = listed["masters"].as_array().into_iter().flatten();
    Ok(masters.filter_map(|it| it["state"].as_str()).map(str::to_owned).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn masters_fail_over_and_come_back() -> anyhow::Result<()> {
    let local = User::new()?;
    script(&local, "up -n 1 --base-port 0 --masters 2")?;
    local.run("up --masters 2")?.refused(9, "already-up", "")?;
    ensure!(local.ok("ps -o jsonl")?.lines().count() == 1, "only the node");
    jobs(&local, "master-a", 0).await?;
    let failover = local.json("local failover")?;
    let [from, to] = ["from", "to"].map(|key| failover[key].as_str().unwrap_or_default());
    ensure!(local.ok("changesource list")?.contains(to), "{failover}");
    let last = *jobs(&local, from, 0).await?.last().context("a job")?;
    // The killed master may have ended between a job and its line in the log.
    let next = jobs(&local, to, last).await?;
    ensure!(next.contains(&(last + 1)) || next.contains(&(last + 2)), "{next:?} after {last}");
    local.run("local failover")?.fails(1, &[&format!("local start {from}")])?;

    script(&local, "up")?;
    script(&local, &format!("pause {to}"))?;
    jobs(&local, from, last).await?;
    local.run("local failover")?.fails(1, &[&format!("local resume {to}")])?;
    script(&local, "resume")?;
    ensure!(states(&local)? == ["running", "running"]);

    script(&local, "master remove master-a")?;
    ensure!(!local.ok("master list")?.contains("master-a"));
    local.run("local kill master-a")?.refused(2, "usage", "neither a node nor a local master")?;
    script(&local, "down")?;
    ensure!(states(&local)? == ["stopped"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn other_programs_are_spared_and_commands_are_awaited() -> anyhow::Result<()> {
    let local = User::new()?;
    local.ok("up -n 1 --base-port 0")?;
    local.run("local master add n2")?.refused(2, "usage", "the name of a node")?;
    local.run("local master add typo -- ./missing")?.refused(1, "command-failed", "./missing")?;
    ensure!(states(&local)?.is_empty());

    let claim = "changesource claim hg --as stranger -- cat".split(' ');
    let stranger = Child::start(local.command("holdfast").args(claim))?;
    let owns = async || local.ok("changesource list").ok().filter(|it| it.contains("stranger"));
    wait_for("the other program owns it", HANG, owns).await?;
    let mut add = local.command("holdfast");
    add.args("local master add mine --source hg -- sh -c".split(' '));
    Ended::of(add.arg("trap '' TERM; echo pid $$; exec sleep 600"), HANG)?.ok()?;
    local.run("local master add mine")?.refused(9, "already-up", "")?;
    local.run("local failover")?.refused(1, "claimed", "owned by stranger")?;
    ensure!(states(&local)? == ["running"]);

    stranger.signal(rustix::process::Signal::TERM)?;
    let pid = async || {
        let log = local.ok("logs mine").ok()?;
        log.lines().rev().find_map(|line| line.strip_prefix("pid ")).map(str::to_owned)
    };
    let pid = wait_for("the command runs", HANG, pid).await?;
    local.ok("local kill mine")?;
    local.ok("down")?;
    ensure!(!Path::new("/proc").join(pid).exists(), "the command of the killed master still runs");
    Ok(())
}

fn shell(local: &User, script: &str) -> anyhow::Result<Ended> {
    Ended::of(local.command("sh").args(["-ec", script]), 2 * HANG)
}

#[test]
fn a_command_that_dies_at_once_is_a_failure() -> anyhow::Result<()> {
    let local = User::new()?;
    local.ok("up -n 1 --base-port 0")?;
    let add = "holdfast local master add broken -- sh -c 'sleep 0.1; echo no settings; exit 3'";
    shell(&local, add)?.fails(1, &["broken ended at its start", "no settings"])?;
    ensure!(states(&local)?.is_empty());
    local.ok("local master add sound")?;
    shell(&local, add)?.ok()?;
    local.run("local failover")?.fails(1, &["broken ended", "no settings", "local start sound"])?;
    local.run("local start broken")?.fails(1, &["no settings"])?;
    Ok(())
}

#[test]
fn no_process_keeps_the_descriptors_of_its_caller() -> anyhow::Result<()> {
    let script = "flock held holdfast up -n 1 --base-port 0
        flock -n held holdfast local master add mine
        flock -n held true";
    shell(&User::new()?, script)?.ok().map(drop)
}

#[test]
fn masters_with_machines_are_spread() -> anyhow::Result<()> {
    let local = User::new()?;
    local.ok("up -n 1 --base-port 0")?;
    for (source, machine) in [("app", "one"), ("mail", "one"), ("app", "two"), ("mail", "two")] {
        local.ok(&format!("local master add {source}@{machine} --source {source}"))?;
    }
    let moved = super::local_cluster::script(&local, "spread")?;
    ensure!(moved.trim() == "moved app from app@one to app@two", "{moved}");
    local.ok("local stop app@one").map(drop)
}

#[test]
fn a_master_is_told_that_a_group_runs_one_command() -> anyhow::Result<()> {
    let local = User::new()?;
    local.ok("up -n 1 --base-port 0")?;
    local.ok("changesource group join app project")?;
    local.ok("changesource group join docs project")?;
    local.ok("local master add one --source app")?;
    let Ended { code, stderr, .. } = local.run("local master add two --source docs")?;
    ensure!(code == Some(0) && stderr.contains("only that master's command runs"), "{stderr}");
    Ok(())
}
