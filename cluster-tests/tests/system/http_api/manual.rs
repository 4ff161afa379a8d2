//! The commands, the script and the HAProxy backend in docs/guides/http.md work as that page says.
// guarantee: http-matches-openapi

use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Child;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::{Cluster, ports, skip};

use super::haproxy::{self, HAPROXY, Haproxy};
use super::{Caller, routes, run, shell};
use crate::support::docs;

const PRINTS: &str = "#=> ";

/// Returns the manual's code blocks that are marked with `language`.
pub(super) fn blocks(language: &str) -> anyhow::Result<Vec<String>> {
    Ok(docs::blocks(&docs::read("docs/guides/http.md")?, language))
}

#[test]
fn it_shows_every_route() -> anyhow::Result<()> {
    let text = blocks("sh")?.concat();
    for (method, path) in routes()? {
        let shows = |line: &str| {
            let used = line.split_once("-X ").and_then(|(_, rest)| rest.split(' ').next());
            line.contains("curl ")
                && used.unwrap_or("GET") == method
                && ['?', '"'].iter().any(|end| line.contains(&format!("$URL{path}{end}")))
        };
        ensure!(text.lines().any(shows), "docs/guides/http.md lacks {method} {path}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn it_holds_on_a_plain_cluster() -> anyhow::Result<()> {
    follow(Cluster::start_three().await?).await
}

#[tokio::test(flavor = "multi_thread")]
async fn it_holds_on_a_secured_cluster() -> anyhow::Result<()> {
    follow(Cluster::start_secured(1).await?).await
}

async fn follow(cluster: Cluster) -> anyhow::Result<()> {
    if !PathBuf::from(HAPROXY).is_file() {
        return skip("haproxy is missing");
    }
    // Use a follower if the cluster has one.
    let node = cluster.size() - 1;
    let caller = Caller::of(&cluster, node);
    cluster.succeed(&["changesource", "claim", "git-main", "--as", "master-a"])?;
    commands(&cluster, &caller)?;
    script(&cluster, &caller).await?;
    if caller.ca.is_none() {
        behind_a_proxy(&cluster, &caller).await?;
    }
    haproxy::follows_the_lock(&cluster, &caller).await?;
    cluster.finish().await
}

/// Runs the shell examples of docs/guides/http.md in one shell, and compares their output with the output shown there.
fn commands(cluster: &Cluster, caller: &Caller) -> anyhow::Result<()> {
    let mut blocks = blocks("sh")?;
    blocks.retain(|block| !block.starts_with("#!"));
    blocks.retain(|block| caller.ca.is_some() || !block.contains("clients add"));
    let text = blocks.concat().replace("127.0.0.1:7480", &caller.endpoint);
    let mark = |line| if str::starts_with(line, PRINTS) { "printf '\\0'" } else { line };
    let script: Vec<&str> = text.lines().map(mark).chain(["wait"]).collect();
    let output = run(cluster, &script.join("\n"))?;
    let expected: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix(PRINTS)).collect();
    let printed: Vec<&str> = output.split_terminator('\0').collect();
    ensure!(printed.len() == expected.len(), "{printed:#?}");
    for (printed, expected) in printed.iter().zip(expected) {
        let last = printed.lines().last().unwrap_or_default();
        // On a busy machine the health verdict may briefly be something other than "healthy".
        let expected = expected.replace("\"healthy\"", "…");
        ensure!(docs::fits(last, &expected), "printed {printed}, not {expected}");
    }
    let fetched = std::fs::read_to_string(cluster.dir().join("openapi.json"))?;
    ensure!(fetched == docs::read("docs/openapi.json")?, "the node serves another OpenAPI file");
    Ok(())
}

/// A running `with-lock` script from docs/guides/http.md. Dropping this value ends the script.
struct Holder(Child);

impl Holder {
    fn start(cluster: &Cluster, caller: &Caller, command: &str) -> anyhow::Result<Holder> {
        let mut shell = shell(cluster)?;
        let scheme = if caller.ca.is_some() { "https" } else { "http" };
        shell.env("URL", format!("{scheme}://{}", caller.endpoint));
        shell.envs(caller.ca.as_ref().map(|_| ("CURL_CONFIG", "ci.curl")));
        Ok(Holder(shell.args(["with-lock", "a b&c", "sh", "-c", command]).spawn()?))
    }

    fn terminate(&self) -> anyhow::Result<()> {
        let pid = rustix::process::Pid::from_child(&self.0);
        Ok(rustix::process::kill_process(pid, rustix::process::Signal::TERM)?)
    }

    async fn status(&mut self, cluster: &Cluster) -> anyhow::Result<Option<i32>> {
        let ended = || std::future::ready(self.0.try_wait().ok().flatten());
        Ok(cluster.wait("the script ends", ended).await?.code())
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        if self.0.try_wait().is_ok_and(|ended| ended.is_none()) && self.terminate().is_ok() {
            let _ended = self.0.wait();
        }
    }
}

/// Runs the manual's `with-lock` script three times: one run loses the lock, one is told to stop, and one finishes.
async fn script(cluster: &Cluster, caller: &Caller) -> anyhow::Result<()> {
    let script = blocks("sh")?.into_iter().find(|it| it.starts_with("#!")).context("a script")?;
    ensure!(script.lines().count() <= 11, "the script has more than eleven lines");
    std::fs::write(cluster.dir().join("with-lock"), script)?;
    let work = |file| format!("sleep 600 & echo $HOLDFAST_FENCE $! >{file}; wait");
    let working = async |file: &str| {
        let text = std::fs::read_to_string(cluster.dir().join(file)).ok()?;
        let (fence, pid) = text.strip_suffix('\n')?.split_once(' ')?;
        Some((fence.to_owned(), pid.to_owned()))
    };
    let is_gone = async |pid: &str| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        (!stat.contains("(sleep)") || stat.contains(") Z ")).then_some(())
    };
    let lock = |method: &str, more: &str| {
        caller.ask(&format!("{method} /v1/lock?name=a+b%26c{more}"), &[], "")
    };

    let mut first = Holder::start(cluster, caller, &work("first"))?;
    let (fence, pid) = cluster.wait("the first one works", || working("first")).await?;
    let mut second = Holder::start(cluster, caller, &work("second"))?;
    let waits = async || (!lock("GET", "").ok()?.body.contains("\"waiters\":[]")).then_some(());
    cluster.wait("the second one waits", waits).await?;
    ensure!(working("second").await.is_none(), "both work");
    ensure!(lock("DELETE", &format!("&fence={fence}"))?.status == 200);
    assert_eq!(first.status(cluster).await?, Some(22));
    cluster.wait("the first one's child is killed", || is_gone(&pid)).await?;

    let (_, pid) = cluster.wait("the second one works", || working("second")).await?;
    second.terminate()?;
    assert_eq!(second.status(cluster).await?, Some(1));
    cluster.wait("the second one's child is killed", || is_gone(&pid)).await?;
    assert_eq!(lock("GET", "")?.status, 404);

    assert_eq!(Holder::start(cluster, caller, "exit 3")?.status(cluster).await?, Some(3));
    assert_eq!(lock("GET", "")?.status, 404);
    Ok(())
}

