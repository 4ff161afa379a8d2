//! Kills the leader repeatedly.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::{Cluster, HANG, scale, timed, wait_for};

/// The record of one SIGKILL sent to the leader, and of the cluster's recovery.
#[derive(Debug, Clone, Copy)]
pub struct Kill {
    /// The killed node.
    pub node: usize,
    /// When the signal was sent.
    pub at: Instant,
    /// When the cluster first acknowledged a write that was sent after the kill.
    pub recovered: Instant,
}

impl Kill {
    /// Returns the time from the kill until the cluster acknowledged a new write.
    #[must_use]
    pub fn outage(&self) -> Duration {
        self.recovered - self.at
    }

    /// Whether the interval from `began` to `ended` overlaps the outage.
    #[must_use]
    pub fn overlaps(&self, began: Instant, ended: Instant) -> bool {
        began < self.recovered && ended > self.at
    }
}

/// A task that periodically kills a cluster's leader with SIGKILL, and restarts it shortly afterwards.
///
/// Several workloads can share the task, each with a clone. The kills continue until every clone is stopped or dropped.
#[derive(Debug, Clone)]
pub struct Chaos {
    kills: watch::Receiver<Vec<Kill>>,
    /// The task ends when no sender is left.
    running: watch::Sender<()>,
    ended: Shared<BoxFuture<'static, Result<(), String>>>,
}

impl Chaos {
    /// Starts the task. `every` is the time before and between kills, and `down` is how long a killed node stays down.
    #[must_use]
    pub fn start(cluster: Arc<Cluster>, every: Duration, down: Duration) -> Chaos {
        let (noted, kills) = watch::channel(Vec::new());
        let (running, stopped) = watch::channel(());
        let task = tokio::spawn(run(cluster, every, down, noted, stopped));
        let ended = async { task.await.context("the chaos task")? };
        let ended = ended.map(|ended| ended.map_err(|error| format!("{error:#}")));
        Chaos { kills, running, ended: ended.boxed().shared() }
    }

    /// Returns the leader kills so far. A kill is listed only after the cluster has recovered from it.
    #[must_use]
    pub fn kills(&self) -> Vec<Kill> {
        self.kills.borrow().clone()
    }

    /// Whether the task is still running. The task ends early only on an error, which [`Chaos::stop`] returns.
    #[must_use]
    pub fn is_running(&self) -> bool {
        !self.running.is_closed()
    }

    /// Waits until the cluster has recovered from this many kills, or until the task has failed.
    pub async fn wait_for_kills(&self, count: usize) -> anyhow::Result<()> {
        let is_over = async || (self.kills().len() >= count || !self.is_running()).then_some(());
        wait_for("enough kills", scale(5, 3) * HANG, is_over).await
    }

    /// Waits until all clones are stopped and all killed nodes are restarted, and returns the kills.
    ///
    /// # Errors
    /// Any error that the task encountered.
    pub async fn stop(self) -> anyhow::Result<Vec<Kill>> {
        drop(self.running);
        self.ended.await.map_err(|error| anyhow!(error))?;
        Ok(self.kills.borrow().clone())
    }
}

async fn run(
    cluster: Arc<Cluster>,
    every: Duration,
    down: Duration,
    noted: watch::Sender<Vec<Kill>>,
    mut stopped: watch::Receiver<()>,
) -> anyhow::Result<()> {
    let state = cluster.client_with(|config| config.namespace = "chaos".to_owned()).state();
    let object = state.get_object_id("chaos", "pulse").await?;
    let mut next = Instant::now() + every;
    for round in 1_u64.. {
        tokio::select! {
            _ = stopped.changed() => break,
            () = tokio::time::sleep_until(next) => {}
        }
        let node = cluster.leader().await?;
        let at = Instant::now();
        cluster.kill(node);
        let restart = async {
            tokio::time::sleep_until(at + down).await;
            cluster.start_node(node)
        };
        let recover = async {
            let written = state.set(object, "pulse", round.to_string()).await;
            written.map(|_| Instant::now()).with_context(|| format!("write after kill {round}"))
        };
        let (restarted, recovered) = tokio::join!(restart, recover);
        restarted?;
        let kill = Kill { node, at, recovered: recovered? };
        noted.send_modify(|kills| kills.push(kill));
        // If recovery was slow, postpone the next kill, so that the clients have time to make progress.
        let calm = timed(every / 4, (every / 4).max(2 * kill.outage()));
        next = (next + every).max(Instant::now() + calm);
    }
    Ok(())
}
