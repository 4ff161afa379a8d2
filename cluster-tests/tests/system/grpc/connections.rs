//! A flood of connections cannot bring a node down. The node has the usual limit of 1,024 file descriptors. It closes
//! connections that send nothing or exceed its connection limit, stays the leader, and keeps storing writes.
//!
//! Idle connections must not use up all descriptors: the accept loop would spin on EMFILE, and the node could not open
//! the file that a value above 128 KiB needs.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::future::join_all;
use holdfast_cluster_tests::{Cluster, HANG, Options, bound, cpu_time, report, timed, wait_for};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit, setrlimit};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

/// The usual soft limit on a process's file descriptors. These tests make it the hard limit too.
const DESCRIPTORS: u64 = 1024;
/// Maximum number of client connections. A node reserves the other 256 descriptors for itself.
const CLIENTS_MAX: usize = 768;
/// How many connections the test opens without sending anything. This exceeds the node's descriptor limit.
const SILENT: usize = 1100;
/// How long a node tolerates a new connection that sends nothing, plus 2 s for the node to notice the timeout.
const OPENING_MAX: Duration = Duration::from_secs(10 + 2);
/// Maximum fraction of one CPU core that a leader with idle connections may use. A spinning accept loop would use 1.0.
const SHARE_MAX: f64 = 0.05;
/// Like `SHARE_MAX`, but for a debug build. A busy machine only lowers the leader's share, so it cannot fail the check.
const SHARE_UNOPTIMISED_MAX: f64 = 0.25;
/// Size of a value that is large enough to be stored in its own file.
const LARGE_BYTES: usize = 200 << 10;
/// The preface of HTTP/2 and an empty SETTINGS frame: RFC 9113, sections 3.4 and 6.5.
const HELLO: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

async fn start(size: usize) -> anyhow::Result<Cluster> {
    // The test process needs descriptors for the connections too.
    let highest = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: highest, maximum: highest })?;
    Cluster::start(size, Options { descriptors_max: Some(DESCRIPTORS), ..Options::default() }).await
}

/// Waits until the other end closes the connection, in whatever way.
async fn end(mut stream: TcpStream) {
    let mut bytes = [0; 1024];
    while matches!(stream.read(&mut bytes).await, Ok(1..)) {}
}

/// Connects to a node. Returns the stream if the node speaks HTTP/2, or `None` if the node closes the connection.
async fn greet(endpoint: &str) -> anyhow::Result<Option<TcpStream>> {
    let mut stream = TcpStream::connect(endpoint).await?;
    // The node may close the connection before or after this write.
    let _ = stream.write_all(HELLO).await;
    let answer = timeout(HANG, stream.peek(&mut [0; 9])).await;
    let answered = matches!(answer.context("no answer, and not closed")?, Ok(1..));
    Ok(answered.then_some(stream))
}

/// Answers pings until the connection closes, so that the node keeps the connection open (RFC 9113, section 6.7).
async fn answer_pings(mut stream: TcpStream) -> std::io::Result<()> {
    const PING: u8 = 6;
    const ACK: u8 = 1;
    loop {
        let mut frame = vec![0; 9];
        stream.read_exact(&mut frame).await?;
        frame.resize(9 + u32::from_be_bytes([0, frame[0], frame[1], frame[2]]) as usize, 0);
        stream.read_exact(&mut frame[9..]).await?;
        if frame[3] == PING {
            frame[4] = ACK;
            stream.write_all(&frame).await?;
        }
    }
}

