//! Finds, starts, stops and retires single nodes.

use std::path::PathBuf;
use std::time::Duration;

use super::control::{Ended, Process, stop_all};
use super::launch::Launch;
use super::patience::patiently;
use super::ready::Startup;
use super::survey::{Standing, Survey};
use super::{network, ports};
use crate::cluster::local::{LocalCluster, LocalNode, Lock, Places, ProcessState, chosen};
use crate::cluster::{Probe, status};
use crate::output::{Code, Failure, Outcome, Output, Progress};
use crate::words::{NodeRef, node_name};

/// What is left of a node that was removed.
pub(crate) struct Retired {
    pub(crate) dir: PathBuf,
    /// Whether the directory has the node's data.
    pub(crate) has_data: bool,
}

/// Looks up the node that the user named, by id or as `leader`. Fails if its process has stopped.
pub(super) async fn running(places: &Places, node: NodeRef) -> Outcome<LocalNode> {
    let cluster = LocalCluster::require(places)?;
    let id = match node {
        NodeRef::Id(id) => id,
        NodeRef::Leader => leader(places, &cluster).await?,
    };
    let node = cluster.node(id)?;
    if node.state() == ProcessState::Stopped {
        return Err(not_running(places, &node.name()));
    }
    Ok(node.clone())
}

pub(super) fn not_running(places: &Places, name: &str) -> Failure {
    Failure::new(Code::NotRunning, format!("{name} is not running"))
        .help(format!("start it: holdfast local start {name}{}", places.name_flag()))
}

pub(super) fn already_running(places: &Places, process: &Process) -> Failure {
    let (name, flag) = (&process.name, places.name_flag());
    if process.state() == ProcessState::Paused {
        return Failure::new(Code::AlreadyUp, format!("{name} is paused"))
            .help(format!("resume it: holdfast local resume {name}{flag}"));
    }
    Failure::new(Code::AlreadyUp, format!("{name} is running already"))
        .help(format!("see it with holdfast ps{flag}"))
}

/// Fails if a node could not be started, because it was removed or has lost its data. Takes removed nodes off the list.
pub(super) async fn require_startable(places: &Places, id: u64, output: Output) -> Outcome<()> {
    let survey = Survey::about(places, id).await?;
    Launch::new(places, None, output).retire_removed(&survey).await?;
    let node = survey.cluster.node(id)?;
    if survey.standing(node) == Standing::Removed {
        return Err(removed(places, id));
    }
    survey.require_data(places, std::slice::from_ref(node))
}

fn removed(places: &Places, id: u64) -> Failure {
    Failure::new(Code::Removed, format!("{} was removed from the cluster", node_name(id)))
        .cause("a node that is no longer a member cannot return")
        .help(format!("add a new node instead: holdfast local join{}", places.name_flag()))
}

/// Returns the leader, waiting briefly for an election in progress.
pub(crate) async fn leader(places: &Places, cluster: &LocalCluster) -> Outcome<u64> {
    let probe = Probe::new(&chosen::choose(places, cluster)?);
    let assessment = status::look(&probe).await;
    match (assessment.leader, assessment.failure()) {
        (Some(leader), _) => Ok(leader),
        (None, Some(failure)) => Err(failure),
        (None, None) => Err(Failure::new(Code::NoQuorum, "no node leads")
            .help("look again in a second: holdfast status")),
    }
}

pub(super) async fn stop_one(node: &LocalNode, output: Output) -> Outcome<()> {
    let _waiting = Progress::start(output, format!("waiting for {} to stop", node.name()));
    if let [(_, Ended::Killed)] = stop_all([node]).await?[..] {
        output.note(&format!("{} did not stop in time and was killed", node.name()));
    }
    Ok(())
}

/// Starts a stopped node and waits until it answers. The node may have its data already, or may still need to join.
pub(crate) async fn start_one(places: &Places, id: u64, output: Output) -> Outcome<LocalNode> {
    start_within(places, id, None, output).await
}

/// Like [`start_one`]. `timeout` is the command's `--timeout`, if that applies to this wait.
pub(crate) async fn start_within(
    places: &Places,
    id: u64,
    timeout: Option<Duration>,
    output: Output,
) -> Outcome<LocalNode> {
    let lock = Lock::take(places).await?;
    let mut cluster = LocalCluster::require(places)?;
    let node = cluster.node(id)?;
    if node.state() != ProcessState::Stopped {
        return Err(already_running(places, &node.into()));
    }
    ports::require_for(&cluster, [node], &ports::up_at_free(places))?;
    let mut launch = Launch::new(places, timeout, output);
    launch.start(&mut cluster, &lock, |_, node| node.id == id).await?;
    drop(lock);
    let node = cluster.node(id)?;
    let _waiting = Progress::start(output, format!("waiting for {}", node.name()));
    let (endpoints, started) = (vec![node.endpoint.clone()], &mut launch.started);
    let mut startup = Startup::new(endpoints, started, launch.deadline, launch.is_fixed);
    if let Err(failure) = startup.until_answers(id).await {
        launch.give_up_refused(failure).await?;
        return Err(removed(places, id));
    }
    Ok(node.clone())
}

/// Stops a node that was removed from the cluster, and deletes the node from the state file. Keeps the node's data
/// directory. Returns `None` if no node of this cluster has `endpoint`.
pub(crate) async fn retire(places: &Places, endpoint: &str) -> Outcome<Option<Retired>> {
    let survey = Survey::of(LocalCluster::require(places)?);
    let Some(node) = survey.cluster.nodes.iter().find(|node| node.endpoint == endpoint) else {
        return Ok(None);
    };
    stop_all([node]).await?;
    let lock = Lock::take(places).await?;
    let mut fresh = LocalCluster::require(places)?;
    // Another command may have started it again, and no later command would know of that process.
    stop_all(fresh.nodes.iter().filter(|other| other.id == node.id)).await?;
    fresh.nodes.retain(|other| other.id != node.id);
    if node.made_here {
        fresh.retired.push(node.data_dir.clone());
    }
    fresh.save(places, &lock)?;
    if fresh.network_runs() {
        network::ensure(places, &mut fresh, &lock).await?;
    }
    Ok(Some(Retired { dir: node.data_dir.clone(), has_data: survey.has_data(node) }))
}

/// Clears the node's process in the state file, after that process has been stopped.
pub(super) async fn forget(places: &Places, id: u64) -> Outcome<()> {
    let lock = Lock::take(places).await?;
    let mut cluster = LocalCluster::require(places)?;
    let node = cluster.node_mut(id)?;
    if node.state() == ProcessState::Stopped {
        node.process = None;
    }
    cluster.save(places, &lock)
}

/// Returns the leader's entry in the state file. The entry names the process, so the caller can kill the leader.
pub(crate) async fn leader_node(places: &Places) -> Outcome<LocalNode> {
    patiently(async || running(places, NodeRef::Leader).await).await
}

/// Kills a node without printing anything.
pub(crate) async fn kill_quietly(places: &Places, node: &LocalNode) -> Outcome<()> {
    Process::from(node).kill().await?;
    forget(places, node.id).await
}
