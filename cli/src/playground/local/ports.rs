//! Assigns ports to the nodes of a local cluster.
//!
//! With base port B, node i (from 0) serves clients on port B + 10 × i, and serves peers on the next port. If B is 0,
//! this module searches for free ports. It searches below the kernel's ephemeral range, so that no outgoing connection
//! takes a node's port while the node restarts. The search starts at a port derived from this process's pid, so that
//! clusters started at the same time do not collide. It skips the ports of the user's other local clusters, which may be
//! stopped. It also skips each block that is partly in use, where another user's stopped node may have its ports.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::{fs, io};

use crate::cluster::local::{Links, LocalCluster, LocalNode, Places};
use crate::output::{Code, Failure, Outcome};

/// Difference between the client port numbers of two consecutive nodes.
const STEP: u16 = 10;
/// The default base port.
pub(crate) const BASE_DEFAULT: u16 = 7480;
/// The search for free ports starts here.
const FREE_MIN: u16 = 10_000;
/// Free ports are searched in blocks of this size. One block fits nine nodes, the maximum that `up` starts.
const BLOCK: u16 = 32;

/// The client and the peer port of a node.
pub(crate) type Pair = (u16, u16);

/// The ports of `count` nodes, starting at a base port.
pub(crate) fn from_base(base: u16, count: u8) -> Outcome<Vec<Pair>> {
    (0..u16::from(count))
        .map(|i| {
            let client = base.checked_add(i * STEP)?;
            Some((client, client.checked_add(1)?))
        })
        .collect::<Option<Vec<_>>>()
        .ok_or_else(|| {
            Failure::new(
                Code::Usage,
                format!("--base-port {base} leaves no room for {count} nodes"),
            )
            .help("choose a lower one, or 0 for free ports")
        })
}

/// The ports of all nodes of `cluster` and of the user's other local clusters.
pub(super) fn taken(places: &Places, cluster: &LocalCluster) -> BTreeSet<u16> {
    let others = LocalCluster::others(places);
    let nodes = others.iter().chain([cluster]).flat_map(|it| &it.nodes);
    nodes.flat_map(|node| [&node.endpoint, &node.peer]).filter_map(|it| of(it)).collect()
}

/// The ports for a new node: those that follow the last node's, or else any free ones that are not `taken`.
pub(super) fn for_new_node(last_client_port: Option<u16>, taken: &BTreeSet<u16>) -> Outcome<Pair> {
    let is_free = |(client, peer): &Pair| {
        [*client, *peer].iter().all(|port| !taken.contains(port) && try_bind(*port).is_ok())
    };
    // The proxy may still listen for a node that was just given up, so two pairs are tried.
    let following = last_client_port.and_then(|last| from_base(last, 3).ok()).unwrap_or_default();
    match following.into_iter().skip(1).find(is_free) {
        Some(pair) => Ok(pair),
        None => pick_free(1, taken).map(|pairs| pairs[0]),
    }
}

/// Finds unused ports for `count` nodes, besides those that are `taken`.
pub(super) fn pick_free(count: usize, taken: &BTreeSet<u16>) -> Outcome<Vec<Pair>> {
    let ceiling = ephemeral_min().max(FREE_MIN + BLOCK);
    let blocks = (ceiling - FREE_MIN) / BLOCK;
    let first = u16::try_from(std::process::id() % u32::from(blocks)).unwrap_or(0);
    for block in (first..blocks).chain(0..first) {
        let from = FREE_MIN + block * BLOCK;
        let ports = from..from + BLOCK;
        if ports.len() >= count * 2
            && ports.clone().all(|port| !taken.contains(&port) && try_bind(port).is_ok())
        {
            return Ok(ports.step_by(2).take(count).map(|port| (port, port + 1)).collect());
        }
    }
    Err(Failure::new(Code::PortInUse, "there are no free ports")
        .cause(format!("no {count} pairs of ports are free from {FREE_MIN} to {ceiling}"))
        .help("name a first port with --base-port"))
}

