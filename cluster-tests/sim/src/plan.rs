//! The parameters of a simulation. The seed determines all parameters, but a test can override any of them.

use std::time::Duration;

use holdfast_node::sim::{Plant, World};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::{Cuts, Loss, Moment, Slowness};

/// Seeds from this number up to [`CUT`] also inject address changes and disk losses.
pub const MOVING: u64 = 1_000_000;
/// Seeds from this number up to [`SLOW`] end with lasting cuts.
pub const CUT: u64 = 2_000_000;
/// Seeds from this number on have lasting slowness in place of the other faults.
pub const SLOW: u64 = 3_000_000;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed, which determines everything that the other fields do not specify.
    pub seed: u64,
    /// How many voters there are.
    pub nodes: u64,
    /// How long faults are injected, in simulated time.
    pub lasts: Duration,
    /// Whether every clock is accurate to within 0.5%. If false, clocks run up to 30% too fast or too slow.
    pub clocks_are_good: bool,
    /// Number of entries between two snapshots of a node.
    pub snapshot_every: u64,
    /// Number of log entries that a node keeps although a snapshot covers them.
    pub log_keep: u64,
    /// The mean time between two faults.
    pub fault_every: Duration,
    /// Whether nodes also restart at other addresses, with empty disks, or with older copies of their disks.
    pub moves: bool,
    /// Links that are cut after the other faults, and stay cut.
    pub cuts: Option<Cuts>,
    /// Disks and links that become slow after the other faults, and stay slow.
    pub slowness: Option<Slowness>,
    /// Whether the clients of all connectors run. They take most of a run's real time.
    pub is_busy: bool,
    /// The probability that a client uses a write timeout shorter than an election.
    pub gives_up: f64,
    /// The longest round-trip time added between two nodes to simulate distance. Zero adds no delay.
    pub round_trip_max: Duration,
    /// A deliberate bug to switch on in the nodes, to test that the invariants detect it.
    pub plant: Option<Plant>,
    /// Whether every event is printed.
    pub prints: bool,
}

impl Plan {
    /// The plan for a seed: three to five nodes, with good or bad clocks.
    #[must_use]
    pub fn of(seed: u64, lasts: Duration) -> Plan {
        let mut random = SmallRng::seed_from_u64(seed);
        let plan = Plan {
            seed,
            nodes: if random.random_bool(0.6) { 3 } else { 5 },
            lasts,
            clocks_are_good: random.random_bool(0.6),
            snapshot_every: random.random_range(100..1500),
            log_keep: random.random_range(0..200),
            fault_every: Duration::from_millis(random.random_range(300..3000)),
            moves: (MOVING..CUT).contains(&seed),
            cuts: None,
            slowness: None,
            is_busy: true,
            gives_up: if random.random_bool(0.5) { 0.1 } else { 0.0 },
            round_trip_max: Duration::from_millis(if seed % 3 == 2 { 300 } else { 0 }),
            plant: None,
            prints: std::env::var_os("HOLDFAST_SIM_PRINT").is_some(),
        };
        if seed < CUT {
            return plan;
        }
        if seed >= SLOW {
            let slowness = match (seed - SLOW) % 16 {
                13 => Slowness { has_far_follower: true, ..Slowness::default() },
                _ => Slowness::draw(plan.nodes, &mut random),
            };
            // The clients of all connectors need more bandwidth than a throttled link has.
            let is_busy = !slowness.is_throttled && random.random_bool(0.1);
            let is_loaded =
                !is_busy && slowness.can_outrun_a_follower(plan.nodes) && random.random_bool(0.5);
            return Plan {
                lasts: Duration::ZERO,
                // The bounds of these runs are in true seconds, and for nearby nodes.
                clocks_are_good: true,
                round_trip_max: Duration::ZERO,
                is_busy,
                slowness: Some(Slowness { is_loaded, ..slowness }),
                ..plan
            };
        }
        let loss = [Loss::Large, Loss::All, Loss::Mixed, Loss::All][seed as usize % 4];
        let moment = Moment::ALL[random.random_range(0..Moment::ALL.len())];
        Plan {
            nodes: random.random_range(3..=5),
            lasts: if matches!(moment, Moment::Recovery) { lasts } else { Duration::ZERO },
            cuts: Some(Cuts { moment, pattern: None, loss }),
            is_busy: random.random_bool(0.3),
            ..plan
        }
    }

    /// Adds a simulated machine for node `id`, with the clock rate and node settings that this plan calls for.
    pub(crate) fn add_machine(&self, world: &World, id: u64, random: &mut SmallRng) {
        world.add_machine(id, self.clock_rate(random), |config| {
            config.snapshot_every_entries = self.snapshot_every;
            config.log_keep_entries = self.log_keep;
        });
        self.place(world, id, random);
    }

    /// Picks a random round-trip time between machine `id` and each other machine. Some round trips are short, and some
    /// take the maximum time.
    pub(crate) fn place(&self, world: &World, id: u64, random: &mut SmallRng) {
        let others = world.ids().into_iter().filter(|other| *other != id);
        for other in others.filter(|_| !self.round_trip_max.is_zero()) {
            let share = random.random_range(-0.3..1.3_f64).clamp(0.0, 1.0);
            world.set_round_trip(id, other, self.round_trip_max.mul_f64(share));
        }
    }

    /// Picks the speed of a node's clock: how many microseconds it advances per second of simulated time.
    fn clock_rate(&self, random: &mut SmallRng) -> u64 {
        match self.clocks_are_good {
            true => random.random_range(995_000..=1_005_000),
            false => random.random_range(700_000..=1_300_000),
        }
    }
}
