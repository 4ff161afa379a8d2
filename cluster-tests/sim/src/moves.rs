//! Address faults: nodes restart at new addresses, at each other's addresses, or at a shared address.
//!
//! A restarted node advertises an address that may or may not route to that node. Before the next address fault, a
//! simulated operator corrects wrong addresses, and a leader must have learned every node's address. If a node has no
//! way to find any peer, it is given one peer's address.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;

use crate::nemesis::Nemesis;

pub(crate) struct Moves<'a> {
    nemesis: &'a Nemesis<'a>,
    /// The number of new addresses created so far.
    made: u64,
    /// Nodes whose advertised address is wrong or shared.
    misplaced: BTreeSet<u64>,
}

impl<'a> Moves<'a> {
    pub(crate) fn new(nemesis: &'a Nemesis<'a>) -> Moves<'a> {
        Moves { nemesis, made: 0, misplaced: BTreeSet::new() }
    }

    pub(crate) fn strike(&mut self, random: &mut SmallRng) {
        if !self.misplaced.is_empty() {
            return self.correct(random);
        }
        if !self.are_in_touch() {
            return;
        }
        let mut nodes = self.nemesis.world.ids();
        nodes.shuffle(random);
        let (one, other) = (nodes[0], nodes[1]);
        match random.random_range(0..8) {
            0 => self.trade(&nodes, random),
            1 | 2 => self.trade(&[one, other], random),
            3 => self.renew(&nodes, random),
            4 => self.renew(&[one], random),
            5 => self.take_over(one, other, random),
            6 => self.share(&nodes[..random.random_range(2..=nodes.len())], random),
            _ => self.mislead(one, other, random),
        }
    }

    /// Corrects all wrong addresses. If no leader knows every node's address, the nodes may be unable to find each
    /// other, so this function then also tells them each other's addresses.
    pub(crate) fn finish(&mut self, random: &mut SmallRng) {
        let are_in_touch = self.are_in_touch();
        self.correct(random);
        let (world, nodes) = (self.nemesis.world, self.nemesis.world.ids());
        for id in nodes.iter().filter(|_| !are_in_touch) {
            self.nemesis.crash(*id, random);
            let others: Vec<u64> = nodes.iter().copied().filter(|other| other != id).collect();
            world.tell(*id, &others);
        }
    }

    /// Gives a new, unique address to each node whose advertised address is wrong or shared.
    fn correct(&mut self, random: &mut SmallRng) {
        let present = self.nemesis.world.ids();
        let misplaced = std::mem::take(&mut self.misplaced);
        let misplaced: Vec<u64> = present.into_iter().filter(|id| misplaced.contains(id)).collect();
        self.renew(&misplaced, random);
    }

    /// Whether a leader knows the address of every node.
    fn are_in_touch(&self) -> bool {
        let world = self.nemesis.world;
        let is_known = |leader| world.ids().into_iter().all(|id| world.knows_place(leader, id));
        world.leader().is_some_and(is_known)
    }

    /// Rotates the addresses of `nodes`: each node restarts at the address of the next node in the list.
    fn trade(&self, nodes: &[u64], random: &mut SmallRng) {
        let world = self.nemesis.world;
        let mut addresses: Vec<String> = nodes.iter().map(|id| world.address(*id)).collect();
        addresses.rotate_left(1);
        for (id, address) in nodes.iter().zip(addresses) {
            world.route(&address, &[*id]);
            self.restart(*id, &address, random);
        }
    }

    /// Restarts each node at a new address. The old address may still route to the node.
    fn renew(&mut self, nodes: &[u64], random: &mut SmallRng) {
        let world = self.nemesis.world;
        let others = world.ids().into_iter().filter(|id| !nodes.contains(id));
        let mut told: Vec<u64> = others.collect();
        for id in nodes {
            let knows_all = !told.is_empty() && told.iter().all(|o| world.knows_place(*id, *o));
            let address = self.new_address();
            self.leave(*id, random);
            world.route(&address, &[*id]);
            let needs_none = told.is_empty() || knows_all && random.random_bool(0.5);
            let one = (!needs_none).then(|| told[random.random_range(0..told.len())]);
            self.restart(*id, &address, random);
            world.tell(*id, one.as_slice());
            told.push(*id);
        }
    }

    /// Routes a dead node's address to a live node. The live node may also restart at that address.
    fn take_over(&mut self, dead: u64, living: u64, random: &mut SmallRng) {
        let world = self.nemesis.world;
        let address = world.address(dead);
        self.renew(&[dead], random);
        world.route(&address, &[living]);
        if random.random_bool(0.5) {
            self.restart(living, &address, random);
        }
    }

    /// Makes all nodes advertise one address. That address routes each call to one of the nodes.
    fn share(&mut self, nodes: &[u64], random: &mut SmallRng) {
        let address = self.new_address();
        self.nemesis.world.route(&address, nodes);
        for id in nodes {
            self.leave(*id, random);
            self.restart(*id, &address, random);
        }
        self.misplaced.extend(nodes);
    }

    /// Makes a node advertise another node's address, or an unused one.
    fn mislead(&mut self, id: u64, other: u64, random: &mut SmallRng) {
        let is_there = random.random_bool(0.7);
        let address = if is_there { self.nemesis.world.address(other) } else { self.new_address() };
        self.restart(id, &address, random);
        self.misplaced.insert(id);
    }

    /// When a node moves, sometimes makes the node's old address unreachable.
    fn leave(&self, id: u64, random: &mut SmallRng) {
        let world = self.nemesis.world;
        if world.is_in_place(id) && random.random_bool(0.5) {
            world.route(&world.address(id), &[]);
        }
    }

    fn new_address(&mut self) -> String {
        self.made += 1;
        format!("b{}", self.made)
    }

    /// Kills a node if it is running, and restarts it at another address.
    fn restart(&self, id: u64, address: &str, random: &mut SmallRng) {
        self.nemesis.crash(id, random);
        self.nemesis.world.set_address(id, address);
        // The delayed start does nothing if the node is already running by that time.
        self.nemesis.start_after(id, Duration::from_secs(1));
    }
}
