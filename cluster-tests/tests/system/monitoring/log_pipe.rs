//! A node serves and exits normally when its output is not read.
//!
//! A closed output pipe does not end the node, and a full one does not keep it from serving or stopping.

use std::io::{self, PipeReader, PipeWriter, Read as _, Write as _};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use holdfast_client::{Client, ClientConfig};
use holdfast_cluster_tests::ports::{self, Port};
use holdfast_cluster_tests::{HANG, bound, holdfast, http, patient, wait_for};
use rustix::io::ioctl_fionbio;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// Time limit for a node to exit. It includes the two seconds that the node waits to write its last log lines.
const ENDS_WITHIN: Duration = Duration::from_secs(3);

#[tokio::test(flavor = "multi_thread")]
async fn lines_for_a_closed_pipe_are_counted() -> anyhow::Result<()> {
    let mut node = Node::start(&["--form"], Stdio::null(), closed()?)?;
    node.writes().await?;
    let page = http::get(&node.endpoint(), "/metrics").await?.body;
    let count = page.lines().find_map(|it| it.strip_prefix("holdfast_log_lines_dropped_total "));
    ensure!(count.context("no such metric")?.parse::<u64>()? > 0, "no line was counted");
    node.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_pipe_gets_all_lines_once_it_is_read() -> anyhow::Result<()> {
    let (mut reader, writer) = full()?;
    let mut node = Node::start(&["--form"], Stdio::null(), writer)?;
    node.writes().await?;
    let reading = tokio::task::spawn_blocking(move || {
        let mut log = String::new();
        reader.read_to_string(&mut log).map(|_| log)
    });
    node.stop().await?;
    let log = reading.await??;
    let log = log.trim();
    ensure!(log.contains("starts with its data") && log.ends_with("stopped"), "{log}");
    ensure!(!log.contains("dropped"), "{log}");
    Ok(())
}

/// The node forms a secured cluster, so that it prints join lines as well as its log.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_stops_at_sigterm_while_both_outputs_are_full() -> anyhow::Result<()> {
    let (_reader, writer) = full()?;
    let mut node = Node::start(&["--form", "--secure"], writer.try_clone()?, writer)?;
    let credential = node.dir.path().join("admin.credential");
    wait_for("it has an admin", HANG, async || credential.exists().then_some(())).await?;
    let credential = holdfast_client::Credential::read(credential)?;
    let client = Client::connect_with(node.config(), Some(credential));
    // The node prints the join lines after creating the second invitation.
    let invited = async || (client.trust().list().await.ok()?.invitations.len() == 2).then_some(());
    wait_for("it has invited two nodes", HANG, invited).await?;
    client.state().get_object_id("log", "test").await?;
    node.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_stdout_is_logged() -> anyhow::Result<()> {
    let log = tempfile::NamedTempFile::new()?;
    let mut node = Node::start(&["--form", "--secure"], closed()?, log.reopen()?)?;
    let says = |text| std::fs::read_to_string(&log).ok()?.contains(text).then_some(());
    wait_for("it warns", HANG, async || says("cannot write to standard output")).await?;
    node.stop().await?;
    says("stopped").context("it did not stop in good order")
}

/// Tests two errors: a bad flag, found before logging is set up, and a directory without a cluster, found afterwards.
#[tokio::test(flavor = "multi_thread")]
async fn an_error_has_its_exit_code_whatever_becomes_of_its_message() -> anyhow::Result<()> {
    let (_reader, full) = full()?;
    for flags in [&["--heartbeat-ms", "0"][..], &[]] {
        let start = |stderr: Stdio| Node::start(flags, Stdio::null(), stderr);
        let nodes = [start(closed()?.into())?, start(full.try_clone()?.into())?];
        let usual = start(Stdio::null())?.end().await?;
        ensure!(![0, 70].contains(&usual), "{flags:?}: exit code {usual}");
        for mut node in nodes {
            let code = node.end().await?;
            ensure!(code == usual, "{flags:?}: exit code {code} in place of {usual}");
        }
    }
    Ok(())
}

fn closed() -> io::Result<PipeWriter> {
    Ok(io::pipe()?.1)
}

/// A pipe that is full of blank lines.
fn full() -> io::Result<(PipeReader, PipeWriter)> {
    let (reader, mut writer) = io::pipe()?;
    ioctl_fionbio(&writer, true)?;
    while writer.write(&[b'\n'; 4096]).is_ok() {}
    ioctl_fionbio(&writer, false)?;
    Ok((reader, writer))
}

/// A `holdfast serve` process in an empty directory. Dropping this value kills the process.
struct Node {
    child: Child,
    ports: Vec<Port>,
    dir: TempDir,
}

impl Node {
    fn start(
        flags: &[&str],
        stdout: impl Into<Stdio>,
        stderr: impl Into<Stdio>,
    ) -> anyhow::Result<Node> {
        let (dir, ports) = (tempfile::tempdir()?, ports::reserve(2)?);
        let mut command = Command::new(holdfast()?);
        command.env_clear().arg("serve").arg("--data-dir").arg(dir.path()).args(flags);
        command.args(["--client-addr", &ports[0].address(), "--peer-addr", &ports[1].address()]);
        let child = command.stdin(Stdio::null()).stdout(stdout).stderr(stderr).spawn()?;
        Ok(Node { child, ports, dir })
    }

    fn endpoint(&self) -> String {
        self.ports[0].address()
    }

    fn config(&self) -> ClientConfig {
        patient(vec![self.endpoint()])
    }

    async fn writes(&self) -> anyhow::Result<()> {
        let ready = async || http::get(&self.endpoint(), "/readyz").await.ok();
        wait_for("it answers", HANG, ready).await?;
        Client::connect_with(self.config(), None).state().get_object_id("log", "test").await?;
        Ok(())
    }

    async fn stop(&mut self) -> anyhow::Result<()> {
        kill_process(Pid::from_child(&self.child), Signal::TERM)?;
        let code = self.end().await?;
        ensure!(code == 0, "exit code {code} after SIGTERM");
        Ok(())
    }

    async fn end(&mut self) -> anyhow::Result<i32> {
        let ended = || std::future::ready(self.child.try_wait().transpose());
        let status = wait_for("it ends", bound(ENDS_WITHIN), ended).await??;
        status.code().with_context(|| status.to_string())
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
