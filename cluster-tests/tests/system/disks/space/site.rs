//! A cluster on small file systems, the data that it must have, and the steps of the runbook for `disk-full`.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::{Context as _, bail, ensure};
use futures::future::try_join_all;
use holdfast_client::Client;
use holdfast_client::persistence::ClusterStore;
use holdfast_client::persistence::{Id, Object, Store as _};
use holdfast_client::stm::{self, Codec, Content, Key};
use holdfast_cluster_tests::loopfs::{self, LoopFs};
use holdfast_cluster_tests::{Cluster, HANG, Options, store_at};

pub(super) const MIB: u64 = 1 << 20;
/// The bytes that the writers have in flight, unless one item is larger.
const IN_FLIGHT_BYTES: usize = 1 << 20;
/// The most keys of one transaction.
const KEYS_MAX: usize = 4096;
/// About what a small XFS keeps for its journal and its reserves.
const XFS_OWN_BYTES: u64 = 100 * MIB;

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Values,
    Variables,
    Objects,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum FileSystem {
    Ext4,
    Xfs,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) nodes: usize,
    pub(super) file_system: FileSystem,
    pub(super) disk: u64,
    pub(super) floor: u64,
    pub(super) quota: u64,
    pub(super) kind: Kind,
    pub(super) item_bytes: usize,
}

pub(super) struct Site {
    /// Dropped before the disks.
    pub(super) cluster: Cluster,
    /// One for each node, and one for a node that joins.
    pub(super) disks: Vec<LoopFs>,
    plan: Plan,
    client: Client,
    store: ClusterStore,
    object: i64,
    /// The last acknowledged round of each item, and its id if it is a stored object.
    items: BTreeMap<usize, (u32, Option<Id>)>,
}

impl Site {
    /// `None` if the test must be skipped.
    pub(super) async fn start(plan: Plan) -> anyhow::Result<Option<Site>> {
        let Some(base) = loopfs::usable(env!("CARGO_TARGET_TMPDIR"))? else { return Ok(None) };
        let disks = (0..=plan.nodes).map(|_| match plan.file_system {
            FileSystem::Ext4 => LoopFs::create_for(base, plan.disk, 8192),
            FileSystem::Xfs => LoopFs::create_xfs(base, plan.disk + XFS_OWN_BYTES),
        });
        let disks = disks.collect::<anyhow::Result<Vec<_>>>()?;
        let data_dirs = Some(disks.iter().map(|disk| disk.path().join("data")).collect());
        let args = [("disk-floor", plan.floor), ("quota", plan.quota)];
        let args = args.map(|(name, bytes)| format!("--{name}-bytes={bytes}")).to_vec();
        let cluster =
            Cluster::start(plan.nodes, Options { args, data_dirs, ..Options::electing() }).await?;
        let (client, store) = (cluster.client(), store_at(cluster.endpoints()));
        let object = client.state().get_object_id("space", "Test").await?;
        Ok(Some(Site { cluster, disks, plan, client, store, object, items: BTreeMap::new() }))
    }

    pub(super) fn count(&self) -> usize {
        self.items.len()
    }

