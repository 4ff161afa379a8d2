//! Simulated machines, with their disks, addresses and processes.

use std::sync::Arc;

use holdfast_machine::plant::{self, Plant};
use tokio::sync::oneshot;

use super::addresses::{client_endpoint, peer_endpoint};
use super::disk::DataDir;
use super::join;
use super::transport::Dialer;
use super::world::{Away, Machine, Process, World};
use crate::assemble::{Parts, Unusable, assemble};
use crate::config::Config;
use crate::grpc::peer::gate::Gate;
use crate::grpc::peer::service;
use crate::raft::network::Peers;
use crate::raft::peer::Own;
use crate::raft::roster::{Roster, Trust};
use crate::raft::types::Member;
use crate::request::budget::Budget;
use crate::runtime::{self, Host, locked, watch};
use crate::tasks::rejoin::Unfit;

const CLUSTER: &str = "simulated";

/// How a process ended, if it was not killed.
enum End {
    Away(Away),
    Fault(String),
}

impl World {
    /// Adds a machine with an empty disk. Its clock advances `clock_rate` microseconds per simulated second.
    pub fn add_machine(&self, id: u64, clock_rate: u64, configure: impl FnOnce(&mut Config)) {
        let mut config = Config::new("/simulated");
        configure(&mut config);
        let address = address(id);
        self.addresses.set(&address, &[id]);
        let machine = Machine {
            disk: DataDir::new(self.seed.wrapping_mul(31).wrapping_add(id), id),
            config,
            clock_rate,
            address,
            others: Vec::new(),
            host: None,
            process: None,
            starts: 0,
            is_unwanted: false,
            away: None,
        };
        locked(&self.machines).insert(id, machine);
    }

    /// Removes a machine permanently.
    pub fn remove_machine(&self, id: u64) {
        self.crash(id);
        locked(&self.machines).remove(&id);
    }

    /// The ids of all machines.
    #[must_use]
    pub fn ids(&self) -> Vec<u64> {
        locked(&self.machines).keys().copied().collect()
    }

    /// The address that a machine's node advertises.
    #[must_use]
    pub fn address(&self, id: u64) -> String {
        locked(&self.machines)[&id].address.clone()
    }

    /// Sets the address that a machine's next process advertises. The address does not have to be correct.
    pub fn set_address(&self, id: u64, address: &str) {
        locked(&self.machines).get_mut(&id).expect("a machine of this world").address =
            address.to_owned();
    }

    /// Routes an address to exactly these machines. If there are several machines, each call reaches one of them.
    pub fn route(&self, address: &str, machines: &[u64]) {
        self.note(format_args!("{machines:?} at {address}"));
        self.addresses.set(address, machines);
    }

    /// Whether a machine's advertised address routes only to that machine.
    #[must_use]
    pub fn is_in_place(&self, id: u64) -> bool {
        self.addresses.is_only(&self.address(id), id)
    }

    /// Whether the membership on node `id` has the address that node `other` advertises.
    #[must_use]
    pub fn knows_place(&self, id: u64, other: u64) -> bool {
        let endpoint = peer_endpoint(&self.address(other));
        let member = self.node(id).and_then(|node| node.peers.roster().member(other));
        member.is_some_and(|member| member.peer_endpoint == endpoint)
    }

    /// Configures machine `id` with the addresses of the nodes `others`. Takes effect at its next start.
    pub fn tell(&self, id: u64, others: &[u64]) {
        let mut machines = locked(&self.machines);
        let others = others.iter().map(|other| machines[other].address.clone()).collect();
        machines.get_mut(&id).expect("a machine of this world").others = others;
    }

    /// Starts a machine's process, unless a process is running or the machine is gone. Returns once the process accepts
    /// calls or has ended. If `forms` is set and the disk belongs to no cluster, the process forms the cluster.
    pub async fn start(self: &Arc<World>, id: u64, forms: bool) {
        let (ready, is_ready) = oneshot::channel();
        self.launch(id, forms, ready);
        // An error means that the process has ended, or was not started.
        let _ = is_ready.await;
    }

