//! Each role of a secured cluster can make its own calls, and no others.
// guarantee: single-use-join, roles-on-every-call

mod roles;

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::ensure;
use holdfast_client::Credential;
use holdfast_cluster_tests::Cluster;

/// Adds a credential with `holdfast clients add`.
pub(crate) fn add(cluster: &Cluster, name: &str, flags: &[&str]) -> anyhow::Result<Credential> {
    let file = cluster.dir().join(format!("{name}.credential"));
    cluster.succeed(&[&["clients", "add", name, "--file", text(&file)], flags].concat())?;
    is_private(&file)?;
    Ok(Credential::read(file)?)
}

/// Waits for an audit line with this text, on any node.
pub(crate) async fn audited(cluster: &Cluster, text: &str) -> anyhow::Result<()> {
    let has = |log: String| log.lines().any(|line| line.contains("audit: ") && line.contains(text));
    let any =
        async || (0..cluster.size()).any(|index| cluster.log(index).is_ok_and(has)).then_some(());
    cluster.wait(&format!("an audit line says {text:?}"), any).await
}

pub(crate) fn is_private(path: &Path) -> anyhow::Result<()> {
    let mode = path.metadata()?.permissions().mode();
    ensure!(mode & 0o077 == 0, "{} has mode {mode:o}", path.display());
    Ok(())
}

pub(crate) fn text(path: &Path) -> &str {
    path.to_str().expect("a path of ours")
}
