//! A node without the call `ListContests` does not say which masters answer moves. A proxy hides that call.

use anyhow::ensure;
use holdfast_cluster_tests::{Cluster, LONG_TTL, Options, connect, lease};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::transport::{Channel, Server};
use tower::{ServiceExt as _, service_fn};

#[tokio::test(flavor = "multi_thread")]
async fn spread_refuses_it_and_move_does_not() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options { hide_endpoints: true, ..Options::default() }).await?;
    let client = cluster.client();
    let source = client.change_sources().find_id("app").await?;
    for name in ["one", "two"] {
        let lease = lease(&client, name, LONG_TTL).await?.id;
        client.change_sources().await_claim(lease, source).await?;
    }
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let old = format!("--endpoints {}", listener.local_addr()?);
    tokio::spawn(hide_contests(listener, connect(&cluster.endpoint(0)).await?));
    for form in ["spread", "spread --watch", "spread --drain one"] {
        cluster.run(&format!("changesource {form} {old}"))?.fails(5, &["error[old-release]"])?;
    }
    let moved = cluster.ok(&format!("changesource move app two {old}"))?;
    ensure!(moved.starts_with("moved  fence "), "{moved}");
    cluster.finish().await
}

async fn hide_contests(listener: TcpListener, node: Channel) -> anyhow::Result<()> {
    let relay = service_fn(move |request: http::Request<Body>| {
        let node = node.clone();
        async move {
            if request.uri().path().ends_with("/ListContests") {
                return Ok(Status::unimplemented("").into_http());
            }
            node.oneshot(request).await
        }
    });
    Ok(Server::builder().serve_with_incoming(relay, TcpListenerStream::new(listener)).await?)
}
