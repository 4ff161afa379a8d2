//! A rolling upgrade from the previous release, with a step back.

use std::collections::VecDeque;
use std::path::Path;

use anyhow::{Context as _, ensure};
use holdfast_client::{Client, Credential, Error, HeldLock};
use holdfast_cluster_tests::machines::{self, Site};
use holdfast_cluster_tests::{
    Ended, HANG, User, holdfast, http, patient, previous_release, released, report, wait_for,
};
use tokio::task::JoinHandle;

use crate::quick::locks::named::{enqueue, granted, lasting_lock};
use crate::system::machines::load::Load;
use crate::system::machines::{
    all_there, client_of, leader, peer_addr, restart, start, voters, write,
};

// guarantee: old-data-opens, lock-capacity
#[test]
fn nodes_of_the_previous_release_are_replaced_one_by_one_under_load() -> anyhow::Result<()> {
    let Some(old) = released(previous_release())? else { return Ok(()) };
    machines::test(3, async |site| {
        site.machines().iter().for_each(|machine| machine.install(&old));
        start(site, peer_addr).await?;
        let keys = write(&client_of(site, &[1, 2, 3]), "old", 20).await?;
        let (load, mut queue) = (Load::start(site).await?, Queue::start(site).await?);
        let new = holdfast()?;
        replace(site, 3, &new).await?;
        load.go_on().await?;
        replace(site, 3, &old).await.context("the way back")?;
        for number in 1..=3 {
            queue.move_up().await?;
            if number == 3 {
                tells(site, "waits for n3").await?;
            }
            replace(site, number, &new).await.with_context(|| format!("machine {number}"))?;
            load.go_on().await?;
            has_spare(site).await?;
        }
        tells(site, &format!("feature level {}\n", holdfast_machine::level::KNOWN)).await?;
        queue.end_with_weights().await?;
        let (written, _) = load.end().await?;
        report(
            &format!("upgrade from {} under {} writers", previous_release(), Load::writers()),
            format!("{written} writes, 0 failed"),
        );
        secure(site, &keys).await
    })
}

#[test]
fn a_local_roll_returns_once_the_upgrade_is_complete() -> anyhow::Result<()> {
    let Some(old) = released(previous_release())? else { return Ok(()) };
    let user = User::new()?;
    Ended::of(user.command(old).args(["up", "--base-port", "0"]), HANG)?.ok()?;
    user.ok("local roll")?;
    assert_eq!(user.json("status")?["feature_level"], holdfast_machine::level::KNOWN);
    Ok(())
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

    /// Passes the lock to the first waiter.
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

/// Waits until `status` and `doctor` say this about the feature level.
async fn tells(site: &Site, text: &str) -> anyhow::Result<()> {
    let first = site.machine(1);
    let says = |verb| {
        first
            .holdfast(&[verb, "--endpoints", &first.endpoint()])
            .is_ok_and(|it| it.stdout.contains(text))
    };
    wait_for(text, HANG, async || (says("status") && says("doctor")).then_some(())).await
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
