//! Holdfast and etcd behind one interface, so that the same code measures both.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use holdfast_client::{Client, Event, HeldLock, Role, Row, Step, Watch, WatchFilter, WatchOptions};
use holdfast_cluster_tests::{Cluster, Options, bytes_below};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::process::{Pid, Signal, kill_process};

use crate::etcd::{self, Etcd};
use crate::fenced;

pub(crate) const NODES: usize = 3;
/// The keys in one call of a bulk load: the most that Holdfast imports at once.
pub(crate) const BATCH_KEYS: u64 = 1_000;
/// The beginning of every loaded key.
pub(crate) const KEY_PREFIX: &str = "key ";
const VALUE_BYTES: usize = 200;
/// The name and the class of Holdfast's object.
const OBJECT: (&str, &str) = ("beside", "bench");

/// A running cluster. In Holdfast, all keys belong to one object.
pub(crate) enum System {
    Holdfast { cluster: Box<Cluster>, object: i64 },
    Etcd(Etcd),
}

/// A client with its own connections. The first call opens the connections, and clones share them.
#[derive(Clone)]
pub(crate) enum Caller {
    Holdfast { client: Client, object: i64 },
    Etcd(etcd::Client),
}

pub(crate) enum Watcher {
    Holdfast(Box<Watch>),
    Etcd(Box<etcd::Watch>),
}

pub(crate) enum Held {
    Holdfast(Box<HeldLock>),
    Etcd(Box<etcd::Held>),
}

/// Builds `VALUE_BYTES` random bytes, which depend only on `client` and `number`.
pub(crate) fn value(client: u64, number: u64) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    SmallRng::seed_from_u64(client << 48 ^ number).fill(&mut value[..]);
    value
}

/// The name of a loaded key.
pub(crate) fn key(number: u64) -> String {
    format!("{KEY_PREFIX}{number:07}")
}

impl System {
    pub(crate) async fn holdfast(options: Options) -> anyhow::Result<System> {
        let cluster = Cluster::start(NODES, Options { default_timers: true, ..options }).await?;
        let object = cluster.client().state().get_object_id(OBJECT.0, OBJECT.1).await?;
        Ok(System::Holdfast { cluster: Box::new(cluster), object })
    }

    pub(crate) async fn etcd() -> anyhow::Result<System> {
        Ok(System::Etcd(Etcd::start(NODES, BATCH_KEYS).await?))
    }

    /// Returns the process ids of the nodes, ordered by node index.
    pub(crate) fn pids(&self) -> Vec<u32> {
        match self {
            System::Holdfast { cluster, .. } => {
                (0..NODES).filter_map(|node| cluster.pid(node)).collect()
            }
            System::Etcd(etcd) => etcd.pids(),
        }
    }

    /// The disk space of all data directories.
    pub(crate) fn disk_bytes(&self) -> std::io::Result<u64> {
        match self {
            System::Holdfast { cluster, .. } => {
                (0..NODES).map(|node| bytes_below(&cluster.data_dir(node))).sum()
            }
            System::Etcd(etcd) => bytes_below(etcd.dir.path()),
        }
    }

    /// How often the first node of Holdfast has written its state anew.
    pub(crate) fn rewrites(&self) -> anyhow::Result<u64> {
        let current = std::fs::read_to_string(self.cluster()?.data_dir(0).join("CURRENT"))?;
        let generation = current.lines().find_map(|line| line.strip_prefix("state "));
        Ok(generation.context("CURRENT names no state")?.parse::<u64>()? - 1)
    }

    /// Adds a node to Holdfast, and waits until it votes and has all data.
    pub(crate) async fn join(&self) -> anyhow::Result<()> {
        self.cluster()?.join()?;
        self.cluster()?.settled().await
    }

    /// Kills all nodes and starts them again. Returns when the first one was started.
    pub(crate) fn restart_all(&mut self) -> anyhow::Result<Instant> {
        match self {
            System::Holdfast { cluster, .. } => cluster.kill_all(),
            System::Etcd(etcd) => etcd.kill_all(),
        }
        let began = Instant::now();
        match self {
            System::Holdfast { cluster, .. } => {
                (0..NODES).try_for_each(|node| cluster.start_node(node))?;
            }
            System::Etcd(etcd) => etcd.start_all()?,
        }
        Ok(began)
    }

    /// Waits until there is a leader.
    pub(crate) async fn leader(&self) -> anyhow::Result<usize> {
        match self {
            System::Holdfast { cluster, .. } => cluster.leader().await,
            System::Etcd(etcd) => etcd.leader().await,
        }
    }

