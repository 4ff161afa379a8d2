//! The flags of `holdfast up`, and the cluster that they define or must agree with. Nothing here changes anything.

use std::cmp::Ordering;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use holdfast_node::Users;
use holdfast_node::config::Invalid;

use crate::cluster::endpoints;
use crate::cluster::local::{
    Links, LocalCluster, LocalName, LocalNameArgs, LocalNode, Places, ProcessState, users_file,
};
use crate::files::dirs;
use crate::output::{Code, Failure, Outcome, shell};
use crate::playground::local::patience::PATIENCE;
use crate::playground::local::survey::{Survey, moved_help};
use crate::playground::local::{masters, ports};
use crate::words::{NodeRef, counted, parse_duration};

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
    /// Client port of the first node; 0 picks free ports, also for stopped nodes whose ports are taken. A node's peer
    /// port is its client port plus 1, and each further node adds 10 [default: 7480 for a new cluster]
    #[arg(long)]
    pub(crate) base_port: Option<u16>,
    /// Data directory, with one subdirectory for each node
    #[arg(long)]
    pub(crate) data_dir: Option<PathBuf>,
    /// Connect the nodes directly, without the proxy that the partition and slow commands need
    #[arg(long)]
    pub(crate) direct: bool,
    /// Other users of this machine that may use the cluster until it is down, or all [default: only you and root]
    #[arg(long, env = "HOLDFAST_ALLOW_USER", value_delimiter = ',', value_name = "NAME,…")]
    pub(crate) allow_user: Vec<String>,
    /// How long to wait for the cluster to be ready
    #[arg(long, default_value = "30s", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
    #[arg(skip)]
    pub(super) is_timeout_fixed: bool,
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
            allow_user: Vec::new(),
            timeout: timeout.unwrap_or(PATIENCE),
            is_timeout_fixed: timeout.is_none(),
        }
    }

    fn links(&self) -> Links {
        if self.direct { Links::Direct } else { Links::Network }
    }

    /// This command with `--base-port 0`.
    fn at_free_ports(&self, places: &Places) -> String {
        let users = self.allow_user.join(",");
        let flags = [
            Some(ports::up_at_free(places)),
            self.nodes.map(|count| format!("-n {count}")),
            (self.masters > 0).then(|| format!("--masters {}", self.masters)),
            self.data_dir.as_ref().map(|dir| format!("--data-dir {}", shell::path(dir))),
            self.direct.then(|| "--direct".to_owned()),
            (!users.is_empty()).then(|| shell::option("--allow-user", &users)),
        ];
        Vec::from_iter(flags.into_iter().flatten()).join(" ")
    }
}

/// Returns the cluster to start: the `known` one, or else a new one. Fails if it cannot start.
pub(super) fn cluster_to_start(
    places: &Places,
    known: Option<LocalCluster>,
    args: &UpArgs,
) -> Outcome<Survey> {
    let is_new = known.is_none();
    let survey = Survey::of(match known {
        Some(cluster) => known_cluster(places, cluster, args)?,
        None => new_cluster(places, args)?,
    });
    let LocalCluster { nodes, data_dir, .. } = &survey.cluster;
    if survey.is_inside_a_node() && !survey.has_any_data() {
        return Err(inside_a_node(places, data_dir, is_new));
    }
    survey.require_nodes(places)?;
    // A known cluster starts the nodes that it still has, so that the others can be removed.
    if is_new || !nodes.iter().any(|node| survey.starts_first(node)) {
        survey.require_data(places, nodes)?;
    }
    Ok(survey)
}

/// Returns the cluster at ports that it can start on. If one is taken, `--base-port 0` moves all stopped nodes.
pub(super) fn with_ports(places: &Places, survey: &Survey, args: &UpArgs) -> Outcome<LocalCluster> {
    let (mut cluster, up) = (survey.cluster.clone(), args.at_free_ports(places));
    let is_stopped = |node: &LocalNode| node.pid().is_none();
    let require = |cluster: &LocalCluster, up: &str| {
        ports::require_for(cluster, cluster.nodes.iter().filter(|it| is_stopped(it)), up)
    };
    match require(&cluster, &up) {
        Err(_) if args.base_port == Some(0) => {}
        checked => return checked.map(|()| cluster),
    }
    let taken = ports::taken(places, &cluster);
    let stopped = Vec::from_iter(cluster.nodes.iter_mut().filter(|it| is_stopped(it)));
    let pairs = ports::pick_free(stopped.len(), &taken)?;
    for (node, (client_port, peer_port)) in stopped.into_iter().zip(pairs) {
        node.move_to(client_port, peer_port);
        // It has to tell the others its address. A node that has lost its data must still count as lost.
        node.joined &= !survey.has_data(node);
    }
    // A new proxy also needs the peer ports of the nodes that run.
    require(&cluster, &format!("holdfast down{} && {up}", places.name_flag()))?;
    Ok(cluster)
}

