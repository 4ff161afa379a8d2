//! A test fixture: node processes on loopback that share a seed file.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use holdfast_client::{Client, ClientConfig, Credential};
use holdfast_cluster_tests::ports::{self, Port};
use holdfast_cluster_tests::{
    Ended, HANG, NodeProcess, PATIENCE, http, run_holdfast, slow_elections, wait_for,
};
use holdfast_proto::v1::{InitRequest, InitResponse, InitStep};
use tempfile::TempDir;

use crate::support::wire::Wire;
use crate::system::trust::text;

/// The nodes of one test. Node 0 founds the cluster, because its name sorts first.
pub(super) struct Site {
    pub(super) nodes: Vec<NodeProcess>,
    pub(super) names: Vec<String>,
    /// The length of the node list that a node gets when it starts. The list is taken from `names`.
    pub(super) listed: usize,
    /// The directory from which starting nodes read the seed file, and commands read the credential.
    pub(super) trust: PathBuf,
    ports: Vec<Port>,
    dir: TempDir,
}

impl Site {
    /// Writes a seed, and starts no node.
    pub(super) fn new(size: usize) -> anyhow::Result<Site> {
        let (dir, mut ports) = (tempfile::tempdir()?, ports::reserve(2 * size)?);
        ports.sort_by_key(Port::address);
        let names = ports[..size].iter().map(Port::address).collect();
        let log = |index| dir.path().join(format!("{index}.log"));
        let nodes = (0..size).map(|index| NodeProcess::new(vec![], slow_elections(), &log(index)));
        let (nodes, trust) = (nodes.collect::<Result<_, _>>()?, dir.path().join("trust"));
        let site = Site { nodes, names, listed: size, trust, ports, dir };
        site.succeed(&["trust", "new", text(&site.trust)])?;
        Ok(site)
    }

    pub(super) fn path(&self, name: impl ToString) -> PathBuf {
        self.dir.path().join(name.to_string())
    }

    /// Starts or restarts a node.
    pub(super) fn start(&mut self, index: usize) -> anyhow::Result<()> {
        let args = [
            "serve".to_owned(),
            "--unsafe-no-sync".to_owned(),
            format!("--seed={}", text(&self.trust.join("seed"))),
            format!("--join={}", self.names[..self.listed].join(",")),
            format!("--advertise-client={}", self.names[index]),
            format!("--peer-addr={}", self.ports[self.names.len() + index].address()),
            format!("--data-dir={}", text(&self.path(index))),
        ];
        self.nodes[index].kill();
        self.nodes[index].start_with(&args)
    }

    /// Kills a node, and deletes its data directory.
    pub(super) fn wipe(&mut self, index: usize) -> anyhow::Result<()> {
        self.nodes[index].kill();
        Ok(std::fs::remove_dir_all(self.path(index))?)
    }

    /// Runs a command with the admin's credential, and blocks until the command ends.
    pub(super) fn command(&self, args: &[&str]) -> anyhow::Result<Ended> {
        let (admin, endpoints) = (self.trust.join("admin.credential"), self.names.join(","));
        let env =
            [("HOLDFAST_CREDENTIAL", text(&admin)), ("HOLDFAST_ENDPOINTS", &endpoints), PATIENCE];
        run_holdfast(args, &env, HANG)
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub(super) fn succeed(&self, args: &[&str]) -> anyhow::Result<String> {
        self.command(args)?.ok().with_context(|| format!("{args:?}"))
    }

    /// Waits until `/readyz` of a node has this text.
    pub(super) async fn says(&self, index: usize, what: &str) -> anyhow::Result<()> {
        let says = async || {
            let page = http::get(&self.names[index], "/readyz").await.ok()?;
            page.body.contains(what).then_some(())
        };
        wait_for(&format!("node {index} says {what:?}"), HANG, says).await
    }

    /// Waits until exactly these nodes are members and voters, and returns their names, such as `n2`.
    pub(super) async fn voters(&self, indexes: &[usize]) -> anyhow::Result<Vec<String>> {
        let names: Vec<&String> = indexes.iter().map(|index| &self.names[*index]).collect();
        let cluster =
            Client::connect_with(ClientConfig::new(names.clone()), Some(self.admin()?)).cluster();
        let are_voters = async || {
            let members = cluster.members().await.ok()?.members;
            let voter = |name: &&String| {
                let member = members.iter().find(|it| it.voter && it.client_endpoint == **name)?;
                Some(format!("n{}", member.node_id))
            };
            names.iter().map(voter).collect::<Option<_>>().filter(|_| members.len() == names.len())
        };
        wait_for(&format!("the voters are {indexes:?}"), HANG, are_voters).await
    }

    /// Performs one step of an init on a node, as the node that runs the init would.
    pub(super) async fn step(
        &self,
        index: usize,
        step: InitStep,
        founder: u64,
    ) -> anyhow::Result<InitResponse> {
        self.says(index, "waiting to join").await?;
        let (admin, name) = (self.admin()?, self.names[index].clone());
        let wire = Wire::trusting(&admin.file().ca, &name, None).await?;
        let wire = wire.with("authorization", admin.file().token.bearer().to_str()?);
        let request = InitRequest { step: step.into(), names: self.names.clone(), name, founder };
        Ok(wire.call("v1.Seeds/Init", request).await?)
    }

    fn admin(&self) -> anyhow::Result<Credential> {
        Credential::read(self.trust.join("admin.credential")).context("read the credential")
    }

    /// Runs a test, and adds the nodes' logs to any error. Checks that no node has exited or logged a seed's secret.
    pub(super) async fn run(
        mut self,
        test: impl AsyncFnOnce(&mut Site) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let outcome = test(&mut self).await;
        let logs = || Vec::from_iter(self.nodes.iter().map(|node| node.tail(25))).join("\n\n");
        outcome.with_context(logs)?;
        let seed: serde_json::Value =
            serde_json::from_slice(&std::fs::read(self.trust.join("seed"))?)?;
        for node in &mut self.nodes {
            node.check()?;
            let log = std::fs::read_to_string(node.log())?;
            ensure!(
                !log.contains("hfc1_") && !log.contains(seed["ca_key"].as_str().context("a key")?)
            );
        }
        Ok(())
    }
}
