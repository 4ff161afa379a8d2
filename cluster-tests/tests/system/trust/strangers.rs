//! Callers without a member's key or a credential are refused, and both ends learn why.
// guarantee: secure-by-default

use anyhow::{Context as _, ensure};
use holdfast_client::Credential;
use holdfast_cluster_tests::{Cluster, HANG, Options, http, run_holdfast};
use holdfast_transport::tls;
use rcgen::KeyPair;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::Code;

use super::{add, audited, key_of, new_node, text};
use crate::support::wire::Wire;

const PEER_CALLS: &str = "Hello StreamAppend Vote PreVote TransferLeader InstallSnapshot Forward ReadIndex Confirm Digest Space";

async fn all_refused(cluster: &Cluster, wire: Wire, why: &str) -> anyhow::Result<()> {
    for call in PEER_CALLS.split(' ') {
        let status = wire.status(&format!("peer.v1.Peer/{call}"), ()).await;
        ensure!(
            status.code() == Code::Unauthenticated && status.message().contains(why),
            "{call}: {status}"
        );
    }
    audited(cluster, why).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_peer_port_answers_only_the_key_of_the_member_that_calls() -> anyhow::Result<()> {
    // Enable elections, because a removed node may learn of its removal only when it stands for election.
    let cluster = Cluster::start(3, Options { secured: true, ..Options::electing() }).await?;
    let (port, third) = (cluster.peer_endpoint(1), key_of(&cluster, 2)?);
    let call = async |key: Option<&KeyPair>, node| {
        anyhow::Ok(Wire::tls(&cluster, &port, key).await?.with("holdfast-node", node))
    };
    let plain = Wire::plain(&port).await?.with("holdfast-node", "1");
    all_refused(&cluster, plain, "speaks plain text").await?;
    let stranger = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    for (key, why) in [
        (None, "no certificate"),
        (Some(&stranger), "no member's"),
        (Some(&third), "certificate of another node, n3"),
    ] {
        all_refused(&cluster, call(key, "1").await?, why).await?;
    }

    let member = call(Some(&third), "3").await?;
    member.call::<()>("peer.v1.Peer/Hello", ()).await?;
    let removal = cluster.succeed(&["members", "remove", "n3"])?;
    ensure!(removal.stderr.contains("holdfast trust renew"), "{removal:?}");
    all_refused(&cluster, call(Some(&third), "3").await?, "it was removed").await?;
    ensure!(cluster.wait_end(2, HANG).await?.code() == Some(5), "it learns of its removal");
    let is_closed = async || {
        member.status("peer.v1.Peer/Hello", ()).await.message().contains("was closed").then_some(())
    };
    cluster.wait("its old connection is closed", is_closed).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn clusters_of_another_kind_or_ca_refuse_each_other() -> anyhow::Result<()> {
    let (cluster, other) = (Cluster::start_secured(1).await?, Cluster::start_secured(1).await?);
    let plain = Cluster::start(1, Options::default()).await?;
    for command in [&["status"][..], &["state", "set", "a", "b", "1"]] {
        let call = |from: &Cluster, to: &Cluster| {
            from.command(&[command, &["--endpoints", &to.endpoint(0)]].concat())
        };
        call(&plain, &cluster)?.refused(5, "unauthenticated", "--insecure-network")?;
        call(&cluster, &plain)?.refused(5, "unauthenticated", "does not speak TLS")?;
        call(&other, &cluster)?.refused(5, "unauthenticated", "another CA")?;
    }
    audited(&cluster, "refuses plain text").await?;
    audited(&plain, "speaks TLS").await?;
    audited(&cluster, "another CA").await?;
    let ended = new_node(&plain, &["serve", "--join", &cluster.endpoint(0)])?;
    ended.refused(5, "not-invited", "join line")?;

    cluster.kill(0);
    let dir = cluster.data_dir(0);
    let opened =
        run_holdfast(&["serve", "--insecure-network", "--data-dir", text(&dir)], &[], HANG)?;
    opened.refused(2, "bad-config", "stays secured")?;
    std::fs::remove_file(dir.join("TRUST"))?;
    cluster.start_node(0)?;
    ensure!(
        cluster.wait_end(0, HANG).await?.code() == Some(8),
        "a lost key does not open the node"
    );
    tokio::try_join!(cluster.finish(), other.finish(), plain.finish()).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_1_2_is_refused_on_both_ports() -> anyhow::Result<()> {
    let cluster = Cluster::start_secured(1).await?;
    // A TLS 1.2 ClientHello (RFC 5246, section 7.4.1.2) that offers ECDHE-ECDSA-AES128-GCM-SHA256 with P-256.
    let hello = [
        &[22, 3, 1, 0, 63, 1, 0, 0, 59, 3, 3][..],
        &[7; 32],
        &[0, 0, 2, 0xc0, 0x2b, 1, 0, 0, 16],
        &[0, 13, 0, 4, 0, 2, 4, 3, 0, 10, 0, 4, 0, 2, 0, 23],
    ];
    for port in [cluster.endpoint(0), cluster.peer_endpoint(0)] {
        let (mut stream, mut alert) = (TcpStream::connect(port).await?, [0; 7]);
        stream.write_all(&hello.concat()).await?;
        stream.read_exact(&mut alert).await?;
        ensure!(matches!(alert, [21, .., 2, 70]), "not the alert protocol_version: {alert:?}");
    }
    audited(&cluster, "does not offer TLS 1.3").await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn probes_are_open_and_metrics_need_a_monitor() -> anyhow::Result<()> {
    let cluster = Cluster::start_secured(1).await?;
    let endpoint = cluster.endpoint(0);
    for (page, status) in [("/livez", 200), ("/readyz", 200), ("/metrics", 401), ("/other", 404)] {
        ensure!(http::get(&endpoint, page).await?.status == status, "{page}");
    }
    let metrics = async |credential: Credential| {
        let file = credential.file();
        let mut stream =
            tls::connect(TcpStream::connect(&endpoint).await?, tls::trusting(&file.ca)?).await?;
        let request = format!(
            "GET /metrics HTTP/1.0\r\nauthorization: {}\r\n\r\n",
            file.token.bearer().to_str()?
        );
        stream.write_all(request.as_bytes()).await?;
        let mut page = String::new();
        stream.read_to_string(&mut page).await.context("the page").map(|_| page)
    };
    let page = metrics(add(&cluster, "watcher", &["--role", "monitor"])?).await?;
    ensure!(page.contains("holdfast_insecure_network 0"), "{page}");
    let page = metrics(add(&cluster, "ci", &[])?).await?;
    ensure!(page.contains(" 403 ") && !page.contains("holdfast_"), "{page}");
    cluster.finish().await
}
