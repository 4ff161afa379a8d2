//! Lists of fences, through the generated clients.
// guarantee: fenced-writes, fenced-locks

use anyhow::{bail, ensure};
use holdfast_cluster_tests::{Cluster, connect};
use holdfast_proto::v1;
use holdfast_proto::v1::strict_client::StrictClient;
use tonic::Code::{FailedPrecondition, InvalidArgument};

use crate::support::raw::{Answer, Raw, refused};

struct Writer {
    raw: Raw,
    object_id: i64,
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_passes_them_on_and_says_how_a_lock_has_ended() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let channel = connect(&cluster.endpoint(cluster.follower().await?)).await?;
    let mut raw = Raw::on(channel.clone()).await?;
    let object_id = raw.object("fences", "test").await?;
    let mut writer = Writer { raw, object_id };
    let (_, held) = writer.lock("held").await?;

    // Programs of the previous release call the same method in `Strict`.
    StrictClient::new(channel).set_state(writer.request(vec![held.clone()])).await?;
    writer.set(vec![held.clone(); 64]).await?;
    let fields = [("field", "fences"), ("actual", "65")];
    refused(writer.set(vec![held.clone(); 65]).await, InvalidArgument, "OUT_OF_BOUNDS", &fields)?;

    for (closes, is_lost) in [(false, false), (false, true), (true, false), (true, true)] {
        let (lease_id, fence) = writer.lock("ended").await?;
        let context = writer.raw.context();
        if closes {
            let close = v1::CloseLeaseRequest { context, lease_id, is_lost, ..Default::default() };
            writer.raw.masters.close_lease(close).await?;
        } else {
            let (name, token, by_holder) = (fence.lock.clone(), fence.token, !is_lost);
            let namespace = String::new();
            let release = v1::ReleaseLockRequest { context, namespace, name, token, by_holder };
            writer.raw.locks.release_lock(release).await?;
        }
        let fields = [("nth", "1"), ("lock", "ended"), ("lost", &is_lost.to_string())];
        let answer = writer.set(vec![held.clone(), fence.clone()]).await;
        refused(answer, FailedPrecondition, "LOCK_LOST", &fields)?;
        // The single fence counts as the last one.
        let request =
            v1::SetStateRequest { fence: Some(fence), ..writer.request(vec![held.clone()]) };
        refused(
            writer.raw.state.set_state(request).await,
            FailedPrecondition,
            "LOCK_LOST",
            &fields,
        )?;
    }

    // A commit under fences may be as large as one without.
    let put = |nth| v1::VariableWrite {
        key: vec![nth],
        codec: v1::Codec::Bytes.into(),
        value: vec![0; 1 << 20],
        ..Default::default()
    };
    let (context, writes, fences) = (writer.raw.context(), (0..5).map(put).collect(), vec![held]);
    let commit = v1::CommitRequest { context, writes, fences, ..Default::default() };
    ensure!(writer.raw.stm.commit(commit).await?.into_inner().committed);
    cluster.finish().await
}

impl Writer {
    /// Takes a lock under a new lease.
    async fn lock(&mut self, name: &str) -> anyhow::Result<(u64, v1::Fence)> {
        let (context, ttl_ms) = (self.raw.context(), 600_000);
        let open = v1::OpenLockLeaseRequest { context, ttl_ms, ..Default::default() };
        let lease_id = self.raw.locks.open_lock_lease(open).await?.into_inner().lease_id;
        let (context, lock) = (self.raw.context(), name.to_owned());
        let acquire =
            v1::AcquireRequest { context, name: lock.clone(), lease_id, ..Default::default() };
        match self.raw.locks.acquire(acquire).await?.into_inner().outcome {
            Some(v1::acquire_response::Outcome::Granted(grant)) => {
                Ok((lease_id, v1::Fence { token: grant.token, lock, ..Default::default() }))
            }
            other => bail!("{name} was not granted: {other:?}"),
        }
    }

    fn request(&mut self, fences: Vec<v1::Fence>) -> v1::SetStateRequest {
        let (context, object_id, name) = (self.raw.context(), self.object_id, "key".to_owned());
        v1::SetStateRequest { context, object_id, name, fences, ..Default::default() }
    }

    async fn set(&mut self, fences: Vec<v1::Fence>) -> Answer<()> {
        let request = self.request(fences);
        self.raw.state.set_state(request).await.map(drop)
    }
}
