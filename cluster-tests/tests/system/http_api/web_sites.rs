//! No path of either port serves a web site, apart from the probes and the metrics.
//!
//! This includes the gRPC paths: if they took HTTP/1.1 with any content type and host, a page could remove a member.
// guarantee: no-cross-site-access

use anyhow::ensure;
use holdfast_cluster_tests::{
    Cluster, NodeProcess, Options, http, ports, previous_release, released, report,
};
use holdfast_proto::{peer, v1};
use prost::Message as _;
use prost_types::FileDescriptorSet;

use super::http2::Http2;
use super::{Caller, routes, run};

const GRPC: &str = "Content-Type: application/grpc";
const TEXT: &str = "Content-Type: text/plain";
/// An empty gRPC message. With it, `OpenSession` writes and `Export` reads all values.
const MESSAGE: &str = "\0\0\0\0\0";

#[tokio::test(flavor = "multi_thread")]
async fn every_path_of_a_running_and_a_waiting_node_is_guarded() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, Options::default()).await?;
    let before = cluster.status(0).await?.requests_proposed;
    let paths = is_guarded(&cluster.endpoint(0), &cluster.peer_endpoint(0)).await?;
    assert_eq!(cluster.status(0).await?.requests_proposed, before);

    let ports = ports::reserve(3)?;
    let [client, peer, closed] = [0, 1, 2].map(|nth| ports[nth].address());
    let dir = cluster.dir().join("waiting");
    let _waiting = NodeProcess::serve(&dir, &ports[..2], &["--join", &closed], Vec::new())?;
    cluster.wait("it listens", async || http::get(&client, "/livez").await.ok()).await?;
    over_http_1(&client)?;
    over_http_2(&peer).await?;
    report("paths closed to web sites", paths);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_client_works_through_an_alias() -> anyhow::Result<()> {
    let Some(program) = released(previous_release())? else { return Ok(()) };
    let cluster = Cluster::start(1, Options { hide_endpoints: true, ..Options::default() }).await?;
    // The resolver reads this as 127.0.0.1 without DNS. To the node, it is an unknown name.
    let alias = cluster.endpoint(0).replace("127.0.0.1", "127.1");
    let refused =
        Caller::of(&cluster, 0).ask("GET /v1/status", &[&format!("Host: {alias}")], "")?;
    assert_eq!(refused.refusal(403)?, "foreign-host");
    run(
        &cluster,
        &format!("'{}' state set o k 1 --endpoints {alias} --timeout 60s", program.display()),
    )?;
    cluster.finish().await
}

/// Returns the number of requests that each port was tried with.
async fn is_guarded(client: &str, peer: &str) -> anyhow::Result<usize> {
    over_http_1(client)?;
    over_http_2(client).await?;
    over_http_2(peer).await?;
    let (caller, lines) = (plain(peer), all_lines()?);
    for line in &lines {
        ensure!(caller.ask(line, &[GRPC], MESSAGE).is_err(), "the peer port speaks HTTP/1: {line}");
    }
    Ok(lines.len())
}

fn over_http_1(endpoint: &str) -> anyhow::Result<()> {
    let caller = plain(endpoint);
    for line in all_lines()? {
        for header in ["Host: site.test", "Origin: http://site.test"] {
            let answer = caller.ask(&line, &[header, GRPC], MESSAGE)?;
            ensure!(answer.status == 403 && answer.body.contains("foreign-"), "{line}: {answer:?}");
        }
    }
    for line in calls()? {
        assert_eq!(caller.ask(&line, &[GRPC], MESSAGE)?.status, 404, "{line}");
    }
    Ok(())
}

/// A browser gets here through a proxy that speaks HTTP/2 to the node.
async fn over_http_2(endpoint: &str) -> anyhow::Result<()> {
    let (all, calls) = (all_lines()?, calls()?);
    for (lines, host, headers, status) in [
        (&all, endpoint, &[GRPC, "Origin: http://site.test"][..], 403),
        (&all, "site.test", &[GRPC, "Origin: http://site.test"], 403),
        (&all, "site.test", &[TEXT], 403),
        (&calls, endpoint, &[TEXT], 404),
    ] {
        let connection = Http2::connect(endpoint, host).await?;
        for line in lines {
            let answer = connection.ask(line, headers, MESSAGE).await?;
            assert_eq!(answer.status(), status, "{line} {host} {headers:?}");
        }
    }
    let program = Http2::connect(endpoint, "alias.test").await?;
    for (method, status) in [("POST", 200), ("GET", 403)] {
        let line = format!("{method} /holdfast.v1.Cluster/Status");
        assert_eq!(program.ask(&line, &[GRPC], MESSAGE).await?.status(), status);
    }
    Ok(())
}

fn plain(endpoint: &str) -> Caller {
    Caller { endpoint: endpoint.to_owned(), ca: None, token: None }
}

/// The method and path of every route, and of some paths without one.
fn all_lines() -> anyhow::Result<Vec<String>> {
    let routes = routes()?.into_iter().map(|(method, path)| format!("{method} {path}"));
    let others = ["GET /", "GET /unknown", "GET /metrics", "GET /metrics/"].map(str::to_owned);
    Ok(routes.chain(others).chain(calls()?).collect())
}

/// Every gRPC method, from the definitions that the routers are generated from.
fn calls() -> anyhow::Result<Vec<String>> {
    let mut lines = std::collections::BTreeSet::new();
    for set in [
        v1::FILE_DESCRIPTOR_SET,
        peer::FILE_DESCRIPTOR_SET,
        tonic_health::pb::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
    ] {
        for file in FileDescriptorSet::decode(set)?.file {
            for service in &file.service {
                let name = format!("{}.{}", file.package(), service.name());
                lines.extend(service.method.iter().map(|it| format!("POST /{name}/{}", it.name())));
            }
        }
    }
    ensure!(lines.len() > 70, "{lines:?}");
    Ok(Vec::from_iter(lines))
}