/// The script goes on when a proxy's timeout ends its wait with 504.
async fn behind_a_proxy(cluster: &Cluster, caller: &Caller) -> anyhow::Result<()> {
    let port = ports::reserve(1)?.remove(0);
    let (endpoint, node) = (port.address(), &caller.endpoint);
    let proxy = Haproxy::start(
        cluster,
        &format!(
            "listen all\n mode http\n bind {endpoint}\n use_backend waits if {{ url_sub wait= }}\n server n {node}\n\
         backend waits\n mode http\n timeout server 1s\n server n {node}"
        ),
    )?;
    cluster.wait("HAProxy listens", async || TcpStream::connect(&endpoint).ok()).await?;
    let lock = |method: &str, more: &str| {
        caller.ask(&format!("{method} /v1/lock?name=a+b%26c&timeout=1m{more}"), &[], "")
    };
    let held = lock("POST", "&ttl=1h")?;
    let mut waiter = Holder::start(cluster, &Caller { endpoint, ..caller.clone() }, "exit 3")?;
    let queue = async || {
        Some(lock("GET", "").ok()?.json().ok()?["waiters"].take()).filter(|it| it[0].is_object())
    };
    let before = cluster.wait("the script waits", queue).await?;
    let is_cut = async || proxy.number("waits,BACKEND", "hrsp_5xx").filter(|cuts| *cuts >= 2);
    cluster.wait("the proxy ends two requests", is_cut).await?;
    assert_eq!(queue().await, Some(before), "the script has lost its place");
    lock("DELETE", &format!("&fence={}", held.header("holdfast-fence").context("a fence")?))?;
    assert_eq!(waiter.status(cluster).await?, Some(3));
    Ok(())
}
