//! Many HTTP/1 requests at once, each on its own connection.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use holdfast_cluster_tests::HANG;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{self, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// Dropping it closes the connections.
pub(super) struct Crowd(JoinSet<anyhow::Result<Ended>>);

#[derive(Debug)]
pub(super) struct Ended {
    /// `None` if the node closed the connection without an answer.
    pub(super) status: Option<u16>,
    /// The time from connecting to the first bytes of the answer.
    pub(super) took: Duration,
    pub(super) bytes: u64,
}

/// A whole request. `line` is its method and target.
pub(super) fn request(line: &str, body: &str) -> String {
    format!(
        "{line}&timeout=1m HTTP/1.1\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

impl Crowd {
    pub(super) fn send(endpoint: &str, count: usize, request: &str) -> anyhow::Result<Crowd> {
        let maximum = getrlimit(Resource::Nofile).maximum;
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
        let request = Arc::<str>::from(request);
        Ok(Crowd((0..count).map(|_| ask(endpoint.to_owned(), Arc::clone(&request))).collect()))
    }

    /// Waits until `count` more requests have ended.
    pub(super) async fn ended(&mut self, count: usize) -> anyhow::Result<Vec<Ended>> {
        let mut ended = Vec::new();
        while ended.len() < count {
            let next = tokio::time::timeout(HANG, self.0.join_next()).await.ok().flatten();
            ended.push(next.with_context(|| format!("{} of {count} have ended", ended.len()))???);
        }
        Ok(ended)
    }
}

async fn ask(endpoint: String, request: Arc<str>) -> anyhow::Result<Ended> {
    let (mut reader, mut writer) = TcpStream::connect(endpoint).await?.into_split();
    let (began, mut start) = (Instant::now(), *b"HTTP/1.1 000");
    let first = async { (reader.read_exact(&mut start).await, began.elapsed()) };
    let (sent, (read, took)) = tokio::join!(writer.write_all(request.as_bytes()), first);
    if read.is_err() {
        return Ok(Ended { status: None, took, bytes: 0 });
    }
    sent.context("a client that sends before it reads would miss this answer")?;
    let bytes =
        io::copy_buf(&mut io::BufReader::with_capacity(64 << 10, reader), &mut io::sink()).await?;
    Ok(Ended { status: Some(str::from_utf8(&start[9..])?.parse()?), took, bytes })
}