    /// Whether this node says that it is the leader.
    pub(crate) async fn leads(&self, node: usize) -> anyhow::Result<bool> {
        match self {
            System::Holdfast { cluster, .. } => {
                Ok(cluster.status(node).await?.role == Role::Leader)
            }
            System::Etcd(etcd) => etcd.leads(node).await,
        }
    }

    /// A client that knows all nodes and tries this node first.
    pub(crate) fn caller(&self, node: usize) -> Caller {
        match self {
            System::Holdfast { cluster, object } => {
                Caller::Holdfast { client: cluster.client_on(node), object: *object }
            }
            System::Etcd(etcd) => Caller::Etcd(etcd.client(node)),
        }
    }

    /// Creates a client whose first call goes to `node`, even if it is a watch. `System::caller` does not ensure that.
    pub(crate) fn caller_only(&self, node: usize) -> Caller {
        match self {
            System::Holdfast { cluster, object } => {
                Caller::Holdfast { client: cluster.client_only(node), object: *object }
            }
            System::Etcd(_) => self.caller(node),
        }
    }

    /// Connects clients to Holdfast's leader, each with its own lock.
    pub(crate) async fn fenced_writers(&self, count: u64) -> anyhow::Result<Vec<fenced::Writer>> {
        let cluster = self.cluster()?;
        let (client, leader) = (cluster.client(), cluster.endpoint(cluster.leader().await?));
        let object = client.state().get_object_id(OBJECT.0, OBJECT.1).await?;
        let writers = (0..count).map(|_| fenced::Writer::open(&client, &leader, object));
        futures::future::try_join_all(writers).await
    }

    /// Freezes a node's process with SIGSTOP. The node's connections stay open.
    pub(crate) fn freeze(&self, node: usize) -> anyhow::Result<()> {
        self.signal(node, Signal::STOP)
    }

    /// Lets a frozen node continue, and waits until it follows the leader.
    pub(crate) async fn thaw(&self, node: usize) -> anyhow::Result<()> {
        self.signal(node, Signal::CONT)?;
        match self {
            System::Holdfast { cluster, .. } => cluster.settled().await,
            System::Etcd(etcd) => etcd.leader().await.map(drop),
        }
    }

    /// Fails if a node has exited.
    pub(crate) async fn finish(&self) -> anyhow::Result<()> {
        match self {
            System::Holdfast { cluster, .. } => cluster.finish().await,
            System::Etcd(etcd) => etcd.leader().await.map(drop),
        }
    }

    fn cluster(&self) -> anyhow::Result<&Cluster> {
        match self {
            System::Holdfast { cluster, .. } => Ok(cluster),
            System::Etcd(_) => bail!("this row compares releases of Holdfast, not etcd"),
        }
    }

    fn signal(&self, node: usize, signal: Signal) -> anyhow::Result<()> {
        let pids = self.pids();
        ensure!(pids.len() == NODES, "a node has ended");
        let pid = Pid::from_raw(pids[node].try_into()?).context("a node has no pid")?;
        Ok(kill_process(pid, signal)?)
    }
}

impl Caller {
    pub(crate) async fn put(&mut self, key: &str, value: Vec<u8>) -> anyhow::Result<()> {
        match self {
            Caller::Holdfast { client, object } => {
                Ok(client.state().set(*object, key, value).await.map(drop)?)
            }
            Caller::Etcd(client) => client.put(key.into(), value).await,
        }
    }

    pub(crate) async fn put_expiring(
        &mut self,
        key: &str,
        value: Vec<u8>,
        lifetime: Duration,
    ) -> anyhow::Result<()> {
        match self {
            Caller::Holdfast { client, object } => {
                Ok(client.state().with_expire(lifetime).set(*object, key, value).await.map(drop)?)
            }
            Caller::Etcd(client) => client.put_expiring(key.into(), value, lifetime).await,
        }
    }

    /// Writes `value` to both keys atomically, on the condition that the first is absent.
    pub(crate) async fn commit(&mut self, keys: [String; 2], value: Vec<u8>) -> anyhow::Result<()> {
        let committed = match self {
            Caller::Holdfast { client, .. } => {
                let [first, second] =
                    keys.each_ref().map(|key| Step::put_bytes(OBJECT, key, &*value));
                let steps = [Step::expect(OBJECT, &keys[0], 0), first, second];
                client.state().commit(steps).await?.committed
            }
            Caller::Etcd(client) => client.commit(keys, value).await?,
        };
        ensure!(committed, "a commit has met a conflict");
        Ok(())
    }

    /// Writes a key, and tries another node if the first does not answer. Holdfast's client always retries this way.
    pub(crate) async fn put_at_any_node(
        &mut self,
        key: &str,
        value: Vec<u8>,
    ) -> anyhow::Result<()> {
        match self {
            Caller::Holdfast { .. } => self.put(key, value).await,
            Caller::Etcd(client) => client.put_at_any_node(key.into(), value).await,
        }
    }

