//! The worker for Rust in the rows of `scripts/dev/lib/bench`, whose `job.py` and `worker.py` describe the protocol.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use holdfast_client::persistence::{ClusterStore, Filter, Object, Store as _};
use holdfast_client::stm::{Codec, Content, Interrupt, Key};
use holdfast_client::{Client, Event, WatchFilter, WatchOptions};
use rustix::time::{ClockId, clock_gettime};

use crate::etcd;

const ITEM: &str = "item-";
const FIRST_ITEM: &str = "item-0000000";
const VALUE_BYTES: usize = 200;
/// Each such piece of a value changes, because Holdfast stores equal contents only once.
const PIECE_BYTES: usize = 4096;

#[derive(serde::Deserialize)]
struct Job {
    is_etcd: bool,
    work: String,
    size: usize,
    revision: u64,
    cursor: String,
    stored: String,
}

/// A job, and what its calls write.
struct Worker {
    job: Job,
    keys: Vec<String>,
    value: Vec<u8>,
    calls: usize,
}

enum Caller {
    Holdfast { client: Client, object: i64, store: ClusterStore },
    Etcd(etcd::Client),
}

/// Repeats the job's call for each line of input, and prints the figures.
pub(crate) async fn serve(job: &str) -> anyhow::Result<()> {
    let mut worker = Worker::new(serde_json::from_str(job)?);
    let mut caller = if worker.job.is_etcd {
        Caller::Etcd(etcd::Client::of(&std::env::var("ETCDCTL_ENDPOINTS")?)?)
    } else {
        let client = Client::from_env()?;
        let object = client.state().get_object_id("bench", "cli").await?;
        Caller::Holdfast { store: ClusterStore::of_client(&client), client, object }
    };
    let cpu_time = || Duration::try_from(clock_gettime(ClockId::ProcessCPUTime));
    for line in std::io::stdin().lines() {
        let duration = Duration::try_from_secs_f64(line?.parse()?)?;
        let (began, used, first) = (Instant::now(), cpu_time()?, worker.calls);
        while worker.calls == first || began.elapsed() < duration {
            let found = match &mut caller {
                Caller::Holdfast { client, object, store } => {
                    worker.with_holdfast(client, *object, store).await?
                }
                Caller::Etcd(client) => worker.with_etcd(client).await?,
            };
            ensure!(found == worker.job.size, "the result is {found}, not {}", worker.job.size);
            worker.calls += 1;
        }
        let (took, used) = (began.elapsed().as_secs_f64(), (cpu_time()? - used).as_secs_f64());
        println!("{} {took} {used}", worker.calls - first);
    }
    Ok(())
}

impl Worker {
    fn new(job: Job) -> Worker {
        let (keys, bytes) = match job.work.as_str() {
            "commit" | "transact" => (job.size, VALUE_BYTES),
            _ => (1, job.size),
        };
        let keys = (0..keys).map(|nth| format!("own-{}-{nth}", std::process::id())).collect();
        Worker { job, keys, value: (0..bytes).map(|_| rand::random()).collect(), calls: 0 }
    }

    fn new_value(&self) -> Vec<u8> {
        let mut value = self.value.clone();
        for piece in value.chunks_mut(PIECE_BYTES) {
            piece.iter_mut().zip(self.calls.to_le_bytes()).for_each(|(byte, stamp)| *byte = stamp);
        }
        value
    }

