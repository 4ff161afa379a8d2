//! `holdfast up`: starts a cluster of real processes on this machine, either new or from existing data.
//!
//! The first node forms a new cluster, and the others join it. A node that has been a voter is restarted without the
//! flags that form or join a cluster. If its directory was wiped, the node thus notices that instead of initialising
//! the directory again. A new cluster whose directory has the data of nodes continues with those nodes.
//!
//! If a new cluster fails to start, its processes and its state file are removed, and so is its data unless some existed
//! before. If a known cluster fails to start, its running nodes keep running.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;

use super::patience::PATIENCE;
use super::ready::{self, Startup};
use super::report::{NodeLine, Report};
use super::spawn::{Start, Started, spawn};
use super::{control, masters, network, ports};
use crate::cluster::Probe;
use crate::cluster::local::{
    Links, LocalCluster, LocalMaster, LocalName, LocalNameArgs, LocalNode, Lock, Places,
    ProcessState,
};
use crate::cluster::probe::{self, NodeStatus};
use crate::files::dirs;
use crate::output::{Code, Exit, Failure, Outcome, Output, Progress, shell};
use crate::system::noting_interruption;
use crate::words::{listed, parse_duration};

/// The default number of nodes.
const NODES_DEFAULT: u8 = 3;

#[derive(Debug, Args)]
pub(crate) struct UpArgs {
    /// Number of nodes [default: 3 for a new cluster]
    #[arg(short = 'n', long, value_parser = clap::value_parser!(u8).range(1..=9))]
    pub(crate) nodes: Option<u8>,
    /// Also run this many masters, named master-a and so on, which compete for the change source git-main
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    #[arg(value_parser = clap::value_parser!(u8).range(..=26))]
    pub(crate) masters: u8,
    #[command(flatten)]
    pub(crate) local: LocalNameArgs,
    /// Client port of the first node; 0 picks free ports. A node's peer port is its client port plus 1, and each
    /// further node adds 10 [default: 7480 for a new cluster]
    #[arg(long)]
    pub(crate) base_port: Option<u16>,
    /// Data directory, with one subdirectory for each node
    #[arg(long)]
    pub(crate) data_dir: Option<PathBuf>,
    /// Connect the nodes directly, without the proxy that the partition and slow commands need
    #[arg(long)]
    pub(crate) direct: bool,
    /// How long to wait for the cluster to be ready
    #[arg(long, default_value = "30s", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
    #[arg(skip)]
    is_timeout_fixed: bool,
}

impl UpArgs {
    /// The flags for a cluster that is deleted after use: free ports and no proxy. `timeout` is the
    /// command's `--timeout`, if it has that flag.
    pub(crate) fn temporary(nodes: u8, timeout: Option<Duration>) -> UpArgs {
        UpArgs {
            nodes: Some(nodes),
            masters: 0,
            local: LocalNameArgs { name: LocalName::default_name() },
            base_port: Some(0),
            data_dir: None,
            direct: true,
            timeout: timeout.unwrap_or(PATIENCE),
            is_timeout_fixed: timeout.is_none(),
        }
    }

    fn links(&self) -> Links {
        if self.direct { Links::Direct } else { Links::Network }
    }
}

pub(crate) async fn run(args: &UpArgs, output: Output) -> Outcome<Exit> {
    let places = Places::of(&args.local.name)?;
    noting_interruption(output, &what_stays(&places), up(&places, args, output))
        .await?
        .print(output);
    Ok(Exit::Done)
}

/// Starts the cluster and waits until a write has reached every node. Then starts the masters.
pub(crate) async fn up(places: &Places, args: &UpArgs, output: Output) -> Outcome<Report> {
    let begin = Instant::now();
    let mut launch = Launch::prepare(places, args).await?;
    let waiting = Progress::start(output, format!("waiting for {}", launch.describe()));
    let deadline = begin + args.timeout;
    let seen = match launch.run(places, deadline, args.is_timeout_fixed).await {
        Ok(seen) => seen,
        Err(failure) => return Err(launch.fail(places, failure).await),
    };
    drop(waiting);
    let took = begin.elapsed();
    masters::start_all(places, args.masters, output).await?;
    Ok(Report {
        places: places.clone(),
        data_dir: launch.cluster.data_dir.clone(),
        nodes: launch.cluster.nodes.iter().map(|node| NodeLine::of(node, &seen)).collect(),
        voters: probe::leader(&seen).map_or(0, |leader| ready::voters(leader).len()),
        masters: LocalMaster::load_all(places)?,
        took,
    })
}

