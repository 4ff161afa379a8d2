//! A cluster is founded once, by a command of its own; a start never founds one. // N1

use std::fs;
use std::path::Path;

use anyhow::ensure;
use holdfast_client::{Client, ClientConfig};
use holdfast_cluster_tests::{Ended, HANG, NodeProcess, ports, serve_until_end, wait_for};

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_founded_once_and_by_no_start() -> anyhow::Result<()> {
    let temp = tempfile::tempdir()?;
    let dir = temp.path().join("node");
    let ports = ports::reserve(2)?;
    let (client, peer) = (ports[0].address(), ports[1].address());
    let path = dir.to_string_lossy();
    let serve = ["serve", "--data-dir", &path, "--client-addr", &client, "--peer-addr", &peer];
    let run = |args: &[&str]| serve_until_end(args, &[], HANG);
    let form = || run(&["form", "--data-dir", &path]);

    refused(&run(&serve)?, "no-cluster-here", 2, "holdfast form")?;
    let formed = form()?;
    ensure!(formed.code == Some(0), "{formed:?}");
    ensure!(formed.stdout.contains(&format!("holdfast serve --data-dir {path}\n")), "{formed:?}");
    let cluster_id = formed.stdout.split(' ').nth(2).unwrap_or_default();
    refused(&form()?, "cluster-exists", 9, &format!("n1 of cluster {cluster_id}"))?;

    let args = serve.map(str::to_owned).to_vec();
    let mut node = NodeProcess::new(args, Vec::new(), &temp.path().join("log"))?;
    // The first start begins the cluster, the next one goes on in it.
    for start in 1..=2 {
        node.start()?;
        let asked = Client::connect(ClientConfig::new([client.clone()]));
        let leads = || async {
            let status = asked.cluster().status(&client).await.ok()?;
            (status.ready && status.header.cluster_id == cluster_id).then_some(())
        };
        wait_for(&format!("start {start}: the node leads"), HANG, leads).await?;
        node.kill();
    }

    // What is left of a node is no place for another one.
    fs::remove_file(dir.join("IDENTITY"))?;
    refused(&run(&serve)?, "bad-identity", 8, "restore IDENTITY")?;
    refused(&form()?, "bad-identity", 8, "restore IDENTITY")?;
    // As if the disk were not mounted.
    fs::remove_dir_all(&dir)?;
    refused(&run(&serve)?, "no-cluster-here", 2, "holdfast form")
}

/// Whether it ended with that error and exit code, saying this.
fn refused(ended: &Ended, code: &str, exit: i32, says: &str) -> anyhow::Result<()> {
    let said = &ended.stderr;
    ensure!(ended.code == Some(exit), "exit {:?} instead of {exit}: {said}", ended.code);
    ensure!(said.contains(&format!("error[{code}]: ")), "not error[{code}]: {said}");
    ensure!(said.contains(says), "it does not say {says}: {said}");
    Ok(())
}

#[test]
fn the_directory_that_is_only_looked_at_stays_empty() -> anyhow::Result<()> {
    let temp = tempfile::tempdir()?;
    let args = ["form", "--data-dir", &temp.path().to_string_lossy(), "--node-id", "0"];
    let ended = serve_until_end(&args, &[], HANG)?;
    refused(&ended, "bad-config", 2, "node-id is 0")?;
    ensure!(names(temp.path())?.is_empty(), "{:?}", names(temp.path())?);
    Ok(())
}

fn names(dir: &Path) -> anyhow::Result<Vec<std::ffi::OsString>> {
    Ok(fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())).collect::<std::io::Result<_>>()?)
}