    /// Spawns the process. If this were async, the node's code would be compiled in each crate that calls `start`.
    fn launch(self: &Arc<World>, id: u64, forms: bool, ready: oneshot::Sender<()>) {
        let (host, boot) = {
            let mut machines = locked(&self.machines);
            let Some(machine) = machines.get_mut(&id).filter(|machine| machine.host.is_none())
            else {
                return;
            };
            machine.starts += 1;
            machine.away = None;
            let world = Arc::clone(self);
            let on_panic = move |text: &str| world.fault(format!("n{id} panicked: {text}"));
            let host = Host::start(machine.clock_rate, Box::new(on_panic));
            machine.host = Some(Arc::clone(&host));
            let boot = Boot {
                world: Arc::clone(self),
                id,
                host: Arc::clone(&host),
                dir: machine.disk.clone(),
                config: machine.config.clone(),
                address: machine.address.clone(),
                others: machine.others.clone(),
                // The nonce is unique for each process.
                nonce: id << 32 | machine.starts,
                forms,
            };
            (host, boot)
        };
        self.note(format_args!("n{id} starts at {}", boot.address));
        let world = Arc::clone(self);
        runtime::spawn_outside(async move {
            // An error means that the process was killed or has panicked. A panic is already recorded.
            if let Ok(end) = host.spawn(boot.run(ready)).await {
                world.ended(id, &host, end);
            }
        });
    }

    /// Kills a machine's process immediately. The process's unsynced writes may or may not survive.
    pub fn crash(&self, id: u64) {
        let (host, process, disk) = {
            let mut machines = locked(&self.machines);
            let Some(machine) = machines.get_mut(&id) else { return };
            (machine.host.take(), machine.process.take(), machine.disk.clone())
        };
        let Some(host) = host else { return };
        self.note(format_args!("n{id} crashes"));
        host.kill();
        drop(process);
        disk.crash();
    }

    /// Records a process that has stopped itself.
    fn ended(&self, id: u64, host: &Arc<Host>, end: End) {
        let is_present = locked(&self.machines)
            .get(&id)
            .and_then(|machine| machine.host.as_ref())
            .is_some_and(|present| Arc::ptr_eq(present, host));
        if !is_present {
            return;
        }
        match end {
            End::Fault(cause) => self.fault(format!("n{id} stopped by itself: {cause}")),
            End::Away(away) => {
                let what = format!("n{id} takes no part: {away:?}");
                if self.is_due(id, &away) {
                    self.note(format_args!("{what}"));
                } else {
                    self.fault(what);
                }
                if let Some(machine) = locked(&self.machines).get_mut(&id) {
                    machine.away = Some(away);
                }
            }
        }
        self.crash(id);
    }

    /// Whether node `id` was right to stop itself. `away` is its reason, which must match a fault that was simulated.
    fn is_due(&self, id: u64, away: &Away) -> bool {
        let is_in_place = self.is_in_place(id);
        let machines = locked(&self.machines);
        let machine = &machines[&id];
        match away {
            Away::Forgot(_) => machine.disk.may_lack(),
            Away::Removed => machine.is_unwanted,
            // The simulation never runs a disk and its copy at the same time, so this reason is always wrong.
            Away::Copy(_) => false,
            Away::Refused(_) => machine.disk.may_lack() || !is_in_place || machine.is_unwanted,
        }
    }

    /// Kills every process, so that nothing keeps the simulated world alive in memory.
    pub fn end(&self) {
        let ids: Vec<u64> = locked(&self.machines).keys().copied().collect();
        for id in ids {
            self.crash(id);
        }
    }

    /// Whether a machine's process is running, even if it is not ready for calls.
    #[must_use]
    pub fn is_running(&self, id: u64) -> bool {
        locked(&self.machines).get(&id).is_some_and(|machine| machine.host.is_some())
    }

