//! Disk faults (wiped, not mounted, or restored from an older copy), and the operator who repairs the cluster.
//!
//! Invariant: at most one machine at a time has a disk that may have lost data. The next disk fault waits until that
//! machine's node has rejoined the cluster or has been replaced.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use holdfast_machine::Case;
use holdfast_node::sim::{self, Away, Disk, World};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::Plan;
use crate::clients::Shared;
use crate::nemesis::Nemesis;

/// How often the simulated operator checks the progress of a repair.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// How long a node with an empty disk may search for the cluster before it is restarted with current peer addresses.
const PATIENCE: Duration = Duration::from_secs(3);
/// How long to wait after a repair before the next disk is lost.
const WATCHED: Duration = Duration::from_secs(1);

pub(crate) struct Losses<'a> {
    plan: &'a Plan,
    nemesis: &'a Nemesis<'a>,
    busy: Arc<AtomicU64>,
    copies: BTreeMap<u64, Disk>,
    is_whole: Arc<AtomicBool>,
}

impl<'a> Losses<'a> {
    pub(crate) fn new(plan: &'a Plan, shared: &Shared, nemesis: &'a Nemesis<'a>) -> Losses<'a> {
        let is_whole = Arc::new(AtomicBool::new(true));
        Losses { plan, nemesis, busy: Arc::clone(&shared.busy), copies: BTreeMap::new(), is_whole }
    }

    /// Either saves a copy of a node's disk, or swaps in an old or empty disk. No disk is swapped during a repair.
    pub(crate) async fn strike(&mut self, random: &mut SmallRng) {
        let mut nodes = self.nemesis.world.ids();
        nodes.shuffle(random);
        let victim = nodes[0];
        // An older copy may catch up from a new leader, and stop later, when a former leader reports what it had lost.
        let has_stopped =
            |id: &&u64| matches!(self.nemesis.world.away(**id), Some(Away::Forgot(_)));
        if self.is_whole.load(Ordering::Relaxed)
            && let Some(stopped) = nodes.iter().find(has_stopped)
        {
            Case::CopyStopsAfterCatchingUp.meet();
            self.repair(*stopped, None, random);
        }
        let is_whole = self.is_whole.load(Ordering::Relaxed);
        match random.random_range(0..10) {
            0..4 => {
                let copy = self.nemesis.world.copy_disk(victim);
                self.copies.extend(copy.map(|copy| (victim, copy)));
            }
            4..8 if is_whole => {
                let older = self.copies.remove(&victim).filter(|_| random.random_bool(0.8));
                self.exchange(victim, older, random);
                // Sometimes also crash other nodes, which still have the data that the victim has lost.
                for id in &nodes[1..] {
                    if random.random_bool(0.3) {
                        self.nemesis.crash(*id, random);
                    }
                }
            }
            8.. if is_whole => self.take_witnesses(&nodes, random).await,
            _ => {}
        }
    }

    /// Stops a minority of the nodes while the majority keeps writing, then restarts the minority and crashes the
    /// majority. One majority node restarts with an older copy of its disk, so no running node has the recent writes.
    async fn take_witnesses(&mut self, nodes: &[u64], random: &mut SmallRng) {
        let (world, nemesis) = (self.nemesis.world, self.nemesis);
        let (away, witnesses) = nodes[1..].split_at(nodes.len() / 2);
        let Some(older) = world.copy_disk(nodes[0]) else { return };
        let lasts = Duration::from_millis(random.random_range(300..2000));
        for id in away {
            world.crash(*id);
            nemesis.start_after(*id, lasts);
        }
        sim::sleep(lasts).await;
        for id in witnesses {
            world.crash(*id);
            nemesis.start_after(*id, Duration::from_millis(random.random_range(1000..5000)));
        }
        self.exchange(nodes[0], Some(older), random);
    }

    /// Gives a machine an older copy of its disk or an empty disk, and starts the operator's repair.
    fn exchange(&self, victim: u64, older: Option<Disk>, random: &mut SmallRng) {
        let world = self.nemesis.world;
        let is_wiped = older.is_none();
        self.nemesis.crash(victim, random);
        let before = world.swap_disk(victim, older.unwrap_or_else(|| world.empty_disk()));
        let others = world.ids().into_iter().filter(|id| *id != victim);
        world.tell(victim, &others.collect::<Vec<_>>());
        self.repair(victim, is_wiped.then_some(before), random);
    }

    /// Starts the operator's repair. `taken_out` is the disk that an empty one has replaced.
    fn repair(&self, victim: u64, taken_out: Option<Disk>, random: &mut SmallRng) {
        let repair = Repair {
            plan: self.plan.clone(),
            world: Arc::clone(self.nemesis.world),
            random: SmallRng::seed_from_u64(random.random()),
        };
        // Half of the empty disks simulate a missing mount: the real disk still exists, and the operator puts it back.
        let found_again = taken_out.filter(|_| random.random_bool(0.5));
        self.is_whole.store(false, Ordering::Relaxed);
        self.busy.fetch_add(1, Ordering::Relaxed);
        let (is_whole, busy) = (Arc::clone(&self.is_whole), Arc::clone(&self.busy));
        sim::spawn(async move {
            repair.carry_out(victim, found_again).await;
            is_whole.store(true, Ordering::Relaxed);
            busy.fetch_sub(1, Ordering::Relaxed);
        });
    }
}

/// The operator's repair after a disk was swapped.
struct Repair {
    plan: Plan,
    world: Arc<World>,
    random: SmallRng,
}

impl Repair {
    async fn carry_out(mut self, id: u64, found_again: Option<Disk>) {
        if !self.takes_part(id).await {
            let is_back = match found_again {
                Some(disk) => {
                    self.world.crash(id);
                    self.world.swap_disk(id, disk);
                    self.world.start(id, false).await;
                    self.comes_back(id).await
                }
                None => false,
            };
            if !is_back {
                self.replace(id).await;
            }
        }
        sim::sleep(WATCHED).await;
    }

