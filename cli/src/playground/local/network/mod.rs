//! The network between the nodes of a local cluster: a separate process that cuts and delays links on command.
//!
//! The process runs the proxy from [`holdfast_network`]. Each node has its own loopback address. The node listens on
//! that address and dials its peers from it. The proxy listens on the addresses that the nodes advertise to each other.
//! With `up --direct` there is no network process, and the nodes connect directly.
//!
//! `control` has the control protocol, and `process` has the process itself. `verbs` has the partition, heal and slow
//! commands, and `text` describes the rules.
//!
//! Invariants:
//! - The network process starts before any node, and stops after all nodes have stopped.
//! - The network process keeps its rules only in memory. If it is killed, `up` starts a new one without cuts or delays.
//! - A request has taken effect by the time it is answered.

pub(crate) mod control;
pub(crate) mod process;
pub(crate) mod text;
pub(crate) mod verbs;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use holdfast_network::{Route, Rules, host_of};
use rustix::process::Signal;

use super::spawn::allow_user_flag;
use crate::cluster::local::{
    Links, LocalCluster, LocalNode, Lock, Places, ProcessId, ProcessState,
};
use crate::output::{Code, Failure, Outcome};
use control::Order;

/// How long a newly started network process may take to give its first answer.
const START_WITHIN: Duration = Duration::from_secs(5);
/// How long the network process may take to exit.
const END_WITHIN: Duration = Duration::from_secs(2);
/// How often a starting process is polled.
const ASK_EVERY: Duration = Duration::from_millis(5);

/// Starts the proxy if needed, and gives it a route to every node. Does nothing if the nodes connect directly.
pub(crate) async fn ensure(
    places: &Places,
    cluster: &mut LocalCluster,
    lock: &Lock,
) -> Outcome<()> {
    if cluster.links == Links::Direct {
        return Ok(());
    }
    let routes = cluster.nodes.iter().map(route).collect::<Outcome<Vec<_>>>()?;
    if !cluster.network_runs() {
        let process = process::spawn(places, allow_user_flag(places, cluster)?.as_deref())?;
        cluster.network = Some(process.clone());
        cluster.save(places, lock)?;
        until_it_answers(places, &process).await?;
    }
    control::ask(places, &Order::Routes(routes)).await.map(|_| ())
}

async fn until_it_answers(places: &Places, process: &ProcessId) -> Outcome<()> {
    let deadline = Instant::now() + START_WITHIN;
    loop {
        let failure = match control::ask(places, &Order::Show).await {
            Ok(_) => return Ok(()),
            Err(failure) => failure,
        };
        if process.state() == ProcessState::Stopped || Instant::now() >= deadline {
            let log = places.network_log();
            let said = std::fs::read_to_string(&log).unwrap_or_default();
            let cause = said.lines().last().map(str::to_owned).or(failure.cause);
            return Err(Failure::new(Code::NotReady, "the local network did not start")
                .cause(cause.unwrap_or_default())
                .help(format!("read its log, {}, or do without: up --direct", log.display())));
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

/// Asks the proxy for its current cuts and delays. `None` if the nodes connect directly or the proxy does not answer.
pub(crate) async fn rules(places: &Places, cluster: &LocalCluster) -> Option<Rules> {
    if cluster.links == Links::Direct || !cluster.network_runs() {
        return None;
    }
    control::ask(places, &Order::Show).await.ok()
}

/// Stops the proxy process. Call this only after all nodes have stopped.
pub(crate) async fn stop(cluster: &LocalCluster) {
    let Some(process) = &cluster.network else { return };
    // Ignore errors: they mean that the proxy has exited, or that its pid now belongs to another process. Send SIGCONT
    // too, because a paused process cannot handle SIGTERM.
    let _gone = process.signal(Signal::TERM);
    let _gone = process.signal(Signal::CONT);
    if !process.wait_gone(END_WITHIN).await {
        let _gone = process.signal(Signal::KILL);
        process.wait_gone(END_WITHIN).await;
    }
}

fn route(node: &LocalNode) -> Outcome<Route> {
    let listen: SocketAddr = node.peer.parse().map_err(|_| {
        Failure::bug(format!("the peer address of {} is {}", node.name(), node.peer))
    })?;
    Ok(Route { node: node.id, listen, target: behind(node.id, listen.port())? })
}

/// Returns the address on which node `id` really listens for peers. The proxy forwards connections to this address.
pub(crate) fn behind(id: u64, port: u16) -> Outcome<SocketAddr> {
    match host_of(id) {
        Some(host) => Ok(SocketAddr::new(host, port)),
        None => Err(Failure::new(Code::Usage, format!("node {id} is one too many"))
            .help("begin anew: holdfast down --purge && holdfast up")),
    }
}
