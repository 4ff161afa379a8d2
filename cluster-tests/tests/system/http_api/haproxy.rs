//! Runs HAProxy, and tests the load balancer of docs/guides/http.md with it.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use anyhow::Context as _;
use holdfast_cluster_tests::ports::{self, Port};
use holdfast_cluster_tests::{Cluster, NodeProcess};

use super::Caller;
use super::expect;
use super::manual::blocks;
use super::proxies::placed;

pub(super) const HAPROXY: &str = "/usr/sbin/haproxy";

/// Dropping it ends the process.
pub(super) struct Haproxy {
    pub(super) process: NodeProcess,
    socket: PathBuf,
}

impl Haproxy {
    pub(super) fn start(cluster: &Cluster, sections: &str) -> anyhow::Result<Haproxy> {
        let dir = cluster.dir();
        let (config, socket) = (dir.join("haproxy.cfg"), dir.join("haproxy.sock"));
        let head =
            format!("global\n maxconn 100\n nbthread 1\n stats socket {}\n", socket.display());
        let defaults = "defaults\n timeout connect 60s\n timeout server 60s\n timeout client 60s\n";
        std::fs::write(&config, format!("{head}{defaults}{sections}\n"))?;
        let args = vec!["-f".to_owned(), config.display().to_string()];
        let mut process = NodeProcess::new(args, Vec::new(), &dir.join("haproxy.log"))?;
        process.set_program(HAPROXY.into());
        process.start().map(|()| Haproxy { process, socket })
    }

    /// One number of the statistics. `row` is `PROXY,SERVER`.
    pub(super) fn number(&self, row: &str, column: &str) -> Option<u64> {
        self.cell(row, column)?.parse().ok()
    }

    fn cell(&self, row: &str, column: &str) -> Option<String> {
        let (mut stream, mut table) = (UnixStream::connect(&self.socket).ok()?, String::new());
        stream.write_all(b"show stat\n").ok()?;
        stream.read_to_string(&mut table).ok()?;
        let nth = table.split(',').position(|name| name == column)?;
        let row = table.lines().find(|line| line.starts_with(&format!("{row},")))?;
        row.split(',').nth(nth).map(str::to_owned)
    }
}

pub(super) async fn follows_the_lock(cluster: &Cluster, caller: &Caller) -> anyhow::Result<()> {
    let port = ports::reserve(1)?.remove(0);
    let proxy =
        Haproxy::start(cluster, &recipe(cluster, caller, &cluster.endpoints(), &port, "")?)?;
    for (holder, other) in [("a", "b"), ("b", "a")] {
        let taken =
            expect(caller, 200, &format!("POST /v1/lock?name=db&ttl=1h&label={holder}"), &[], "")?;
        let has = |server: &str, state: &str, code| {
            let row = format!("db,{server}");
            proxy.cell(&row, "status").is_some_and(|it| it == state)
                && proxy.number(&row, "check_code") == Some(code)
        };
        let follows = async || (has(holder, "UP", 200) && has(other, "DOWN", 503)).then_some(());
        let followed = cluster.wait("HAProxy follows the lock", follows).await;
        followed.with_context(|| proxy.process.tail(20))?;
        if holder == "a" && cluster.size() > 1 {
            outlasts_a_restart(cluster, &proxy).await?;
        }
        let fence = taken.header("holdfast-fence").context("a fence")?;
        expect(caller, 200, &format!("DELETE /v1/lock?name=db&fence={fence}"), &[], "")?;
    }
    Ok(())
}

/// The holder stays up, and keeps its sessions, when the node of its check restarts.
async fn outlasts_a_restart(cluster: &Cluster, proxy: &Haproxy) -> anyhow::Result<()> {
    let downs = proxy.number("db,a", "chkdown").context("no statistics")?;
    let follower = cluster.follower().await?;
    cluster.stop(follower).await?;
    let checks = || proxy.number("holdfast,FRONTEND", "hrsp_2xx");
    let before = checks().context("no statistics")?;
    cluster.wait("more checks pass", async || checks().filter(|now| *now >= before + 6)).await?;
    cluster.start_node(follower)?;
    cluster.settled().await?;
    assert_eq!(proxy.number("db,a", "chkdown"), Some(downs));
    Ok(())
}

/// The manual's sections whose names begin with `only`, in front of `nodes`, and with times for a busy machine.
pub(super) fn recipe(
    cluster: &Cluster,
    caller: &Caller,
    nodes: &[String],
    port: &Port,
    only: &str,
) -> anyhow::Result<String> {
    let (secured, plain): (Vec<_>, Vec<_>) =
        blocks("haproxy")?.into_iter().partition(|block| block.starts_with(' '));
    let lines =
        plain.iter().filter(|it| it.starts_with(only)).flat_map(|it| it.lines()).map(|line| {
            let longer =
                secured.iter().find(|longer| caller.ca.is_some() && longer.starts_with(line));
            longer.map_or(line, |longer| longer.trim_end())
        });
    Ok(placed(&Vec::from_iter(lines).join("\n"), cluster, caller, nodes, port)?
        .replace("inter 2s", "inter 300ms")
        .replace("server 1500ms if", "server 60s if")
        .replace("check 10s", "check 60s")
        .replace("option httpchk GET", "timeout check 60s\n option httpchk GET")
        .replace("TOKEN", caller.token.as_deref().unwrap_or_default()))
}
