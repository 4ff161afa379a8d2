//! What there is beside the nodes themselves: machines with disks, the network between them, and what
//! has happened.
//!
//! A machine is known by its node's id. Its disk stays when its process dies; a process dies at
//! once, wherever its tasks are.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use holdfast_machine::{State, objects};
use openraft::async_runtime::WatchReceiver as _;

use super::addresses::{Addresses, Listener};
use super::links::{Broken, Links};
use super::machines::Machine;
use crate::request::leadership::Leader;
use crate::runtime;
use crate::tasks::members::is_changing;

/// Everything there is.
pub struct World {
    links: Links,
    pub(super) addresses: Addresses,
    pub(super) machines: Mutex<BTreeMap<u64, Machine>>,
    trace: Mutex<Trace>,
    faults: Mutex<Vec<String>>,
    /// How many disks were made beside the first one of each machine.
    pub(super) disks: AtomicU64,
    /// The index up to which entries were written when a disk was last exchanged.
    pub(super) written: AtomicU64,
    pub(super) seed: u64,
}

/// What has happened, as one number.
struct Trace {
    hash: u64,
    events: u64,
    prints: bool,
}

/// Who leads, as a node knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lead {
    /// The term that the node is in.
    pub term: u64,
    /// The leader, if the node knows one; itself only once it is ready for calls.
    pub leader: Option<u64>,
}

impl World {
    /// A world without machines. With `prints`, what happens is also printed.
    #[must_use]
    pub fn new(seed: u64, prints: bool) -> Arc<World> {
        Arc::new(World {
            links: Links::new(seed ^ 0x4c69_6e6b),
            addresses: Addresses::new(seed ^ 0x4164_6472),
            machines: Mutex::default(),
            // The offset basis of FNV-1a.
            trace: Mutex::new(Trace { hash: 0xcbf2_9ce4_8422_2325, events: 0, prints }),
            faults: Mutex::default(),
            disks: AtomicU64::new(0),
            written: AtomicU64::new(0),
            seed,
        })
    }

    /// The term that a node leads, ready for calls or not; None if it leads none.
    #[must_use]
    pub fn led_term(&self, id: u64) -> Option<u64> {
        let metrics = self.process(id)?.node.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.state.is_leader().then_some(metrics.vote.leader_id.term)
    }

    /// The voters that a node knows of.
    #[must_use]
    pub fn voters(&self, id: u64) -> Vec<u64> {
        self.process(id).map_or_else(Vec::new, |process| process.node.raft.voter_ids().collect())
    }

    /// The voters that a node knows to be committed; none while those of before a change count as well.
    #[must_use]
    pub fn settled_voters(&self, id: u64) -> Vec<u64> {
        let Some(process) = self.process(id) else { return Vec::new() };
        let metrics = process.node.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.committed_membership_config.membership();
        if is_changing(membership) { Vec::new() } else { membership.voter_ids().collect() }
    }

    /// Whether a node knows of a change of the voters that is not complete.
    #[must_use]
    pub fn is_changing(&self, id: u64) -> bool {
        self.process(id).is_some_and(|process| {
            let metrics = process.node.raft.server_metrics();
            let metrics = metrics.borrow_watched();
            is_changing(metrics.membership_config.membership())
        })
    }