/// The state of `holdfast up` while it starts the nodes.
struct Launch {
    cluster: LocalCluster,
    started: Vec<Started>,
    /// The first node as this command started it, if no state file existed before.
    founder: Option<LocalNode>,
}

impl Launch {
    /// Loads or defines the cluster, starts all nodes except those that still have to join, and writes the state file.
    async fn prepare(places: &Places, args: &UpArgs) -> Outcome<Self> {
        let lock = Lock::take(places).await?;
        let loaded = LocalCluster::load(places)?;
        let mut cluster = match loaded.clone() {
            Some(cluster) => known_cluster(places, cluster, args)?,
            None => new_cluster(places, args)?,
        };
        require_ports(&cluster)?;
        network::ensure(places, &mut cluster, &lock).await?;
        let (endpoints, is_formed) =
            (cluster.endpoints(), cluster.nodes.iter().any(|node| node.id != 1 && node.has_data()));
        let start_of = |node: &LocalNode| {
            let others =
                Vec::from_iter(endpoints.iter().filter(|at| **at != node.endpoint).cloned());
            match (node.joined, is_formed) {
                (true, _) => Some(Start::Existing),
                (false, true) if others.is_empty() => Some(Start::Existing),
                // Any node may be needed for a quorum. Told to join, members find each other at new ports.
                (false, true) => Some(Start::Join(others)),
                (false, false) => (node.id == 1).then_some(Start::Form),
            }
        };
        cluster.save(places, &lock)?;
        let started = start_stopped(places, &mut cluster, &lock, start_of);
        drop(lock);
        let founder = cluster.nodes.first().filter(|_| loaded.is_none()).cloned();
        let mut launch = Self { cluster, started: Vec::new(), founder };
        match started {
            Ok(started) => Ok(Self { started, ..launch }),
            Err(failure) => Err(launch.fail(places, failure).await),
        }
    }

    /// Starts the nodes that have to join. Then waits until all nodes are voters and have applied a test write.
    async fn run(
        &mut self,
        places: &Places,
        deadline: Instant,
        is_fixed: bool,
    ) -> Outcome<Vec<NodeStatus>> {
        let endpoints = self.cluster.endpoints();
        let probe = Probe::eager(&endpoints);
        let joining: Vec<u64> =
            self.cluster.nodes.iter().filter(|n| !n.joined && n.id != 1).map(|n| n.id).collect();
        let known: Vec<&LocalNode> =
            self.cluster.nodes.iter().filter(|n| !joining.contains(&n.id)).collect();
        let wanted: Vec<u64> = known.iter().filter(|n| !n.joined).map(|n| n.id).collect();
        let entries: Vec<String> = known.iter().map(|n| n.endpoint.clone()).collect();
        let mut startup = Startup { probe, started: &mut self.started, deadline, is_fixed };
        startup.until_all_vote(&wanted).await?;
        if !joining.is_empty() {
            let lock = Lock::take(places).await?;
            // Another command may have started these nodes meanwhile.
            self.cluster = LocalCluster::require(places)?;
            let start_of = |node: &LocalNode| {
                let start =
                    if node.joined { Start::Existing } else { Start::Join(entries.clone()) };
                joining.contains(&node.id).then_some(start)
            };
            startup.started.extend(start_stopped(places, &mut self.cluster, &lock, start_of)?);
        }
        startup.until_all_vote(&joining).await?;
        let new = self.cluster.nodes.iter().filter(|node| !node.joined);
        startup.until_recorded(&Vec::from_iter(new.map(|node| node.endpoint.clone()))).await?;
        let revision = ready::write(&endpoints, deadline).await?;
        let seen = startup.until_all_applied(revision).await?;
        self.note_joined(places, &[wanted, joining].concat()).await?;
        Ok(seen)
    }

