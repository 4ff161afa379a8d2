//! Rolling upgrades from each release to this one, and rollbacks while they are still possible.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, ensure};
use holdfast_client::{Client, Credential, Error, HeldLock};
use holdfast_cluster_tests::machines::{self, Machine, Site};
use holdfast_cluster_tests::{HANG, holdfast, http, patient, released, report, scale, wait_for};
use tokio::task::JoinHandle;

use crate::quick::locks::named::{enqueue, granted, lasting_lock};
use crate::system::machines::load::Load;
use crate::system::machines::{
    OBJECT, REFUSED_FOR, all_there, client_of, leader, one_leader_a_term, peer_addr, restart,
    serve_unit, start, status_of, voters, votes, write,
};

/// The peer address that 0.1.0 advertises by default.
const LOOPBACK: &str = "127.0.0.1:7481";

// guarantee: old-data-opens
#[test]
fn nodes_of_0_1_0_are_replaced_one_by_one_under_load() -> anyhow::Result<()> {
    let Some(old) = released("0.1.0")? else { return Ok(()) };
    machines::test(3, async |site| {
        let new = holdfast()?;
        site.machines().iter().for_each(|machine| machine.install(&old));
        start(site, peer_addr).await?;
        let (load, state) = (Load::start(site).await?, site.client().state());
        let object = state.get_object_id(OBJECT.0, OBJECT.1).await?;
        for number in 1..=3 {
            replace(site, number, &new).await.with_context(|| format!("machine {number}"))?;
            load.go_on().await?;
            // Older nodes cannot read `add` or lock entries, so both calls are refused until every node is upgraded.
            let client = client_of(site, &[number]);
            if number < 3 {
                let added = client.state().add(object, "sum", 1).await.map(drop);
                let held = client.locks().hold("job", &Default::default()).await.map(drop);
                for answer in [added, held] {
                    let refused = answer.expect_err("an entry that older nodes cannot read");
                    let reason = refused.reason().unwrap_or_default();
                    ensure!(["UPGRADE_PENDING", "UNIMPLEMENTED"].contains(&reason), "{refused}");
                }
            }
        }
        let adds = async || state.add(object, "sum", 1).await.ok();
        wait_for("all nodes know the newest calls", HANG, adds).await?;
        let (written, _) = load.end().await?;
        report(
            &format!("upgrade from 0.1.0 under {} writers", Load::writers()),
            format!("{written} writes, 0 failed"),
        );

        // A rollback is no longer possible. The old program reports this, and damages nothing.
        let keys = write(&client_of(site, &[1, 2, 3]), "upgraded", scale(100, 20)).await?;
        let third = site.machine(3);
        third.stop().await?;
        third.install(&old);
        restart(third, &[])?;
        let ends = async || third.check().is_err().then_some(());
        wait_for("the old program ends", HANG, ends).await?;
        let said = third.said()?;
        ensure!(said.contains("error[newer-format]"), "{said}");
        // The directory is unchanged: the new program runs on it, and the node's vote counts.
        third.kill();
        third.install(&new);
        restart(third, &[])?;
        site.machine(2).kill();
        all_there(&client_of(site, &[1, 3]), &keys).await?;
        site.machine(2).serve(&[])?;
        secure(site, &keys).await
    })
}

// guarantee: old-data-opens, lock-capacity
#[test]
fn nodes_of_0_2_0_are_replaced_one_by_one_under_load() -> anyhow::Result<()> {
    let Some(old) = released("0.2.0")? else { return Ok(()) };
    machines::test(3, async |site| {
        site.machines().iter().for_each(|machine| machine.install(&old));
        start(site, peer_addr).await?;
        let keys = write(&client_of(site, &[1, 2, 3]), "old", 20).await?;
        let (load, mut queue) = (Load::start(site).await?, Queue::start(site).await?);
        for number in 1..=3 {
            weights_are_refused(site).await.with_context(|| format!("before machine {number}"))?;
            queue.move_up().await?;
            replace(site, number, &holdfast()?)
                .await
                .with_context(|| format!("machine {number}"))?;
            load.go_on().await?;
            for machine in site.machines() {
                let version = status_of(machine).await?.version;
                let is_new = version == env!("CARGO_PKG_VERSION");
                ensure!(is_new == (machine.number() <= number), "{machine} runs {version}");
            }
            has_spare(site).await?;
        }
        queue.end_with_weights().await?;
        let (written, _) = load.end().await?;
        report(
            &format!("upgrade from 0.2.0 under {} writers", Load::writers()),
            format!("{written} writes, 0 failed"),
        );
        secure(site, &keys).await
    })
}

