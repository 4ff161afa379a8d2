//! A minimal HTTP client, like a probe or scraper: one HTTP/1.1 request per connection.

use anyhow::Context as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// The answer to a request.
#[derive(Debug)]
pub struct Page {
    /// The status code.
    pub status: u16,
    /// The header `content-type`.
    pub kind: String,
    /// The response body.
    pub body: String,
}

/// Asks `endpoint` (host:port) for a page, and reads until the server closes the connection.
///
/// # Errors
/// Fails unless the server has both answered and closed the connection within 10 s.
pub async fn ask(endpoint: &str, method: &str, path: &str) -> anyhow::Result<Page> {
    ask_in("HTTP/1.1", endpoint, method, path).await
}

/// Fetches a page like [`get`], but with HTTP/1.0. Some servers answer HTTP/1.1 with chunked encoding and keep the
/// connection open. This client cannot read such answers, so use this function for those servers.
///
/// # Errors
/// As for [`ask`].
pub async fn get_whole(endpoint: &str, path: &str) -> anyhow::Result<Page> {
    ask_in("HTTP/1.0", endpoint, "GET", path).await
}

async fn ask_in(version: &str, endpoint: &str, method: &str, path: &str) -> anyhow::Result<Page> {
    let asked = async {
        let mut stream = TcpStream::connect(endpoint).await?;
        let request = format!("{method} {path} {version}\r\nHost: {endpoint}\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        anyhow::Ok(answer)
    };
    let answer = tokio::time::timeout(crate::HANG, asked).await;
    let answer = answer.with_context(|| format!("{method} {path}: not closed in time"))??;
    let (head, body) = answer.split_once("\r\n\r\n").context("no end of the headers")?;
    let status = head.split(' ').nth(1).context("no status")?.parse()?;
    let kind = head.lines().find_map(|line| line.strip_prefix("content-type: "));
    Ok(Page { status, kind: kind.unwrap_or_default().to_owned(), body: body.to_owned() })
}

/// Sends a `GET` request; see [`ask`].
pub async fn get(endpoint: &str, path: &str) -> anyhow::Result<Page> {
    ask(endpoint, "GET", path).await
}