    /// Makes one call, and returns the size of its result.
    async fn with_holdfast(
        &self,
        client: &Client,
        object: i64,
        store: &ClusterStore,
    ) -> anyhow::Result<usize> {
        let (Job { work, size, revision, cursor, stored, .. }, state) = (&self.job, client.state());
        Ok(match work.as_str() {
            "set" => {
                size * usize::from(
                    state.set(object, &self.keys[0], self.new_value()).await?.written,
                )
            }
            "get" => state.get(object, FIRST_ITEM).await?.context("no value")?.bytes.len(),
            "list" => count(state.list(object).await?.iter().map(|item| item.bytes.len())),
            "watch" => {
                let filter = WatchFilter::State { object: Some(object), name_prefix: ITEM.into() };
                let options =
                    WatchOptions { from_revision: Some(*revision), filters: vec![filter] };
                let (mut watch, mut found) = (client.watch(options).await?, 0);
                for _ in 0..*size {
                    if let Event::StatePut { value, .. } = watch.next().await?.event {
                        found += count([value.len()]);
                    }
                }
                found
            }
            "follow" | "follow-start" => {
                let after = (work == "follow").then_some(cursor.as_str());
                let (mut follower, mut found) = (state.follow(object, after), 0);
                for _ in 0..*size {
                    found += count(follower.next().await?.values.values().flatten().map(Vec::len));
                }
                found
            }
            "commit" => self.commit(client).await?,
            "transact" => self.transact(client).await?,
            "variables" => {
                let variables = client.stm().dump().await?.variables;
                count(variables.iter().filter_map(|it| Some(it.content.as_ref()?.bytes().len())))
            }
            "save" => {
                store.replace(stored.parse()?, &Object::new("bench", self.new_value())).await?;
                *size
            }
            "load" => store.load(stored.parse()?).await?.root().body.len(),
            "objects" => store.list(&Filter::default()).await?.len(),
            "sources" => client.change_sources().list(None, None).await?.len(),
            "masters" => client.masters().list().await?.len(),
            "locks" => client.locks().list().await?.len(),
            _ => bail!("unknown work {work:?}"),
        })
    }

    async fn commit(&self, client: &Client) -> anyhow::Result<usize> {
        let mut copies = client.stm().using(self.variables()?).await?;
        let content = Content::new(Codec::Bytes, self.new_value());
        copies.iter_mut().for_each(|copy| copy.set_content(content.clone()));
        copies.commit().await?;
        Ok(copies.iter().filter(|copy| copy.version() == self.calls as u64 + 1).count())
    }

    async fn transact(&self, client: &Client) -> anyhow::Result<usize> {
        let (keys, content) = (&self.variables()?, &Content::new(Codec::Bytes, self.new_value()));
        let variables = client.stm();
        let rewrite = variables.transact(|transaction| async move {
            let mut right = 0;
            for key in keys {
                right +=
                    usize::from(transaction.get_content(key).await?.is_some() == (self.calls > 0));
                transaction.put_content(key, content.clone());
            }
            Ok::<_, Interrupt>(right)
        });
        Ok(rewrite.await?)
    }

    fn variables(&self) -> anyhow::Result<Vec<Key>> {
        self.keys.iter().map(|key| Ok(Key::new(key.as_str())?)).collect()
    }

    /// Makes one call, and returns the size of its result.
    async fn with_etcd(&self, client: &mut etcd::Client) -> anyhow::Result<usize> {
        let Job { work, size, revision, .. } = &self.job;
        Ok(match work.as_str() {
            "set" => {
                client.put(self.keys[0].clone().into(), self.new_value()).await?;
                *size
            }
            "get" => client.get(FIRST_ITEM.into()).await?.context("no value")?.len(),
            "list" | "variables" => {
                count(client.list(ITEM, etcd::Order::Key).await?.map(|it| it.len()))
            }
            "follow-start" => {
                count(client.list(ITEM, etcd::Order::Revision).await?.map(|it| it.len()))
            }
            "watch" | "follow" => {
                let (mut watch, mut found) = (client.watch(ITEM, Some(*revision)).await?, 0);
                for _ in 0..*size {
                    found += count([watch.next().await?.len()]);
                }
                found
            }
            "commit" => client.rewrite(&self.keys, *size, self.new_value()).await?,
            "transact" => client.rewrite(&self.keys, 1, self.new_value()).await?,
            _ => bail!("unknown work {work:?}"),
        })
    }
}

/// Counts the values that have the right size.
fn count(sizes: impl IntoIterator<Item = usize>) -> usize {
    sizes.into_iter().filter(|size| *size == VALUE_BYTES).count()
}
