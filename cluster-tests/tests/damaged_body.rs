//! A stored body that the disk does not return as it was written: reading it there is refused, nothing
//! else is, other nodes serve it, and it never travels in a snapshot.
//!
//! Regression: each read of such a body stopped its node, also after a restart, and named neither the
//! object nor the file.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::ClientConfig;
use holdfast_client::persistence::{ClusterStore, Id, Object, Store as _};
use holdfast_cluster_tests::{Cluster, HANG, Options, bound, wait_for};
use holdfast_proto::v1;
use holdfast_proto::v1::objects_client::ObjectsClient;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

/// Large enough for a file.
const BODY_BYTES: usize = 300 << 10;

fn store(cluster: &Cluster, first: usize) -> ClusterStore {
    let mut endpoints = cluster.endpoints();
    endpoints.rotate_left(first);
    let mut config = ClientConfig::new(endpoints);
    config.call_timeout = HANG;
    ClusterStore::new(config)
}

/// Bytes that differ from object to object.
fn body(seed: u8) -> Vec<u8> {
    let mut bytes = vec![0; BODY_BYTES];
    blake3::Hasher::new().update(&[seed]).finalize_xof().fill(&mut bytes);
    bytes
}

/// The files on a node that hold a body, whatever the library has put around it.
fn files_of(cluster: &Cluster, index: usize, bytes: &[u8]) -> anyhow::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for state in std::fs::read_dir(cluster.data_dir(index))? {
        let large = state?.path().join("bodies/large");
        for file in std::fs::read_dir(large).into_iter().flatten() {
            let path = file?.path();
            // One that is still being written has another name.
            let is_whole = path.extension().is_none();
            if is_whole && std::fs::read(&path)?.windows(bytes.len()).any(|part| part == bytes) {
                found.push(path);
            }
        }
    }
    Ok(found)
}

/// Changes one byte of a body on the disk of a node, which is restarted.
async fn damage(cluster: &Cluster, index: usize, bytes: &[u8]) -> anyhow::Result<PathBuf> {
    let what = "the body is in its file";
    let path = cluster.wait(what, || async { files_of(cluster, index, bytes).ok()?.pop() }).await?;
    // In good order: after a crash the log would write it again.
    cluster.term(index)?;
    cluster.wait_end(index, bound(Duration::from_secs(5))).await?;
    let mut damaged = std::fs::read(&path)?;
    damaged[BODY_BYTES / 2] ^= 1;
    std::fs::write(&path, damaged)?;
    cluster.start_node(index)?;
    cluster.settled().await?;
    Ok(path)
}

/// Loads an object from one node, as a program without a library does.
pub(crate) async fn load_from(endpoint: &str, id: Id) -> anyhow::Result<Result<(), Status>> {
    let endpoint = format!("http://{endpoint}");
    let mut objects = ObjectsClient::new(Channel::from_shared(endpoint)?.connect().await?);
    let request = v1::LoadObjectsRequest { ids: vec![id.get()], ..Default::default() };
    let mut parts = objects.load_objects(request).await?.into_inner();
    loop {
        match parts.message().await {
            Ok(Some(_)) => {}
            Ok(None) => return Ok(Ok(())),
            Err(status) => return Ok(Err(status)),
        }
    }
}

async fn alarm(cluster: &Cluster, index: usize) -> anyhow::Result<String> {
    let what = format!("n{} raises the alarm", index + 1);
    wait_for(&what, bound(Duration::from_secs(5)), || async {
        let alarms = cluster.status(index).await.ok()?.alarms;
        alarms.into_iter().find(|alarm| alarm.starts_with("copy-damaged: "))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_body_is_refused_there_and_served_elsewhere() -> anyhow::Result<()> {
    let options = Options { hide_endpoints: true, ..Options::default() };
    let cluster = Cluster::start(3, options).await?;
    let hit = cluster.follower().await?;
    let saver = store(&cluster, hit);
    let damaged = saver.save(&Object::new("Job", body(1))).await?;
    let whole = saver.save(&Object::new("Job", body(2))).await?;
    let path = damage(&cluster, hit, &body(1)).await?;

    for _ in 0..2 {
        let status =
            load_from(&cluster.endpoint(hit), damaged).await?.err().context("it was loaded")?;
        ensure!(status.code() == Code::Unavailable, "{status:?}");
        let reason = status.get_details_error_info().context("details")?.reason;
        ensure!(reason == "COPY_DAMAGED", "{status:?}");
        for named in [damaged.to_string(), path.display().to_string()] {
            ensure!(status.message().contains(&named), "{named} is not named: {status:?}");
        }
        load_from(&cluster.endpoint(hit), whole).await??;
    }
    let alarm = alarm(&cluster, hit).await?;
    let help = format!("holdfast members remove n{}", hit + 1);
    ensure!(alarm.contains(&path.display().to_string()) && alarm.contains(&help), "{alarm}");

    // A program that begins with this node gets the object from another one.
    let loaded = store(&cluster, hit).load(damaged).await?;
    ensure!(loaded.root().body == body(1), "other bytes");
    std::fs::remove_file(&path)?;
    let status =
        load_from(&cluster.endpoint(hit), damaged).await?.err().context("it was loaded")?;
    ensure!(status.message().contains("is missing"), "{status:?}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_body_does_not_travel_in_a_snapshot() -> anyhow::Result<()> {
    let args = ["--snapshot-every-entries", "60", "--log-keep-entries", "10"];
    let options = Options { args: args.map(str::to_owned).to_vec(), ..Options::default() };
    let cluster = Cluster::start(3, options).await?;
    let hit = cluster.follower().await?;
    let id = store(&cluster, hit).save(&Object::new("Job", body(1))).await?;
    damage(&cluster, hit, &body(1)).await?;
    let client = cluster.client();
    let number = |index: usize| u64::try_from(index + 1).expect("a few nodes");
    let state = client.state();
    let object = state.get_object_id("snapshots", "Test").await?;
    cluster
        .wait("no log goes back to its beginning", || async {
            for value in 0..20_u8 {
                state.set(object, "key", format!("{value}")).await.ok()?;
            }
            for index in 0..3 {
                (cluster.status(index).await.ok()?.purged_index > 0).then_some(())?;
            }
            Some(())
        })
        .await?;
    client.cluster().move_lead(Some(number(hit))).await?;

    let joined = cluster.join()?;
    alarm(&cluster, hit).await.context("the leader meets the damage when it sends the snapshot")?;
    let status = cluster.status(joined).await;
    ensure!(status.is_err() || status?.snapshots_installed == 0, "a damaged snapshot was taken in");
    let heir = (0..3).find(|index| *index != hit).context("there are three")?;
    client.cluster().move_lead(Some(number(heir))).await?;
    cluster.settled().await.context("another leader has a whole copy to send")?;
    load_from(&cluster.endpoint(joined), id).await??;
    ensure!(!files_of(&cluster, joined, &body(1))?.is_empty(), "it has other bytes");
    cluster.finish().await
}
