//! A secured cluster admits no unauthorised caller. // A1 A2 A3 A4 A5

mod joining;
mod life;
mod roles;
mod rotation;
mod seeds;
mod strangers;

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Context as _, ensure};
use holdfast_client::{Client, Credential};
use holdfast_cluster_tests::{Cluster, Ended, patient, ports, serve_args};
use rcgen::KeyPair;

/// Adds a credential with `holdfast clients add`.
pub(crate) fn add(cluster: &Cluster, name: &str, flags: &[&str]) -> anyhow::Result<Credential> {
    let file = cluster.dir().join(format!("{name}.credential"));
    cluster.succeed(&[&["clients", "add", name, "--file", text(&file)], flags].concat())?;
    is_private(&file)?;
    Ok(Credential::read(file)?)
}

fn client(credential: &Credential) -> Client {
    Client::connect_with(patient(credential.file().endpoints.clone()), Some(credential.clone()))
}

/// Runs `holdfast serve` with `args` in a fresh data directory, and waits for it to exit.
fn new_node(cluster: &Cluster, args: &[&str]) -> anyhow::Result<Ended> {
    let (dir, ports) = (tempfile::tempdir()?, ports::reserve(2)?);
    let place = serve_args(dir.path(), &ports, &[]);
    cluster.command(
        &args.iter().copied().chain(place[1..].iter().map(String::as_str)).collect::<Vec<_>>(),
    )
}

/// Waits for an audit line with this text, on any node.
async fn audited(cluster: &Cluster, text: &str) -> anyhow::Result<()> {
    let has = |log: String| log.lines().any(|line| line.contains("audit: ") && line.contains(text));
    let any =
        async || (0..cluster.size()).any(|index| cluster.log(index).is_ok_and(has)).then_some(());
    cluster.wait(&format!("an audit line says {text:?}"), any).await
}

/// Reads the private key of node `index` from its data directory.
fn key_of(cluster: &Cluster, index: usize) -> anyhow::Result<KeyPair> {
    let file = std::fs::read_to_string(cluster.data_dir(index).join("TRUST"))?;
    let key = file.lines().find_map(|line| line.strip_prefix("key ")).context("a key")?;
    Ok(KeyPair::try_from(hex::decode(key)?)?)
}

fn is_private(path: &Path) -> anyhow::Result<()> {
    let mode = path.metadata()?.permissions().mode();
    ensure!(mode & 0o077 == 0, "{} has mode {mode:o}", path.display());
    Ok(())
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path of ours")
}