/// How much of one core a process takes, over two seconds.
async fn share_of_core(pid: u32) -> anyhow::Result<f64> {
    let (before, begin) = (cpu_time(&[pid])?, Instant::now());
    sleep(Duration::from_secs(2)).await;
    Ok((cpu_time(&[pid])? - before).div_duration_f64(begin.elapsed()))
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_connections_end_and_a_leader_goes_on_meanwhile() -> anyhow::Result<()> {
    let cluster = start(3).await?;
    let leader = cluster.leader().await?;
    let (endpoint, pid) = (cluster.endpoint(leader), cluster.pid(leader).context("it runs")?);
    let term = cluster.status(leader).await?.header.term;
    let state = cluster.client_only(leader).state();
    let object = state.get_object_id("connections", "Test").await?;

    let opened = Instant::now();
    let mut silent = Vec::new();
    for _ in 0..SILENT {
        silent.push(TcpStream::connect(&endpoint).await?);
    }
    cluster.logged(leader, "client connections are open (the limit)").await?;
    let share = share_of_core(pid).await?;
    report("leader with 1,100 silent connections", format!("{:.1} % of one core", 100.0 * share));
    ensure!(share < timed(SHARE_MAX, SHARE_UNOPTIMISED_MAX), "{:.1} % of one core", 100.0 * share);
    for number in 0..5_u8 {
        state.set(object, "small", number.to_string()).await?;
        state.set(object, "large", vec![b'0' + number; LARGE_BYTES]).await?;
    }
    ensure!(
        opened.elapsed() < bound(OPENING_MAX),
        "the writes came too late to meet the connections"
    );

    timeout(bound(OPENING_MAX), join_all(silent.into_iter().map(end)))
        .await
        .context("silent connections stay")?;
    report("silent connections ended", format!("{:.1} s", opened.elapsed().as_secs_f64()));
    ensure!(greet(&endpoint).await?.is_some(), "there is room for clients again");
    let status = cluster.status(leader).await?;
    ensure!(status.header.term == term, "the lead has moved: {status:?}");
    let log = cluster.log(leader)?;
    let told = log.matches("client connections are open (the limit)").count();
    ensure!(told == 1, "one line says so, not {told}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_beyond_the_limit_is_closed() -> anyhow::Result<()> {
    let cluster = start(1).await?;
    let endpoint = cluster.endpoint(0);
    let state = cluster.client().state();
    let object = state.get_object_id("connections", "Test").await?;
    let mut open = Vec::new();
    while let Some(stream) = greet(&endpoint).await? {
        open.push(tokio::spawn(answer_pings(stream)));
        ensure!(open.len() <= CLIENTS_MAX, "{} clients are connected", open.len());
    }
    // The harness and the client above have a few connections as well.
    ensure!(open.len() > CLIENTS_MAX - 10, "only {} clients are connected", open.len());
    ensure!(greet(&endpoint).await?.is_none(), "one more is closed too");
    state.set(object, "large", vec![b'1'; LARGE_BYTES]).await?;

    open.pop().context("there are some")?.abort();
    wait_for("there is room for one client", bound(Duration::from_secs(1)), || async {
        greet(&endpoint).await.ok().flatten()
    })
    .await?;
    ensure!(open.iter().all(|task| !task.is_finished()), "another one was closed to make room");
    open.iter().for_each(|task| task.abort());
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_free_descriptor_accepting_pauses() -> anyhow::Result<()> {
    let cluster = start(1).await?;
    let (endpoint, pid) = (cluster.endpoint(0), cluster.pid(0).context("it runs")?);
    let process = Pid::from_raw(i32::try_from(pid)?);
    // Descriptors 0 to 7 are all in use, so with a limit of 8 the node cannot open another descriptor.
    let few = Rlimit { current: Some(8), maximum: Some(DESCRIPTORS) };
    let before = prlimit(process, Resource::Nofile, few)?;
    let greeting = tokio::spawn(async move { greet(&endpoint).await });
    cluster.logged(0, "cannot accept client connections for now: ").await?;
    let share = share_of_core(pid).await?;
    report("node without a free descriptor", format!("{:.1} % of one core", 100.0 * share));
    prlimit(process, Resource::Nofile, before)?;
    ensure!(share < timed(SHARE_MAX, SHARE_UNOPTIMISED_MAX), "{:.1} % of one core", 100.0 * share);
    ensure!(greeting.await??.is_some(), "it is let in once there is a descriptor");
    let told = cluster.log(0)?.matches("cannot accept client connections for now: ").count();
    ensure!(told == 1, "one line says so, not {told}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn half_a_greeting_does_not_keep_a_connection() -> anyhow::Result<()> {
    let cluster = start(1).await?;
    let on_port = async |endpoint: String| {
        let greeted = greet(&endpoint).await?.context("it is let in")?;
        let greeted = tokio::spawn(answer_pings(greeted));
        let connect = |text: &'static [u8]| {
            let endpoint = &endpoint;
            async move {
                let mut stream = TcpStream::connect(endpoint).await?;
                stream.write_all(text).await?;
                anyhow::Ok(stream)
            }
        };
        let half_preface = connect(&HELLO[..20]).await?;
        let half_header = connect(b"GET /metrics HTTP/1.1\r\nHost: me\r\n").await?;
        let mut drop_by_drop = connect(b"GET /metrics HTTP/1.1\r\nX: ").await?;
        let began = Instant::now();
        let dropping = async {
            while drop_by_drop.write_all(b"x").await.is_ok() {
                sleep(Duration::from_millis(200)).await;
            }
        };
        let ended = async { tokio::join!(end(half_preface), end(half_header), dropping) };
        timeout(bound(OPENING_MAX), ended).await.context("half a greeting is enough to stay")?;
        report("half a greeting", format!("ended after {:.1} s", began.elapsed().as_secs_f64()));
        let left = timeout(Duration::from_millis(100), greeted).await;
        ensure!(left.is_err(), "a client that speaks HTTP/2 is cut off");
        Ok(())
    };
    tokio::try_join!(on_port(cluster.endpoint(0)), on_port(cluster.peer_endpoint(0)))?;
    cluster.finish().await
}