    /// Waits until a node is a voter that has caught up (returns true), or is permanently excluded (returns false).
    async fn takes_part(&self, id: u64) -> bool {
        let world = &self.world;
        let applied = |id| world.applied(id).and_then(|state| state.header().applied);
        let (mut goal, mut told) = (None, sim::now());
        while world.away(id).is_none() {
            // The peer addresses given to the node may be out of date, so restart the node with the current ones.
            if applied(id).is_none() && sim::now() > told + PATIENCE {
                self.start_anew(id).await;
                told = sim::now();
            }
            if let Some(leader) = world.leader() {
                goal = goal.or_else(|| applied(leader));
                let has_caught_up = !world.is_in_doubt(id) && goal.is_some() && applied(id) >= goal;
                // Wait until the membership change is complete. Until then, a quorum still needs the old set of voters,
                // even if the new node is already the leader.
                if has_caught_up && world.settled_voters(leader).contains(&id) {
                    return true;
                }
                if leader == id && !world.settled_voters(id).contains(&id) {
                    Case::NewNodeLeadsEarly.meet();
                }
            }
            sim::sleep(LOOK_EVERY).await;
        }
        false
    }

    /// Restarts a node and tells it where the others are now.
    async fn start_anew(&self, id: u64) {
        let others = self.world.ids().into_iter().filter(|other| *other != id);
        self.world.crash(id);
        self.world.tell(id, &others.collect::<Vec<_>>());
        self.world.start(id, false).await;
    }

    /// Keeps restarting a node until the cluster admits it. Admission can fail, for example if the node has a wrong
    /// address. Returns false if the node's disk has lost data. Even the node's original disk may have lost data, if an
    /// earlier loss was still undetected when that disk was taken out.
    async fn comes_back(&self, id: u64) -> bool {
        while !self.takes_part(id).await {
            if matches!(self.world.away(id), Some(Away::Forgot(_))) {
                return false;
            }
            sim::sleep(WATCHED).await;
            self.world.start(id, false).await;
        }
        true
    }

    /// Removes a node and makes a new node join.
    async fn replace(&mut self, id: u64) {
        let world = &self.world;
        loop {
            if let Some(leader) = world.leader()
                && world.remove(leader, id).await.is_ok()
            {
                break;
            }
            sim::sleep(LOOK_EVERY).await;
        }
        // The node finds out by itself that it was removed, even if it was down during the removal.
        world.start(id, false).await;
        while world.away(id).is_none() {
            sim::sleep(LOOK_EVERY).await;
        }
        let others = world.ids();
        let new = others.iter().max().map_or(1, |highest| highest + 1);
        world.remove_machine(id);
        self.plan.add_machine(world, new, &mut self.random);
        world.tell(new, &others.into_iter().filter(|other| *other != id).collect::<Vec<_>>());
        world.start(new, false).await;
        assert!(self.comes_back(new).await, "a new disk lacks nothing");
    }
}
