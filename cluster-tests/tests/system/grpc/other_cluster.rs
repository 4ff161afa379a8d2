//! Two clusters use the same ids for different things. A client of one cluster must not affect the other.
// guarantee: exactly-once, three-outcomes

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use holdfast_client::persistence::{ClusterStore, Object, Store as _};
use holdfast_client::stm::{Interrupt, Key, Transaction};
use holdfast_client::{
    Applied, Client, Error, Instance, LeaseHolder, Loss, Opened, Watch, WatchOptions,
};
use holdfast_cluster_tests::{Cluster, HANG, Options, bound, connect, millis, scale};
use tokio::task::JoinSet;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_types::StatusExt as _;

/// Time limit for a node to refuse a call that carries the id of another cluster.
const REFUSED_WITHIN: Duration = Duration::from_millis(300);

/// Sample gRPC methods. They cover most services, and unary, client-streaming and server-streaming calls.
const CALLS: [&str; 14] = [
    "holdfast.v1.State/SetState",
    "holdfast.v1.State/Export",
    "holdfast.v1.Masters/KeepAlive",
    "holdfast.v1.Masters/AttachLease",
    "holdfast.v1.ChangeSources/ListChangeSources",
    "holdfast.v1.Stm/Commit",
    "holdfast.v1.Objects/LoadObjects",
    "holdfast.v1.Objects/Upload",
    "holdfast.v1.Cluster/OpenSession",
    "holdfast.v1.Cluster/Status",
    "holdfast.v1.Watch/Watch",
    "holdfast.v1.Pipeline/Exchange",
    "grpc.health.v1.Health/Check",
    "grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
];

#[tokio::test(flavor = "multi_thread")]
async fn calls_that_name_another_cluster_are_refused() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let own = cluster.status(0).await?.header.cluster_id;
    let other = "0197f0c1-2c5e-7000-8000-000000000002";
    let channel = connect(&cluster.endpoint(0)).await?;
    for path in CALLS {
        for named in [None, Some(own.as_str())] {
            let refusal = refusal(&channel, path, named, HANG).await?;
            let reason = refusal.as_ref().and_then(reason);
            ensure!(reason.as_deref() != Some("OTHER_CLUSTER"), "{path}, {named:?}: {refusal:?}");
        }
        let status =
            refusal(&channel, path, Some(other), bound(REFUSED_WITHIN)).await?.context(path)?;
        ensure!(status.code() == Code::FailedPrecondition, "{path}: {status:?}");
        ensure!(reason(&status).as_deref() == Some("OTHER_CLUSTER"), "{path}: {status:?}");
        ensure!(status.message().contains(&own) && status.message().contains(other), "{status:?}");
        let info = status.get_details_error_info().context("details")?;
        ensure!(info.metadata["cluster_id"] == own && info.metadata["applied"] == "no", "{info:?}");
    }
    cluster.finish().await
}

/// Sends an empty request to `path`, with the cluster id `named`. Returns the error status, or `None` on success.
async fn refusal(
    channel: &Channel,
    path: &str,
    named: Option<&str>,
    within: Duration,
) -> anyhow::Result<Option<Status>> {
    let mut request = Request::new(());
    if let Some(named) = named {
        let named = AsciiMetadataValue::try_from(named).expect("an id is text");
        request.metadata_mut().insert("holdfast-cluster", named);
    }
    let call = async {
        let mut client = tonic::client::Grpc::new(channel.clone());
        client.ready().await.expect("it is connected");
        let path = format!("/{path}").parse().expect("a path");
        let codec = tonic_prost::ProstCodec::<(), ()>::default();
        let mut answers = client.server_streaming(request, path, codec).await?.into_inner();
        answers.message().await
    };
    Ok(tokio::time::timeout(within, call).await.with_context(|| path.to_owned())?.err())
}

fn reason(status: &Status) -> Option<String> {
    status.get_details_error_info().map(|info| info.reason)
}