    /// Writes up to `BATCH_KEYS` new keys atomically.
    pub(crate) async fn load(
        &mut self,
        keys: impl Iterator<Item = (String, Vec<u8>)>,
    ) -> anyhow::Result<()> {
        match self {
            Caller::Holdfast { client, object } => {
                let rows = keys.map(|(name, bytes)| Row::Value { object: *object, name, bytes });
                Ok(client.state().import(rows.collect()).await.map(drop)?)
            }
            Caller::Etcd(client) => client.put_all(keys).await,
        }
    }

    /// Returns the number of deleted keys.
    pub(crate) async fn delete_prefix(&mut self, prefix: &str) -> anyhow::Result<u64> {
        match self {
            Caller::Holdfast { client, object } => {
                Ok(client.state().delete_prefix(*object, prefix).await?)
            }
            Caller::Etcd(client) => client.delete_prefix(prefix).await,
        }
    }

    /// Reads a key that must exist.
    pub(crate) async fn get(&mut self, key: &str) -> anyhow::Result<()> {
        let exists = match self {
            Caller::Holdfast { client, object } => {
                client.state().get(*object, key).await?.is_some()
            }
            Caller::Etcd(client) => client.get(key.into()).await?.is_some(),
        };
        ensure!(exists, "key {key} does not exist");
        Ok(())
    }

    /// Like `get`, from the node's own state.
    pub(crate) async fn get_local(&mut self, key: &str) -> anyhow::Result<()> {
        let exists = match self {
            Caller::Holdfast { client, object } => {
                client.state().get_local(*object, key).await?.is_some()
            }
            Caller::Etcd(client) => client.has_locally(key.into()).await?,
        };
        ensure!(exists, "key {key} does not exist");
        Ok(())
    }

    pub(crate) async fn create(&mut self, key: &str, value: Vec<u8>) -> anyhow::Result<()> {
        match self {
            Caller::Holdfast { client, object } => {
                Ok(client.state().create(*object, key, value).await.map(drop)?)
            }
            Caller::Etcd(client) => client.create(key.into(), value).await,
        }
    }

    pub(crate) async fn add_one(&mut self, key: &str) -> anyhow::Result<()> {
        match self {
            Caller::Holdfast { client, object } => {
                Ok(client.state().add(*object, key, 1).await.map(drop)?)
            }
            Caller::Etcd(client) => {
                client.update(key.into(), |old| plus_one(old).to_string().into()).await
            }
        }
    }

    /// Watches the keys with this prefix from now on. Holdfast's client opens the watch at a random endpoint.
    pub(crate) async fn watch(&mut self, prefix: &str) -> anyhow::Result<Watcher> {
        match self {
            Caller::Holdfast { client, object } => {
                let filter =
                    WatchFilter::State { object: Some(*object), name_prefix: prefix.to_owned() };
                let options = WatchOptions { from_revision: None, filters: vec![filter] };
                Ok(Watcher::Holdfast(Box::new(client.watch(options).await?)))
            }
            Caller::Etcd(client) => Ok(Watcher::Etcd(Box::new(client.watch(prefix, None).await?))),
        }
    }

    /// Opens a lease, and waits until that lease holds the lock `name`.
    pub(crate) async fn lock(&mut self, name: &str) -> anyhow::Result<Held> {
        match self {
            Caller::Holdfast { client, .. } => {
                Ok(Held::Holdfast(Box::new(client.locks().lock(name).hold().await?)))
            }
            Caller::Etcd(client) => Ok(Held::Etcd(Box::new(client.lock(name.into()).await?))),
        }
    }
}

impl Watcher {
    /// Waits for the next write to a watched key, and returns the value.
    pub(crate) async fn next(&mut self) -> anyhow::Result<Vec<u8>> {
        match self {
            Watcher::Holdfast(watch) => match watch.next().await?.event {
                Event::StatePut { value, .. } => Ok(value),
                event => bail!("unexpected event {event:?}"),
            },
            Watcher::Etcd(watch) => watch.next().await,
        }
    }
}

impl Held {
    pub(crate) async fn release(self) -> anyhow::Result<()> {
        match self {
            Held::Holdfast(held) => Ok(held.release().await?),
            Held::Etcd(held) => held.release().await,
        }
    }
}

fn plus_one(old: Option<&[u8]>) -> u64 {
    let text = old.map(String::from_utf8_lossy);
    text.and_then(|text| text.parse::<u64>().ok()).unwrap_or(0) + 1
}