    /// The node that leads the newest term, if there is one that does not know that it leads no more.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        let leads = |id| Some((self.led_term(id)?, id));
        self.ids().into_iter().filter_map(leads).max().map(|(_, id)| id)
    }

    /// Who leads, as a node knows it; None if it does not run.
    #[must_use]
    pub fn lead(&self, id: u64) -> Option<Lead> {
        let node = self.process(id)?.node;
        let lead = node.lead.borrow().clone();
        let leader = match lead.leader {
            Leader::None => None,
            Leader::Me(_) => Some(id),
            Leader::Other(other) => Some(other),
        };
        Some(Lead { term: lead.term, leader })
    }

    /// What a node has applied; None if it does not run.
    #[must_use]
    pub fn applied(&self, id: u64) -> Option<State> {
        Some(self.process(id)?.node.applied.state())
    }

    /// Reads all bodies that a node's state names; says which could not be read.
    #[must_use]
    pub fn bodies_missing(&self, id: u64) -> Vec<String> {
        let Some(process) = self.process(id) else { return Vec::new() };
        let (state, _pin) = process.node.applied.pinned();
        let mut missing = Vec::new();
        for chunk in objects::chunks(&state) {
            let read = chunk.map(|(hash, _)| process.node.store.body(&hash.0));
            match read {
                Ok(Ok(_)) => {}
                Ok(Err(error)) => missing.push(format!("n{id}: {error}")),
                Err(fault) => missing.push(format!("n{id}: {fault}")),
            }
        }
        missing
    }

    /// Cuts what one node sends another.
    pub fn cut(&self, from: u64, to: u64) {
        self.note(format_args!("cut n{from} to n{to}"));
        self.links.cut(from, to);
    }

    /// Puts what one node sends another in order.
    pub fn mend(&self, from: u64, to: u64) {
        self.note(format_args!("mend n{from} to n{to}"));
        self.links.mend(from, to);
    }

    /// Slows what one node sends another by about this much; node 0 is all clients.
    pub fn slow(&self, from: u64, to: u64, by: Duration) {
        self.note(format_args!("slow n{from} to n{to} by {by:?}"));
        self.links.slow(from, to, by);
    }

    /// Places two machines so far apart, until they are placed anew.
    pub fn set_round_trip(&self, one: u64, other: u64, round_trip: Duration) {
        self.note(format_args!("n{one} and n{other} are {round_trip:?} apart"));
        self.links.set_round_trip(one, other, round_trip);
    }

    pub(crate) fn round_trip(&self, one: u64, other: u64) -> Duration {
        self.links.round_trip(one, other)
    }

    /// Puts all links and disks in order.
    pub fn heal(&self) {
        self.note(format_args!("heal"));
        self.links.heal();
        for machine in lock(&self.machines).values() {
            machine.disk.set_slowness(1);
            machine.disk.stall(Duration::ZERO);
        }
    }

    /// Takes what has gone wrong inside of nodes since the last call: panics, and nodes that stopped
    /// by themselves.
    #[must_use]
    pub fn take_faults(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.faults))
    }

    /// Adds to what has happened.
    pub fn note(&self, what: fmt::Arguments<'_>) {
        let mut trace = lock(&self.trace);
        let line = format!("{:>13.6} {what}", runtime::since_start().as_secs_f64());
        if trace.prints {
            eprintln!("{line}");
        }
        trace.events += 1;
        for byte in line.bytes() {
            // FNV-1a, 64 bits.
            trace.hash = (trace.hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    /// Everything that has happened, as one number, and how much it was.
    #[must_use]
    pub fn trace(&self) -> (u64, u64) {
        let trace = lock(&self.trace);
        (trace.hash, trace.events)
    }

    pub(crate) fn note_panic(&self, node: u64, text: &str) {
        self.fault(format!("n{node} panicked: {text}"));
    }

    /// Notes that something has gone wrong that never may.
    pub fn fault(&self, what: String) {
        self.note(format_args!("{what}"));
        lock(&self.faults).push(what);
    }

    /// The machine that a message to an endpoint goes to now.
    pub(crate) fn listener(&self, endpoint: &str) -> Option<Listener> {
        self.addresses.listener(endpoint)
    }

    /// Takes what a message takes; see [`Links::cross`].
    pub(crate) async fn cross(
        &self,
        from: u64,
        to: u64,
        kind: &'static str,
        sent: Duration,
    ) -> Result<(), Broken> {
        let crossed = self.links.cross(from, to, sent).await;
        let how = if crossed.is_ok() { "" } else { " is lost" };
        self.note(format_args!("n{from} to n{to}: {kind}{how}"));
        crossed
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no code panics while it holds this lock")
}