    /// Marks these nodes as joined, so that later starts omit the flags that form or join a cluster.
    async fn note_joined(&mut self, places: &Places, ids: &[u64]) -> Outcome<()> {
        if ids.is_empty() {
            return Ok(());
        }
        let lock = Lock::take(places).await?;
        // Reload the state file, because another command may have changed it while we waited for the nodes.
        let mut fresh = LocalCluster::require(places)?;
        for node in &mut fresh.nodes {
            node.joined |= ids.contains(&node.id);
        }
        fresh.save(places, &lock)?;
        self.cluster = fresh;
        Ok(())
    }

    /// Undoes the start of a new cluster, or adds to the error what stays.
    async fn fail(&mut self, places: &Places, failure: Failure) -> Failure {
        let Some(founder) = self.founder.take() else {
            return failure.and_help(what_stays(places));
        };
        let failure = advise_on_data(places, &self.cluster, failure);
        match self.give_up(places, &founder).await {
            Ok(()) => failure,
            Err(left) => failure.and_help(format!("the cluster was not removed: {}", left.what)),
        }
    }

    async fn give_up(&mut self, places: &Places, founder: &LocalNode) -> Outcome<()> {
        let _lock = Lock::take(places).await?;
        // If its first node has changed, another command has finished, stopped or replaced the cluster.
        let ours = LocalCluster::load(places)?.filter(|it| it.nodes.first() == Some(founder));
        let Some(cluster) = ours else { return Ok(()) };
        for started in self.started.drain(..) {
            started.kill();
        }
        control::stop_all(&cluster.nodes).await?;
        network::stop(&cluster).await;
        // A node that has joined older data may be a voter by now.
        let is_fresh = cluster.nodes.iter().all(|node| node.made_here || !node.has_data());
        for node in cluster.nodes.iter().filter(|node| node.made_here && is_fresh) {
            // Ignore errors, because the next `holdfast up` finds and reports any leftover files.
            let _left = fs::remove_dir_all(&node.data_dir);
        }
        let _left = fs::remove_file(places.state_file());
        Ok(())
    }

    fn describe(&self) -> String {
        match self.cluster.nodes.len() {
            1 => "one node".to_owned(),
            count => format!("{count} nodes"),
        }
    }
}

fn what_stays(places: &Places) -> String {
    let flag = places.name_flag();
    format!(
        "what has started keeps running: holdfast ps{flag} lists it, and holdfast down{flag} stops it"
    )
}

/// Says how to go on if a new cluster cannot start from the data that it found.
fn advise_on_data(places: &Places, cluster: &LocalCluster, failure: Failure) -> Failure {
    let found = || cluster.nodes.iter().filter(|node| !node.made_here && node.has_data());
    let names = Vec::from_iter(found().map(LocalNode::name));
    let dirs = Vec::from_iter(found().map(|node| shell::path(&node.data_dir))).join(" ");
    let new = cluster.data_dir.with_added_extension("recovered");
    let recover = format!(
        "make a new cluster from this data: holdfast recover {dirs} --into {} && holdfast up{} --base-port 0 --data-dir {}",
        shell::path(&new.join("n1")),
        places.name_flag(),
        shell::path(&new)
    );
    if failure.code == Code::CopiedDirectory {
        failure.help(format!("use the original, or {recover}"))
    } else if failure.code == Code::Removed {
        failure.help("move the directory of that node away, and run this command again")
    } else if failure.code == Code::NotReady && !names.is_empty() {
        let (dir, names) = (cluster.data_dir.display(), listed(&names, "and"));
        failure
            .and_cause(format!("{dir} already had the data of {names}"))
            .and_help(format!("if their cluster has other members, {recover}"))
    } else {
        failure
    }
}

