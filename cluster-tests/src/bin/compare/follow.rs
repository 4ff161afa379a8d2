//! Consumers over plain HTTP: Holdfast's `/v1/state/follow`, and the gateway of etcd at `/v3/watch`.
//!
//! A consumer only counts the keys that arrive. It parses no JSON, so that the nodes set the pace.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use futures::future::try_join_all;
use holdfast_cluster_tests::{HANG, cpu_time};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use crate::figure::{Figure, Unit, millis};
use crate::load;
use crate::system::{NODES, System, key, value};

const CHANGES: u64 = 100_000;
const WRITERS: u64 = 64;
const CONSUMERS: usize = 1_000;
const WRITES_PER_SECOND: u32 = 100;
/// What each key begins with, in the JSON of both systems.
const KEY: &str = "\"key\":";
/// Watches all keys that begin with `key `, from the first revision on. Without fragments, a response with
/// many keys exceeds the limit of the gateway, which then ends the stream.
const ETCD_WATCH: &str = r#"{"create_request":{"key":"a2V5IA==","range_end":"a2V5IQ==","start_revision":1,"fragment":true}}"#;

/// Measures how fast one consumer gets the changes that it has missed. Each has its own revision.
pub(crate) async fn catch_up(system: &System, round: u64) -> anyhow::Result<Vec<Figure>> {
    let leader = system.leader().await?;
    if round == 0 {
        // Holdfast's consumer has handled this key, and etcd's does not watch it.
        system.caller(leader).put("handled", Vec::new()).await?;
        let write = async |writer| {
            let mut caller = system.caller(leader);
            for number in (writer..CHANGES).step_by(WRITERS as usize) {
                caller.put(&key(number), value(0, number)).await?;
            }
            anyhow::Ok(())
        };
        try_join_all((0..WRITERS).map(write)).await?;
    }
    let after = match system {
        System::Holdfast { cluster, object } => {
            Some(cluster.client().state().follow(*object, None).next().await?.cursor)
        }
        System::Etcd(_) => None,
    };
    let (took, used) = read_all(system, (leader + 1) % NODES, after, CHANGES).await?;
    Ok(vec![
        Unit::PerSecond.figure("changes", CHANGES as f64 / took.as_secs_f64()),
        Unit::Millis.figure("CPU time", millis(used)),
    ])
}

/// Measures the first start of a consumer, which has no cursor.
pub(crate) async fn start(system: &System, keys: u64, round: u64) -> anyhow::Result<Vec<Figure>> {
    if round == 0 {
        load::parallel(system, keys).await?;
    }
    let (took, used) = read_all(system, (system.leader().await? + 1) % NODES, None, keys).await?;
    Ok(vec![
        Unit::Millis.figure("time", millis(took)),
        Unit::Millis.figure("CPU time", millis(used)),
    ])
}

/// Measures the processor time that the nodes need to bring paced writes to many consumers, spread over the nodes.
pub(crate) async fn crowd(
    system: &System,
    round: u64,
    duration: Duration,
) -> anyhow::Result<Vec<Figure>> {
    let writes = duration.as_secs() * u64::from(WRITES_PER_SECOND);
    let (mut caller, first) = (system.caller(system.leader().await?), round * (writes + 1));
    caller.put(&key(first), value(0, first)).await?;
    let mut reading = tokio::task::JoinSet::new();
    for nth in 0..CONSUMERS {
        let mut consumer = Consumer::open(system, nth % NODES, None).await?;
        reading.spawn(async move { consumer.read(first + 1).await.map(|()| consumer) });
    }
    let consumers: Vec<_> = reading.join_all().await.into_iter().collect::<anyhow::Result<_>>()?;
    let read = |mut it: Consumer| async move { it.read(writes).await.map(|()| it) };
    let reading: tokio::task::JoinSet<_> = consumers.into_iter().map(read).collect();
    let (before, began) = (cpu_time(&system.pids())?, Instant::now());
    let mut pace = tokio::time::interval(Duration::from_secs(1) / WRITES_PER_SECOND);
    for number in first + 1..=first + writes {
        pace.tick().await;
        caller.put(&key(number), value(0, number)).await?;
    }
    let _still_open: Vec<_> =
        reading.join_all().await.into_iter().collect::<anyhow::Result<_>>()?;
    let (used, took) = (cpu_time(&system.pids())? - before, began.elapsed());
    Ok(vec![
        Unit::Millis.figure("CPU time per write", millis(used) / writes as f64),
        Unit::PerSecond.figure("writes that reach all", writes as f64 / took.as_secs_f64()),
    ])
}

/// The time that a new consumer needs for this many keys, and the processor time of the nodes.
async fn read_all(
    system: &System,
    node: usize,
    after: Option<String>,
    keys: u64,
) -> anyhow::Result<(Duration, Duration)> {
    let (before, began) = (cpu_time(&system.pids())?, Instant::now());
    Consumer::open(system, node, after).await?.read(keys).await?;
    Ok((began.elapsed(), cpu_time(&system.pids())? - before))
}

/// An answer of HTTP/1.1 whose head has been read.
struct Consumer {
    chunks: BufReader<TcpStream>,
    /// The end of the last chunk, where a [`KEY`] may have begun.
    rest: Vec<u8>,
}

impl Consumer {
    async fn open(system: &System, node: usize, after: Option<String>) -> anyhow::Result<Consumer> {
        let (address, line, body) = match system {
            System::Holdfast { cluster, .. } => {
                let after = after.map(|cursor| format!("&after={cursor}")).unwrap_or_default();
                (
                    cluster.endpoint(node),
                    format!("GET /v1/state/follow?object=bench/beside{after}"),
                    "",
                )
            }
            System::Etcd(etcd) => {
                (etcd.urls()[node].replace("http://", ""), "POST /v3/watch".to_owned(), ETCD_WATCH)
            }
        };
        let mut chunks = BufReader::with_capacity(64 << 10, TcpStream::connect(&address).await?);
        let head = format!("{line} HTTP/1.1\r\nHost: {address}\r\nContent-Length: {}", body.len());
        chunks.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(chunks.read_line(&mut head).await? > 0, "{line} got no answer");
        }
        ensure!(head.starts_with("HTTP/1.1 200"), "{line}: {head}");
        Ok(Consumer { chunks, rest: Vec::new() })
    }

    /// Reads exactly this many keys.
    async fn read(&mut self, keys: u64) -> anyhow::Result<()> {
        let (mut count, mut last) = (0, Instant::now());
        while count < keys {
            let found = tokio::time::timeout(HANG, self.chunk()).await??;
            if found > 0 {
                (count, last) = (count + found, Instant::now());
            }
            ensure!(last.elapsed() < HANG, "only {count} of {keys} keys have arrived");
        }
        ensure!(count == keys, "{count} keys have arrived instead of {keys}");
        Ok(())
    }

    /// Reads one chunk (RFC 9112, section 7.1), and counts its keys.
    async fn chunk(&mut self) -> anyhow::Result<u64> {
        let mut size = String::new();
        self.chunks.read_line(&mut size).await?;
        let size = usize::from_str_radix(size.trim_end(), 16).ok().filter(|size| *size > 0);
        let start = self.rest.len();
        self.rest.resize(start + size.context("the stream has ended")?, 0);
        self.chunks.read_exact(&mut self.rest[start..]).await?;
        self.chunks.read_exact(&mut [0; 2]).await?;
        let keys = String::from_utf8_lossy(&self.rest).matches(KEY).count();
        self.rest.drain(..self.rest.len().saturating_sub(KEY.len() - 1));
        Ok(keys as u64)
    }
}
