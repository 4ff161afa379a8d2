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
const LOW: u32 = level::PEER_MIN - 1;

#[test]
fn a_node_with_old_data_stops_beside_an_old_member() -> anyhow::Result<()> {
    machines::test(3, async |site| {
        install(site, "0.8.0-three")?;
        let (first, second) = (site.machine(1), site.machine(2));
        let address = second.peer_socket();
        let listener = second.run(async move { Ok(std::net::TcpListener::bind(address)?) }).await?;
        listener.set_nonblocking(true)?;
        let hello = peer::HelloResponse { node_id: 2, level: LOW, ..Default::default() };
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
    let hello = replace_by_old(&cluster, old).await?;

    let mut to_leader = PeerClient::new(connect(&cluster.peer_endpoint(leader)).await?);
    let target = to_leader.hello(peer::HelloRequest::default()).await?.into_inner();
    let mut call = call_of(&hello, peer::DigestRequest { index: 1 })?;
    call.metadata_mut().insert("holdfast-to-node", target.node_id.into());
    call.metadata_mut().insert("holdfast-to-incarnation", target.incarnation.into());
    let refused = to_leader.digest(call).await.err().context("its call was answered")?;
    ensure!(refused.message().starts_with("old-release: "), "{refused}");
    cluster.logged(leader, &format!("n{} {TOO_OLD}; its answers", hello.node_id)).await?;

    let ports = ports::reserve(2)?;
    let (client_endpoint, peer_endpoint) = (ports[0].address(), ports[1].address());
    let newcomer = peer::HelloResponse { incarnation: 77, level: LOW, ..Default::default() };
    tokio::spawn(answer_as_old(TcpListener::bind(&peer_endpoint).await?, newcomer));
    let join =
        v1::JoinRequest { incarnation: 77, client_endpoint, peer_endpoint, ..Default::default() };
    let joined = ClusterClient::new(connect(&cluster.endpoint(leader)).await?).join(join).await;
    let refused = joined.err().context("it has joined")?;
    ensure!(refused.message().contains(TOO_OLD), "{refused}");
    cluster.written_everywhere().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_stops_beside_an_old_leader() -> anyhow::Result<()> {
    let cluster = Cluster::start_three().await?;
    let (old, new) = (cluster.leader().await?, cluster.follower().await?);
    replace_by_old(&cluster, old).await?;
    cluster.kill_all();
    cluster.start_node(new)?;
    ensure!(cluster.wait_end(new, HANG).await?.code() == Some(5));
    let said = cluster.log(new)?;
    ensure!(said.contains("a release before 0.13.0"), "{said}");
    Ok(())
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

/// Kills a node, and lets a stand-in of an old release answer as its next start. Returns that answer.
async fn replace_by_old(cluster: &Cluster, index: usize) -> anyhow::Result<peer::HelloResponse> {
    let endpoint = cluster.peer_endpoint(index);
    let asked = PeerClient::new(connect(&endpoint).await?);
    let knows_leader = async || {
        let answer = asked.clone().hello(peer::HelloRequest::default()).await.ok()?.into_inner();
        (answer.standing.as_ref()?.leader_id != 0).then_some(answer)
    };
    let real = cluster.wait("the node knows its leader", knows_leader).await?;
    cluster.kill(index);
    let (nonce, starts) = (real.nonce ^ 1, real.starts + 1);
    let hello = peer::HelloResponse { nonce, starts, level: LOW, ..real };
    tokio::spawn(answer_as_old(TcpListener::bind(endpoint).await?, hello.clone()));
    Ok(hello)
}

/// A call from the node that answers with `hello`.
fn call_of<T>(hello: &peer::HelloResponse, message: T) -> anyhow::Result<Request<T>> {
    let mut call = Request::new(message);
    call.metadata_mut().insert("holdfast-cluster", hello.cluster_id.parse()?);
    for (key, number) in [
        ("holdfast-node", hello.node_id),
        ("holdfast-incarnation", hello.incarnation),
        ("holdfast-nonce", hello.nonce),
        ("holdfast-starts", hello.starts),
        ("holdfast-level", hello.level.into()),
    ] {
        call.metadata_mut().insert(key, number.into());
    }
    Ok(call)
}

/// Answers every call with `hello`, as a node of the caller's cluster.
async fn answer_as_old(listener: TcpListener, hello: peer::HelloResponse) -> anyhow::Result<()> {
    let answer = service_fn(move |request: Request<peer::HelloRequest>| {
        let cluster = request.metadata().get("holdfast-cluster").and_then(|it| it.to_str().ok());
        let cluster_id = cluster.unwrap_or_default().to_owned();
        ready(Ok(Response::new(peer::HelloResponse { cluster_id, ..hello.clone() })))
    });
    let service = service_fn(move |request: http::Request<tonic::body::Body>| {
        let mut grpc = tonic::server::Grpc::new(ProstCodec::default());
        let answer = answer.clone();
        async move { Ok::<_, !>(grpc.unary(answer, request).await) }
    });
    let incoming = TcpListenerStream::new(listener);
    Ok(tonic::transport::Server::builder().serve_with_incoming(service, incoming).await?)
}
