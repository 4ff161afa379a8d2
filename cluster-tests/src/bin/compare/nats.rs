//! Three local NATS servers with a replicated key-value bucket, measured through NATS's own client library.
//!
//! The servers sync each write, as Holdfast does. Each client has its own connection to the bucket's leader.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail};
use async_nats::jetstream::ErrorCode;
use async_nats::jetstream::kv::{Config, CreateErrorKind, Store};
use async_nats::{ConnectOptions, jetstream};
use holdfast_cluster_tests::Options;
use holdfast_cluster_tests::ports::{self, Port};
use tempfile::TempDir;

use crate::figure::Figure;
use crate::rates::{self, Clients, Workload};
use crate::system::{NODES, System, value};
use crate::{Kind, Plan, Row};

pub(crate) const ROWS: [Row; 7] = [
    ("put", "put", Kind::Rate(Workload::Put, Clients::apart(1))),
    ("put-new", "put of random keys", Kind::Rate(Workload::PutNew, Clients::apart(64))),
    ("put-new", "put of random keys", Kind::Rate(Workload::PutNew, Clients::apart(256))),
    ("create", "create once", Kind::Rate(Workload::CreateOnce, Clients::apart(64))),
    ("get", GET, Kind::Rate(Workload::Get, Clients::apart(1))),
    ("get", GET, Kind::Rate(Workload::Get, Clients::apart(64))),
    ("get-local", "local get", Kind::Rate(Workload::GetLocal, Clients::apart(1))),
];
/// Any replica of the bucket answers a read, without asking the others.
const GET: &str = "get (not linearizable in NATS)";
const BUCKET: &str = "bench";
const READY_WITHIN: Duration = Duration::from_secs(30);

/// The name and version of the installed server.
pub(crate) fn version() -> anyhow::Result<String> {
    let said = Command::new("nats-server").arg("--version").output();
    let said = said.context("there is no nats-server; Debian has a package of that name")?;
    let said = String::from_utf8_lossy_owned(said.stdout);
    let (_, version) = said.trim().rsplit_once('v').context("NATS does not say its version")?;
    Ok(format!("NATS {version}"))
}

/// Measures one of [`ROWS`] on two new clusters, and prints its lines.
pub(crate) async fn run(plan: &Plan, title: &str, kind: Kind) -> anyhow::Result<()> {
    let Kind::Rate(workload, clients) = kind else { bail!("NATS has no row for {kind:?}") };
    let (holdfast, nats) = (System::holdfast(Options::default()).await?, Nats::start().await?);
    let measure = async |which, round| match which {
        0 => rates::rate(&holdfast, workload, clients, round, plan.duration).await,
        _ => nats.rate(workload, clients, round, plan.duration).await,
    };
    let [ours, theirs] = crate::alternate(plan.rounds, measure).await?;
    crate::print(title, &ours, &theirs);
    nats.leader().await?;
    holdfast.finish().await
}

/// A NATS cluster. Dropping it stops the nodes.
struct Nats {
    nodes: Vec<Child>,
    ports: Vec<Port>,
    routes: Vec<Port>,
    dir: TempDir,
}

impl Drop for Nats {
    fn drop(&mut self) {
        // A process may already have exited.
        self.nodes.iter_mut().for_each(|node| drop(node.kill()));
        self.nodes.iter_mut().for_each(|node| drop(node.wait()));
    }
}

impl Nats {
    async fn start() -> anyhow::Result<Nats> {
        let dir = tempfile::Builder::new().prefix("beside-nats-").tempdir()?;
        let (ports, routes) = (ports::reserve(NODES)?, ports::reserve(NODES)?);
        let mut nats = Nats { nodes: Vec::new(), ports, routes, dir };
        for node in 0..NODES {
            let file = nats.dir.path().join(format!("{node}.conf"));
            std::fs::write(&file, nats.configuration(node))?;
            let mut command = Command::new("nats-server");
            command.arg("--config").arg(file).stdout(Stdio::null()).stderr(Stdio::null());
            nats.nodes.push(command.spawn()?);
        }
        let bucket = Config { bucket: BUCKET.into(), num_replicas: NODES, ..Config::default() };
        retry(async || Ok(nats.connect(0).await?.create_key_value(bucket.clone()).await?)).await?;
        Ok(nats)
    }

