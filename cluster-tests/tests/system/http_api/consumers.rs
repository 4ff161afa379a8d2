//! The consumer of docs/guides/http.md misses nothing that `holdfast state follow` gets, also through each proxy.
// guarantee: follow

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context as _, ensure};
use holdfast_client::State;
use holdfast_cluster_tests::{Child, Cluster, HANG, Options, millis, scale};
use serde_json::Value;

use super::proxies::{self, Front, Kind};
use super::{Caller, expect, shell};

/// A process that prints batches, and those that it has printed, by revision.
struct Consumer {
    name: &'static str,
    process: Child,
    batches: BTreeMap<u64, Value>,
}

#[tokio::test(flavor = "multi_thread")]
async fn through_kills_restarts_and_a_cut() -> anyhow::Result<()> {
    if !proxies::are_installed()? {
        return Ok(());
    }
    let cluster = &Cluster::start(3, Options { network: true, ..Options::electing() }).await?;
    let haproxy = Front::start(Kind::Haproxy, cluster, &cluster.endpoints()).await?;
    let nginx = Front::start(Kind::Nginx, cluster, &cluster.endpoints()).await?;
    let script = "exec holdfast state follow o -o jsonl";
    let command = Child::start(shell(cluster)?.args(["-c", script]))?;
    let mut all = [
        Consumer { name: "command", process: command, batches: BTreeMap::new() },
        Consumer::start(cluster, "direct", &[0, 1, 2].map(|node| Caller::of(cluster, node)))?,
        Consumer::start(cluster, "haproxy", std::slice::from_ref(&haproxy.caller))?,
        Consumer::start(cluster, "nginx", std::slice::from_ref(&nginx.caller))?,
    ];
    let state = cluster.client_with(|config| config.call_timeout = HANG).state();
    let mut writer =
        Writer { object: state.get_object_id("o", "cli").await?, state, kept: Vec::new() };
    writer.meet(&mut all).await?;
    for _ in 0..scale(10, 1) {
        for fault in [Fault::Cut, Fault::LeaderKilled, Fault::AllKilled] {
            let is_over = AtomicBool::new(false);
            let strike = async {
                let struck = fault.strike(cluster).await;
                is_over.store(true, Ordering::Relaxed);
                struck
            };
            tokio::try_join!(strike, writer.write_until(&is_over))?;
            writer.meet(&mut all).await?;
            cluster.heal();
            cluster.settled().await?;
        }
    }
    for consumer in &all[1..] {
        consumer.compare(&all[0], &writer.kept).context(consumer.name)?;
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_master_through_the_proxies_of_a_secured_cluster() -> anyhow::Result<()> {
    if !proxies::are_installed()? {
        return Ok(());
    }
    let cluster = Cluster::start_secured(1).await?;
    for (name, kind) in [("haproxy", Kind::Haproxy), ("nginx", Kind::Nginx)] {
        let front = Front::start(kind, &cluster, &cluster.endpoints()).await?;
        let callers = std::slice::from_ref(&front.caller);
        let _master =
            proxies::example(&cluster, "A master", callers, [name, &format!("m-{name}")])?;
        let start = || proxies::example(&cluster, "A consumer", callers, [name, name]);
        let mut consumer = Consumer { name, process: start()?, batches: BTreeMap::new() };
        consumer.reach("last").await?;
        // After a restart, it goes on from its stored cursor.
        let is_stored = async || cluster.dir().join(name).exists().then_some(());
        cluster.wait("the cursor is stored", is_stored).await?;
        consumer.process.kill_and_hear().await;
        expect(&front.caller, 201, &format!("PUT /v1/state?object={name}&key=next"), &[], "1")?;
        consumer.process = start()?;
        consumer.reach("next").await?;
    }
    cluster.finish().await
}

#[derive(Clone, Copy)]
enum Fault {
    /// Cuts off the first node, where the direct consumer begins. It stays cut off until all consumers have gone on.
    Cut,
    LeaderKilled,
    AllKilled,
}

impl Fault {
    async fn strike(self, cluster: &Cluster) -> anyhow::Result<()> {
        match self {
            Fault::Cut => {
                cluster.partition(&[0]);
                cluster.leader_other_than(0, HANG).await.map(drop)
            }
            Fault::LeaderKilled => {
                let leader = cluster.leader().await?;
                cluster.kill(leader);
                cluster.leader_other_than(leader, HANG).await?;
                cluster.start_node(leader)
            }
            Fault::AllKilled => {
                cluster.kill_all();
                (0..cluster.size()).try_for_each(|node| cluster.start_node(node))?;
                cluster.settled().await
            }
        }
    }
}

struct Writer {
    state: State,
    object: i64,
    /// The keys that were written once.
    kept: Vec<String>,
}

impl Writer {
    /// Writes a new key, whose value has a character at which JavaScript may end a line.
    async fn keep(&mut self) -> anyhow::Result<String> {
        let key = format!("kept {}", self.kept.len());
        self.state.set(self.object, &key, "é\u{2028}\n").await?;
        self.kept.push(key.clone());
        Ok(key)
    }

    async fn write_until(&mut self, is_over: &AtomicBool) -> anyhow::Result<()> {
        loop {
            let key = self.keep().await?;
            self.state.set(self.object, "overwritten", key.as_str()).await?;
            self.state.set(self.object, "deleted", key.as_str()).await?;
            self.state.delete(self.object, "deleted").await?;
            if is_over.load(Ordering::Relaxed) {
                return Ok(());
            }
            tokio::time::sleep(millis(50)).await;
        }
    }

    /// Writes a key, and waits until all consumers have it.
    async fn meet(&mut self, all: &mut [Consumer]) -> anyhow::Result<()> {
        let key = self.keep().await?;
        for consumer in all {
            consumer.reach(&key).await?;
        }
        Ok(())
    }
}

impl Consumer {
    fn start(
        cluster: &Cluster,
        name: &'static str,
        callers: &[Caller],
    ) -> anyhow::Result<Consumer> {
        let process = proxies::example(cluster, "A consumer", callers, ["o", name])?;
        Ok(Consumer { name, process, batches: BTreeMap::new() })
    }

    /// Reads up to the batch with this key. Revisions must rise.
    async fn reach(&mut self, key: &str) -> anyhow::Result<()> {
        loop {
            let line = tokio::time::timeout(HANG, self.process.lines.recv()).await.ok().flatten();
            let line = line.with_context(|| format!("{} does not get {key}", self.name))?;
            let mut batch: Value = serde_json::from_str(&line)?;
            // Each consumer gets this mark after its own reconnections.
            batch["caught_up"].take();
            let revision = batch["revision"].as_str().context("a revision")?.parse()?;
            ensure!(
                self.batches.keys().next_back() < Some(&revision),
                "{} repeats {line}",
                self.name
            );
            let is_reached = has(&batch, key);
            self.batches.insert(revision, batch);
            if is_reached {
                return Ok(());
            }
        }
    }

    fn compare(&self, command: &Consumer, kept: &[String]) -> anyhow::Result<()> {
        for key in kept {
            ensure!(self.batches.values().any(|batch| has(batch, key)), "{key} is missing");
        }
        for (one, other) in [(self, command), (command, self)] {
            for (revision, batch) in one.batches.iter().filter(|(_, it)| it["after_gap"] == false) {
                match other.batches.get(revision).filter(|it| it["after_gap"] == false) {
                    Some(same) => assert_eq!(batch, same),
                    None => ensure!(other.may_lack(*revision), "{} lacks {batch}", other.name),
                }
            }
        }
        Ok(())
    }

    /// Whether a gap may hide a revision. The latest values follow the gap's batch, up to a delete, which is no value.
    fn may_lack(&self, revision: u64) -> bool {
        let next = self.batches.range(revision..).take(1).map(|(_, batch)| batch);
        let earlier = self.batches.range(..revision).rev().map(|(_, batch)| batch);
        let may_be_listed =
            |it: &&Value| it["after_gap"] == true || !it["items"][0]["value"].is_null();
        next.chain(earlier).take_while(may_be_listed).any(|batch| batch["after_gap"] == true)
    }
}

fn has(batch: &Value, key: &str) -> bool {
    batch["items"].as_array().into_iter().flatten().any(|item| item["key"] == key)
}
