//! The body of a stored object is corrupted on one node's disk. That node refuses only the reads of that body, never
//! sends the bad copy in a snapshot, and fetches a good copy. The other nodes still serve the body.
//!
//! Reading a damaged body does not stop the node, and the error names the object and the file. A backup succeeds as
//! long as another node has a good copy.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use holdfast_client::persistence::{ClusterStore, Id, Object, Store as _};
use holdfast_cluster_tests::{Cluster, Options, connect, noise, store_at};
use holdfast_proto::v1;
use holdfast_proto::v1::objects_client::ObjectsClient;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

/// Size of a test body. It is large enough that a node stores the body in its own file.
const BODY_BYTES: usize = 300 << 10;

pub(crate) fn store(cluster: &Cluster, first: usize) -> ClusterStore {
    let mut endpoints = cluster.endpoints();
    endpoints.rotate_left(first);
    store_at(endpoints)
}

/// Returns a body whose bytes differ for each seed.
pub(crate) fn body(seed: u8) -> Vec<u8> {
    noise(seed.into(), BODY_BYTES)
}

/// Finds the file in a data directory that contains a body, ignoring any framing that the library added.
fn file_of(dir: &Path, bytes: &[u8]) -> Option<PathBuf> {
    super::damage::files(dir).ok()?.into_iter().find(|path| {
        // Skip files with an extension: those are still being written.
        let is_body = path.parent().is_some_and(|dir| dir.ends_with("large"));
        is_body && path.extension().is_none() && offset(path, bytes).is_some()
    })
}

fn offset(file: &Path, bytes: &[u8]) -> Option<usize> {
    std::fs::read(file).ok()?.windows(bytes.len()).position(|part| part == bytes)
}

/// Flips one bit of these bytes in a file. Returns `false` if the file does not contain them.
pub(crate) fn flip(file: &Path, bytes: &[u8]) -> anyhow::Result<bool> {
    let Some(at) = offset(file, bytes) else { return Ok(false) };
    let mut content = std::fs::read(file)?;
    content[at + bytes.len() / 2] ^= 1;
    std::fs::write(file, content)?;
    Ok(true)
}

/// Changes one bit of a body in the directory of a stopped node.
pub(crate) fn damage_at_rest(dir: &Path, bytes: &[u8]) -> anyhow::Result<PathBuf> {
    let path = file_of(dir, bytes).context("the body has no file")?;
    ensure!(flip(&path, bytes)?);
    Ok(path)
}

async fn intact(cluster: &Cluster, index: usize, bytes: &[u8]) -> anyhow::Result<PathBuf> {
    let dir = cluster.data_dir(index);
    cluster.wait("the body is in its file", || async { file_of(&dir, bytes) }).await
}

/// Stops a node, changes one bit of a body on its disk, and restarts the node.
async fn damage(cluster: &Cluster, index: usize, bytes: &[u8]) -> anyhow::Result<PathBuf> {
    intact(cluster, index, bytes).await?;
    // Stop gracefully. After a crash, the node would replay its log and so repair the body.
    cluster.stop(index).await?;
    let path = damage_at_rest(&cluster.data_dir(index), bytes)?;
    cluster.start_node(index)?;
    cluster.settled().await?;
    Ok(path)
}

/// Loads an object from one node, as a program without a client library would.
pub(crate) async fn load_from(endpoint: &str, id: Id) -> anyhow::Result<Result<(), Status>> {
    load(endpoint, id, false).await
}

async fn load(endpoint: &str, id: Id, local: bool) -> anyhow::Result<Result<(), Status>> {
    let mut objects = ObjectsClient::new(connect(endpoint).await?);
    let read = Some(v1::ReadOptions { local });
    let request = v1::LoadObjectsRequest { ids: vec![id.get()], read, ..Default::default() };
    let mut parts = objects.load_objects(request).await?.into_inner();
    loop {
        match parts.message().await {
            Ok(Some(_)) => {}
            Ok(None) => return Ok(Ok(())),
            Err(status) => return Ok(Err(status)),
        }
    }
}

/// Returns the node's `copy-damaged` alarm, `Some(None)` if there is no such alarm, or `None` if the call fails.
async fn alarm(cluster: &Cluster, index: usize) -> Option<Option<String>> {
    let alarms = cluster.status(index).await.ok()?.alarms;
    Some(alarms.into_iter().find(|alarm| alarm.starts_with("copy-damaged: ")))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_body_is_served_elsewhere_until_it_is_fetched_again() -> anyhow::Result<()> {
    let options = Options { hide_endpoints: true, network: true, ..Options::default() };
    let cluster = Cluster::start(3, options).await?;
    let hit = cluster.follower().await?;
    let (saver, endpoint) = (store(&cluster, hit), cluster.endpoint(hit));
    let damaged = saver.save(&Object::new("Job", body(1))).await?;
    let whole = saver.save(&Object::new("Job", body(2))).await?;
    let path = damage(&cluster, hit, &body(1)).await?;

    cluster.partition(&[hit]);
    for _ in 0..2 {
        let status = load(&endpoint, damaged, true).await?.err().context("it was loaded")?;
        ensure!(status.code() == Code::Unavailable, "{status:?}");
        let reason = status.get_details_error_info().context("details")?.reason;
        ensure!(reason == "COPY_DAMAGED", "{status:?}");
        for named in [damaged.to_string(), path.display().to_string()] {
            ensure!(status.message().contains(&named), "{named} is not named: {status:?}");
        }
        load(&endpoint, whole, true).await??;
    }
    let raised = cluster.wait("the alarm", || async { alarm(&cluster, hit).await? }).await?;
    ensure!(raised.contains(&path.display().to_string()), "{raised}");
    let (file, other) = (cluster.dir().join("file"), cluster.endpoint((hit + 1) % 3));
    let (file, endpoints) = (file.to_string_lossy(), format!("{endpoint},{other}"));
    let backup = ["backup", &file, "--verify", "--local", "--endpoints"];
    let ended = cluster.succeed(&[&backup[..], &[&endpoints]].concat())?;
    ensure!(ended.stderr.contains(&format!("beginning again at {other}")), "{ended:?}");

    cluster.heal();
    let is_cleared = || async { alarm(&cluster, hit).await?.is_none().then_some(()) };
    cluster.wait("the alarm clears", is_cleared).await?;
    load_from(&endpoint, damaged).await??;

    // A load succeeds even if it asks the damaged node first. A backup succeeds even if it is given only that node.
    std::fs::remove_file(intact(&cluster, hit, &body(1)).await?)?;
    ensure!(store(&cluster, hit).load(damaged).await?.root().body == body(1), "other bytes");
    std::fs::remove_file(intact(&cluster, hit, &body(2)).await?)?;
    cluster.succeed(&[&backup[..], &[&endpoint]].concat())?;
    intact(&cluster, hit, &body(2)).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_body_does_not_travel_in_a_snapshot() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options::default().with_short_log((60, 10))).await?;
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
    cluster.settled().await.context("the leader fetches the body, and sends the snapshot again")?;
    ensure!(cluster.log(hit)?.contains("was replaced from"), "the leader has met no damage");
    load_from(&cluster.endpoint(joined), id).await??;
    intact(&cluster, joined, &body(1)).await?;
    cluster.finish().await
}