/// Replaces this cluster with a new one, as `holdfast down --purge; holdfast up` does.
async fn replace(cluster: &Cluster) -> anyhow::Result<()> {
    let before = cluster.status(0).await?.header.cluster_id;
    cluster.kill_all();
    for index in 0..cluster.size() {
        std::fs::remove_dir_all(cluster.data_dir(index))?;
    }
    cluster.ok("form --node-id 1 --data-dir @/n1")?;
    (0..cluster.size()).try_for_each(|index| cluster.start_node(index))?;
    cluster.settled().await?;
    ensure!(cluster.status(0).await?.header.cluster_id != before, "it is the same cluster");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn program_goes_on_in_the_cluster_that_replaced_its_own() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let client = cluster.client();
    let program = Program::begin(&client).await?;
    replace(&cluster).await?;
    // Another client writes to the new cluster first, so it gets the ids that `program` had in the old cluster.
    let others = cluster.client().state();
    let stranger = others.get_object_id("stranger", "test").await?;
    ensure!(stranger == program.object, "the test is to find the same number");
    others.set(stranger, "key", "theirs").await?;
    program.go_on(&client).await?;
    let value = others.get(stranger, "key").await?.context("it was written")?;
    ensure!(value.bytes == b"theirs", "{value:?}");
    cluster.finish().await
}

/// A simulated application that uses every client feature, and keeps its ids and handles when the cluster is replaced.
struct Program {
    object: i64,
    watch: Watch,
    lease: LeaseHolder,
    instance: Instance,
    source: i64,
    store: ClusterStore,
    saved: Object,
}

const TTL: Duration = Duration::from_secs(600);

impl Program {
    async fn begin(client: &Client) -> anyhow::Result<Program> {
        let state = client.state();
        // The harness has its own object, in another namespace.
        let object = state.get_object_id("ours", "test").await?;
        state.set(object, "key", "ours").await?;
        let watch = client.watch(WatchOptions::default()).await?;
        let instance = Instance::random();
        let Opened::Granted(lease) = LeaseHolder::open(client, "master", &instance, TTL).await?
        else {
            bail!("nobody else is there");
        };
        let source = client.change_sources().find_id("source").await?;
        lease.claim(source).await?;
        count(client).await?;
        let store = ClusterStore::of_client(client);
        let saved = Object::new("Task", "body");
        store.save(&saved).await?;
        Ok(Program { object, watch, lease, instance, source, store, saved })
    }

    async fn go_on(mut self, client: &Client) -> anyhow::Result<()> {
        let state = client.state();
        let stray = state.set(self.object, "key", "stray").await;
        expect(stray, "OTHER_CLUSTER")?;
        expect(state.get(self.object, "key").await, "OTHER_CLUSTER")?;
        let ours = state.get_object_id("ours", "test").await?;
        ensure!(ours != self.object && state.set(ours, "key", "ours").await?.written);

        // The watch first delivers the changes that it received from the old cluster. Skip them to reach its error.
        let ended = loop {
            if let Err(error) = self.watch.next().await {
                break error;
            }
        };
        expect::<()>(Err(ended), "COMPACTED")?;
        let from_revision = Some(self.watch.revision() + 1);
        let gap = client.watch(WatchOptions { from_revision, ..Default::default() }).await;
        expect(gap, "COMPACTED")?;
        let mut watch = client.watch(WatchOptions::default()).await?;
        state.set(ours, "key", "seen").await?;
        tokio::time::timeout(HANG, watch.next()).await??;

        ensure!(
            self.lease.claim(self.source).await.is_err_and(|e| e.reason() == Some("LEASE_LOST"))
        );
        ensure!(self.lease.lost().await == Loss::Ended);
        let opened = LeaseHolder::open(client, "master", &self.instance, TTL).await?;
        let Opened::Granted(lease) = opened else { bail!("nobody else is there") };
        expect(lease.claim(self.source).await, "OTHER_CLUSTER")?;
        lease.claim(client.change_sources().find_id("source").await?).await?;

        ensure!(count(client).await? == 1, "it counts from the beginning");
        let old = self.saved.id().context("it was saved")?;
        ensure!(self.store.load(old).await.is_err(), "it is not there");
        ensure!(self.store.replace(old, &Object::new("Task", "stray")).await.is_err());
        let new = self.store.save(&self.saved).await?;
        ensure!(self.store.load(new).await?.root().body == b"body");
        Ok(())
    }
}

