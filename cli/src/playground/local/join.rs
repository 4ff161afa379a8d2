//! `holdfast local join`: adds a real node, which joins as a learner and becomes a voter.

use std::time::{Duration, Instant};

use serde_json::json;

use super::network;
use super::ports::{self, Pair};
use super::ready::{self, Startup};
use super::report::NodeLine;
use super::spawn::{Start, Started, spawn};
use crate::cluster::local::{LocalCluster, Lock, Places, ProcessState};
use crate::cluster::probe::NODE_WITHIN;
use crate::cluster::status::look;
use crate::cluster::{Connection, Probe};
use crate::output::{Code, Failure, Outcome, Output, Progress};
use crate::words::{can_fail, human, millis, node_name};

/// Adds a node, and waits until it is a voter and has caught up with the leader.
pub(crate) async fn run(places: &Places, timeout: Duration, output: Output) -> Outcome<()> {
    let begin = Instant::now();
    require_quorum(places, timeout, output).await?;
    let (cluster, id, mut started) = launch(places).await?;
    let waiting = Progress::start(output, format!("waiting for {} to vote", node_name(id)));
    let deadline = begin + timeout;
    let probe = Probe::eager(&cluster.endpoints());
    let mut startup = Startup { probe, started: &mut started, deadline, is_fixed: false };
    let joined = async {
        startup.until_votes(id).await?;
        let revision = ready::write(&cluster.endpoints(), deadline).await?;
        startup.until_applied(id, revision).await
    };
    let seen = match joined.await {
        Ok(seen) => seen,
        Err(failure) => return Err(take_back(places, id, failure).await?),
    };
    drop(waiting);
    note_joined(places, id).await?;
    let line = NodeLine::of(cluster.node(id)?, &seen);
    let status = look(&startup.probe).await;
    let (answering, voters, can_lose) =
        (status.voters_answering(), status.voters().count(), status.can_lose);
    let took = begin.elapsed();
    let text = format!(
        "{}\nJoined in {}: {} caught up and votes, {answering} of {voters} voters. {}\n\n  Look    \
         holdfast members{flag}\n  Remove  holdfast members remove {}{flag}",
        line.text(),
        human(took),
        node_name(id),
        can_fail(can_lose, ""),
        node_name(id),
        flag = places.name_flag(),
    );
    output.answer_lines(text.lines(), || {
        json!({
            "schema": "holdfast.join/v1",
            "node": line.json(),
            "joined_ms": millis(took),
            "voters": voters,
            "voters_answering": answering,
            "can_lose": can_lose,
        })
    });
    Ok(())
}

/// Fails without a quorum. A node that started now would join whenever the quorum returns.
async fn require_quorum(places: &Places, timeout: Duration, output: Output) -> Outcome<()> {
    let endpoints = running(places, &LocalCluster::require(places)?)?;
    let connection = Connection::to(endpoints, ready::NAMESPACE, timeout.max(NODE_WITHIN));
    let _waiting = Progress::start(output, "waiting for a quorum");
    let confirmed = connection.call(connection.client.cluster().members()).await;
    confirmed.map(drop).map_err(|failure| failure.and_help("no node was added"))
}

/// The endpoints of the running nodes. Fails if no node runs.
fn running(places: &Places, cluster: &LocalCluster) -> Outcome<Vec<String>> {
    let running: Vec<String> = cluster
        .nodes
        .iter()
        .filter(|node| node.state() == ProcessState::Running)
        .map(|node| node.endpoint.clone())
        .collect();
    if running.is_empty() {
        return Err(Failure::new(
            Code::NotRunning,
            format!("no node of the local cluster {} is running", places.name),
        )
        .help(format!("start it first: holdfast up{}", places.name_flag())));
    }
    Ok(running)
}

/// Starts the new node, which gets the next node id.
async fn launch(places: &Places) -> Outcome<(LocalCluster, u64, Vec<Started>)> {
    let lock = Lock::take(places).await?;
    let mut cluster = LocalCluster::require(places)?;
    let running = running(places, &cluster)?;
    let (client_port, peer_port) = next_ports(&cluster)?;
    let id = cluster.add(places, client_port, peer_port);
    let node = cluster.node(id)?;
    if !node.made_here {
        let dir = node.data_dir.display();
        return Err(Failure::new(Code::ForeignDirectory, format!("{dir} is not empty"))
            .cause("a node that joins needs an empty directory")
            .help("move it away, and join again"));
    }
    network::ensure(places, &mut cluster, &lock).await?;
    let links = cluster.links;
    let started = vec![spawn(cluster.node_mut(id)?, &Start::Join(running), links)?];
    cluster.save(places, &lock)?;
    Ok((cluster, id, started))
}

/// Picks ports that are ten higher than the last node's ports, as `up` does. If those ports are taken, picks any free
/// ports.
fn next_ports(cluster: &LocalCluster) -> Outcome<Pair> {
    let last = cluster.nodes.iter().filter_map(|node| ports::of(&node.endpoint)).max();
    let behind = last.and_then(|last| ports::behind(last).ok());
    match behind {
        Some(pair) if ports::require_free(&[pair.0, pair.1]).is_ok() => Ok(pair),
        _ => ports::pick_free(1).map(|pairs| pairs[0]),
    }
}

async fn note_joined(places: &Places, id: u64) -> Outcome<()> {
    let lock = Lock::take(places).await?;
    let mut cluster = LocalCluster::require(places)?;
    cluster.node_mut(id)?.joined = true;
    cluster.save(places, &lock)
}

/// Removes a node from the state file if it exited before joining. A running node is left to finish joining.
/// Returns the error with advice for that case.
async fn take_back(places: &Places, id: u64, failure: Failure) -> Outcome<Failure> {
    let (name, flag) = (node_name(id), places.name_flag());
    let lock = Lock::take(places).await?;
    let mut cluster = LocalCluster::require(places)?;
    let node = cluster.node(id)?.clone();
    if node.state() != ProcessState::Stopped {
        return Ok(failure.field("node", &name).help(format!(
            "{name} keeps running and joins when it can, so do not join again; see holdfast ps{flag}"
        )));
    }
    cluster.nodes.retain(|node| node.id != id);
    cluster.save(places, &lock)?;
    // Leftover files are harmless, because the node id is never reused.
    let _left = std::fs::remove_dir_all(&node.data_dir);
    Ok(failure.and_help(format!(
        "{name} has ended, and its data was deleted; if it is listed as a member: holdfast members remove {name}{flag}"
    )))
}
