//! The HTTP API (`/v1`), and a caller that sends requests exactly as they are written.
// guarantee: http-matches-openapi, no-cross-site-access

pub(crate) mod claims;
mod commits;
pub(crate) mod follow;
mod lifetimes;
mod prefix;
pub(crate) mod roles;
mod schemas;
mod values;

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Cluster, HANG, PATIENCE, holdfast};
use holdfast_transport::tls;
use serde_json::Value;

use crate::support::docs;

/// The method and path of each operation in the OpenAPI file, apart from HEAD and OPTIONS.
pub(crate) fn routes() -> anyhow::Result<BTreeSet<(String, String)>> {
    let file: Value = serde_json::from_str(&docs::read("docs/openapi.json")?)?;
    let mut routes = BTreeSet::new();
    for (path, item) in file["paths"].as_object().context("paths")? {
        let methods = ["get", "put", "post", "delete", "patch"].into_iter();
        let methods = methods.filter(|method| item.get(method).is_some());
        routes.extend(methods.map(|method| (method.to_uppercase(), path.clone())));
    }
    ensure!(routes.contains(&("PUT".to_owned(), "/v1/state".to_owned())), "{routes:?}");
    Ok(routes)
}

/// A shell that runs in a cluster's directory. In this shell, `holdfast` acts as an admin of the cluster.
pub(crate) fn shell(cluster: &Cluster) -> anyhow::Result<Command> {
    let program = holdfast()?;
    let beside = program.parent().context("a directory")?.display();
    let credential = cluster.credential().map(|it| it.path().to_owned()).unwrap_or_default();
    let mut shell = Command::new("sh");
    shell.current_dir(cluster.dir()).stdin(Stdio::null()).env_clear().envs([PATIENCE]);
    shell.env("PATH", format!("{beside}:{}", std::env::var("PATH")?));
    shell.env("HOME", cluster.dir()).env("HOLDFAST_CREDENTIAL", credential);
    shell.env("HOLDFAST_ENDPOINTS", cluster.endpoints().join(","));
    Ok(shell)
}

/// Runs commands that must all succeed, and returns their output.
pub(crate) fn run(cluster: &Cluster, script: &str) -> anyhow::Result<String> {
    let output = shell(cluster)?.args(["-ec", script]).output()?;
    let (out, err) = (String::from_utf8(output.stdout)?, String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "{script}\n{}\n{out}\n{err}", output.status);
    Ok(out)
}

/// Sends requests exactly as they are written, each on a new connection.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) endpoint: String,
    /// The CA certificate that verifies the node, or `None` to connect without TLS.
    pub(crate) ca: Option<String>,
    pub(crate) token: Option<String>,
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    /// The response head, in lower case.
    pub(crate) head: String,
    pub(crate) body: String,
}

/// A connection, with or without TLS.
trait Transport: Read + Write + Send {}

impl<T: Read + Write + Send> Transport for T {}

impl Caller {
    /// Creates a caller for node `index`. If the cluster has a credential, the caller uses it.
    pub(crate) fn of(cluster: &Cluster, index: usize) -> Caller {
        let file = cluster.credential().map(|it| it.file().clone());
        let (ca, token) = file.map(|file| (file.ca, file.token.into())).unzip();
        Caller { endpoint: cluster.endpoint(index), ca, token }
    }

    /// Sends a request. `line` is its method and target, such as `GET /v1/locks`.
    pub(crate) fn ask(&self, line: &str, headers: &[&str], body: &str) -> anyhow::Result<Answer> {
        let mut head = format!("{line} HTTP/1.1\r\nConnection: close\r\n");
        let mut add = |name: &str, value: String| {
            if !headers.iter().any(|header| header.starts_with(name)) {
                head += &format!("{name}: {value}\r\n");
            }
        };
        add("Host", self.endpoint.clone());
        add("Content-Length", body.len().to_string());
        self.token.iter().for_each(|token| add("Authorization", format!("Bearer {token}")));
        head.extend(headers.iter().map(|header| format!("{header}\r\n")));
        self.send(&format!("{head}\r\n{body}")).with_context(|| format!("{line:.200} {headers:?}"))
    }

    fn connect(&self) -> anyhow::Result<Box<dyn Transport>> {
        let stream = TcpStream::connect(&self.endpoint)?;
        stream.set_read_timeout(Some(HANG))?;
        stream.set_nodelay(true)?;
        let Some(ca) = &self.ca else { return Ok(Box::new(stream)) };
        let (config, name) = (Arc::new(tls::trusting(ca)?), "localhost".try_into()?);
        Ok(Box::new(rustls::StreamOwned::new(rustls::ClientConnection::new(config, name)?, stream)))
    }

    pub(crate) fn send(&self, request: &str) -> anyhow::Result<Answer> {
        let bytes = exchange(self.connect()?, request)?;
        let text = String::from_utf8_lossy(&bytes);
        let (head, body) = text.split_once("\r\n\r\n").context("no end of the headers")?;
        let status = head.split(' ').nth(1).context("no status")?.parse()?;
        Ok(Answer { status, head: head.to_lowercase(), body: body.to_owned() })
    }

    /// Returns the cluster's revision, which increases with every change.
    pub(crate) fn revision(&self) -> anyhow::Result<String> {
        let answer = self.ask("GET /v1/locks?timeout=1m", &[], "")?;
        Ok(answer.header("holdfast-revision").with_context(|| format!("{answer:?}"))?.to_owned())
    }
}

/// Sends `request` and reads the response. Tolerates a node that answers and closes before reading the whole request.
fn exchange(mut stream: impl Read + Write, request: &str) -> io::Result<Vec<u8>> {
    let (sent, mut bytes) = (stream.write_all(request.as_bytes()), Vec::new());
    let read = stream.read_to_end(&mut bytes);
    if bytes.is_empty() {
        sent.and(read)?;
    }
    Ok(bytes)
}

impl Answer {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    pub(crate) fn json(&self) -> anyhow::Result<Value> {
        serde_json::from_str(&self.body).with_context(|| format!("{self:?}"))
    }

    /// Checks that the answer is an error with `status`, a cause, a help text and `applied: no`. Returns its code.
    pub(crate) fn refusal(&self, status: u16) -> anyhow::Result<String> {
        ensure!(self.status == status, "not {status}: {self:?}");
        let error = self.json()?;
        let has = |field: &str| error[field].as_str().is_some_and(|text| !text.is_empty());
        ensure!(has("cause") && has("help") && error["applied"] == "no", "{self:?}");
        self.is_protected()?;
        Ok(error["code"].as_str().context("a code")?.to_owned())
    }

    pub(crate) fn is_protected(&self) -> anyhow::Result<()> {
        let is_protected = self.header("x-content-type-options") == Some("nosniff")
            && self.header("cross-origin-resource-policy") == Some("same-origin")
            && self.header("x-frame-options") == Some("deny")
            && self.header("cache-control") == Some("no-store")
            && !self.head.contains("access-control-");
        ensure!(is_protected, "{}", self.head);
        Ok(())
    }
}

/// Makes an HTTP request and checks its status code. The timeout is long enough for a slow machine.
pub(crate) fn expect(
    caller: &Caller,
    status: u16,
    line: &str,
    headers: &[&str],
    body: &str,
) -> anyhow::Result<Answer> {
    let answer = caller.ask(&format!("{line}&timeout=1m"), headers, body)?;
    ensure!(answer.status == status, "{line}: not {status}: {answer:?}");
    Ok(answer)
}
