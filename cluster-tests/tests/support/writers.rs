//! Background writers for tests. Every write must succeed, whatever the test does to the cluster.
//!
//! Each write has its own key, so a later write cannot hide the loss of an earlier one. A write that is applied again
//! after its acknowledgement shows up with a different revision.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use holdfast_client::{Client, State};
use holdfast_cluster_tests::{HANG, is_full, millis, wait_for};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The pause after each write, which frees the CPU for other tests. Runs at full scale do not pause.
const PAUSE: Duration = millis(50);

/// A write that was acknowledged. The written value equals the key.
struct Acknowledged {
    key: String,
    revision: u64,
    took: Duration,
}

/// Writers that run until they are told to stop.
pub(crate) struct Writers {
    count: Arc<AtomicU64>,
    is_over: watch::Sender<bool>,
    tasks: JoinSet<anyhow::Result<Vec<Acknowledged>>>,
    object: i64,
    state: State,
}

impl Writers {
    /// Starts `each` writers on every client.
    pub(crate) async fn start(clients: &[Client], each: usize) -> anyhow::Result<Writers> {
        let state = clients[0].state();
        let object = state.get_object_id("writers", "Test").await?;
        let (is_over, count) = (watch::channel(false).0, Arc::new(AtomicU64::new(0)));
        let mut tasks = JoinSet::new();
        for (writer, client) in clients.iter().cycle().take(clients.len() * each).enumerate() {
            let (state, is_over, count) = (client.state(), is_over.subscribe(), Arc::clone(&count));
            tasks.spawn(async move {
                let mut acknowledged = Vec::new();
                while !*is_over.borrow() {
                    let (key, began) = (format!("{writer}-{}", acknowledged.len()), Instant::now());
                    let written = state.set(object, &key, key.clone()).await;
                    let revision = written.with_context(|| format!("write {key}"))?.mod_revision;
                    acknowledged.push(Acknowledged { key, revision, took: began.elapsed() });
                    count.fetch_add(1, Ordering::Relaxed);
                    if !is_full() {
                        tokio::time::sleep(PAUSE).await;
                    }
                }
                Ok(acknowledged)
            });
        }
        Ok(Writers { count, is_over, tasks, object, state })
    }

    /// Waits until `writes` more writes are acknowledged.
    pub(crate) async fn go_on(&self, writes: u64) -> anyhow::Result<()> {
        let goal = self.count.load(Ordering::Relaxed) + writes;
        let is_there = async || (self.count.load(Ordering::Relaxed) >= goal).then_some(());
        wait_for("writes go on", HANG, is_there).await
    }

    /// Stops the writers. Checks that no call failed, and that every write is stored with its acknowledged revision.
    /// Returns the number of writes, and the latency of the slowest write.
    pub(crate) async fn end(self) -> anyhow::Result<(usize, Duration)> {
        self.is_over.send_replace(true);
        let mut all = Vec::new();
        for acknowledged in self.tasks.join_all().await {
            all.extend(acknowledged?);
        }
        let items = self.state.list(self.object).await?.into_iter();
        let found: BTreeMap<_, _> = items.map(|item| (item.name.clone(), item)).collect();
        for Acknowledged { key, revision, .. } in &all {
            let item =
                found.get(key).with_context(|| format!("acknowledged write {key} is lost"))?;
            let is_same = item.bytes == key.as_bytes() && item.mod_revision == *revision;
            ensure!(is_same, "{item:?} was acknowledged at revision {revision}");
        }
        ensure!(found.len() == all.len(), "{} keys for {} writes", found.len(), all.len());
        Ok((all.len(), all.iter().map(|write| write.took).max().context("nothing was written")?))
    }
}
