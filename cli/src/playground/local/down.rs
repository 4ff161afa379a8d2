//! `holdfast down`: stops every node, gracefully if possible. With `--purge`, also deletes their data.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

use clap::Args;
use rustix::process::Signal;
use serde_json::json;

use super::network;
use crate::cluster::local::{LocalCluster, LocalNameArgs, LocalNode, Lock, Places, ProcessState};
use crate::output::{Code, Failure, Outcome, Output, Progress};
use crate::words::{human, listed, millis};

/// How long a node may take to shut down before it is killed. For a leader, this includes the leadership transfer.
pub(super) const STOP_WITHIN: Duration = Duration::from_secs(5);
/// How long a killed process may take to exit.
const KILL_WITHIN: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(crate) struct DownArgs {
    #[command(flatten)]
    pub(crate) local: LocalNameArgs,
    /// Also delete the cluster's data, logs and state file
    #[arg(long)]
    pub(crate) purge: bool,
}

/// How a node was stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ended {
    /// The node was not running.
    WasStopped,
    /// The node stopped when asked to.
    Stopped,
    /// The node had to be killed.
    Killed,
}

impl Ended {
    const fn name(self) -> &'static str {
        match self {
            Self::WasStopped => "was-stopped",
            Self::Stopped => "stopped",
            Self::Killed => "killed",
        }
    }
}

/// Stops the cluster.
pub(crate) async fn run(args: &DownArgs, output: Output) -> Outcome<()> {
    let (places, purge) = (&Places::of(&args.local.name)?, args.purge);
    let begin = Instant::now();
    let Some(cluster) = LocalCluster::load(places)? else {
        let text = format!("There is no local cluster called {}: nothing to stop.", places.name);
        output.answer(&text, || {
            json!({
                "schema": "holdfast.down/v1",
                "name": places.name.as_str(),
                "nodes": [],
                "purged": false,
                "data_dir": null,
                "took_ms": 0,
            })
        });
        return Ok(());
    };
    let waiting = Progress::start(output, "waiting for the nodes to stop");
    let mut ended = stop_all(&cluster).await?;
    // Another command may have started nodes meanwhile. Under the lock, it starts no more.
    let lock = Lock::take(places).await?;
    let mut cluster = LocalCluster::require(places)?;
    for (node, how) in stop_all(&cluster).await? {
        if how != Ended::WasStopped {
            ended.retain(|(other, _)| *other != node);
            ended.push((node, how));
        }
    }
    network::stop(&cluster).await;
    drop(waiting);
    for (node, how) in &ended {
        if *how == Ended::Killed {
            let within = human(STOP_WITHIN);
            output.note(&format!("{node} did not stop within {within} and was killed"));
        }
    }
    forget_processes(&mut cluster);
    cluster.save(places, &lock)?;
    if purge {
        purge_files(places, &cluster, &lock)?;
        for node in cluster.nodes.iter().filter(|node| !node.made_here) {
            let dir = node.data_dir.display();
            output
                .note(&format!("{dir} was left: it was not empty before the cluster was created"));
        }
    }
    let (did, data) = (stopped_text(&ended, begin.elapsed()), cluster.data_dir.display());
    let text = if purge {
        format!("{did} Deleted the data in {data}.")
    } else {
        format!(
            "{did} The data is kept in {data}; start again with holdfast up{}.",
            places.name_flag()
        )
    };
    output.answer(&text, || {
        json!({
            "schema": "holdfast.down/v1",
            "name": places.name.as_str(),
            "nodes": ended.iter().map(|(node, how)| {
                json!({ "node": node, "outcome": how.name() })
            }).collect::<Vec<_>>(),
            "purged": purge,
            "data_dir": cluster.data_dir,
            "took_ms": millis(begin.elapsed()),
        })
    });
    Ok(())
}