/// Starts each stopped node for which `start_of` says how. Records each at once, because the next may fail to start.
fn start_stopped(
    places: &Places,
    cluster: &mut LocalCluster,
    lock: &Lock,
    start_of: impl Fn(&LocalNode) -> Option<Start>,
) -> Outcome<Vec<Started>> {
    let mut started = Vec::new();
    for nth in 0..cluster.nodes.len() {
        let node = &mut cluster.nodes[nth];
        if let Some(start) = start_of(node).filter(|_| node.state() == ProcessState::Stopped) {
            started.push(spawn(node, &start, cluster.links)?);
            cluster.save(places, lock)?;
        }
    }
    Ok(started)
}

/// Chooses the nodes, ports and directories of a new cluster, without starting anything.
fn new_cluster(places: &Places, args: &UpArgs) -> Outcome<LocalCluster> {
    let data_dir = match &args.data_dir {
        None => places.data_dir.clone(),
        Some(dir) => dirs::data_dir(dir)?,
    };
    let mut cluster = LocalCluster::new(places, data_dir);
    cluster.links = args.links();
    let stored = cluster.stored_nodes();
    let found = u8::try_from(stored.len()).unwrap_or(u8::MAX);
    let count = args.nodes.unwrap_or(if found > 1 { found } else { NODES_DEFAULT });
    if count < found {
        let what = format!("{} has the data of {found} nodes", cluster.data_dir.display());
        return Err(Failure::new(Code::ClusterExists, what)
            .help("leave out --nodes, or choose another --data-dir"));
    }
    let pairs = match args.base_port.unwrap_or(ports::BASE_DEFAULT) {
        0 => ports::pick_free(count)?,
        base => ports::from_base(base, count)?,
    };
    let mut stored = stored.into_iter();
    for (client_port, peer_port) in pairs {
        cluster.next_node = stored.next().unwrap_or(cluster.next_node);
        cluster.add(places, client_port, peer_port);
    }
    Ok(cluster)
}

/// Checks that the options do not contradict the existing cluster.
fn known_cluster(
    places: &Places,
    mut cluster: LocalCluster,
    args: &UpArgs,
) -> Outcome<LocalCluster> {
    let name = &places.name;
    let flag = places.name_flag();
    let is_up = |node: &LocalNode| node.state() != ProcessState::Stopped;
    let is_linked = cluster.links == Links::Direct || cluster.network_runs();
    if cluster.nodes.iter().all(is_up)
        && is_linked
        && masters::to_start(places, args.masters)?.is_empty()
    {
        return Err(Failure::new(
            Code::AlreadyUp,
            format!("the local cluster {name} is up already"),
        )
        .cause(format!("all of its {} nodes have a process", cluster.nodes.len()))
        .help(format!(
            "see it with holdfast ps{flag}; for a second one: holdfast up --name other \
                 --base-port 0"
        )));
    }
    let nodes = cluster.nodes.len();
    let first = cluster.nodes.first().map_or("", |node| node.endpoint.as_str());
    let runs = cluster.nodes.iter().any(is_up);
    if !runs {
        cluster.links = args.links();
    }
    let differs = if args.nodes.is_some_and(|wanted| usize::from(wanted) != nodes) {
        Some(format!("it has {nodes} nodes"))
    } else if args.base_port.is_some_and(|p| p != 0 && !first.ends_with(&format!(":{p}"))) {
        Some(format!("its first node is at {first}"))
    } else if let Some(dir) = &args.data_dir
        && dirs::data_dir(dir)? != cluster.data_dir
    {
        Some(format!("its data is in {}", cluster.data_dir.display()))
    } else if runs && args.direct && cluster.links == Links::Network {
        Some("some of its nodes run, and reach each other through a network".to_owned())
    } else {
        None
    };
    match differs {
        None => Ok(cluster),
        Some(cause) => Err(Failure::new(
            Code::ClusterExists,
            format!("the local cluster {name} exists with other settings"),
        )
        .cause(cause)
        .help(format!(
            "holdfast up{flag} brings it back as it is; holdfast down --purge{flag} deletes it; \
             another --name makes another one"
        ))),
    }
}

