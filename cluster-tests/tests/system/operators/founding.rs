//! A cluster is founded once, by a dedicated command. Starting a node never founds one.
// guarantee: cluster-identity

use std::fs;

use anyhow::ensure;
use holdfast_client::{Client, ClientConfig};
use holdfast_cluster_tests::{HANG, NodeProcess, ports, run_holdfast, serve_args, wait_for};

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_founded_once_and_by_no_start() -> anyhow::Result<()> {
    let temp = tempfile::tempdir()?;
    let dir = temp.path().join("node");
    let ports = ports::reserve(2)?;
    let (client, path, args) =
        (ports[0].address(), dir.to_string_lossy(), serve_args(&dir, &ports, &[]));
    let serve = || run_holdfast(&args, &[], HANG);
    let form = || run_holdfast(&["form", "--data-dir", &path], &[], HANG);

    serve()?.refused(2, "no-cluster-here", "holdfast form")?;
    let formed = form()?;
    ensure!(formed.code == Some(0), "{formed:?}");
    ensure!(formed.stdout.contains(&format!("holdfast serve --data-dir {path}\n")), "{formed:?}");
    let cluster_id = formed.stdout.split(' ').nth(2).unwrap_or_default();
    form()?.refused(9, "cluster-exists", &format!("n1 of cluster {cluster_id}"))?;

    let mut node = NodeProcess::new(args.clone(), Vec::new(), &temp.path().join("log"))?;
    // The node's first start initialises the cluster. The second start resumes the same cluster.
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

    // A directory that lacks the IDENTITY file still holds the old node's data, so a new node must not reuse it.
    fs::remove_file(dir.join("IDENTITY"))?;
    serve()?.refused(8, "bad-identity", "restore IDENTITY")?;
    form()?.refused(8, "bad-identity", "restore IDENTITY")?;
    // Simulate a disk that is not mounted.
    fs::remove_dir_all(&dir)?;
    serve()?.refused(2, "no-cluster-here", "holdfast form")
}
