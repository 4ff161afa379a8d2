//! A cluster of real nodes on loopback.

mod commands;
mod faults;
mod secured;
mod shared;

use std::future::Future;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use holdfast_client::{Client, ClientConfig, Credential, NodeStatus, Role};
use holdfast_network::{Network, Route, host_of};
use tempfile::TempDir;

use crate::elections::{as_flags, slow_elections, without_elections};
use crate::node::NodeProcess;
use crate::ports::{self, Port};
use crate::scale::HANG;
use crate::wait::wait_for;

/// Timeout of each status request during the search for the leader. It is needed because a paused node never answers.
const LOOK_MAX: Duration = Duration::from_secs(1);
/// Maximum number of attempts to start a cluster. A start is retried if the chosen ports turn out to be taken.
const STARTS_MAX: usize = 3;
/// Number of lines that a failed test prints from the end of each log.
const TAIL_LINES: usize = 60;

/// Options for a test cluster. Start from `Options::default()`.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The path of a `holdfast` binary, such as an older release, that all nodes run instead of the build under test.
    pub program: Option<PathBuf>,
    /// More arguments for `holdfast serve` on every node, such as `--snapshot-every-entries 500`.
    pub args: Vec<String>,
    /// More environment variables for every node.
    pub env: Vec<(String, String)>,
    /// The hard limit on file descriptors for every node (`ulimit -n`). By default, nodes inherit the test's limit.
    pub descriptors_max: Option<u64>,
    /// The data directory of each node. By default, the directories are temporary.
    pub data_dirs: Option<Vec<PathBuf>>,
    /// Whether nodes advertise closed ports instead of their real ones. A client can then reach only the endpoints that
    /// it was given. Use this option for clients behind a [`Proxy`](crate::Proxy), and for clients that must stay with
    /// one node.
    pub hide_endpoints: bool,
    /// The nodes reach each other through a [`Network`] that cuts and delays traffic on command: see
    /// [`Cluster::network`], [`Cluster::partition`] and [`Cluster::heal`].
    pub network: bool,
    /// Whether the cluster uses TLS and credentials. If so, the test's clients get an admin credential.
    pub secured: bool,
    /// Whether the nodes use the timeouts of [`slow_elections`] instead of [`without_elections`]. Set this option in
    /// tests that kill, pause or isolate a leader, or restart a majority. Such a test must expect an election at any
    /// time.
    pub elections: bool,
    /// Whether the nodes always use the production election timeouts, even in quick test runs. For benchmarks.
    pub default_timers: bool,
}

impl Options {
    /// The default options, but with [`Options::elections`] set.
    #[must_use]
    pub fn electing() -> Options {
        Options { elections: true, ..Options::default() }
    }

    /// Makes the nodes take a snapshot after each `every` entries, and keep `keep` log entries from before it.
    #[must_use]
    pub fn with_short_log(mut self, (every, keep): (u64, u64)) -> Options {
        self.args.push(format!("--snapshot-every-entries={every}"));
        self.args.push(format!("--log-keep-entries={keep}"));
        self
    }
}

/// The nodes of one cluster. Index 0 is the node with id 1, and so on. All methods take `&self`, so that tasks can
/// share the cluster in an `Arc`.
#[derive(Debug)]
pub struct Cluster {
    options: Options,
    nodes: RwLock<Vec<Arc<Node>>>,
    /// Two things: the credential that new clients get, and the client used for status requests.
    access: Mutex<(Option<Credential>, Client)>,
    network: Option<Network>,
    dir: Option<TempDir>,
    finished: AtomicBool,
    /// The namespace of this test, if the nodes are those of [`Cluster::shared`].
    share: Option<String>,
}

#[derive(Debug)]
struct Node {
    id: u64,
    client: Port,
    peer: Port,
    /// The port advertised to clients if the real port is hidden. Nothing listens on this port.
    closed: Port,
    data_dir: PathBuf,
    // This blocking mutex is held while the process is started or stopped, but never across an await.
    process: Mutex<NodeProcess>,
}