/// Checks that the ports of the stopped nodes are free.
fn require_ports(cluster: &LocalCluster) -> Outcome<()> {
    let stopped = cluster.nodes.iter().filter(|node| node.state() == ProcessState::Stopped);
    let wanted: Vec<u16> = match cluster.links {
        // Each node listens on both of its ports.
        Links::Direct => stopped
            .flat_map(|node| [&node.endpoint, &node.peer])
            .filter_map(|a| ports::of(a))
            .collect(),
        // A running proxy already holds the peer ports, so check those ports only if the proxy is not running yet.
        Links::Network => {
            let peers = cluster.nodes.iter().filter(|_| !cluster.network_runs());
            let peers = peers.map(|node| &node.peer);
            stopped.map(|node| &node.endpoint).chain(peers).filter_map(|a| ports::of(a)).collect()
        }
    };
    ports::require_free(&wanted)
}

#[cfg(test)]
mod tests {
    //! Tests of how `up` combines its flags with an existing cluster.

    use super::*;
    use crate::cluster::local::ProcessId;

    fn args() -> UpArgs {
        UpArgs { nodes: None, base_port: None, direct: false, ..UpArgs::temporary(1, None) }
    }

    fn places() -> Places {
        Places::under(std::path::Path::new("/tmp/holdfast-none"))
    }

    #[test]
    fn a_new_cluster_has_three_nodes_on_the_known_ports() {
        let cluster = new_cluster(&places(), &args()).unwrap();
        assert_eq!(cluster.endpoints(), ["127.0.0.1:7480", "127.0.0.1:7490", "127.0.0.1:7500"]);
        assert_eq!(cluster.nodes[2].peer, "127.0.0.1:7501");
        assert_eq!(cluster.nodes[0].data_dir, PathBuf::from("/tmp/holdfast-none/data/n1"));
        assert_eq!(cluster.next_node, 4);
    }

    #[test]
    fn a_known_cluster_is_taken_as_it_is_or_refused() {
        let cluster = new_cluster(&places(), &args()).unwrap();
        let same = UpArgs { nodes: Some(3), base_port: Some(7480), ..args() };
        assert_eq!(known_cluster(&places(), cluster.clone(), &same).unwrap(), cluster);
        for other in [
            UpArgs { nodes: Some(5), ..args() },
            UpArgs { base_port: Some(480), ..args() },
            UpArgs { data_dir: Some("/elsewhere".into()), ..args() },
        ] {
            let failure = known_cluster(&places(), cluster.clone(), &other).unwrap_err();
            assert_eq!(failure.code, Code::ClusterExists);
        }
    }

    #[test]
    fn a_cluster_with_all_nodes_running_is_up_already() {
        let mut cluster = new_cluster(&places(), &args()).unwrap();
        for node in &mut cluster.nodes[..2] {
            node.process = ProcessId::of(std::process::id());
        }
        assert!(known_cluster(&places(), cluster.clone(), &args()).is_ok());
        cluster.nodes[2].process = ProcessId::of(std::process::id());
        assert!(known_cluster(&places(), cluster.clone(), &args()).is_ok(), "no network");
        cluster.network = ProcessId::of(std::process::id());
        let failure = known_cluster(&places(), cluster, &args()).unwrap_err();
        assert_eq!(failure.code, Code::AlreadyUp);
    }

    #[test]
    fn links_change_only_while_nothing_runs() {
        let mut cluster = new_cluster(&places(), &args()).unwrap();
        let direct = UpArgs { direct: true, ..args() };
        let changed = known_cluster(&places(), cluster.clone(), &direct).unwrap();
        assert_eq!(changed.links, Links::Direct);
        cluster.nodes[0].process = ProcessId::of(std::process::id());
        let failure = known_cluster(&places(), cluster, &direct).unwrap_err();
        assert_eq!(failure.code, Code::ClusterExists);
        let mut direct = changed;
        direct.nodes[0].process = ProcessId::of(std::process::id());
        let kept = known_cluster(&places(), direct, &args()).unwrap();
        assert_eq!(kept.links, Links::Direct);
    }
}
