//! A secured cluster lets nobody else in. // A1 A2 A3 A4 A5

mod joining;
mod life;
mod roles;
mod rotation;
mod seeds;
mod strangers;
mod wire;

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::ensure;
use holdfast_client::{Client, ClientConfig, Credential};
use holdfast_cluster_tests::{Cluster, Ended, HANG, Options, ports};

async fn secured(size: usize) -> anyhow::Result<Cluster> {
    Cluster::start(size, Options { secured: true, ..Options::default() }).await
}

/// Adds a credential with `holdfast clients add`.
fn add(cluster: &Cluster, name: &str, flags: &[&str]) -> anyhow::Result<Credential> {
    let file = cluster.dir().join(format!("{name}.credential"));
    cluster.succeed(&[&["clients", "add", name, "--file", text(&file)], flags].concat())?;
    is_private(&file)?;
    Ok(Credential::read(file)?)
}

fn client(credential: &Credential) -> Client {
    let config =
        ClientConfig { call_timeout: HANG, ..ClientConfig::new(&credential.file().endpoints) };
    Client::connect_with(config, Some(credential.clone()))
}

/// Runs a new node beside a cluster until it ends.
fn new_node(cluster: &Cluster, args: &[&str]) -> anyhow::Result<Ended> {
    let (dir, ports) = (tempfile::tempdir()?, ports::reserve(2)?);
    let (client, peer) = (ports[0].address(), ports[1].address());
    cluster.command(
        &[args, &["--data-dir", text(dir.path()), "--client-addr", &client, "--peer-addr", &peer]]
            .concat(),
    )
}

/// Checks the error of a command.
fn refused(ended: &Ended, exit: i32, code: &str, why: &str) -> anyhow::Result<()> {
    let says = ended.stderr.contains(&format!("error[{code}]")) && ended.stderr.contains(why);
    ensure!(ended.code == Some(exit) && says, "not {code} because {why}: {ended:?}");
    Ok(())
}

/// Waits for an audit line with this text, on any node.
async fn audited(cluster: &Cluster, text: &str) -> anyhow::Result<()> {
    let has = |log: String| log.lines().any(|line| line.contains("audit: ") && line.contains(text));
    let any =
        async || (0..cluster.size()).any(|index| cluster.log(index).is_ok_and(has)).then_some(());
    cluster.wait(&format!("an audit line says {text:?}"), any).await
}

fn is_private(path: &Path) -> anyhow::Result<()> {
    let mode = path.metadata()?.permissions().mode();
    ensure!(mode & 0o077 == 0, "{} has mode {mode:o}", path.display());
    Ok(())
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path of ours")
}