/// Fails if a port is not free that these stopped nodes need for their start. `up` is the command that takes free ports.
pub(super) fn require_for<'a>(
    cluster: &LocalCluster,
    stopped: impl IntoIterator<Item = &'a LocalNode>,
    up: &str,
) -> Outcome<()> {
    let is_direct = cluster.links == Links::Direct;
    let own = stopped.into_iter().flat_map(|node| {
        [Some(&node.endpoint), is_direct.then_some(&node.peer)].into_iter().flatten()
    });
    // The proxy listens on the peer ports of all nodes.
    let proxied = cluster.nodes.iter().filter(|_| !is_direct && !cluster.network_runs());
    let all = own.map(|it| of(it)).chain(proxied.map(|node| of(&node.peer)));
    all.flatten().try_for_each(|port| require_free(port, up))
}

fn require_free(port: u16, up: &str) -> Outcome<()> {
    let Err(error) = try_bind(port) else { return Ok(()) };
    let failure = if error.kind() == io::ErrorKind::PermissionDenied {
        Failure::new(Code::CannotListen, format!("listening on port {port} is not permitted"))
            .help(format!("choose ports from 1024 up, or free ones: {up}"))
    } else {
        Failure::new(Code::PortInUse, format!("port {port} is in use"))
            .cause(format!("cannot listen on 127.0.0.1:{port}: {error}"))
            .help(format!(
                "see who listens: ss -ltnp 'sport = :{port}'; or choose other ports: {up}"
            ))
    };
    Err(failure.field("port", port))
}

/// The command that starts a cluster, at free ports if its own are taken.
pub(super) fn up_at_free(places: &Places) -> String {
    format!("holdfast up --base-port 0{}", places.name_flag())
}

/// The port of `HOST:PORT`.
pub(super) fn of(address: &str) -> Option<u16> {
    holdfast_transport::address::split(address).map(|(_, port)| port)
}

fn try_bind(port: u16) -> io::Result<()> {
    TcpListener::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).map(drop)
}

/// The start of the kernel's ephemeral port range (ip(7), ip_local_port_range).
fn ephemeral_min() -> u16 {
    fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range")
        .ok()
        .and_then(|text| text.split_whitespace().next()?.parse().ok())
        .unwrap_or(32_768)
}

#[cfg(test)]
mod tests {
    //! Tests of port assignment and its errors.
    use super::*;

    #[test]
    fn ports_follow_from_the_base() {
        assert_eq!(from_base(7480, 3).unwrap(), [(7480, 7481), (7490, 7491), (7500, 7501)]);
        assert_eq!(from_base(65_530, 2).unwrap_err().code, Code::Usage);
    }

    #[test]
    fn a_new_node_leaves_the_ports_of_stopped_nodes() {
        let (client, peer) = for_new_node(None, &BTreeSet::new()).unwrap();
        let other = for_new_node(Some(client - STEP), &[client, peer].into()).unwrap();
        assert!(![client, peer].contains(&other.0) && ![client, peer].contains(&other.1));
    }

    #[test]
    fn a_new_cluster_leaves_the_ports_beside_a_running_node() {
        let (stopped, running) = pick_free(1, &BTreeSet::new()).unwrap()[0];
        let other = pick_free(1, &[running].into()).unwrap()[0];
        assert!(other.0.abs_diff(stopped) >= BLOCK, "{other:?} is beside {running}");
    }

    #[test]
    fn a_port_in_use_is_named() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let failure = require_free(port, "").unwrap_err();
        assert_eq!(failure.code, Code::PortInUse);
        assert_eq!(failure.what, format!("port {port} is in use"));
    }

    #[test]
    fn free_ports_are_free_and_differ() {
        let pairs = pick_free(9, &BTreeSet::new()).unwrap();
        let mut all: Vec<u16> = pairs.iter().flat_map(|(a, b)| [*a, *b]).collect();
        all.iter().for_each(|port| require_free(*port, "").unwrap());
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), 18);
    }
}