impl Cluster {
    /// Starts `size` nodes, and waits until all of them are voters and a write has reached every node.
    ///
    /// # Errors
    /// If a node exits, or the nodes are not ready within [`HANG`].
    pub async fn start(size: usize, options: Options) -> anyhow::Result<Cluster> {
        let mut attempt = 1;
        loop {
            let cluster = Cluster::prepare(options.clone())?;
            let error = match cluster.bring_up(size).await {
                Ok(()) => return Ok(cluster),
                Err(error) => error,
            };
            if attempt == STARTS_MAX || !format!("{error:#}").contains("port-in-use") {
                return Err(error);
            }
            attempt += 1;
        }
    }

    /// Starts a cluster of three nodes with default options; see [`Cluster::start`].
    pub async fn start_three() -> anyhow::Result<Cluster> {
        Cluster::start(3, Options::default()).await
    }

    /// Starts a secured cluster; see [`Cluster::start`].
    pub async fn start_secured(size: usize) -> anyhow::Result<Cluster> {
        Cluster::start(size, Options { secured: true, ..Options::default() }).await
    }

    fn prepare(mut options: Options) -> anyhow::Result<Cluster> {
        options.network |= round_trip().is_some();
        let dir = tempfile::Builder::new().prefix("holdfast-test-").tempdir()?;
        let access = Mutex::new(secured::access(None));
        let nodes = RwLock::new(Vec::new());
        let network = options.network.then(Network::start).transpose()?;
        let finished = AtomicBool::new(false);
        Ok(Cluster { options, nodes, access, network, dir: Some(dir), finished, share: None })
    }

    async fn bring_up(&self, size: usize) -> anyhow::Result<()> {
        ensure!(size > 0, "a cluster has at least one node");
        self.add(&[])?;
        self.form()?;
        match self.options.secured {
            true => self.secure_first_node().await?,
            false => self.start_node(0)?,
        }
        self.wait("the first node leads", || self.leader_now()).await?;
        for _ in 1..size {
            self.join_at(self.endpoint(0))?;
        }
        self.settled().await
    }

    /// Adds and starts one more node, and returns its index without waiting. See [`Cluster::settled`]. If the options
    /// list data directories, the list must include a directory for the new node.
    ///
    /// # Errors
    /// If the node cannot be started.
    pub fn join(&self) -> anyhow::Result<usize> {
        self.join_at(self.endpoints().join(","))
    }

    fn join_at(&self, endpoints: String) -> anyhow::Result<usize> {
        if self.credential().is_some() {
            return self.join_with(&self.invite(&[])?);
        }
        let index = self.add(&["--join".to_owned(), endpoints])?;
        self.start_node(index)?;
        Ok(index)
    }

    /// Waits until the running nodes agree on a leader, all nodes are voters, and a write has reached every running
    /// node.
    ///
    /// # Errors
    /// If a node exits unexpectedly, or the wait takes longer than [`HANG`].
    pub async fn settled(&self) -> anyhow::Result<()> {
        self.settled_within(HANG).await
    }

    /// Like [`Cluster::settled`], but gives each node this long to catch up.
    ///
    /// # Errors
    /// The same errors as [`Cluster::settled`].
    pub async fn settled_within(&self, within: Duration) -> anyhow::Result<()> {
        let size = self.size();
        self.wait("all nodes vote and agree on a leader", || async {
            let leader = self.leader_now().await?;
            let status = self.status(leader).await.ok()?;
            let voters = status.members.iter().filter(|member| member.voter).count();
            (voters == size).then_some(())
        })
        .await?;
        self.written_within(within).await
    }

    /// Kills all nodes except node `index`, and returns the killed nodes. The leader is killed last, so that the
    /// survivor is never elected.
    ///
    /// # Errors
    /// The same errors as [`Cluster::leader`].
    pub async fn leave_alone(&self, index: usize) -> anyhow::Result<Vec<usize>> {
        let leader = self.leader().await?;
        let mut others: Vec<usize> = (0..self.size()).filter(|other| *other != index).collect();
        others.sort_by_key(|other| *other == leader);
        others.iter().for_each(|other| self.kill(*other));
        Ok(others)
    }