// guarantee: old-data-opens
#[test]
fn nodes_of_0_3_0_are_replaced_one_by_one_under_load() -> anyhow::Result<()> {
    replaced_with_a_step_back("0.3.0", go_back)
}

// guarantee: old-data-opens
#[test]
fn nodes_of_0_4_0_are_replaced_one_by_one_under_load() -> anyhow::Result<()> {
    replaced_with_a_step_back("0.4.0", go_back)
}

// The format is the same, so a node goes back on its own directory.
// guarantee: old-data-opens
#[test]
fn nodes_of_0_5_0_are_replaced_one_by_one_under_load() -> anyhow::Result<()> {
    replaced_with_a_step_back("0.5.0", async |site, old| replace(site, 3, old).await)
}

// guarantee: old-data-opens
#[test]
#[ignore = "the releases before and after it have the same formats, so scripts/dev/full-size runs it"]
fn nodes_of_0_6_0_are_replaced_one_by_one_under_load() -> anyhow::Result<()> {
    replaced_with_a_step_back("0.6.0", async |site, old| replace(site, 3, old).await)
}

// guarantee: old-data-opens
#[test]
fn nodes_of_0_7_0_are_replaced_one_by_one_under_load() -> anyhow::Result<()> {
    replaced_with_a_step_back("0.7.0", async |site, old| replace(site, 3, old).await)
}

// guarantee: old-data-opens
#[test]
fn nodes_of_0_8_0_are_replaced_one_by_one_under_load() -> anyhow::Result<()> {
    replaced_with_a_step_back("0.8.0", async |site, old| replace(site, 3, old).await)
}

// guarantee: old-data-opens
#[test]
#[ignore = "0.10.0 has the same formats and feature level, so scripts/dev/full-size runs it"]
fn nodes_of_0_9_0_are_replaced_one_by_one_under_load() -> anyhow::Result<()> {
    replaced_with_a_step_back("0.9.0", async |site, old| replace(site, 3, old).await)
}

// guarantee: old-data-opens
#[test]
fn nodes_of_0_10_0_are_replaced_one_by_one_under_load() -> anyhow::Result<()> {
    replaced_with_a_step_back("0.10.0", async |site, old| replace(site, 3, old).await)
}

fn replaced_with_a_step_back(
    release: &str,
    go_back: impl AsyncFn(&Site, &Path) -> anyhow::Result<()> + Send + Sync,
) -> anyhow::Result<()> {
    let Some(old) = released(release)? else { return Ok(()) };
    machines::test(3, async |site| {
        site.machines().iter().for_each(|machine| machine.install(&old));
        start(site, peer_addr).await?;
        let keys = write(&client_of(site, &[1, 2, 3]), "old", 20).await?;
        let (load, mut queue) = (Load::start(site).await?, Queue::start(site).await?);
        let new = holdfast()?;
        replace(site, 3, &new).await?;
        load.go_on().await?;
        go_back(site, &old).await.context("the way back")?;
        for number in 1..=3 {
            queue.move_up().await?;
            replace(site, number, &new).await.with_context(|| format!("machine {number}"))?;
            load.go_on().await?;
            has_spare(site).await?;
        }
        queue.end_with_weights().await?;
        let (written, _) = load.end().await?;
        report(
            &format!("upgrade from {release} under {} writers", Load::writers()),
            format!("{written} writes, 0 failed"),
        );
        secure(site, &keys).await
    })
}

/// Follows the guide: replaces the upgraded third node by an empty one of the `old` release.
async fn go_back(site: &Site, old: &Path) -> anyhow::Result<()> {
    let (first, third) = (site.machine(1), site.machine(3));
    third.stop().await?;
    third.install(old);
    restart(third, &[])?;
    third.ends(HANG).await?;
    let said = third.said()?;
    ensure!(said.contains("error[newer-format]"), "{said}");
    first.holdfast(&["members", "remove", "n3", "--endpoints", &first.endpoint()])?.ok()?;
    std::fs::remove_dir_all(third.data_dir())?;
    serve_unit(site, third, &peer_addr(third))?;
    votes(site, 3).await?;
    has_everything(site).await
}

