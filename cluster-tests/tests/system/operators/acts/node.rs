//! A node on which the test performs operator actions. It has one data directory, one address and one process.

use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use holdfast_cluster_tests::{HANG, NodeProcess, copy_dir, slow_elections};
use rustix::process::Signal;

/// Node flags. The low limits let nodes run on small disks. The Raft log is short, so a lagging node needs a snapshot.
const SETTINGS: [&str; 4] = [
    "--disk-floor-bytes=67108864",
    "--quota-bytes=16777216",
    "--snapshot-every-entries=100",
    "--log-keep-entries=20",
];

/// A place where a node can run: its ports and log location. Each machine has two seats.
#[derive(Clone)]
pub(super) struct Seat {
    pub(super) client: String,
    pub(super) peer: String,
    pub(super) log: PathBuf,
}

pub(super) struct Node {
    pub(super) dir: PathBuf,
    pub(super) seat: Seat,
    /// Whether the node was last started with `--moved`.
    pub(super) is_moved: bool,
    /// The error that the node printed when it exited by itself. Restarting the node resets this field to `None`.
    pub(super) refusal: Option<String>,
    process: NodeProcess,
}

impl Node {
    pub(super) fn new(dir: PathBuf, seat: Seat) -> anyhow::Result<Node> {
        let dir_arg = dir.display().to_string();
        let args = ["serve", "--data-dir", &dir_arg, "--client-addr", &seat.client, "--peer-addr"];
        let args = args.into_iter().chain([&*seat.peer]).chain(SETTINGS).map(str::to_owned);
        let process = NodeProcess::new(args.collect(), slow_elections(), &seat.log)?;
        Ok(Node { dir, seat, is_moved: false, refusal: None, process })
    }

    /// Starts the node if it is not running. Like the docs' systemd unit, always passes the other nodes' endpoints.
    pub(super) fn start(&mut self, endpoints: &[String], moved: bool) -> anyhow::Result<()> {
        if self.runs()? {
            return Ok(());
        }
        let others = endpoints.iter().filter(|endpoint| **endpoint != self.seat.client);
        let mut args: Vec<String> = others.map(|other| format!("--join={other}")).collect();
        args.extend(moved.then(|| "--moved".to_owned()));
        (self.is_moved, self.refusal) = (moved, None);
        self.process.start_with(&args)
    }

    /// Sends the signal if the node is running.
    pub(super) fn signal(&mut self, signal: Signal) -> anyhow::Result<()> {
        if self.runs()? { self.process.signal(signal) } else { Ok(()) }
    }

    /// Waits for the node to exit after a signal.
    pub(super) fn wait(&mut self) -> anyhow::Result<()> {
        if self.process.pid().is_some() {
            ensure!(self.process.wait_end(HANG)?.code() != Some(70), "it has hit a bug");
        }
        Ok(())
    }

    /// Returns whether the node is running. Fails if the node exited by itself without printing a reason.
    pub(super) fn runs(&mut self) -> anyhow::Result<bool> {
        if self.process.pid().is_none() {
            return Ok(false);
        }
        let Some(status) = self.process.try_end()? else { return Ok(true) };
        let said = self.process.tail(20);
        let said = said.rsplit("--- holdfast ").next().unwrap_or_default();
        match (status.code(), said.rfind("error[")) {
            (Some(2..=9), Some(at)) => self.refusal = Some(said[at..].to_owned()),
            _ => bail!("the node at {} ended ({status}) with:\n{said}", self.seat.client),
        }
        Ok(false)
    }

    /// The node's cluster id and node id, once the node has joined.
    pub(super) fn identity(&self) -> Option<(String, u64)> {
        let text = std::fs::read_to_string(self.dir.join("IDENTITY")).ok()?;
        let field = |name| text.lines().find_map(|line| line.strip_prefix(name));
        let cluster = field("cluster ").filter(|cluster| *cluster != "pending")?;
        Some((cluster.to_owned(), field("node ")?.parse().ok()?))
    }
}

/// Copies a directory as an operator would. The directory `to` may already exist.
pub(super) fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    // If the node was stopped right after its start, its directory `from` might not exist yet.
    std::fs::create_dir_all(from)?;
    copy_dir(from, to)
}
