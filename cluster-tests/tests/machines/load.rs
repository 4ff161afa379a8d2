//! Writers that must not notice what is done to their cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use holdfast_client::State;
use holdfast_cluster_tests::machines::Site;
use holdfast_cluster_tests::wait_for;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{OBJECT, SETTLE_MAX};

/// Those who write all the time.
const WRITERS: u64 = 64;
/// Clients, and so sessions and connections, that they share.
const CLIENTS: u64 = 8;
/// Acknowledged writes between two steps.
const WRITES_PER_STEP: u64 = 2_000;

/// Writers that go on until told to end.
pub(super) struct Load {
    acknowledged: Arc<AtomicU64>,
    is_over: watch::Sender<bool>,
    writers: JoinSet<anyhow::Result<(String, u64, Duration)>>,
    pub(super) object: i64,
    pub(super) state: State,
}

impl Load {
    pub(super) async fn start(site: &Site) -> anyhow::Result<Load> {
        let state = site.client().state();
        let object = state.get_object_id(OBJECT.0, OBJECT.1).await?;
        let (is_over, over) = watch::channel(false);
        let acknowledged = Arc::new(AtomicU64::new(0));
        let mut writers = JoinSet::new();
        for _ in 0..CLIENTS {
            let state = site.client().state();
            for _ in 0..WRITERS / CLIENTS {
                let key = format!("writer-{}", writers.len());
                let (state, over) = (state.clone(), over.clone());
                let acknowledged = Arc::clone(&acknowledged);
                writers.spawn(async move {
                    let (mut number, mut longest) = (0, Duration::ZERO);
                    while !*over.borrow() {
                        number += 1;
                        let began = Instant::now();
                        let written = state.set(object, &key, number.to_string()).await;
                        written.with_context(|| format!("write {number} of {key}"))?;
                        longest = longest.max(began.elapsed());
                        acknowledged.fetch_add(1, Ordering::Relaxed);
                    }
                    Ok((key, number, longest))
                });
            }
        }
        Ok(Load { acknowledged, is_over, writers, object, state })
    }

    /// Waits until many more writes were acknowledged.
    pub(super) async fn go_on(&self) -> anyhow::Result<()> {
        let goal = self.acknowledged.load(Ordering::Relaxed) + WRITES_PER_STEP;
        let is_there = async || (self.acknowledged.load(Ordering::Relaxed) >= goal).then_some(());
        wait_for("writes go on", SETTLE_MAX, is_there).await
    }

    /// Ends the writers. Not one of their calls may have failed, and all that they wrote is there.
    /// Returns the number of writes, and the time of the slowest.
    pub(super) async fn end(mut self) -> anyhow::Result<(u64, Duration)> {
        let mut longest = Duration::ZERO;
        self.is_over.send_replace(true);
        while let Some(ended) = self.writers.join_next().await {
            let (key, last, took) = ended??;
            longest = longest.max(took);
            let value = self.state.get(self.object, &key).await?.context("a key is gone")?.bytes;
            ensure!(value == last.to_string().into_bytes(), "the last write of {key} is lost");
        }
        Ok((self.acknowledged.load(Ordering::Relaxed), longest))
    }
}
