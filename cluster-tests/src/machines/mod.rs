//! Simulated machines with their own addresses, for testing faults between machines.
//!
//! # The model
//! A [`Site`] is a few [`Machine`]s on one switch. A machine is a network namespace with the address 10.77.0.N, plus a
//! directory. The switch is a bridge in another namespace, where the test itself runs at 10.77.0.254. A machine runs
//! one node of any release, and can also run commands. A machine can lose its network link or get another address. A
//! [`Forwarder`] forwards one address to several others. A [`Router`] and [`NameServers`] add the faults of real
//! networks.
//!
//! # Invariants
//! - No packet reaches the host's network, because neither the machines nor the test's sockets are on that network.
//! - Test processes never interfere: each has its own switch, and puts its pid in directory and namespace names.
//! - Dropping the [`Site`] removes everything, even if a test fails. Leftovers of a killed test process are removed
//!   when the next site is created.
//!
//! This module needs root and `ip` (iproute2). If either is missing, the test is reported as skipped.

mod forwarder;
mod leftovers;
mod machine;
mod names;
mod namespace;
mod router;
mod shell;

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Context as _;
use holdfast_client::{Client, ClientConfig};

pub use forwarder::Forwarder;
pub use machine::{CLIENT_PORT, Machine, PEER_PORT};
pub use names::NameServers;
pub use router::{Router, Uplink};
pub use shell::Said;

use crate::skip::skip;
use leftovers::Dir;
use namespace::Namespace;

/// The last octet of the IP address that the test process itself uses.
const TEST_HOST: u8 = 254;
/// Number of lines that a failed test prints from the end of each log.
const TAIL_LINES: usize = 60;

/// A group of simulated machines, connected by one virtual network switch.
#[derive(Debug)]
pub struct Site {
    // Field order matters: processes must exit before their namespaces and directories are removed.
    machines: Vec<Machine>,
    switch: Namespace,
    dir: Dir,
}

/// Returns the IP address `10.77.0.<host>` on the simulated network.
#[must_use]
pub const fn address(host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, host)
}

/// Runs a test on a network of `count` new machines, and removes them afterwards. If machines cannot be created,
/// reports the test as skipped, with the reason.
///
/// # Errors
/// Returns an error if the test fails or a node panicked. A failed test also prints the logs of all nodes.
///
/// # Panics
/// If the test panics.
pub fn test<F>(count: u8, test: F) -> anyhow::Result<()>
where
    F: AsyncFnOnce(&Site) -> anyhow::Result<()> + Send,
{
    let (dir, switch) = match switch() {
        Ok(made) => made,
        Err(error) => return skip(&format!("{error:#}")),
    };
    let mut site = Site { machines: Vec::new(), switch, dir };
    for number in 1..=count {
        site.machines.push(Machine::new(number, &site.switch, &site.dir)?);
    }
    let ended = std::thread::scope(|scope| {
        let run = || {
            // The runtime's threads are spawned by the current thread, and inherit its namespace.
            site.switch.move_here()?;
            let runtime = tokio::runtime::Runtime::new()?;
            runtime.block_on(test(&site))
        };
        scope.spawn(run).join()
    });
    let ended = ended.unwrap_or_else(|panic| {
        site.print_logs();
        std::panic::resume_unwind(panic)
    });
    let ended = ended.and_then(|()| site.no_panics());
    if ended.is_err() {
        site.print_logs();
    }
    ended
}

impl Site {
    /// Returns the machine whose initial address was `10.77.0.<number>`. Numbers start at 1.
    ///
    /// # Panics
    /// If there is no such machine.
    #[must_use]
    pub fn machine(&self, number: u8) -> &Machine {
        let index = usize::from(number).checked_sub(1);
        index.and_then(|index| self.machines.get(index)).expect("a machine of this site")
    }

    /// All machines, in order.
    #[must_use]
    pub fn machines(&self) -> &[Machine] {
        &self.machines
    }

    /// Creates a client for the nodes of all machines, at their current addresses.
    #[must_use]
    pub fn client(&self) -> Client {
        self.client_with(|_| {})
    }

    /// Creates a client like [`Site::client`], but lets `change` adjust the settings.
    #[must_use]
    pub fn client_with(&self, change: impl FnOnce(&mut ClientConfig)) -> Client {
        let mut config = crate::patient(self.machines.iter().map(Machine::endpoint).collect());
        change(&mut config);
        Client::connect(config)
    }

    /// Starts a TCP forwarder to these targets. It listens on the test process's address, 10.77.0.254.
    ///
    /// # Errors
    /// If the forwarder cannot listen.
    pub async fn forwarder(&self, targets: Vec<SocketAddr>) -> anyhow::Result<Forwarder> {
        Forwarder::start(address(TEST_HOST), targets).await
    }

    /// Gives a machine another address, and flushes the ARP caches of all hosts.
    ///
    /// # Errors
    /// Fails if an `ip` command fails.
    pub fn readdress(&self, number: u8, to: Ipv4Addr) -> anyhow::Result<()> {
        self.machine(number).set_address(to)?;
        for machine in &self.machines {
            machine.forget_neighbours()?;
        }
        self.switch.ip("neigh flush dev switch\n")
    }

    /// Sets the MTU of a machine's port on the switch. The machine is not told, so its larger packets are lost.
    ///
    /// # Errors
    /// Fails if an `ip` command fails.
    pub fn set_port_mtu(&self, number: u8, bytes: u32) -> anyhow::Result<()> {
        self.machine(number).send_single_packets()?;
        self.switch.ip(&format!("link set port{number} mtu {bytes}\n"))
    }

    fn no_panics(&self) -> anyhow::Result<()> {
        for machine in &self.machines {
            let log = machine.log()?;
            let panicked = log.lines().find(|line| line.contains("panicked at"));
            anyhow::ensure!(panicked.is_none(), "{machine} panicked: {panicked:?}");
        }
        Ok(())
    }

    fn print_logs(&self) {
        for machine in &self.machines {
            eprintln!("----- {machine}, end of its log:\n{}", machine.tail(TAIL_LINES));
        }
        if std::env::var_os("HOLDFAST_KEEP").is_some() {
            match self.dir.keep() {
                Ok(kept) => eprintln!("----- kept: {}", kept.display()),
                Err(error) => eprintln!("----- not kept: {error:#}"),
            }
        }
    }
}

/// Creates a new site's temporary directory, and its virtual switch with no machines connected yet.
fn switch() -> anyhow::Result<(Dir, Namespace)> {
    anyhow::ensure!(rustix::process::geteuid().is_root(), "a network namespace needs root");
    leftovers::sweep();
    let dir = Dir::create()?;
    let switch = Namespace::create(dir.namespace("switch"))?;
    let own = address(TEST_HOST);
    switch
        .ip(&format!(
            "link set lo up\n\
             link add switch type bridge\n\
             addr add {own}/24 dev switch\n\
             link set switch up\n"
        ))
        .context("make a bridge")?;
    Ok((dir, switch))
}