    fn configuration(&self, node: usize) -> String {
        let routes: Vec<_> =
            self.routes.iter().map(|it| format!("nats://{}", it.address())).collect();
        let configuration = serde_json::json!({
            "server_name": format!("n{node}"),
            "listen": self.ports[node].address(),
            "jetstream": {
                "store_dir": self.dir.path().join(node.to_string()),
                "sync_interval": "always",
            },
            "cluster": { "name": "beside", "listen": self.routes[node].address(), "routes": routes },
        });
        format!("{configuration:#}")
    }

    async fn connect(&self, node: usize) -> anyhow::Result<jetstream::Context> {
        let options = ConnectOptions::new().ignore_discovered_servers();
        Ok(jetstream::new(options.connect(self.ports[node].address()).await?))
    }

    async fn bucket(&self, node: usize) -> anyhow::Result<Store> {
        Ok(self.connect(node).await?.get_key_value(BUCKET).await?)
    }

    /// Waits until the bucket has a leader, and both other replicas are up to date.
    async fn leader(&self) -> anyhow::Result<usize> {
        retry(async || {
            let about = self.bucket(0).await?.stream.get_info().await?;
            let group = about.cluster.context("the bucket is not replicated")?;
            let current = group.replicas.iter().filter(|it| it.current && !it.offline).count();
            let leader = group.leader.filter(|_| current == NODES - 1);
            let leader = leader.context("the bucket lacks a leader or a replica")?;
            Ok(leader.trim_start_matches('n').parse()?)
        })
        .await
    }

    async fn rate(
        &self,
        workload: Workload,
        clients: Clients,
        round: u64,
        duration: Duration,
    ) -> anyhow::Result<Vec<Figure>> {
        let leader = self.leader().await?;
        let mut buckets = Vec::new();
        for client in 0..clients.count {
            let bucket = self.bucket(leader).await?;
            bucket.put(client.to_string(), value(client, 0).into()).await?;
            buckets.push(Box::new(bucket));
        }
        let work = move |bucket: Box<Store>, client, number| async move {
            call(&bucket, workload, client, number).await.map(|()| bucket)
        };
        let pids: Vec<u32> = self.nodes.iter().map(Child::id).collect();
        Ok(rates::count_calls(&pids, buckets, work, round, duration).await?.figures())
    }
}

async fn call(bucket: &Store, workload: Workload, client: u64, number: u64) -> anyhow::Result<()> {
    let value = || value(client, number);
    match workload {
        Workload::Put => {
            Ok(bucket.put(rates::own_key(client, number), value().into()).await.map(drop)?)
        }
        Workload::PutNew => Ok(bucket.put(rates::new_key(), value().into()).await.map(drop)?),
        Workload::CreateOnce => create(bucket, &rates::once_key(number), value()).await,
        // A replica that lags may answer that the key is absent. That counts as a read too.
        Workload::Get | Workload::GetLocal => Ok(bucket.get(client.to_string()).await.map(drop)?),
        _ => bail!("NATS has no row for {workload:?}"),
    }
}

/// Returns once the key exists. The server refuses a rival while the winner's write is on its way, so that one asks
/// again.
async fn create(bucket: &Store, key: &str, value: Vec<u8>) -> anyhow::Result<()> {
    let is_on_its_way = |error: &jetstream::Error| {
        error.error_code() == ErrorCode::STREAM_WRONG_LAST_SEQUENCE_CONSTANT
    };
    loop {
        let error = match bucket.create(key, value.clone().into()).await {
            Err(error) if error.kind() != CreateErrorKind::AlreadyExists => anyhow!(error),
            _ => return Ok(()),
        };
        if !error.chain().filter_map(|cause| cause.downcast_ref()).any(is_on_its_way) {
            return Err(error);
        }
    }
}

async fn retry<T>(attempt: impl AsyncFn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let give_up = Instant::now() + READY_WITHIN;
    loop {
        let outcome = attempt().await;
        if outcome.is_ok() || Instant::now() > give_up {
            return outcome;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
