//! One simulated machine. It has an IP address, runs one node, and can run other commands.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use futures::FutureExt as _;
use holdfast_client::{Client, ClientConfig, NodeStatus};
use rustix::process::Signal;

use super::address;
use super::leftovers::{self, Dir};
use super::namespace::Namespace;
use crate::command::{Ended, run_holdfast};
use crate::node::NodeProcess;
use crate::scale::HANG;
use crate::wait::wait_for;

/// The default port on which a node serves clients.
pub const CLIENT_PORT: u16 = 7480;
/// The default port on which a node serves other nodes.
pub const PEER_PORT: u16 = 7481;
/// Timeout of a status call.
const STATUS_MAX: Duration = Duration::from_secs(1);

/// A machine of a [`Site`](super::Site).
#[derive(Debug)]
pub struct Machine {
    number: u8,
    // This field is declared first, so that the process exits before its network is removed. The locks are std locks,
    // and are never held across an await.
    node: Mutex<NodeProcess>,
    address: Mutex<Ipv4Addr>,
    namespace: Namespace,
    site: PathBuf,
    dir: PathBuf,
}

impl Machine {
    /// Creates a machine and connects it to the switch.
    pub(super) fn new(number: u8, switch: &Namespace, site: &Dir) -> anyhow::Result<Machine> {
        let namespace = Namespace::create(site.namespace(&number.to_string()))?;
        let name = namespace.name();
        switch.ip(&format!(
            "link add port{number} type veth peer name eth0 netns {name}\n\
             link set port{number} master switch up\n"
        ))?;
        let address = address(number);
        namespace
            .ip(&format!("link set lo up\naddr add {address}/24 dev eth0\nlink set eth0 up\n"))?;
        let dir = site.path().join(format!("machine{number}"));
        std::fs::create_dir(&dir)?;
        // Run without TLS, because certificate checks would hide bugs in the nodes' own identity checks. The released
        // binary has no flag for this, so use the environment variable. Nodes started through `Machine::shell` still
        // use TLS.
        let insecure = vec![("HOLDFAST_INSECURE_NETWORK".to_owned(), "1".to_owned())];
        let node = NodeProcess::new(
            Vec::new(),
            [insecure, crate::slow_elections()].concat(),
            &dir.join("log"),
        )?;
        let (node, address) = (Mutex::new(node), Mutex::new(address));
        Ok(Machine { number, node, address, namespace, site: site.path().to_owned(), dir })
    }

    /// The machine's number within its site, counted from 1. The number stays the same if the address changes.
    #[must_use]
    pub fn number(&self) -> u8 {
        self.number
    }

    /// The machine's current address.
    #[must_use]
    pub fn address(&self) -> Ipv4Addr {
        *lock(&self.address)
    }

