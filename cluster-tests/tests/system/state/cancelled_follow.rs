//! A mirror whose calls are cancelled at random moments ends exact, through restarts, lost history and a cut-off node.
// guarantee: follow

use std::collections::BTreeMap;
use std::pin::pin;

use anyhow::{Context as _, ensure};
use holdfast_client::{Batch, Follower, State};
use holdfast_cluster_tests::{Cluster, HANG, Options, millis, scale};
use rand::prelude::*;
use tokio::time::{sleep, timeout};

use super::consumers::fault;

type Values = BTreeMap<String, Vec<u8>>;

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_that_cancels_its_calls_ends_exact() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options { network: true, ..Options::electing() }).await?;
    for seed in 0..scale(5, 1) {
        run(&cluster, seed).await.with_context(|| format!("seed {seed}"))?;
        cluster.heal();
        cluster.settled().await?;
    }
    cluster.finish().await
}

async fn run(cluster: &Cluster, seed: u64) -> anyhow::Result<()> {
    let (state, mut random) = (cluster.client().state(), StdRng::seed_from_u64(seed));
    let object = state.get_object_id(&seed.to_string(), "cli").await?;
    let mut write = async || {
        for _ in 0..20 {
            let key = random.random_range('a'..='h').to_string();
            if !state.delete(object, &key).await? {
                state.set(object, &key, random.random::<u64>().to_string()).await?;
            }
        }
        anyhow::Ok(())
    };
    let [mut running, mut resumed] = [(); 2].map(|()| Mirror {
        state: state.clone(),
        object,
        follower: state.follow(object, None),
        random: StdRng::seed_from_u64(seed),
        values: Values::new(),
        last: None,
    });
    state.set(object, "hidden", "1").await?;
    resumed.follow(write()).await?;
    state.delete(object, "hidden").await?;
    running.follow(write()).await?;
    running.follow(fault(cluster, "roll")).await?;
    cluster.settled().await?;
    fault(cluster, "partition").await?;
    running.follow(write()).await?;
    let cursor = resumed.last.as_ref().map(|batch| batch.cursor.as_str());
    resumed.follower = state.follow(object, cursor);
    resumed.follow(write()).await
}

struct Mirror {
    state: State,
    object: i64,
    follower: Follower,
    random: StdRng,
    values: Values,
    last: Option<Batch>,
}

impl Mirror {
    /// Follows during the work, and then until it equals the object.
    async fn follow(
        &mut self,
        work: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                done = &mut work => break done?,
                batch = self.next() => self.apply(batch?).await?,
            }
        }
        let present = self.present().await?;
        while self.values != present {
            let batch = timeout(HANG, self.next()).await.context("the mirror stays wrong")?;
            self.apply(batch?).await?;
        }
        Ok(())
    }

    async fn next(&mut self) -> anyhow::Result<Batch> {
        loop {
            tokio::select! {
                batch = self.follower.next() => return Ok(batch?),
                () = sleep(millis(self.random.random_range(0..20))) => {}
            }
        }
    }

    async fn apply(&mut self, batch: Batch) -> anyhow::Result<()> {
        ensure!(self.last.as_ref().is_none_or(|last| last.revision < batch.revision));
        if batch.after_gap {
            let present = self.present().await?;
            self.values.retain(|key, _| present.contains_key(key));
        }
        for (key, value) in &batch.values {
            match value {
                Some(value) => self.values.insert(key.clone(), value.clone()),
                None => self.values.remove(key),
            };
        }
        self.last = Some(batch);
        Ok(())
    }

    async fn present(&self) -> anyhow::Result<Values> {
        Ok(self.state.list(self.object).await?.into_iter().map(|it| (it.name, it.bytes)).collect())
    }
}