fn stopped_text(ended: &[(String, Ended)], took: Duration) -> String {
    let stopped = ended.iter().filter(|(_, how)| *how != Ended::WasStopped);
    match Vec::from_iter(stopped.map(|(node, _)| node.clone())).as_slice() {
        [] => "No node was running.".to_owned(),
        names => format!("Stopped {} in {}.", listed(names, "and"), human(took)),
    }
}

/// Asks all nodes to stop, in parallel. Kills any node that is still running after `STOP_WITHIN`.
pub(super) async fn stop_all(cluster: &LocalCluster) -> Outcome<Vec<(String, Ended)>> {
    let asked: Vec<bool> = cluster.nodes.iter().map(ask_to_stop).collect::<Outcome<_>>()?;
    let deadline = Instant::now() + STOP_WITHIN;
    let mut ended = Vec::new();
    for (node, asked) in cluster.nodes.iter().zip(asked) {
        let within = deadline.saturating_duration_since(Instant::now());
        let how = if asked { finish(node, within).await? } else { Ended::WasStopped };
        ended.push((node.name(), how));
    }
    Ok(ended)
}

/// Asks one node to stop. Returns false if it is not running.
pub(crate) fn ask_to_stop(node: &LocalNode) -> Outcome<bool> {
    let Some(process) = &node.process else { return Ok(false) };
    let asked = process.signal(Signal::TERM).map_err(|error| unable("stop", node, &error))?;
    // Resume a paused node, because it cannot handle SIGTERM while paused.
    if process.state() == ProcessState::Paused {
        process.signal(Signal::CONT).map_err(|error| unable("resume", node, &error))?;
    }
    Ok(asked)
}

/// Waits for a node to exit after it was asked to stop. Kills the node if it is still running after `within`.
pub(crate) async fn finish(node: &LocalNode, within: Duration) -> Outcome<Ended> {
    let Some(process) = &node.process else { return Ok(Ended::WasStopped) };
    if process.wait_gone(within).await {
        return Ok(Ended::Stopped);
    }
    process.signal(Signal::KILL).map_err(|error| unable("kill", node, &error))?;
    process.wait_gone(KILL_WITHIN).await;
    Ok(Ended::Killed)
}

/// Silently stops a temporary cluster. Deleting its directory is left to the caller.
pub(crate) async fn tear_down(places: &Places) {
    let Ok(Some(cluster)) = LocalCluster::load(places) else { return };
    // Ignore errors: a process that cannot be stopped has exited, or no longer belongs to this cluster.
    let _ended = stop_all(&cluster).await;
    network::stop(&cluster).await;
}

/// The error for a signal that could not be sent.
pub(crate) fn unable(verb: &str, node: &LocalNode, error: &io::Error) -> Failure {
    let pid = node.process.as_ref().map_or(0, |process| process.pid);
    Failure::new(Code::LocalFiles, format!("cannot {verb} {} (pid {pid})", node.name()))
        .cause(error.to_string())
        .help("run the command as the user who started the cluster")
}

fn forget_processes(cluster: &mut LocalCluster) {
    for node in &mut cluster.nodes {
        if node.state() == ProcessState::Stopped {
            node.process = None;
        }
    }
    if !cluster.network_runs() {
        cluster.network = None;
    }
}

/// Deletes each node's data directory if Holdfast created it. Then deletes the parent directory if that is empty.
fn purge_files(places: &Places, cluster: &LocalCluster, _lock: &Lock) -> Outcome<()> {
    let ours = cluster.nodes.iter().filter(|node| node.made_here).map(|node| &node.data_dir);
    for dir in ours.chain(&cluster.retired) {
        gone(fs::remove_dir_all(dir), dir)?;
    }
    // The directory stays if it contains other files.
    let _stays = fs::remove_dir(&cluster.data_dir);
    gone(fs::remove_dir_all(&places.state_dir), &places.state_dir)
}

fn gone(deleted: io::Result<()>, path: &Path) -> Outcome<()> {
    match deleted {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(Failure::file("delete", path, &error)),
    }
}