    /// Makes a write, and waits until every running node has applied it.
    ///
    /// # Errors
    /// The same errors as [`Cluster::settled`].
    pub async fn written_everywhere(&self) -> anyhow::Result<()> {
        self.written_within(HANG).await
    }

    async fn written_within(&self, within: Duration) -> anyhow::Result<()> {
        let client = self.client_with(|config| config.namespace = "harness".to_owned());
        let state = client.state();
        let object = state.get_object_id("harness", "probe").await.context("a first write")?;
        let value = rand::random::<u64>().to_string();
        let revision = state.set(object, "ready", value).await.context("a write")?.mod_revision;
        for index in self.running() {
            self.wait_within(&format!("n{} applies a write", index + 1), within, || async {
                let status = self.status(index).await.ok()?;
                (status.header.revision >= revision).then_some(())
            })
            .await?;
        }
        Ok(())
    }

    /// Waits until a node has installed a snapshot, and returns how many it has installed. The node updates that count
    /// only some time after the snapshot's state becomes readable, so reading the count once is not enough.
    ///
    /// # Errors
    /// The same errors as [`Cluster::settled`].
    pub async fn snapshots_installed(&self, index: usize) -> anyhow::Result<u64> {
        self.wait(&format!("n{} has installed a snapshot", index + 1), || async {
            let installed = self.status(index).await.ok()?.snapshots_installed;
            (installed > 0).then_some(installed)
        })
        .await
    }

    /// How many nodes there are, running or not.
    #[must_use]
    pub fn size(&self) -> usize {
        self.read().len()
    }

    /// The nodes that were started and have not been stopped or killed through this `Cluster`.
    #[must_use]
    pub fn running(&self) -> Vec<usize> {
        let nodes = self.read();
        (0..nodes.len()).filter(|index| nodes[*index].lock().pid().is_some()).collect()
    }

    /// Where clients reach node `index`, as `host:port`.
    #[must_use]
    pub fn endpoint(&self, index: usize) -> String {
        self.node(index).client.address()
    }

    /// Where other nodes reach node `index`, as `host:port`.
    #[must_use]
    pub fn peer_endpoint(&self, index: usize) -> String {
        self.node(index).peer.address()
    }

