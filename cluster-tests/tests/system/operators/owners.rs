//! Root leaves no files that a node's user cannot read, and an unreadable file is not called damaged.
//!
//! For example, the service still starts after root has run `serve --new-admin`.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use holdfast_cluster_tests::{
    Cluster, Ended, HANG, holdfast, ports, run_holdfast, serve_args, skip,
};

const NOBODY: u32 = 65_534;

#[tokio::test(flavor = "multi_thread")]
async fn root_leaves_all_files_to_the_owner_of_the_directory() -> anyhow::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return skip("only root can give a directory to another user");
    }
    let cluster = Cluster::start_secured(1).await?;
    let (data, formed, joined) =
        (cluster.data_dir(0), cluster.dir().join("f"), cluster.dir().join("j"));
    cluster.stop(0).await?;
    // Only root can reach the directories.
    fs::set_permissions(cluster.dir(), Permissions::from_mode(0o700))?;
    for dir in [&data, &formed, &joined] {
        fs::create_dir_all(dir)?;
        tree(dir)?.iter().try_for_each(|path| chown(path, Some(NOBODY), Some(NOBODY)))?;
    }

    cluster.start_node_with(0, &["--new-admin".to_owned()])?;
    cluster.logged(0, "wrote the credential of admin-2").await?;
    save_body(&cluster)?;
    run_holdfast(&["form", "--data-dir", &formed.to_string_lossy()], &[], HANG)?.ok()?;
    let ports = ports::reserve(2)?;
    let mut join = serve_args(&joined, &ports, &["--no-start", &cluster.invite(&[])?]);
    "join".clone_into(&mut join[0]);
    run_holdfast(&join, &[], HANG)?.ok()?;
    cluster.kill(0);

    for dir in [data, formed, joined] {
        ensure!(dir.join("IDENTITY").exists());
        for path in tree(&dir)? {
            let found = path.metadata()?;
            ensure!((found.uid(), found.gid()) == (NOBODY, NOBODY), "root has left {path:?}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_file_is_not_damage() -> anyhow::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return skip("only root can give a file to another user");
    }
    let cluster = Cluster::start_secured(1).await?;
    save_body(&cluster)?;
    let (data, ports) = (cluster.data_dir(0), ports::reserve(2)?);
    let is_body = |path: &PathBuf| {
        path.parent().is_some_and(|dir| dir.ends_with("large")) && path.extension().is_none()
    };
    cluster
        .wait("the body has a file", async || tree(&data).ok()?.into_iter().find(is_body))
        .await?;
    cluster.stop(0).await?;
    let [from, into] = [&data, &cluster.dir().join("new")].map(|dir| dir.display().to_string());
    let recover = ["recover", &from, "--into", &into, "--salvage"].map(str::to_owned).to_vec();

    for path in tree(&data)? {
        // A node runs without these.
        let is_optional = ["EVENTS", "admin.credential", "ballast"]
            .iter()
            .any(|it| path.starts_with(data.join(it)));
        // Opening the state replaces sled's snapshot.
        if is_optional || !path.exists() {
            continue;
        }
        let mode = if path.is_dir() { 0o700 } else { 0o600 };
        fs::set_permissions(&path, Permissions::from_mode(mode))?;
        chown(&path, Some(NOBODY), None)?;
        for args in [&serve_args(&data, &ports, &[]), &recover] {
            let mut command = Command::new("setpriv");
            command.args(["--bounding-set=-all", "--inh-caps=-all"]).arg(holdfast()?).args(args);
            let ended = Ended::of(&mut command, HANG)?;
            let told =
                ended.fails(9, &["data-dir-unwritable", "Permission denied", "chown -R USER"]);
            ensure!(told.is_ok(), "{} without {path:?}: {ended:?}", args[0]);
        }
        chown(&path, Some(0), None)?;
    }
    cluster.start_node(0)?;
    cluster.settled().await?;
    cluster.finish().await
}

/// Saves an object that is large enough to get its own file.
fn save_body(cluster: &Cluster) -> anyhow::Result<()> {
    fs::write(cluster.dir().join("body"), vec![7; 300 << 10])?;
    cluster.ok("object save @/body").map(drop)
}

/// A path, and all files and directories below it.
fn tree(path: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut paths = vec![path.to_owned()];
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            paths.extend(tree(&entry?.path())?);
        }
    }
    Ok(paths)
}
