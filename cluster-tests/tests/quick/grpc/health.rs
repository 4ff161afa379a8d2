//! The gRPC health service agrees with `/readyz`, for the node and for each service by name. Reflection describes all
//! services.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use holdfast_cluster_tests::{Cluster, Options, bound, connect, http, millis, wait_for};
use prost::Message as _;
use prost_types::FileDescriptorProto;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Streaming};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1::{ServerReflectionRequest, ServerReflectionResponse};

/// The names to ask the health service about: "" for the node as a whole, and most services on the client port.
const SERVICES: [&str; 12] = [
    "",
    "holdfast.v1.State",
    "holdfast.v1.Masters",
    "holdfast.v1.ChangeSources",
    "holdfast.v1.Cluster",
    "holdfast.v1.Objects",
    "holdfast.v1.Stm",
    "holdfast.v1.Watch",
    "holdfast.v1.Pipeline",
    "grpc.health.v1.Health",
    "grpc.reflection.v1.ServerReflection",
    "grpc.reflection.v1alpha.ServerReflection",
];
/// Time limit for a node without a leader to report NOT_SERVING. It is the longest election timeout, which also applies
/// to `/readyz`, plus two heartbeat intervals.
const NOT_SERVING_WITHIN: Duration = millis(300 + 2 * 50);

fn of(service: &str) -> HealthCheckRequest {
    HealthCheckRequest { service: service.to_owned() }
}

async fn health(cluster: &Cluster, index: usize) -> anyhow::Result<HealthClient<Channel>> {
    Ok(HealthClient::new(connect(&cluster.endpoint(index)).await?))
}

async fn next(watch: &mut Streaming<HealthCheckResponse>) -> anyhow::Result<ServingStatus> {
    let within = bound(NOT_SERVING_WITHIN);
    let next = timeout(within, watch.message()).await.context("no change is told")??;
    Ok(next.context("the watch has ended")?.status())
}

#[tokio::test(flavor = "multi_thread")]
async fn health_and_readyz_agree_for_every_service() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, Options::electing()).await?;
    let leader = cluster.leader().await?;
    let left = cluster.follower().await?;
    let mut health = health(&cluster, left).await?;
    // A watch first reports the node's last health check. That check might predate the node's contact with the leader.
    let mut first = health.watch(of("")).await?.into_inner();
    while next(&mut first).await? != ServingStatus::Serving {}
    let mut watches = Vec::new();
    for service in SERVICES {
        let status = health.check(of(service)).await?.into_inner().status();
        ensure!(status == ServingStatus::Serving, "{service:?}: {status:?}");
        let mut watch = health.watch(of(service)).await?.into_inner();
        ensure!(next(&mut watch).await? == ServingStatus::Serving, "{service:?}");
        watches.push(watch);
    }
    let others = cluster.leave_alone(left).await?;
    for watch in &mut watches {
        ensure!(next(watch).await? == ServingStatus::NotServing);
    }
    let page = http::get(&cluster.endpoint(left), "/readyz").await?;
    ensure!(page.status == 503, "{page:?}");
    for service in SERVICES {
        let status = health.check(of(service)).await?.into_inner().status();
        ensure!(status == ServingStatus::NotServing, "{service:?}: {status:?}");
    }
    cluster.start_node(leader)?;
    wait_for("it serves again", bound(Duration::from_secs(5)), || async {
        let page = http::get(&cluster.endpoint(left), "/readyz").await.ok()?;
        (page.status == 200).then_some(())
    })
    .await?;
    for watch in &mut watches {
        ensure!(next(watch).await? == ServingStatus::Serving);
    }
    for index in others.into_iter().filter(|index| *index != leader) {
        cluster.start_node(index)?;
    }
    cluster.finish().await
}

// https://github.com/grpc/grpc/blob/master/doc/health-checking.md
#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_service_is_not_found() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let mut health = health(&cluster, 0).await?;
    for service in ["holdfast.v1.Stat", "holdfast.peer.v1.Peer", "State", " "] {
        let refused = health.check(of(service)).await.err().context("it is known")?;
        ensure!(refused.code() == Code::NotFound, "{service:?}: {refused:?}");
        let mut watch = health.watch(of(service)).await?.into_inner();
        ensure!(next(&mut watch).await? == ServingStatus::ServiceUnknown, "{service:?}");
        let more = timeout(millis(200), watch.message()).await;
        ensure!(more.is_err(), "the watch goes on, without news: {more:?}");
    }
    cluster.term(0)?;
    let within = bound(Duration::from_secs(1));
    cluster.wait_end(0, within).await.context("watches hold up the stop")?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn both_versions_of_reflection_list_and_describe_every_service() -> anyhow::Result<()> {
    let cluster = Cluster::shared().await?;
    let channel = connect(&cluster.endpoint(0)).await?;
    for version in ["v1", "v1alpha"] {
        let list = || MessageRequest::ListServices(String::new());
        let ask = |request| reflect(&channel, version, "", request);
        let Some(MessageResponse::ListServicesResponse(listed)) = ask(list()).await? else {
            bail!("{version} has no list")
        };
        for service in &SERVICES[1..] {
            let times = listed.service.iter().filter(|it| it.name == *service).count();
            ensure!(times == 1, "{version} lists {service} {times} times");
            let answer = ask(MessageRequest::FileContainingSymbol((*service).to_owned())).await?;
            let Some(MessageResponse::FileDescriptorResponse(files)) = answer else {
                bail!("{version} does not describe {service}")
            };
            let file = FileDescriptorProto::decode(&*files.file_descriptor_proto[0])?;
            let mut names =
                file.service.iter().map(|it| format!("{}.{}", file.package(), it.name()));
            ensure!(names.any(|name| name == *service), "{version}: {service} in {}", file.name());
        }
        let details =
            ask(MessageRequest::FileContainingSymbol("google.rpc.ErrorInfo".to_owned())).await?;
        ensure!(
            matches!(details, Some(MessageResponse::FileDescriptorResponse(_))),
            "{version}: {details:?}"
        );
        // A request may have at most 2,048 bytes. Here, protobuf's field keys and lengths take five of those bytes.
        let (longest, too_long) = ("h".repeat(2043), "h".repeat(2044));
        ensure!(reflect(&channel, version, &longest, list()).await?.is_some());
        ensure!(reflect(&channel, version, &too_long, list()).await?.is_none());
    }
    cluster.finish().await
}

/// Calls `version` of the reflection service. One message type serves for both versions, as their fields are the same.
async fn reflect(
    channel: &Channel,
    version: &str,
    host: &str,
    request: MessageRequest,
) -> anyhow::Result<Option<MessageResponse>> {
    let mut grpc = tonic::client::Grpc::new(channel.clone());
    grpc.ready().await?;
    let request = ServerReflectionRequest { host: host.to_owned(), message_request: Some(request) };
    let path =
        format!("/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo").parse()?;
    let codec = tonic_prost::ProstCodec::<_, ServerReflectionResponse>::default();
    let answers = grpc.server_streaming(tonic::Request::new(request), path, codec).await?;
    Ok(answers.into_inner().message().await?.and_then(|answer| answer.message_response))
}
