//! Injects faults into a run: crashed processes, cut or slow links, moved nodes, slow or stalled disks, and
//! state machines that fall behind.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use holdfast_node::sim::{self, World};
use rand::RngExt as _;
use rand::rngs::SmallRng;

use crate::Plan;
use crate::clients::Shared;
use crate::losses::Losses;
use crate::moves::Moves;

/// How long `take_voters` waits for the election that it has forced.
const ELECTION_MAX: Duration = Duration::from_secs(2);

/// Injects faults for the planned duration. On return, processes may still be down and links may still be cut.
pub(crate) async fn run(plan: &Plan, shared: &Shared, faults: &AtomicU64, random: &mut SmallRng) {
    let nemesis = Nemesis { world: &shared.world, ends: sim::now() + plan.lasts };
    let (mut moves, mut losses) = (Moves::new(&nemesis), Losses::new(plan, shared, &nemesis));
    while nemesis.goes_on() {
        let pause = plan.fault_every.mul_f64(random.random_range(0.1..2.0));
        sim::sleep(pause.min(nemesis.left())).await;
        if !nemesis.goes_on() {
            break;
        }
        faults.fetch_add(1, Ordering::Relaxed);
        match if plan.moves { random.random_range(0..10) } else { 0 } {
            0..4 => nemesis.strike(plan, random).await,
            4..7 => moves.strike(random),
            _ => losses.strike(random).await,
        }
    }
    if plan.moves {
        moves.finish(random);
    }
}

/// Injects faults one at a time.
pub(crate) struct Nemesis<'a> {
    pub(crate) world: &'a Arc<World>,
    ends: Duration,
}

impl Nemesis<'_> {
    fn left(&self) -> Duration {
        self.ends.saturating_sub(sim::now())
    }

    fn goes_on(&self) -> bool {
        !self.left().is_zero()
    }

    async fn strike(&self, plan: &Plan, random: &mut SmallRng) {
        let (world, nodes) = (self.world, self.world.ids());
        let at = random.random_range(0..nodes.len());
        let victim = nodes[at];
        let other = nodes[(at + random.random_range(1..nodes.len())) % nodes.len()];
        let leader = world.leader().unwrap_or(victim);
        let lasts = lasts(random);
        match random.random_range(0..118) {
            0..18 => self.crash(victim, random),
            18..25 => self.crash(leader, random),
            // Simulate a failure of the leader's whole machine. Its connections are not closed, so followers notice the
            // failure only through the election timeout.
            25..32 => {
                self.isolate(leader, lasts);
                self.crash(leader, random);
            }
            // Simulate a power cut: all nodes crash at once.
            32..40 => nodes.iter().for_each(|id| self.crash(*id, random)),
            40..48 => self.isolate(victim, lasts),
            48..58 => self.isolate(leader, lasts),
            58..66 => self.cut(&[(victim, other)], lasts),
            66..74 => self.cut(&[(victim, leader)], lasts),
            74..80 => {
                world.slow(victim, other, Duration::from_millis(random.random_range(10..300)));
                self.later(lasts, move |world| world.mend(victim, other));
            }
            80..84 => {
                world.slow(0, victim, Duration::from_millis(random.random_range(10..500)));
                self.later(lasts, move |world| world.mend(0, victim));
            }
            84..88 => {
                world.slow_disk(victim, random.random_range(5..100));
                self.later(lasts, move |world| world.slow_disk(victim, 1));
            }
            88..92 => world.move_lead(leader).await,
            92..98 => self.take_voters(leader, random).await,
            98..106 => {
                world.stall_disk(victim, Duration::from_millis(random.random_range(1000..6000)))
            }
            106..110 => plan.place(world, victim, random),
            110..116 => {
                let behind = if random.random_bool(0.7) { leader } else { victim };
                world.stall_apply(behind, Duration::from_millis(random.random_range(20..400)));
            }
            _ => world.heal(),
        }
    }

    /// Kills a process, and restarts it after a while.
    pub(crate) fn crash(&self, id: u64, random: &mut SmallRng) {
        if !self.world.is_running(id) {
            return;
        }
        self.world.crash(id);
        // Usually restart soon. If the crash loses state, that matters most while other nodes still remember the state.
        let down_ms = match random.random_range(0..3) {
            0 => random.random_range(1..50),
            1 => random.random_range(50..800),
            _ => random.random_range(800..5000),
        };
        self.start_after(id, Duration::from_millis(down_ms));
    }

    pub(crate) fn start_after(&self, id: u64, down: Duration) {
        let world = Arc::clone(self.world);
        // Skip a restart that would fall after the fault phase. All nodes are started anyway when that phase ends.
        if down >= self.left() {
            return;
        }
        sim::spawn(async move {
            sim::sleep(down).await;
            world.start(id, false).await;
        });
    }

    fn isolate(&self, victim: u64, lasts: Duration) {
        let others = self.world.ids().into_iter().filter(|other| *other != victim);
        let links: Vec<_> = others.flat_map(|other| [(victim, other), (other, victim)]).collect();
        self.cut(&links, lasts);
    }

    fn cut(&self, links: &[(u64, u64)], lasts: Duration) {
        let links: Vec<_> = links.iter().copied().filter(|(from, to)| from != to).collect();
        links.iter().for_each(|(from, to)| self.world.cut(*from, *to));
        self.later(lasts, move |world| {
            links.iter().for_each(|(from, to)| world.mend(*from, *to));
        });
    }

    fn later(&self, lasts: Duration, undo: impl FnOnce(&World) + Send + 'static) {
        let world = Arc::clone(self.world);
        // If this task is late in undoing the fault, no harm is done: the simulation heals all faults at its end.
        sim::spawn(async move {
            sim::sleep(lasts).await;
            undo(&world);
        });
    }

    /// Forces an election, then kills the nodes that voted for the winner, and partitions the winner. A node that
    /// forgot its vote in the crash could then help to elect a second leader in that term.
    async fn take_voters(&self, leader: u64, random: &mut SmallRng) {
        self.isolate(leader, ELECTION_MAX / 2);
        let before = self.world.led_term(leader).unwrap_or_default();
        let given_up = (sim::now() + ELECTION_MAX).min(self.ends);
        while sim::now() < given_up {
            let winner = self.world.leader().filter(|id| self.world.led_term(*id) > Some(before));
            let Some(winner) = winner else {
                sim::sleep(Duration::from_micros(100)).await;
                continue;
            };
            self.world.heal();
            self.isolate(winner, ELECTION_MAX);
            for id in self.world.ids().into_iter().filter(|id| *id != winner && *id != leader) {
                if self.world.is_running(id) {
                    self.world.crash(id);
                    self.start_after(id, Duration::from_millis(random.random_range(1..30)));
                }
            }
            return;
        }
    }
}

/// Picks the duration of a fault. Some faults are very short, and others are long enough to break connections.
fn lasts(random: &mut SmallRng) -> Duration {
    Duration::from_millis(match random.random_range(0..3) {
        0 => random.random_range(10..200),
        1 => random.random_range(200..1500),
        _ => random.random_range(1500..5000),
    })
}