#[test]
fn a_false_quorum_of_the_released_program_is_mended() -> anyhow::Result<()> {
    let Some(old) = released("0.1.0")? else { return Ok(()) };
    let all = [[1, 2, 3], [2, 1, 3], [2, 3, 1], [1, 3, 2], [3, 1, 2], [3, 2, 1]];
    let told = AtomicBool::new(true);
    for order in &all[..scale(6, 3)] {
        let upgrade = async |site: &Site| {
            let is_told = mend(site, &old, order).await?;
            told.fetch_and(is_told, Ordering::Relaxed);
            Ok(())
        };
        machines::test(3, upgrade).with_context(|| format!("machines in the order {order:?}"))?;
    }
    ensure!(told.into_inner(), "no log says what was wrong");
    Ok(())
}

#[test]
fn the_empty_nodes_of_a_false_quorum_elect_nobody() -> anyhow::Result<()> {
    let Some(old) = released("0.1.0")? else { return Ok(()) };
    machines::test(3, async |site| {
        let keys = false_quorum(site, &old).await?;
        site.machines().iter().for_each(Machine::kill);
        let new = holdfast()?;
        for number in [2, 3] {
            site.machine(number).install(&new);
            serve_unit(site, site.machine(number), &[])?;
        }
        let without = client_of(site, &[2, 3]).with_timeout(REFUSED_FOR);
        let written = write(&without, "empty", 1).await;
        ensure!(written.is_err(), "two nodes without data acknowledged a write");
        site.machine(1).install(&new);
        serve_unit(site, site.machine(1), &[])?;
        all_there(&client_of(site, &[1, 2, 3]), &keys).await
    })
}

/// A lock that has a holder and a waiter throughout an upgrade.
struct Queue {
    client: Client,
    held: HeldLock,
    waiters: VecDeque<JoinHandle<Result<HeldLock, Error>>>,
}

impl Queue {
    async fn start(site: &Site) -> anyhow::Result<Queue> {
        let client = site.client();
        let (held, mut waiters) = (lasting_lock(&client, "job").hold().await?, VecDeque::new());
        for _ in 0..4 {
            waiters.push_back(enqueue(&client, lasting_lock(&client, "job")).await?);
        }
        Ok(Queue { client, held, waiters })
    }

    /// Passes the lock to the first waiter. Nodes of older releases notify all waiters of that grant, not just one.
    async fn move_up(&mut self) -> anyhow::Result<()> {
        let locks = self.client.locks();
        ensure!(self.held.is_live() && locks.release("job", self.held.grant().token).await?);
        self.held = granted(self.waiters.pop_front().context("a waiter")?).await?;
        let seen = locks.describe("job").await?.context("it is held")?;
        ensure!(
            seen.holders.len() == 1 && seen.holders[0].0.grant == self.held.grant(),
            "{seen:?}"
        );
        ensure!(seen.waiting.len() >= self.waiters.len(), "{seen:?}");
        ensure!(!self.waiters.iter().any(JoinHandle::is_finished), "another waiter took the grant");
        Ok(())
    }

    /// Checks that weighted requests queue behind the pre-upgrade holder and waiter, and then share the lock.
    async fn end_with_weights(mut self) -> anyhow::Result<()> {
        let shared = lasting_lock(&self.client, "other").shared();
        wait_for("the level rises", HANG, async || shared.hold().await.ok()).await?;
        let lock = lasting_lock(&self.client, "job").capacity(5);
        let light = enqueue(&self.client, lock.clone().weight(2)).await?;
        let heavy = enqueue(&self.client, lock.weight(3)).await?;
        self.move_up().await?;
        self.held.release().await?;
        let (light, heavy) = (granted(light).await?, granted(heavy).await?);
        light.release().await?;
        Ok(heavy.release().await?)
    }
}

