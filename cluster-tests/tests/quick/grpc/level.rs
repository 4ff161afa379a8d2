//! A call may name the feature level that it needs, and each answer tells the cluster's.
// guarantee: old-data-opens

use holdfast_cluster_tests::Cluster;
use holdfast_machine::level::KNOWN;
use holdfast_proto::v1;
use prost::Message as _;
use tonic::Code::{FailedPrecondition, InvalidArgument};
use tonic::Status;

use crate::support::raw::refused;
use crate::support::wire::Wire;

const OPEN: &str = "v1.Cluster/OpenSession";

#[tokio::test(flavor = "multi_thread")]
async fn a_call_above_the_clusters_level_is_refused_at_every_node() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let open = v1::OpenSessionRequest::default();
    for node in [cluster.leader().await?, cluster.follower().await?] {
        let endpoint = cluster.endpoint(node);
        let alone = async |level: &str| {
            let wire = Wire::plain(&endpoint).await.expect("the node listens");
            wire.with("holdfast-level", level).call::<v1::OpenSessionResponse>(OPEN, open).await
        };
        let wire = Wire::plain(&endpoint).await?;
        let piped = async |level| {
            let (method, message) = (format!("/holdfast.{OPEN}"), open.encode_to_vec());
            let call = v1::PipedCall { method, message, level, ..Default::default() };
            wire.exchange(call).await
        };

        let header = alone(&KNOWN.to_string()).await?.header.unwrap_or_default();
        assert_eq!((header.level, header.cluster_level), (KNOWN, KNOWN));
        piped(KNOWN).await?;
        for level in [KNOWN + 1, 99] {
            is_pending(alone(&level.to_string()).await)?;
            is_pending(piped(level).await)?;
        }
        for malformed in ["", "eight", "-1", "4294967296"] {
            refused(alone(malformed).await, InvalidArgument, "BAD_REQUEST", &[])?;
        }
    }
    cluster.finish().await
}

fn is_pending<T: std::fmt::Debug>(answer: Result<T, Status>) -> anyhow::Result<()> {
    refused(answer, FailedPrecondition, "UPGRADE_PENDING", &[("applied", "no")]).map(drop)
}
