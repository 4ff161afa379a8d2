//! Generates a random sequence of operator actions (*acts*) from a seed.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// The indexes of some machines.
pub(super) type Machines = Vec<usize>;

/// One operator action. The test does not wait for the cluster to react, so the next action may interrupt the reaction.
#[derive(Clone, Debug)]
pub(super) enum Act {
    /// Stops nodes with SIGTERM.
    Stop(Machines),
    /// Stops nodes with SIGKILL.
    Kill(Machines),
    /// Starts each of these nodes that is not running.
    Start(Machines),
    /// Pauses the acts, while clients and nodes keep running.
    Wait { ms: u64 },
    /// Stops nodes, saves a copy of each directory in the machine's archive (the shelf), and restarts the nodes.
    Copy(Machines),
    /// Stops nodes, copies each node's data directory, and starts a node on each copy with `--moved`.
    Move { machines: Machines, readdress: bool },
    /// Stops nodes, and starts each from a saved copy of its directory. `age` 0 selects the newest copy.
    StartOld { machines: Machines, age: usize, in_place: bool, moved: bool },
    /// Stops nodes, and starts them from their previous directories.
    GoBack(Machines),
    /// Starts nodes on copied data directories, with `--moved` and at other addresses, so that they run at the same
    /// time as the original nodes. Then stops either the copies or the originals.
    Beside { machines: Machines, age: Option<usize>, copies_first: bool, keep_copies: bool },
    /// Fills disks until only `leave` bytes are free, and then repeatedly overwrites a large value in the cluster.
    Fill { machines: Machines, leave: u64 },
}

impl Act {
    /// Whether this act leaves each node with its latest data. If so, no write may be lost and no node may be refused.
    pub(super) fn is_orderly(&self) -> bool {
        !matches!(self, Act::StartOld { .. } | Act::GoBack(_) | Act::Beside { .. })
    }
}

/// The generator of the random acts for one seed.
pub(super) struct Plan {
    /// How many machines there are.
    pub(super) size: usize,
    rng: StdRng,
}

impl Plan {
    pub(super) fn new(seed: u64) -> Plan {
        let mut rng = StdRng::seed_from_u64(seed);
        Plan { size: [1, 2, 3, 3, 3, 3, 3, 3][rng.random_range(0..8)], rng }
    }

    /// Generates one round: the acts to perform before the operator next checks the cluster.
    pub(super) fn round(&mut self) -> Vec<Act> {
        let mut acts: Vec<Act> = (0..self.rng.random_range(1..=4)).map(|_| self.act()).collect();
        // A copy of a cluster's only voter keeps the counters, so it would issue the same ids and fences as the
        // original. A single-node cluster therefore gets only the acts for which `is_orderly` is true.
        acts.retain(|act| self.size > 1 || act.is_orderly());
        acts
    }

    fn act(&mut self) -> Act {
        let machines = self.machines();
        let [one, other, third]: [bool; 3] = self.rng.random();
        let age = self.rng.random_range(0..3);
        match self.rng.random_range(0..18) {
            0 => Act::Stop(machines),
            1 => Act::Kill(machines),
            2 => Act::Start(machines),
            3..=5 => Act::Wait { ms: self.rng.random_range(100..6000) },
            6..=7 => Act::Copy(machines),
            8..=10 => Act::Move { machines, readdress: one },
            11..=12 => Act::StartOld { machines, age, in_place: one, moved: other },
            13..=14 => Act::GoBack(machines),
            15..=16 => {
                let age = one.then_some(age);
                Act::Beside { machines, age, copies_first: other, keep_copies: third }
            }
            _ => Act::Fill { machines, leave: [0, 4 << 20, 48 << 20][age] },
        }
    }

    /// Picks at least one machine. Half of the time, all machines are picked.
    fn machines(&mut self) -> Machines {
        let all = (1_u32 << self.size) - 1;
        let chosen = if self.rng.random() { all } else { self.rng.random_range(1..=all) };
        (0..self.size).filter(|machine| chosen & (1 << machine) != 0).collect()
    }
}