/// Checks that a partly upgraded cluster refuses weighted locks, whichever node gets the request and whichever leads.
async fn weights_are_refused(site: &Site) -> anyhow::Result<()> {
    for number in 1..=3 {
        let lock = lasting_lock(&client_of(site, &[number]), "weighted").capacity(5).weight(2);
        let refused = lock.hold().await.err().context("older nodes know no weights")?;
        ensure!(refused.reason() == Some("UPGRADE_PENDING"), "n{number}: {refused:?}");
    }
    ensure!(site.client().locks().get("weighted").await?.is_none());
    Ok(())
}

/// An upgraded cluster reports that it is not secured, and one command secures it.
async fn secure(site: &Site, keys: &[String]) -> anyhow::Result<()> {
    let (second, endpoint) = (site.machine(2), site.machine(2).endpoint());
    let is_ready = async || second.status().await.ok()?.ready.then_some(());
    wait_for("it is ready", HANG, is_ready).await?;
    let metrics = http::get(&endpoint, "/metrics").await?.body;
    ensure!(metrics.contains("holdfast_insecure_network 1"), "{metrics}");
    let file = second.data_dir().with_extension("credential");
    let secure = ["trust", "secure", "--endpoints", &endpoint, "--file", &file.to_string_lossy()];
    second.holdfast(&secure)?.ok()?;
    ensure!(all_there(&client_of(site, &[2]), keys).await.is_err(), "plain text is served");
    let credential = Some(Credential::read(&file)?);
    let config = patient(vec![endpoint.clone()]);
    all_there(&Client::connect_with(config, credential), keys).await
}

/// Reproduces a bug of the old release: with default peer addresses, only the first of three nodes gets the writes.
async fn false_quorum(site: &Site, old: &Path) -> anyhow::Result<Vec<String>> {
    site.machines().iter().for_each(|machine| machine.install(old));
    start(site, |_| Vec::new()).await?;
    let keys = write(&client_of(site, &[1]), "only-on-n1", scale(200, 20)).await?;
    for number in [2, 3] {
        let applied = status_of(site.machine(number)).await?.applied_index;
        ensure!(applied == 0, "machine {number} has data: this is no false quorum");
    }
    Ok(keys)
}

/// Sets up `false_quorum`, and upgrades its nodes in `order`. Returns whether a node's log explains the problem.
async fn mend(site: &Site, old: &Path, order: &[u8]) -> anyhow::Result<bool> {
    let keys = false_quorum(site, old).await?;
    one_leader_a_term(site, async {
        for number in order {
            let machine = site.machine(*number);
            machine.stop().await?;
            machine.install(&holdfast()?);
            serve_unit(site, machine, &[])?;
        }
        all_there(&client_of(site, &[1, 2, 3]), &keys).await?;
        votes(site, 3).await?;
        has_everything(site).await
    })
    .await?;
    site.machine(1).kill();
    all_there(&client_of(site, &[2, 3]), &keys).await?;
    let is_told = |line: &str| !line.contains(" INFO ") && line.contains(LOOPBACK);
    let said = site.machines().iter().map(Machine::said).collect::<Result<Vec<_>, _>>()?;
    Ok(said.iter().flat_map(|log| log.lines()).any(is_told))
}

/// Stops a machine's node and starts another release. Returns when the node has caught up.
async fn replace(site: &Site, number: u8, program: &Path) -> anyhow::Result<()> {
    let machine = site.machine(number);
    let status = machine.stop().await?;
    ensure!(status.code() == Some(0), "it ended with {status}");
    machine.install(program);
    restart(machine, &[])?;
    wait_for("it is ready", HANG, async || machine.status().await.ok()?.ready.then_some(()))
        .await?;
    has_everything(site).await
}

/// Follows the guide: waits until `status` reports a spare node. The leader may run either release.
async fn has_spare(site: &Site) -> anyhow::Result<()> {
    let first = site.machine(1);
    wait_for("status says that the next node may stop", HANG, async || {
        let said = first.holdfast(&["status", "--endpoints", &first.endpoint()]).ok()?;
        said.stdout.starts_with("Healthy. One more node can fail.").then_some(())
    })
    .await
}

/// Waits until every voter has all log entries that the leader had when this function was called.
async fn has_everything(site: &Site) -> anyhow::Result<()> {
    let last = leader(site).await?.1.last_log_index;
    wait_for("every voter has everything", HANG, async || {
        let (_, status) = leader(site).await.ok()?;
        voters(&status).iter().all(|voter| voter.matched_index >= last).then_some(())
    })
    .await
}
