//! A minimal container engine. It runs one container per simulated machine, isolated by the shell script `enter`.
//!
//! A container can write only to its volumes. It resolves names only through its /etc/hosts, so a name resolves only
//! after [`Engine::publish`]. Containers are numbered from 0.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context as _, ensure};
use holdfast_cluster_tests::machines::{Machine, Site};
use holdfast_cluster_tests::{Ended, HANG, PATIENCE, holdfast, http, slow_elections, wait_for};
use serde_json::Value;
use tempfile::TempDir;

use super::files::{self, Container};

/// Shell commands that create the mount points for `enter`.
const ROOT: &str = "\
rm -rf $root && mkdir -p $root/usr $root/dev $root/proc $root/etc $root/image
ln -s usr/bin usr/lib usr/lib64 $root && touch $root/image/holdfast $root/etc/hosts
echo 'hosts: files' >$root/etc/nsswitch.conf";

/// The containers of one compose file or StatefulSet, and a working directory whose `trust` folder holds the seed.
pub(super) struct Engine<'a> {
    site: &'a Site,
    pub(super) containers: Vec<Container>,
    /// Whether names resolve to IPv6 addresses only. Probes use IPv4 all the same.
    pub(super) is_ipv6: bool,
    dir: TempDir,
}

impl<'a> Engine<'a> {
    /// Creates the cluster's seed (a CA and a join secret) and empty volumes. Starts no container.
    pub(super) fn new(site: &'a Site, containers: Vec<Container>) -> anyhow::Result<Engine<'a>> {
        let engine = Engine { site, containers, is_ipv6: false, dir: tempfile::tempdir()? };
        engine.new_seed()?;
        engine.all().try_for_each(|node| engine.wipe(node))?;
        Ok(engine)
    }

    /// Replaces the directory `trust`, with the flags of the manual.
    pub(super) fn new_seed(&self) -> anyhow::Result<()> {
        let (_, flags) = files::block("The seed")?.split_once("/out/trust").context("no seed")?;
        self.on_host(&format!("rm -rf trust; '{}' trust new trust {flags}", holdfast()?.display()))
    }

    /// Starts all containers, with names that resolve.
    pub(super) async fn start_all(&self) -> anyhow::Result<()> {
        self.publish(self.all())?;
        for node in self.all() {
            self.start(node).await?;
        }
        Ok(())
    }

    pub(super) fn all(&self) -> std::ops::Range<usize> {
        0..self.containers.len()
    }

    pub(super) fn machine(&self, node: usize) -> &Machine {
        &self.site.machines()[node]
    }

    /// Kills a container, and gives it empty volumes and an empty /etc/hosts, so that it cannot resolve host names.
    pub(super) fn wipe(&self, node: usize) -> anyhow::Result<()> {
        self.machine(node).kill();
        let container = &self.containers[node];
        self.on_host(&format!("umask 022; root={node}/root\n{ROOT}\n{}", container.mounts))?;
        // The container runs as the deployment files define it, except for longer timers that suit a loaded machine.
        let patience = vec![(PATIENCE.0.to_owned(), PATIENCE.1.to_owned())];
        let variables = [container.variables.clone(), slow_elections(), patience].concat();
        let variables: Vec<String> =
            variables.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let Container { host_name, user, groups, .. } = container;
        let (program, variables) = (holdfast()?, variables.join(" "));
        let settings = format!(
            "program='{}' host_name={host_name} user={user} groups={groups} variables='{variables}'",
            program.display()
        );
        fs::write(self.path(node, "settings"), settings)?;
        Ok(fs::write(self.path(node, "enter"), include_str!("enter"))?)
    }

    /// Starts a container, and waits until its liveness probe passes.
    pub(super) async fn start(&self, node: usize) -> anyhow::Result<()> {
        let (machine, container) = (self.machine(node), &self.containers[node]);
        let enter = vec![self.path(node, "enter").display().to_string()];
        machine.install(Path::new("/bin/sh"));
        machine.start([enter, container.command.clone()].concat())?;
        self.probe(node, &container.liveness, 200, "").await
    }

    /// Lets all containers resolve the names of these nodes, and no other names.
    pub(super) fn publish(&self, nodes: impl IntoIterator<Item = usize>) -> anyhow::Result<()> {
        let line = |node| {
            let machine = self.machine(node);
            let address: IpAddr =
                if self.is_ipv6 { machine.add_ipv6()?.into() } else { machine.address().into() };
            Ok(format!("{address} {}\n", self.containers[node].name))
        };
        let hosts = nodes.into_iter().map(line).collect::<anyhow::Result<String>>()?;
        let (name, new) = ("root/etc/hosts", "root/etc/hosts.new");
        self.all().try_for_each(|node| {
            fs::write(self.path(node, new), &hosts)?;
            fs::set_permissions(
                self.path(node, new),
                self.path(node, name).metadata()?.permissions(),
            )?;
            Ok(fs::rename(self.path(node, new), self.path(node, name))?)
        })
    }

    /// Waits until a container reports that it is not ready, with a reason that contains this text.
    pub(super) async fn waits(&self, node: usize, why: &str) -> anyhow::Result<()> {
        self.probe(node, &self.containers[node].readiness, 503, why).await
    }

    pub(super) async fn is_ready(&self, node: usize) -> anyhow::Result<()> {
        self.probe(node, &self.containers[node].readiness, 200, "").await
    }

    /// Starts shell commands in the user's directory. The function `admin` from the docs acts on container `node`.
    pub(super) fn run(
        &self,
        node: usize,
        commands: &str,
    ) -> anyhow::Result<impl Future<Output = anyhow::Result<Ended>> + use<>> {
        let admin = files::block("Creating the cluster")?.lines().next().unwrap_or_default();
        let script = format!("inside() {{ sh ./{node}/enter \"$@\"; }}\n{admin}\n{commands}");
        let (mut shell, began) = (self.shell(&script), Instant::now());
        let child =
            self.machine(node).spawn(shell.stdout(Stdio::piped()).stderr(Stdio::piped()))?;
        let ended = tokio::task::spawn_blocking(|| child.wait_with_output());
        Ok(async move {
            let output = ended.await??;
            let (stdout, stderr) =
                (String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?);
            Ok(Ended { code: output.status.code(), stdout, stderr, took: began.elapsed() })
        })
    }

    /// Runs shell commands like `run`, and returns their output. Fails if the commands fail.
    pub(super) async fn succeed(&self, node: usize, commands: &str) -> anyhow::Result<String> {
        self.run(node, commands)?.await?.ok().with_context(|| commands.to_owned())
    }

    /// Waits until all containers are ready and are the voters of one healthy cluster. Returns the cluster's id.
    pub(super) async fn one_cluster(&self) -> anyhow::Result<String> {
        for node in self.all() {
            self.is_ready(node).await?;
        }
        let (count, last) = (self.containers.len(), std::cell::RefCell::new(String::new()));
        let healthy = wait_for("one healthy cluster", HANG, async || {
            let said = self.run(0, "admin status -o json").ok()?.await.ok()?;
            last.replace(format!("{said:?}"));
            let status: Value = serde_json::from_str(&said.stdout).ok()?;
            let is_whole = status["voters"] == count && status["voters_answering"] == count;
            (status["verdict"] == "healthy" && is_whole).then_some(status)
        });
        let status = healthy.await.with_context(|| last.take())?;
        ensure!(status["other_clusters"] == serde_json::json!([]), "{status}");
        Ok(status["cluster_id"].as_str().context("no cluster id")?.to_owned())
    }

    async fn probe(&self, node: usize, path: &str, status: u16, text: &str) -> anyhow::Result<()> {
        let machine = self.machine(node);
        let what = format!("{path} of {machine} answers {status} {text}");
        let answered = wait_for(&what, HANG, async || {
            if let Err(ended) = machine.check() {
                return Some(Err(ended));
            }
            let page = http::get(&machine.endpoint(), path).await.ok()?;
            (page.status == status && page.body.contains(text)).then_some(Ok(()))
        });
        answered.await?
    }

    fn on_host(&self, script: &str) -> anyhow::Result<()> {
        let output = self.shell(script).output()?;
        ensure!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    fn shell(&self, script: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-euc", script]).current_dir(&self.dir).stdin(Stdio::null());
        shell
    }

    fn path(&self, node: usize, name: &str) -> PathBuf {
        self.dir.path().join(node.to_string()).join(name)
    }
}

impl Drop for Engine<'_> {
    /// Ends the containers before their volumes are deleted.
    fn drop(&mut self) {
        self.site.machines().iter().for_each(Machine::kill);
    }
}