    /// Writes these items until one is refused for space, and returns that refusal's reason.
    pub(super) async fn write(
        &mut self,
        items: Range<usize>,
        round: u32,
    ) -> anyhow::Result<Option<&'static str>> {
        let step = (IN_FLIGHT_BYTES / self.plan.item_bytes).clamp(1, 128);
        for first in items.clone().step_by(step) {
            let these = first..items.end.min(first + step);
            let puts = these.clone().map(async |nth| or_full(self.put(nth, round).await));
            let mut refused = None;
            for (nth, put) in these.zip(try_join_all(puts).await?) {
                match put {
                    Ok(id) => drop(self.items.insert(nth, (round, id))),
                    Err(reason) => refused = Some(reason),
                }
            }
            self.cluster.check()?;
            if refused.is_some() {
                return Ok(refused);
            }
        }
        Ok(None)
    }

    /// Deletes `count` items, some at a time. Variables go in one transaction each time. A refusal must not last.
    pub(super) async fn delete(&mut self, count: usize, at_a_time: usize) -> anyhow::Result<()> {
        let doomed: Vec<usize> = self.items.keys().copied().take(count).collect();
        for these in doomed.chunks(at_a_time.min(KEYS_MAX)) {
            let is_gone = async || or_full(self.remove(these).await).map(Result::ok).transpose();
            self.cluster.wait("the delete is accepted", is_gone).await??;
            these.iter().for_each(|nth| _ = self.items.remove(nth));
        }
        Ok(())
    }

    /// Removes the namespace with all its items.
    pub(super) fn remove_all(&mut self) -> anyhow::Result<()> {
        self.items.clear();
        self.cluster.ok("namespace remove default --yes").map(drop)
    }

    /// Checks a sample of the items against their last acknowledged write.
    pub(super) async fn check_items(&self) -> anyhow::Result<()> {
        for (&nth, &(round, id)) in self.items.iter().step_by(self.count() / 20 + 1) {
            let found = match (id, self.plan.kind) {
                (Some(id), _) => Some(self.store.load(id).await?.root().body.to_vec()),
                (None, Kind::Variables) => {
                    let variable = self.client.stm().with_budget(HANG).usevar(&key(nth)).await?;
                    variable.content().map(|content| content.bytes().to_vec())
                }
                (None, _) => {
                    self.client.state().get(self.object, &nth.to_string()).await?.map(|it| it.bytes)
                }
            };
            ensure!(
                found == Some(self.text(nth, round).into_bytes()),
                "item {nth} is not of round {round}"
            );
        }
        Ok(())
    }

    /// Waits until `holdfast status` prints one of these texts, and returns all that it printed.
    pub(super) async fn status_says(&self, texts: &[&str]) -> anyhow::Result<String> {
        let status = || self.cluster.run("status").map(|ended| ended.stdout + &ended.stderr);
        let says =
            async || status().ok().filter(|said| texts.iter().any(|text| said.contains(text)));
        let said = self.cluster.wait(&format!("status says one of {texts:?}"), says).await;
        said.with_context(|| format!("it says {}", status().unwrap_or_default()))
    }

    /// Checks that the cluster becomes healthy and takes new data.
    pub(super) async fn finish(mut self) -> anyhow::Result<()> {
        self.status_says(&["Healthy"]).await?;
        self.check_items().await?;
        self.items.clear();
        let is_taken = async || or_full(self.put(usize::MAX, 0).await).map(Result::ok).transpose();
        self.cluster.wait("new data is accepted", is_taken).await??;
        self.cluster.finish().await
    }

    fn text(&self, nth: usize, round: u32) -> String {
        let word = format!("{nth:020}.{round:010}.");
        word.repeat(self.plan.item_bytes / word.len())
    }

    async fn put(&self, nth: usize, round: u32) -> anyhow::Result<Option<Id>> {
        let text = self.text(nth, round);
        match self.plan.kind {
            Kind::Values => {
                drop(self.client.state().set(self.object, &nth.to_string(), text).await?)
            }
            Kind::Variables => {
                let content = Content::new(Codec::Bytes, text.into_bytes());
                self.commit(stm::Plan::new().put(key(nth), content)).await?;
            }
            Kind::Objects => {
                let object = Object::new("Item", text.into_bytes());
                let Some(&(_, Some(id))) = self.items.get(&nth) else {
                    return Ok(Some(self.store.save(&object).await?));
                };
                self.store.replace(id, &object).await?;
                return Ok(Some(id));
            }
        }
        Ok(None)
    }

    async fn commit(&self, plan: stm::Plan) -> anyhow::Result<()> {
        self.client.stm().with_budget(HANG).prepare(plan).commit().await?;
        Ok(())
    }

    async fn remove(&self, these: &[usize]) -> anyhow::Result<()> {
        if matches!(self.plan.kind, Kind::Variables) {
            return self
                .commit(these.iter().copied().map(key).fold(stm::Plan::new(), stm::Plan::delete))
                .await;
        }
        let remove = async |nth: &usize| match self.items[nth].1 {
            Some(id) => anyhow::Ok(self.store.remove(id).await?),
            None => {
                Ok(self.client.state().delete(self.object, &nth.to_string()).await.map(drop)?)
            }
        };
        for some in these.chunks(200) {
            try_join_all(some.iter().map(remove)).await?;
        }
        Ok(())
    }
}

fn key(nth: usize) -> Key {
    Key::new(("item", nth)).expect("a short key")
}

/// Separates a refusal for space from other errors. The three kinds of client wrap it differently.
fn or_full<T>(outcome: anyhow::Result<T>) -> anyhow::Result<Result<T, &'static str>> {
    let error = match outcome {
        Ok(value) => return Ok(Ok(value)),
        Err(error) => error,
    };
    match format!("{error:#}") {
        text if text.contains("bytes of free disk space") => Ok(Err("disk")),
        text if text.contains("the quota is") => Ok(Err("quota")),
        _ => bail!(error),
    }
}