    /// Why a machine's last process stopped, if it stopped itself.
    #[must_use]
    pub fn away(&self, id: u64) -> Option<Away> {
        locked(&self.machines).get(&id)?.away.clone()
    }

    /// Records that the cluster was asked to remove a node.
    pub(super) fn set_unwanted(&self, id: u64) {
        if let Some(machine) = locked(&self.machines).get_mut(&id) {
            machine.is_unwanted = true;
        }
    }
}

fn address(id: u64) -> String {
    format!("a{id}")
}

/// Everything needed to run one simulated node process, from its start to its exit.
struct Boot {
    world: Arc<World>,
    id: u64,
    host: Arc<Host>,
    dir: DataDir,
    config: Config,
    address: String,
    others: Vec<String>,
    nonce: u64,
    forms: bool,
}

impl Boot {
    /// Runs the node like `serve` does, until the node stops itself. Drops `ready` once the node accepts calls.
    async fn run(self, ready: oneshot::Sender<()>) -> End {
        let Boot { world, id, host, dir, config, address, others, nonce, forms } = self;
        if let Some(lost) = dir.forgot() {
            return End::Away(Away::Forgot(lost));
        }
        let Ok(starts) = dir.begin_boot();
        let own = Own {
            cluster_id: CLUSTER.to_owned(),
            node_id: id,
            incarnation: dir.incarnation(),
            nonce,
            starts,
            peer_endpoint: peer_endpoint(&address),
            ticket: nonce,
            fork: None,
        };
        let forms = forms.then(|| Member {
            peer_endpoint: peer_endpoint(&address),
            client_endpoint: client_endpoint(&address),
            incarnation: own.incarnation,
            promote: true,
            ..Member::default()
        });
        let dialer = Dialer { security: Arc::default(), world: Arc::clone(&world), machine: id };
        let gate = Gate::new(Arc::clone(&dialer.security));
        let peers = Peers::new(Roster::new(own, dir.clone()), dialer);
        if dir.is_copy() && !plant::is(Plant::ForgetfulGoesOn) {
            peers.roster().set_trust(Trust::None);
        }
        gate.belongs(peers.clone());
        if let Some(machine) = locked(&world.machines).get_mut(&id) {
            let service = service::new(&gate);
            machine.process = Some(Process { host, gate: gate.clone(), service });
        }
        let (stop_reason, mut stop) = watch::channel(None);
        let (budget, first_term) = (Budget::new(None), 0);
        let parts = Parts {
            config,
            budget,
            dir: dir.clone(),
            peers,
            forms,
            first_term,
            stop_reason,
            clients: Box::new(runtime::spawn),
        };
        let node = match assemble(parts).await {
            Ok(node) => node,
            Err(Unusable::Unfit(Unfit::Removed | Unfit::Replaced(_))) => {
                return End::Away(Away::Removed);
            }
            Err(Unusable::Unfit(Unfit::Forgot(lost))) => {
                let Ok(()) = dir.set_forgot(&lost);
                return End::Away(Away::Forgot(lost));
            }
            Err(unusable) => return End::Fault(format!("it cannot start: {unusable:?}")),
        };
        gate.open(&node);
        if let Some(lost) = dir.forgot() {
            node.stop_for_lost_data(lost);
        }
        drop(ready);
        runtime::select! {
            reason = stop.wait_for(Option::is_some) => {
                stopped(&dir, reason.ok().and_then(|reason| reason.clone()).unwrap_or_default())
            }
            away = join::run(&node, &address, &others) => End::Away(away),
        }
    }
}

/// The end of a node that has stopped itself.
fn stopped(dir: &DataDir, reason: String) -> End {
    match dir.forgot() {
        Some(lost) => End::Away(Away::Forgot(lost)),
        None => End::Fault(reason),
    }
}
