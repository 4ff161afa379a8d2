//! Runs every maintenance operation on a live cluster, while programs write, watch, hold a lock and wait for a lock.
//! The programs notice nothing but latency.
// guarantee: safe-membership-changes, graceful-shutdown

use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::{Client, LockOptions, WatchOptions};
use holdfast_cluster_tests::machines::{self, Site};
use holdfast_cluster_tests::{HANG, bound, millis, report, scale, wait_for};
use tokio::sync::oneshot;

use super::load::Load;
use super::{begin, leader, votes};
use crate::system::monitoring::status::verdict;

#[test]
fn programs_notice_nothing_of_maintenance() -> anyhow::Result<()> {
    machines::test(5, async |site| {
        for machine in &site.machines()[..3] {
            begin(site, machine, &[]).await?;
        }
        let load = Load::start(site).await?;
        let (stop, stopped) = oneshot::channel();
        let client = site.client_with(|config| config.namespace = "watched".to_owned());
        let watching = tokio::spawn(watch_own_writes(client, stopped));
        let locks = site.client().locks();
        let options =
            LockOptions { ttl: bound(LockOptions::default().ttl), ..LockOptions::default() };
        let held = locks.hold("job", &options).await?;
        let next = site.client().locks();
        let next = tokio::spawn(async move { next.hold("job", &options).await });
        let waiter = async || locks.get("job").await.ok()??.waiting.pop();
        let waiter = wait_for("the next one waits", HANG, waiter).await?;

        maintain(site, &load).await?;

        ensure!(held.is_live() && !next.is_finished());
        held.release().await?;
        ensure!(next.await??.lease().lease().id == waiter, "it had lost its place");
        drop(stop);
        let watched = watching.await??;
        let (written, longest) = load.end().await?;
        report(
            &format!(
                "backup, 2 nodes added, 2 removed, 5 moves of the lead, a wiped disk and a roll, under {} writers",
                Load::writers()
            ),
            format!(
                "{written} writes, 0 failed, 0 lost, the slowest {longest:.2?}; a lock and a place in its queue \
                 kept, {watched} changes watched in order"
            ),
        );
        ensure!(longest < bound(Duration::from_secs(1)), "a write took {longest:?}");
        Ok(())
    })
}

async fn maintain(site: &Site, load: &Load) -> anyhow::Result<()> {
    let endpoints = [3, 4, 5].map(|number| site.machine(number).endpoint()).join(",");
    let try_run =
        |words: &[&str]| site.machine(3).holdfast(&[words, &["--endpoints", &endpoints]].concat());
    let run = async |words: &[&str]| {
        // A leader refuses a membership change if voters on an overloaded machine have been silent for two seconds.
        let ended = verdict(|| try_run(words), |ended| !ended.stderr.contains("quorum-at-risk"))?;
        ensure!(ended.code == Some(0), "{words:?}: {ended:?}");
        load.go_on().await.map(|()| ended.stdout)
    };
    let file = site.machine(3).data_dir().with_extension("backup");
    run(&["backup", &file.to_string_lossy(), "--verify"]).await?;
    for number in [4, 5] {
        begin(site, site.machine(number), &[]).await?;
    }
    for number in [1, 2] {
        run(&["members", "remove", &format!("n{number}")]).await?;
        site.machine(number).kill();
    }
    for _ in 0..5 {
        run(&["members", "lead"]).await?;
    }

    let (wiped, _) = leader(site).await?;
    let replace = ["members", "replace", &format!("n{}", wiped.number())];
    ensure!(try_run(&replace)?.stderr.contains("is alive"));
    wiped.kill();
    std::fs::remove_dir_all(wiped.data_dir())?;
    let said = run(&replace).await?;
    let line = said.split_once("holdfast serve ").context("a command")?.1;
    let line = line.replace(&format!("--client-addr {}", wiped.endpoint()), "");
    wiped.serve(&line.split_whitespace().collect::<Vec<_>>())?;
    votes(site, 3).await?;

    for machine in &site.machines()[2..] {
        ensure!(machine.stop().await?.success());
        machine.serve(&[])?;
        let is_safe = |said: &String| said.starts_with("Healthy. One more node can fail.");
        let has_spare = async || try_run(&["status"]).ok().map(|it| it.stdout).filter(is_safe);
        wait_for("the cluster has a spare", HANG, has_spare).await?;
        load.go_on().await?;
    }
    Ok(())
}

/// Writes until stopped, and checks that a watch shows exactly those writes. Returns the number of writes.
async fn watch_own_writes(client: Client, mut stop: oneshot::Receiver<()>) -> anyhow::Result<u64> {
    let object = client.state().get_object_id("watched", "Test").await?;
    let (mut watch, mut count) = (client.watch(WatchOptions::default()).await?, 0);
    while tokio::time::timeout(millis(scale(10, 50)), &mut stop).await.is_err() {
        count += 1;
        let written = client.state().set(object, "count", count.to_string()).await?;
        let change = tokio::time::timeout(HANG, watch.next()).await??;
        ensure!(change.revision == written.mod_revision, "{change:?} for {written:?}");
    }
    Ok(count)
}
