//! Runs the proxies and the Node programs of docs/guides/http.md.

use std::path::Path;
use std::process::Command;

use anyhow::Context as _;
use holdfast_cluster_tests::ports::{self, Port};
use holdfast_cluster_tests::{Child, Cluster, NodeProcess, skip};

use super::Caller;
use super::haproxy::{self, HAPROXY, Haproxy};
use crate::support::docs;

const GUIDE: &str = "docs/guides/http.md";
const NGINX: &str = "/usr/sbin/nginx";

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Haproxy,
    Nginx,
}

/// A proxy with the guide's configuration. Dropping it ends the process.
pub(super) struct Front {
    /// Calls through the proxy.
    pub(super) caller: Caller,
    _process: NodeProcess,
    _port: Port,
}

/// Whether both proxies and Node.js are installed. If not, reports a skip.
pub(super) fn are_installed() -> anyhow::Result<bool> {
    let has_node = Command::new("node").arg("--version").output().is_ok();
    if has_node && [HAPROXY, NGINX].iter().all(|it| Path::new(it).is_file()) {
        return Ok(true);
    }
    skip("haproxy, nginx or node is missing").map(|()| false)
}

impl Front {
    /// Starts a proxy in front of `nodes`, and waits until a request passes.
    pub(super) async fn start(
        kind: Kind,
        cluster: &Cluster,
        nodes: &[String],
    ) -> anyhow::Result<Front> {
        let (direct, port) = (Caller::of(cluster, 0), ports::reserve(1)?.remove(0));
        let process = match kind {
            Kind::Haproxy => {
                let recipe = haproxy::recipe(cluster, &direct, nodes, &port, "listen")?;
                Haproxy::start(cluster, &recipe)?.process
            }
            Kind::Nginx => nginx(cluster, &direct, nodes, &port)?,
        };
        let caller = Caller { endpoint: port.address(), ca: None, ..direct };
        let passes = async || caller.revision().ok();
        cluster
            .wait("a request passes the proxy", passes)
            .await
            .with_context(|| process.tail(20))?;
        Ok(Front { caller, _process: process, _port: port })
    }
}

fn nginx(
    cluster: &Cluster,
    caller: &Caller,
    nodes: &[String],
    port: &Port,
) -> anyhow::Result<NodeProcess> {
    let [plain, secured] = &docs::blocks_of(GUIDE, "Behind a proxy", "nginx")?[..] else {
        anyhow::bail!("not two blocks")
    };
    let recipe = match caller.ca {
        Some(_) => plain.replace("proxy_pass http://holdfast;", secured),
        None => plain.clone(),
    };
    let recipe = placed(&recipe, cluster, caller, nodes, port)?;
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary = temporary.map(|it| format!("{it}_temp_path nginx-{it};\n")).concat();
    let head =
        "daemon off;\nmaster_process off;\npid nginx.pid;\nevents {}\nhttp {\naccess_log off;";
    let dir = cluster.dir();
    std::fs::write(dir.join("nginx.conf"), format!("{head}\n{temporary}{recipe}}}\n"))?;
    let args =
        ["-p", &dir.to_string_lossy(), "-c", "nginx.conf", "-e", "stderr"].map(str::to_owned);
    let mut process = NodeProcess::new(args.into(), Vec::new(), &dir.join("nginx.log"))?;
    process.set_program(NGINX.into());
    process.start().map(|()| process)
}

/// Puts the addresses and the CA of a test into a configuration of the guide.
pub(super) fn placed(
    recipe: &str,
    cluster: &Cluster,
    caller: &Caller,
    nodes: &[String],
    port: &Port,
) -> anyhow::Result<String> {
    let ca = cluster.dir().join("proxy.ca.pem");
    std::fs::write(&ca, caller.ca.as_deref().unwrap_or_default())?;
    let mut text = recipe.replace("7479", &port.number().to_string());
    for (host, node) in (1..=3).zip(nodes.iter().cycle()) {
        for port in [7480, 5432] {
            text = text.replace(&format!("10.0.0.{host}:{port}"), node);
        }
    }
    Ok(text.replace("ci.ca.pem", &ca.to_string_lossy()))
}

/// Starts the Node program under a heading of the guide, in the cluster's directory. It talks to `callers` in plain text.
pub(super) fn example(
    cluster: &Cluster,
    heading: &str,
    callers: &[Caller],
    args: [&str; 2],
) -> anyhow::Result<Child> {
    // A busy machine needs more than a second for a request.
    let program =
        docs::blocks_of(GUIDE, heading, "js")?.concat().replace("3000 : 1000", "9000 : 3000");
    let file = cluster.dir().join(format!("{}.mjs", args[1]));
    std::fs::write(&file, program)?;
    let urls = Vec::from_iter(callers.iter().map(|it| format!("http://{}", it.endpoint)));
    let mut node = Command::new("node");
    node.current_dir(cluster.dir()).env("URLS", urls.join(","));
    Child::start(
        node.env("TOKEN", callers[0].token.as_deref().unwrap_or_default()).arg(file).args(args),
    )
}