    /// Where clients reach the nodes, in order of the nodes.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.read().iter().map(|node| node.client.address()).collect()
    }

    /// Where node `index` keeps its data.
    #[must_use]
    pub fn data_dir(&self, index: usize) -> PathBuf {
        self.node(index).data_dir.clone()
    }

    /// The process id of node `index`, or `None` if it is not running.
    #[must_use]
    pub fn pid(&self, index: usize) -> Option<u32> {
        self.node(index).lock().pid()
    }

    /// The full log of node `index` since its first start.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub fn log(&self, index: usize) -> anyhow::Result<String> {
        let node = self.node(index);
        let path = node.lock().log().to_owned();
        Ok(String::from_utf8_lossy_owned(std::fs::read(path)?))
    }

    /// Waits until node `index` has logged this text.
    pub async fn logged(&self, index: usize, text: &str) -> anyhow::Result<()> {
        self.wait(text, async || self.log(index).ok()?.contains(text).then_some(())).await
    }

    /// A temporary directory for the test's other files, deleted with this cluster.
    #[must_use]
    pub fn dir(&self) -> PathBuf {
        self.dir.as_ref().expect("it is taken only when dropped").path().to_owned()
    }

    /// The start arguments of node `index`, without the arguments for forming or joining the cluster.
    #[must_use]
    pub fn serve_args(&self, index: usize) -> Vec<String> {
        let node = self.node(index);
        serve_args(&node, &self.options)
    }

    /// Creates a client that knows all nodes, and has default settings and its own session.
    #[must_use]
    pub fn client(&self) -> Client {
        self.client_with(|_| {})
    }

    /// Creates a client like [`Cluster::client`], but lets `change` adjust the settings.
    #[must_use]
    pub fn client_with(&self, change: impl FnOnce(&mut ClientConfig)) -> Client {
        let mut config = crate::patient(self.endpoints());
        if let Some(namespace) = &self.share {
            config.namespace.clone_from(namespace);
        }
        change(&mut config);
        Client::connect_with(config, self.credential())
    }

    /// Creates a client that knows all nodes and tries node `index` first. With [`Options::hide_endpoints`], the client
    /// stays with that node as long as the node answers. Without that option, the client soon finds the leader.
    #[must_use]
    pub fn client_on(&self, index: usize) -> Client {
        let mut endpoints = self.endpoints();
        let size = endpoints.len();
        endpoints.rotate_left(index % size);
        self.client_with(|config| config.endpoints = endpoints)
    }

    /// Creates a client that is given only the endpoint of node `index`. Unless [`Options::hide_endpoints`] is set, the
    /// client still learns the other nodes.
    #[must_use]
    pub fn client_only(&self, index: usize) -> Client {
        let endpoint = self.endpoint(index);
        self.client_with(|config| config.endpoints = vec![endpoint])
    }

    /// The status of node `index`.
    ///
    /// # Errors
    /// If the node does not answer.
    pub async fn status(&self, index: usize) -> anyhow::Result<NodeStatus> {
        let endpoint = self.endpoint(index);
        let asked = self.access().1.cluster();
        asked.status(&endpoint).await.with_context(|| format!("status of n{}", index + 1))
    }

    /// Returns the leader, if it claims to lead and a majority of all nodes name it as the leader of the same term. The
    /// leader itself counts towards that majority.
    pub async fn leader_now(&self) -> Option<usize> {
        let size = self.size();
        let ask = async |index| tokio::time::timeout(LOOK_MAX, self.status(index)).await.ok()?.ok();
        let asked = self.running().into_iter().map(ask);
        let answers: Vec<NodeStatus> =
            futures::future::join_all(asked).await.into_iter().flatten().collect();
        let leads = |status: &&NodeStatus| status.role == Role::Leader && status.ready;
        let leader = answers.iter().filter(leads).max_by_key(|status| status.header.term)?;
        let agree = answers.iter().filter(|status| {
            status.header.term == leader.header.term
                && status.header.leader_id == leader.header.node_id
        });
        let index = usize::try_from(leader.header.node_id).ok()?.checked_sub(1)?;
        (agree.count() > size / 2).then_some(index)
    }

    /// Waits until there is a leader; see [`Cluster::leader_now`].
    ///
    /// # Errors
    /// If a node exits unexpectedly, or there is no leader within [`HANG`].
    pub async fn leader(&self) -> anyhow::Result<usize> {
        self.wait("there is a leader", || self.leader_now()).await
    }

    /// Waits until a node other than `old` is the leader.
    pub async fn leader_other_than(&self, old: usize, within: Duration) -> anyhow::Result<usize> {
        let other = async || self.leader_now().await.filter(|leader| *leader != old);
        wait_for("another node leads", within, other).await
    }

    /// A running node that is not the leader.
    ///
    /// # Errors
    /// If [`Cluster::leader`] fails, or if the leader is the only running node.
    pub async fn follower(&self) -> anyhow::Result<usize> {
        let leader = self.leader().await?;
        self.running().into_iter().find(|index| *index != leader).context("only the leader runs")
    }

    /// Restarts node `index`, without waiting for the node to be ready.
    ///
    /// # Errors
    /// If the node is already running, or cannot be started.
    pub fn start_node(&self, index: usize) -> anyhow::Result<()> {
        self.node(index).lock().start()
    }

    /// Starts a node like [`Cluster::start_node`], with extra arguments for this start only.
    pub fn start_node_with(&self, index: usize, args: &[String]) -> anyhow::Result<()> {
        self.node(index).lock().start_with(args)
    }

    /// Starts a node like [`Cluster::start_node`], with [`slow_elections`] for this start only. Use this method to
    /// enable elections in a test whose earlier steps need a fixed leader.
    pub fn start_electing(&self, index: usize) -> anyhow::Result<()> {
        self.start_node_with(index, &as_flags(slow_elections()))
    }

    /// Sets the binary that node `index` will run the next time it starts, and from then on.
    pub fn set_program(&self, index: usize, program: PathBuf) {
        self.node(index).lock().set_program(program);
    }

    /// Polls `condition` until it returns `Some`, as [`wait_for`] does.
    ///
    /// # Errors
    /// If the condition is not met within [`HANG`], or as soon as a node exits unexpectedly.
    pub async fn wait<T, F: Future<Output = Option<T>>>(
        &self,
        what: &str,
        condition: impl FnMut() -> F,
    ) -> anyhow::Result<T> {
        self.wait_within(what, HANG, condition).await
    }

    async fn wait_within<T, F: Future<Output = Option<T>>>(
        &self,
        what: &str,
        within: Duration,
        mut condition: impl FnMut() -> F,
    ) -> anyhow::Result<T> {
        wait_for(what, within, || {
            let checked = self.check();
            let looked = condition();
            async {
                match checked {
                    Err(error) => Some(Err(error)),
                    Ok(()) => looked.await.map(Ok),
                }
            }
        })
        .await?
    }

    /// Checks that no node has exited unexpectedly.
    ///
    /// # Errors
    /// If a node has exited. The error includes the end of that node's log.
    pub fn check(&self) -> anyhow::Result<()> {
        for node in self.read().iter() {
            node.lock().check()?;
        }
        Ok(())
    }

    /// Waits until all running nodes have applied the same entries and hold the same state.
    ///
    /// # Errors
    /// If the nodes do not catch up within [`HANG`], or if their states differ.
    pub async fn same_state(&self) -> anyhow::Result<()> {
        self.wait("all nodes have applied the same", || async {
            let asked = self.running().into_iter().map(|index| self.status(index));
            let answers = futures::future::join_all(asked).await;
            let answers: Vec<NodeStatus> = answers.into_iter().collect::<Result<_, _>>().ok()?;
            let first = answers.first()?;
            let is_same = |status: &NodeStatus| status.applied_index == first.applied_index;
            if !answers.iter().all(is_same) {
                return None;
            }
            let agrees = |status: &NodeStatus| status.state_digest == first.state_digest;
            Some(answers.iter().all(agrees))
        })
        .await?
        .then_some(())
        .context("nodes hold different states at the same index")
    }

    /// Ends a successful test. Checks that no node has exited unexpectedly or panicked, and that all nodes hold the
    /// same state. If a test does not call this method, the nodes' logs are printed.
    ///
    /// # Errors
    /// If one of the checks fails.
    pub async fn finish(&self) -> anyhow::Result<()> {
        self.check()?;
        if self.share.is_some() {
            self.same_state_at_same_index().await?;
        } else if self.running().len() > self.size() / 2 {
            self.leader().await?;
            self.same_state().await?;
        }
        self.no_panics()?;
        self.finished.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn no_panics(&self) -> anyhow::Result<()> {
        for index in 0..self.size() {
            let log = self.log(index)?;
            if let Some(line) = log.lines().find(|line| line.contains("panicked at")) {
                bail!("n{} panicked: {line}", index + 1);
            }
        }
        Ok(())
    }

    /// Forms the cluster in the data directory of the first node.
    fn form(&self) -> anyhow::Result<()> {
        let node = self.node(0);
        let args = ["form", "--data-dir", &node.data_dir.to_string_lossy(), "--node-id", "1"];
        let program = self.options.program.clone().map_or_else(crate::holdfast, Ok)?;
        let ended = std::process::Command::new(program).env_clear().args(args).output()?;
        let said = String::from_utf8_lossy(&ended.stderr);
        ensure!(ended.status.success(), "holdfast form: {said}");
        Ok(())
    }

    fn add(&self, start: &[String]) -> anyhow::Result<usize> {
        let mut nodes = self.nodes.write().unwrap_or_else(PoisonError::into_inner);
        let index = nodes.len();
        let id = u64::try_from(index + 1).expect("there are a few nodes");
        let dir = self.dir();
        let data_dir = match &self.options.data_dirs {
            Some(dirs) => {
                dirs.get(index).with_context(|| format!("no data directory for n{id}"))?.clone()
            }
            None => dir.join(format!("n{id}")),
        };
        let [client, peer, closed]: [Port; 3] =
            ports::reserve(3)?.try_into().expect("three were asked for");
        let log = dir.join(format!("n{id}.log"));
        let timers = if self.options.elections { slow_elections() } else { without_elections() };
        let timers = if self.options.default_timers { Vec::new() } else { timers };
        let env = [timers, self.options.env.clone()].concat();
        let mut process = NodeProcess::new(Vec::new(), env, &log)?;
        if let Some(program) = &self.options.program {
            process.set_program(program.clone());
        }
        process.set_descriptors_max(self.options.descriptors_max);
        if let Some(network) = &self.network {
            let listen = peer.address().parse()?;
            network.open(Route { node: id, listen, target: behind_network(id, &peer) })?;
            // A round trip has two messages, and each is delayed at both nodes. So each delay is a quarter of the
            // total.
            let slowed = round_trip().map(|trip| network.change(|rules| rules.slow(id, trip / 4)));
            ensure!(slowed.is_none_or(|slowed| slowed.is_ok()), "the round trip is too long");
        }
        let node = Node { id, client, peer, closed, data_dir, process: Mutex::new(process) };
        let mut args = serve_args(&node, &self.options);
        args.extend(start.iter().cloned());
        node.lock().set_args(args);
        nodes.push(Arc::new(node));
        Ok(index)
    }

    fn node(&self, index: usize) -> Arc<Node> {
        self.read().get(index).unwrap_or_else(|| panic!("there is no node {index}")).clone()
    }

    fn read(&self) -> std::sync::RwLockReadGuard<'_, Vec<Arc<Node>>> {
        self.nodes.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn print_logs(&self) {
        if std::env::var_os("HOLDFAST_KEEP").is_some() {
            eprintln!("----- kept: {}", self.dir().display());
        }
        for node in self.read().iter() {
            eprintln!("----- n{}, end of its log:\n{}", node.id, node.lock().tail(TAIL_LINES));
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let failed = !*self.finished.get_mut();
        if failed {
            self.print_logs();
        }
        if self.share.is_none() {
            self.kill_all();
        }
        if failed && std::env::var_os("HOLDFAST_KEEP").is_some() {
            let _kept = self.dir.take().map(TempDir::keep);
        }
    }
}

impl Node {
    fn lock(&self) -> MutexGuard<'_, NodeProcess> {
        // Poisoning is harmless, because a panic under this lock leaves the child's handle intact.
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the round-trip time to simulate between the nodes of every test cluster, if `HOLDFAST_ROUND_TRIP_MS` is set.
fn round_trip() -> Option<Duration> {
    let wanted = std::env::var("HOLDFAST_ROUND_TRIP_MS").ok()?;
    Some(Duration::from_millis(wanted.parse().expect("HOLDFAST_ROUND_TRIP_MS is a number")))
}

/// The address at which a node listens for peers that connect through the test's network.
fn behind_network(id: u64, peer: &Port) -> SocketAddr {
    SocketAddr::new(host_of(id).expect("there are a few nodes"), peer.number())
}

fn serve_args(node: &Node, options: &Options) -> Vec<String> {
    let listen = match options.network {
        true => behind_network(node.id, &node.peer).to_string(),
        false => node.peer.address(),
    };
    let (dir, client, id) = (node.data_dir.to_string_lossy(), node.client.address(), node.id);
    let args = ["serve", "--data-dir", &dir, "--client-addr", &client, "--peer-addr", &listen];
    let mut args = args.map(str::to_owned).to_vec();
    args.extend(["--node-id".to_owned(), id.to_string()]);
    if options.hide_endpoints {
        args.extend(["--advertise-client".to_owned(), node.closed.address()]);
    }
    if options.network {
        let source = behind_network(node.id, &node.peer).ip().to_string();
        let advertised = node.peer.address();
        args.extend(["--advertise-peer".to_owned(), advertised]);
        args.extend(["--peer-source-addr".to_owned(), source]);
    }
    args.extend(options.args.iter().cloned());
    args
}
