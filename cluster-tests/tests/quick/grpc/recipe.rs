//! A plain gRPC stub can write as docs/reference/grpc.md says, beyond the number of outcomes that a session keeps.
// guarantee: exactly-once

use holdfast_cluster_tests::{Cluster, Options, connect};
use holdfast_proto::v1;
use tonic::Code;

use crate::support::raw::{Raw, refused};

#[tokio::test(flavor = "multi_thread")]
async fn only_first_incomplete_lets_a_session_pass_256_writes() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let mut raw = Raw::on(connect(&cluster.endpoint(0)).await?).await?;
    let object = raw.object("recipe", "test").await?;
    raw.open_session(0).await?;
    let session_id = raw.session;
    let mut write = async |seq: u64, first_incomplete| {
        let context = v1::WriteContext { session_id, seq, first_incomplete, resent: false };
        raw.set_in(Some(context), object, "key", seq.to_string().as_bytes()).await
    };
    for seq in 1..=256 {
        write(seq, 0).await?;
    }
    refused(write(257, 0).await, Code::ResourceExhausted, "TOO_MANY_UNDECIDED", &[])?;
    for seq in 257..=514 {
        write(seq, seq).await?;
    }
    assert_eq!(raw.get(object, "key").await?.value, b"514");
    cluster.finish().await
}