    /// Gives the machine the IPv6 address that belongs to its current address, and returns it.
    ///
    /// # Errors
    /// Fails if the kernel has no IPv6.
    pub fn add_ipv6(&self) -> anyhow::Result<Ipv6Addr> {
        let address = Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, self.address().octets()[3].into());
        self.namespace.ip(&format!("addr replace {address}/64 dev eth0 nodad\n"))?;
        Ok(address)
    }

    /// Where the machine's node serves clients, as `host:port`.
    #[must_use]
    pub fn endpoint(&self) -> String {
        SocketAddr::from((self.address(), CLIENT_PORT)).to_string()
    }

    /// Where the machine's node serves other nodes, as `host:port`.
    #[must_use]
    pub fn peer_endpoint(&self) -> String {
        SocketAddr::from((self.address(), PEER_PORT)).to_string()
    }

    /// Where the machine's node listens for other nodes.
    #[must_use]
    pub fn peer_socket(&self) -> SocketAddr {
        (self.address(), PEER_PORT).into()
    }

    /// The node's data directory, which does not exist before the first start.
    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Sets which `holdfast` binary the machine's node runs. The change takes effect at the node's next start.
    pub fn install(&self, program: &Path) {
        lock(&self.node).set_program(program.to_owned());
    }

    /// Sets the words before the program; see [`NodeProcess::set_launcher`].
    pub fn set_launcher(&self, launcher: Vec<String>) {
        lock(&self.node).set_launcher(launcher);
    }

    /// The process id of the machine's node, if it runs.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        lock(&self.node).pid()
    }

    /// Starts the machine's node without waiting for it. `holdfast serve` gets only the data directory, the client
    /// address and these arguments.
    ///
    /// # Errors
    /// Fails if the node is already running, or cannot be started.
    pub fn serve(&self, args: &[&str]) -> anyhow::Result<()> {
        let (data_dir, endpoint) = (self.data_dir(), self.endpoint());
        let mut all = vec!["serve", "--data-dir", data_dir.to_str().context("a path of ours")?];
        all.extend(["--client-addr", &endpoint]);
        all.extend(args);
        self.start(all.into_iter().map(str::to_owned).collect())
    }

    /// Starts the machine's node with exactly these arguments, and returns at once.
    ///
    /// # Errors
    /// Fails for the same reasons as [`Machine::serve`].
    pub fn start(&self, args: Vec<String>) -> anyhow::Result<()> {
        let mut node = lock(&self.node);
        // `Namespace::run` uses another thread, and a lock guard is not `Send`. Pass a plain reference instead.
        let node: &mut NodeProcess = &mut node;
        node.set_args(args);
        self.namespace.run(|| node.start())?;
        leftovers::note(&self.site, node.pid().context("it was started")?)
    }

    /// Sends SIGKILL to the machine's node and waits for the exit. Does nothing if no node is running.
    pub fn kill(&self) {
        lock(&self.node).kill();
    }

    /// Sends SIGTERM to the machine's node and waits for the exit.
    ///
    /// # Errors
    /// Fails if no node is running, or if the node does not exit.
    pub async fn stop(&self) -> anyhow::Result<ExitStatus> {
        lock(&self.node).signal(Signal::TERM)?;
        self.ends(HANG).await
    }

    /// Waits for the machine's node to exit by itself.
    ///
    /// # Errors
    /// Fails if no node is running, or if the node has not exited within the given time.
    pub async fn ends(&self, within: Duration) -> anyhow::Result<ExitStatus> {
        let ends = async || lock(&self.node).try_end().transpose();
        wait_for(&format!("the node of {self} ends"), within, ends).await?
    }

    /// Whether the machine's node is running.
    ///
    /// # Errors
    /// Fails if the node has exited unexpectedly. The error includes the last lines of the node's log.
    pub fn check(&self) -> anyhow::Result<bool> {
        lock(&self.node).check()
    }

    /// Asks the machine's node for its status, with a timeout of one second.
    ///
    /// # Errors
    /// If the node does not answer.
    pub async fn status(&self) -> anyhow::Result<NodeStatus> {
        let mut config = ClientConfig::new([self.endpoint()]);
        config.call_timeout = STATUS_MAX;
        let asked = Client::connect(config).cluster();
        asked.status(&self.endpoint()).await.with_context(|| format!("status of {self}"))
    }

    /// Runs `holdfast` with these arguments on this machine, and blocks until the command exits. By default, commands
    /// talk to the machine's own node.
    ///
    /// # Errors
    /// If the command cannot be started, or does not exit within a minute.
    pub fn holdfast(&self, args: &[&str]) -> anyhow::Result<Ended> {
        let endpoint = self.endpoint();
        let env = [("HOLDFAST_ENDPOINTS", endpoint.as_str()), crate::PATIENCE];
        self.namespace.run(|| run_holdfast(args, &env, HANG))
    }

    /// Starts any command in the machine's network namespace.
    ///
    /// # Errors
    /// If the command cannot be started.
    pub fn spawn(&self, command: &mut Command) -> anyhow::Result<Child> {
        let child = self.namespace.run(|| Ok(command.spawn()?))?;
        leftovers::note(&self.site, child.id())?;
        Ok(child)
    }

    /// Runs a job on its own thread in the machine's network namespace. Dropping the future cancels the job.
    ///
    /// # Errors
    /// If the job fails.
    pub async fn run<T: Send + 'static>(
        &self,
        job: impl Future<Output = anyhow::Result<T>> + Send + 'static,
    ) -> anyhow::Result<T> {
        let (job, result) = job.remote_handle();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        self.namespace.run(|| Ok(std::thread::spawn(move || runtime.block_on(job))))?;
        result.await
    }

    /// Turns segmentation offload off, because a virtual link passes offloaded packets whatever its MTU.
    pub(super) fn send_single_packets(&self) -> anyhow::Result<()> {
        self.namespace.ip("link set eth0 gso_max_segs 1\n")
    }

    /// Unplugs the network cable.
    ///
    /// # Errors
    /// Fails if the `ip` command fails.
    pub fn unplug(&self) -> anyhow::Result<()> {
        self.namespace.ip("link set eth0 down\n")
    }

    /// Plugs the network cable back in.
    ///
    /// # Errors
    /// Fails if the `ip` command fails.
    pub fn plug(&self) -> anyhow::Result<()> {
        self.namespace.ip("link set eth0 up\n")
    }

    /// Returns the whole log of the machine's node, across all restarts.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub fn log(&self) -> anyhow::Result<String> {
        match std::fs::read(lock(&self.node).log()) {
            Ok(bytes) => Ok(String::from_utf8_lossy_owned(bytes)),
            // No node was started.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(String::new()),
            Err(error) => Err(error).with_context(|| format!("read the log of {self}")),
        }
    }

    /// The log of the machine's node since the last start.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub fn said(&self) -> anyhow::Result<String> {
        let log = self.log()?;
        // Each start writes the line `--- holdfast <arguments>` to the log. Return the text after the last one.
        let (_, last) = log.rsplit_once("--- holdfast ").unwrap_or_default();
        Ok(last.split_once('\n').unwrap_or_default().1.to_owned())
    }

    pub(super) fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(super) fn site(&self) -> &Path {
        &self.site
    }

    pub(super) fn tail(&self, lines: usize) -> String {
        lock(&self.node).tail(lines)
    }

    pub(super) fn set_address(&self, to: Ipv4Addr) -> anyhow::Result<()> {
        self.namespace.ip(&format!("addr flush dev eth0\naddr add {to}/24 dev eth0\n"))?;
        *lock(&self.address) = to;
        Ok(())
    }

    pub(super) fn forget_neighbours(&self) -> anyhow::Result<()> {
        self.namespace.ip("neigh flush dev eth0\n")
    }
}

impl std::fmt::Display for Machine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "machine {} ({})", self.number, self.address())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Poisoning is harmless, because the data under these locks is consistent between any two statements.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