async fn count(client: &Client) -> anyhow::Result<i64> {
    let key = Key::new("counter")?;
    let add = async |transaction: Transaction| {
        let sum = transaction.get::<i64>(&key).await?.unwrap_or(0) + 1;
        transaction.put(&key, &sum)?;
        Ok::<_, Interrupt>(sum)
    };
    Ok(client.stm().with_budget(HANG).transact(add).await?)
}

fn expect<T>(result: Result<T, Error>, reason: &str) -> anyhow::Result<()> {
    match result {
        Err(error) if error.reason() == Some(reason) => Ok(()),
        Err(error) => bail!("not {reason}: {error:?}"),
        Ok(_) => bail!("not {reason}, but carried out"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_of_the_new_clusters_clients_all_land() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let is_over = Arc::new(AtomicBool::new(false));
    let mut old = JoinSet::new();
    for nth in 0..8 {
        let (state, is_over) = (cluster.client().state(), is_over.clone());
        let object = state.get_object_id("shared", "test").await?;
        // Simulate programs that keep using an object id from the old cluster, and never look it up again.
        old.spawn(async move {
            let stray = async || state.set(object, &format!("old-{nth}"), "stray").await;
            while !is_over.load(Ordering::Relaxed) {
                let _refused = stray().await;
                tokio::time::sleep(millis(scale(5, 50))).await;
            }
            // By now the new cluster has an object with this id.
            expect(stray().await, "OTHER_CLUSTER")
        });
    }
    replace(&cluster).await?;
    let mut new = JoinSet::new();
    for nth in 0..8 {
        let state = cluster.client().state();
        new.spawn(async move {
            let object = state.get_object_id("shared", "test").await?;
            for write in 0..scale(500, 20) {
                let written =
                    state.set(object, &format!("{nth}-{write}"), write.to_string()).await?;
                ensure!(written.written, "{written:?}");
            }
            Ok(object)
        });
    }
    let objects = new.join_all().await.into_iter().collect::<anyhow::Result<Vec<i64>>>()?;
    is_over.store(true, Ordering::Relaxed);
    old.join_all().await.into_iter().collect::<anyhow::Result<()>>()?;
    let found = cluster.client().state().list(objects[0]).await?;
    ensure!(found.len() == 8 * scale(500, 20), "{} writes are there", found.len());
    ensure!(found.iter().all(|item| item.name.ends_with(&*String::from_utf8_lossy(&item.bytes))));
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn endpoints_of_two_clusters_are_told() -> anyhow::Result<()> {
    let one = Cluster::start(1, Options::default()).await?;
    let two = Cluster::start(1, Options::default()).await?;
    let endpoints = [one.endpoint(0), two.endpoint(0)];
    let ids = [one.status(0).await?, two.status(0).await?].map(|status| status.header.cluster_id);
    let names_all = |text: &str| endpoints.iter().chain(&ids).all(|name| text.contains(name));

    let client = one.client_with(|config| config.endpoints = endpoints.to_vec());
    let error = client.state().get_object_id("name", "class").await.err().context("two answer")?;
    ensure!(error.reason() == Some("TWO_CLUSTERS") && names_all(&error.to_string()), "{error}");
    ensure!(error.applied() == Applied::No);

    for command in ["status", "state get demo key", "state set demo key 1"] {
        let ended = one.run(&format!("{command} --endpoints {}", endpoints.join(",")))?;
        ensure!(ended.code == Some(8) && names_all(&ended.stderr), "{command}: {ended:?}");
        ensure!(ended.stderr.starts_with("error[foreign-cluster]: "), "{command}: {ended:?}");
    }
    let ended = one.run(&format!("status -o json --endpoints {}", endpoints.join(",")))?;
    let json = ended.json()?;
    ensure!(ended.code == Some(8) && json["error"]["code"] == "foreign-cluster", "{json}");
    let other = &json["other_clusters"][0];
    let all = [&json["cluster_id"], &other["cluster_id"]].map(|id| id.as_str().unwrap_or_default());
    ensure!(ids.iter().all(|id| all.contains(&id.as_str())), "{json}");
    one.finish().await?;
    two.finish().await
}