/// Returns the other users that the cluster is to serve. While any of its processes runs, they stay as they are.
pub(super) fn users_to_allow(
    places: &Places,
    cluster: &LocalCluster,
    args: &UpArgs,
) -> Outcome<Vec<String>> {
    let mut named = endpoints::split(&args.allow_user);
    // A node would only log the name, where the person who mistyped it does not look.
    if let Some(name) = Users::new(&named).unknown().first() {
        let rule = "it must be the name of a user of this machine, a user id, or all";
        return Err(Invalid { field: "allow-user", value: format!("{name:?}"), rule }.into());
    }
    named.sort();
    let is_stopped = |node: &LocalNode| node.state() == ProcessState::Stopped;
    if cluster.nodes.iter().all(is_stopped) && !cluster.network_runs() {
        return Ok(named);
    }
    let present = users_file::load(places)?;
    if named.is_empty() || named == present {
        return Ok(present);
    }
    let (name, flag) = (&places.name, places.name_flag());
    Err(Failure::new(
        Code::ClusterExists,
        format!("the local cluster {name} runs with another --allow-user"),
    )
    .help(format!("stop it with holdfast down{flag}, and repeat this command")))
}

/// The error for a node's data directory in place of a directory of nodes.
fn inside_a_node(places: &Places, dir: &Path, is_new: bool) -> Failure {
    let (first, flag) = (shell::path(&dir.join("n1")), places.name_flag());
    let what = format!("{} is the data directory of a single node", dir.display());
    let failure = Failure::new(Code::ForeignDirectory, what)
        .cause("a local cluster has a subdirectory for each node, and would not serve this data");
    let name = dir.file_name().and_then(|name| name.to_str()).filter(|it| it.starts_with('n'));
    let is_of_cluster = name.is_some_and(|name| name.parse::<NodeRef>().is_ok());
    match dir.parent().filter(|_| is_new && is_of_cluster) {
        Some(parent) => failure.help(format!(
            "name the directory above: holdfast up{flag} --data-dir {}",
            shell::path(parent)
        )),
        None => failure.help(format!(
            "restore into a subdirectory, and then repeat this command: holdfast restore FILE --data-dir {first}"
        )),
    }
    .and_help(format!("or run that node alone: holdfast serve --data-dir {}", shell::path(dir)))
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
        0 => ports::pick_free(count.into(), &ports::taken(places, &cluster))?,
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
    let (flag, nodes) = (places.name_flag(), cluster.nodes.len());
    let is_up = |node: &LocalNode| node.state() != ProcessState::Stopped;
    let is_linked = cluster.links == Links::Direct || cluster.network_runs();
    if nodes > 0
        && cluster.nodes.iter().all(is_up)
        && is_linked
        && masters::to_start(places, args.masters)?.is_empty()
    {
        let what = format!("the local cluster {name} is up already");
        let failure = Failure::new(Code::AlreadyUp, what)
            .cause(format!("all of its {nodes} nodes have a process"));
        return Err(resizing(places, nodes, args, failure).and_help(format!(
            "see it with holdfast ps{flag}; for a second one: holdfast up --name other --base-port 0"
        )));
    }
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
    let Some(cause) = differs else { return Ok(cluster) };
    let what = format!("the local cluster {name} exists with other settings");
    let failure = Failure::new(Code::ClusterExists, what).cause(cause);
    if !runs && cluster.stored_nodes().is_empty() {
        let gone = format!("{} no longer has the data of any node", cluster.data_dir.display());
        return Err(failure.and_cause(gone).help(moved_help(places)));
    }
    let failure = failure.help(format!(
        "holdfast up{flag} brings it back as it is; holdfast down --purge{flag} deletes it; \
         another --name makes another one"
    ));
    Err(resizing(places, nodes, args, failure))
}

/// Adds the way to the number of nodes that `--nodes` asks for, if the cluster has another number.
fn resizing(places: &Places, nodes: usize, args: &UpArgs, failure: Failure) -> Failure {
    let (wanted, flag) = (args.nodes.map_or(nodes, usize::from), places.name_flag());
    let (change, command) = match wanted.cmp(&nodes) {
        Ordering::Equal => return failure,
        Ordering::Greater => ("add", "local join"),
        Ordering::Less => ("remove", "members remove NODE"),
    };
    let count = counted(wanted.abs_diff(nodes), "node");
    failure.and_help(format!(
        "{change} {count} while it runs, one at a time: holdfast {command}{flag}"
    ))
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
