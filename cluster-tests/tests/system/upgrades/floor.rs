//! A node takes no part with a release below the floor. A stand-in that only answers `Hello` plays that release.

use anyhow::{Context as _, ensure};
use futures::future::ready;
use holdfast_cluster_tests::{
    Cluster, HANG, Options, connect, holdfast, machines, ports, previous_release, released,
};
use holdfast_machine::level;
use holdfast_proto::peer::peer_client::PeerClient;
use holdfast_proto::v1::cluster_client::ClusterClient;
use holdfast_proto::{peer, v1};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::codegen::http;
use tonic::{Request, Response};
use tonic_prost::ProstCodec;
use tower::service_fn;

use super::full_stop::install;
use crate::system::machines::restart;

const TOO_OLD: &str = "runs a release that is too old for this cluster";

#[test]
fn a_node_with_old_data_stops_beside_an_old_member() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        install(site, "0.8.0-three")?;
        let (first, second) = (site.machine(1), site.machine(2));
        let address = second.peer_socket();
        let listener = second.run(async move { Ok(std::net::TcpListener::bind(address)?) }).await?;
        listener.set_nonblocking(true)?;
        let hello = peer::HelloResponse { node_id: 2, ..Default::default() };
        tokio::spawn(answer_as_old(TcpListener::from_std(listener)?, hello));
        restart(first, &[])?;
        ensure!(first.ends(HANG).await?.code() == Some(5));
        let said = first.said()?;
        ensure!(
            said.contains("error[old-release]") && said.contains("n2 runs a release"),
            "{said}"
        );
        Ok(())
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_node_is_neither_called_nor_answered_nor_added() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let (leader, old) = (cluster.leader().await?, cluster.follower().await?);
    let mut asked = PeerClient::new(connect(&cluster.peer_endpoint(old)).await?);
    let real = asked.hello(peer::HelloRequest::default()).await?.into_inner();
    cluster.kill(old);
    let hello = peer::HelloResponse { nonce: real.nonce ^ 1, starts: real.starts + 1, ..real };
    tokio::spawn(answer_as_old(
        TcpListener::bind(cluster.peer_endpoint(old)).await?,
        hello.clone(),
    ));
    cluster.logged(leader, &format!("n{} {TOO_OLD}", hello.node_id)).await?;

    let mut to_leader = PeerClient::new(connect(&cluster.peer_endpoint(leader)).await?);
    let target = to_leader.hello(peer::HelloRequest::default()).await?.into_inner();
    let mut call = Request::new(peer::DigestRequest { index: 1 });
    call.metadata_mut().insert("holdfast-cluster", hello.cluster_id.parse()?);
    for (key, number) in [
        ("holdfast-node", hello.node_id),
        ("holdfast-incarnation", hello.incarnation),
        ("holdfast-nonce", hello.nonce),
        ("holdfast-starts", hello.starts),
        ("holdfast-to-node", target.node_id),
        ("holdfast-to-incarnation", target.incarnation),
    ] {
        call.metadata_mut().insert(key, number.into());
    }
    let refused = to_leader.digest(call).await.err().context("its call was answered")?;
    ensure!(refused.message().starts_with("old-release: "), "{refused}");

    let ports = ports::reserve(2)?;
    let (client_endpoint, peer_endpoint) = (ports[0].address(), ports[1].address());
    let newcomer = peer::HelloResponse { incarnation: 77, ..Default::default() };
    tokio::spawn(answer_as_old(TcpListener::bind(&peer_endpoint).await?, newcomer));
    let join =
        v1::JoinRequest { incarnation: 77, client_endpoint, peer_endpoint, ..Default::default() };
    let joined = ClusterClient::new(connect(&cluster.endpoint(leader)).await?).join(join).await;
    let refused = joined.err().context("it has joined")?;
    ensure!(refused.message().contains(TOO_OLD), "{refused}");
    cluster.written_everywhere().await?;
    cluster.finish().await
}

// A node that joins knows no member yet, but checks its leader's level too.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_joins_a_leader_of_the_previous_release() -> anyhow::Result<()> {
    let Some(old) = released(previous_release())? else { return Ok(()) };
    let options = Options { program: Some(old), secured: true, ..Options::electing() };
    let cluster = Cluster::start(1, options).await?;
    cluster.join_running(holdfast()?)?;
    cluster.settled().await?;
    cluster.finish().await
}

/// Answers every call with `hello`, as a node of the caller's cluster whose level is just below the floor.
async fn answer_as_old(listener: TcpListener, hello: peer::HelloResponse) -> anyhow::Result<()> {
    let answer = service_fn(move |request: Request<peer::HelloRequest>| {
        let cluster = request.metadata().get("holdfast-cluster").and_then(|it| it.to_str().ok());
        let (cluster_id, level) = (cluster.unwrap_or_default().to_owned(), level::PEER_MIN - 1);
        ready(Ok(Response::new(peer::HelloResponse { cluster_id, level, ..hello.clone() })))
    });
    let service = service_fn(move |request: http::Request<tonic::body::Body>| {
        let mut grpc = tonic::server::Grpc::new(ProstCodec::default());
        let answer = answer.clone();
        async move { Ok::<_, !>(grpc.unary(answer, request).await) }
    });
    let incoming = TcpListenerStream::new(listener);
    Ok(tonic::transport::Server::builder().serve_with_incoming(service, incoming).await?)
}
