//! Only the user who runs a node can access its files. This holds even if another user owns the volume's top directory,
//! because the Raft log contains the CA's private key.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use holdfast_cluster_tests::ports::{self, Port};
use holdfast_cluster_tests::{HANG, NodeProcess, holdfast, skip, wait_for};
use rustix::process::Signal;

/// Runs a command with the most permissive umask, and without root's right to change the files of other users.
const UNPRIVILEGED: &str = "umask 0 && exec setpriv --bounding-set=-all --inh-caps=-all \"$@\"";
const NOBODY: u32 = 65_534;

#[tokio::test]
async fn all_files_are_private_in_a_volume_of_another_user() -> anyhow::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return skip("only root can give a directory to another user");
    }
    let (temp, ports) = (tempfile::tempdir()?, ports::reserve(2)?);
    let volume = temp.path().join("volume");
    fs::create_dir(&volume)?;
    fs::set_permissions(&volume, Permissions::from_mode(0o777))?;
    chown(&volume, Some(NOBODY), Some(NOBODY))?;
    let [data, backup, restored, recovered] =
        [&volume, &volume.join("b"), &volume.join("c/data"), &volume.join("d")]
            .map(|path| path.display().to_string());
    let succeed = |args: &[&str]| {
        let mut process = start(temp.path(), args)?;
        ensure!(process.wait_end(HANG)?.success(), "{}", process.tail(20));
        Ok(())
    };

    succeed(&["form", "--data-dir", &data])?;
    let mut node = serve(temp.path(), &data, &ports, "--secure").await?;
    let credential = volume.join("admin.credential");
    wait_for("there is an admin", HANG, async || credential.exists().then_some(())).await?;
    // A body of this size gets its own file.
    let body = temp.path().join("body");
    fs::write(&body, vec![7; 300 << 10])?;
    let credential = format!("--credential={}", credential.display());
    succeed(&["object", "save", &body.to_string_lossy(), &credential])?;
    succeed(&["backup", &backup, &credential])?;
    stop(&mut node)?;
    ensure!(open_files(&volume)? == [volume.clone()], "{:?}", open_files(&volume)?);

    // Kubernetes changes a volume's permissions like this at each mount.
    ensure!(Command::new("chmod").args(["-R", "g+rwX", &data]).status()?.success());
    stop(&mut serve(temp.path(), &data, &ports, "--secure").await?)?;
    succeed(&["restore", &backup, "--data-dir", &restored])?;
    succeed(&["recover", &data, "--into", &recovered])?;
    let not_the_nodes = [volume.clone(), volume.join("admin.credential"), volume.join("b")];
    ensure!(open_files(&volume)? == not_the_nodes, "{:?}", open_files(&volume)?);
    Ok(())
}

#[tokio::test]
async fn the_directory_of_a_release_is_tightened_and_no_link_is_followed() -> anyhow::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return skip("only root can give up its capabilities");
    }
    let (temp, ports) = (tempfile::tempdir()?, ports::reserve(2)?);
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("data/0.2.0-busy.tar.gz");
    ensure!(Command::new("tar").arg("xpf").arg(archive).current_dir(&temp).status()?.success());
    let (data, outside) = (temp.path().join("data"), temp.path().join("expected.json"));
    symlink(&outside, data.join("raft-log/link"))?;
    ensure!(open_files(&data)?.len() > 10, "the release has left them open");

    stop(&mut serve(temp.path(), &data.to_string_lossy(), &ports, "--moved").await?)?;
    ensure!(open_files(&data)?.is_empty(), "{:?}", open_files(&data)?);
    ensure!(open_files(&outside)? == [outside], "the link was followed");
    Ok(())
}

fn start(logs: &Path, args: &[&str]) -> anyhow::Result<NodeProcess> {
    let program = holdfast()?.display().to_string();
    let words = [&["-c", UNPRIVILEGED, "sh", &program], args].concat();
    let log = logs.join(format!("{}.log", args[0]));
    fs::write(&log, "")?;
    let (name, patience) = holdfast_cluster_tests::PATIENCE;
    let env = vec![(name.to_owned(), patience.to_owned())];
    let mut process = NodeProcess::new(words.into_iter().map(str::to_owned).collect(), env, &log)?;
    process.set_program("/bin/sh".into());
    process.start()?;
    Ok(process)
}

async fn serve(logs: &Path, dir: &str, ports: &[Port], flag: &str) -> anyhow::Result<NodeProcess> {
    let (client, peer) = (ports[0].address(), ports[1].address());
    let args = ["serve", "--data-dir", dir, "--client-addr", &client, "--peer-addr", &peer, flag];
    let node = start(logs, &args)?;
    let serves = async || node.tail(40).contains("serves clients").then_some(());
    ensure!(wait_for("the node serves", HANG, serves).await.is_ok(), "{}", node.tail(20));
    Ok(node)
}

fn stop(node: &mut NodeProcess) -> anyhow::Result<()> {
    node.signal(Signal::TERM)?;
    ensure!(node.wait_end(HANG)?.success(), "{}", node.tail(20));
    Ok(())
}

/// Lists the files and directories, at or below a path, on which other users have any permission.
fn open_files(path: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let about = path.symlink_metadata()?;
    let is_open = about.mode() & 0o077 != 0 && !about.is_symlink();
    let mut open = Vec::from_iter(is_open.then(|| path.to_owned()));
    if about.is_dir() {
        for entry in fs::read_dir(path)? {
            open.extend(open_files(&entry?.path())?);
        }
    }
    open.sort();
    Ok(open)
}
