//! Slowness that lasts: slow and hung disks, little bandwidth and refused connections, combined with a change of leader.
//! Some runs instead have one follower that is too far away.
//!
//! A writer at each node always has a write in flight, and the run notes what each node says about the cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use holdfast_machine::{Reply, sessions};
use holdfast_node::sim::{self, World};
use rand::RngExt as _;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;

use crate::clients::Shared;
use crate::cuts::settled_leader;
use crate::history::{Look, UnderSlowness, Written};
use crate::invariants::outage_max;
use crate::witnesses::request;

/// The bytes a second of a throttled link, and the time that the large write needs there.
const RATE: u32 = 32_000;
const TRANSFER: Duration = Duration::from_secs(16);
/// The round trip to a follower that is too far away. Entries still reach it, but pings time out.
const TOO_FAR: Duration = Duration::from_secs(2);
/// How long all disks stall in [`Upset::Stall`]. It outlasts the first timeout of an append.
const STALL: Duration = Duration::from_secs(8);
/// An election and a write need six syncs in a row, and each may wait for the sync in progress.
const SYNCS_MAX: u32 = 15;
/// How long the faults outlast the longest permitted pause of the writes.
const OBSERVED_FOR: Duration = Duration::from_secs(15);
/// The pause between two writes of a writer, and between two looks at the nodes.
const STEP: Duration = Duration::from_millis(500);
/// The pause between two writes of a steady load. It makes more entries than a slow follower can store one by one.
const LOAD_STEP: Duration = Duration::from_millis(10);

/// The lasting faults of a run.
#[derive(Clone, Debug, Default)]
pub struct Slowness {
    /// The mean time of a sync on the `slow` nodes.
    pub sync: Duration,
    /// The nodes with slow disks.
    pub slow: BTreeSet<u64>,
    /// The nodes whose disks finish nothing.
    pub hung: BTreeSet<u64>,
    /// The nodes to and from which no new connection can be opened.
    pub walled: BTreeSet<u64>,
    /// Whether all links are slow, and must carry one large write.
    pub is_throttled: bool,
    /// Whether one more client writes small values in quick succession.
    pub is_loaded: bool,
    /// Whether one follower is too far from all other nodes.
    pub has_far_follower: bool,
    /// What happens once the faults have begun.
    pub upset: Upset,
}

/// A single event during the slowness.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Upset {
    /// There is no such event.
    #[default]
    Nothing,
    /// The leader is asked to hand over.
    HandOver,
    /// The leader's process dies.
    Kill,
    /// The leader's machine loses power, so that its connections stay open.
    SwitchOff,
    /// All disks stall for some seconds.
    Stall,
}

impl Slowness {
    pub(crate) fn draw(nodes: u64, random: &mut SmallRng) -> Slowness {
        use Upset::{HandOver, Kill, Nothing, Stall, SwitchOff};
        let mut some = |shares: &[f64]| {
            let share = *shares.choose(random).expect("there are shares");
            (1..=nodes).filter(|_| random.random_bool(share)).collect()
        };
        let (slow, hung) = (some(&[0.5, 1.0]), some(&[0.0, 0.0, 0.0, 0.3]));
        let walled = some(&[0.0, 0.0, 0.3, 1.0]);
        let sync_ms = [0, 100, 400, 750, 750, 1500, 4000][random.random_range(0..7)];
        Slowness {
            sync: Duration::from_millis(sync_ms),
            slow,
            hung,
            walled,
            is_throttled: random.random_bool(0.2),
            is_loaded: false,
            has_far_follower: false,
            upset: [Nothing, HandOver, Kill, SwitchOff, Stall][random.random_range(0..5)],
        }
    }

    /// Whether a majority of the `nodes` is quick, so that it can leave a slow follower behind.
    pub(crate) fn can_outrun_a_follower(&self, nodes: u64) -> bool {
        let quick = nodes - self.slow.union(&self.hung).count() as u64;
        quick > nodes / 2 && !self.slow.is_empty() && !self.sync.is_zero() && !self.is_throttled
    }

    /// Injects the faults, and records what clients see. On return, the faults still last.
    pub(crate) async fn keep(&self, shared: &Shared, random: &mut SmallRng) -> Result<(), String> {
        let world = &shared.world;
        let first = settled_leader(world, random).await?;
        let mut sessions = Vec::new();
        for node in world.ids().into_iter().chain([first % 3 + 1]) {
            sessions.push((node, open_session(world, first).await?));
        }
        let (node, extra) =
            sessions.pop().expect("the last one is for the large write or the load");
        // Half of the upsets meet nodes that have not yet measured a slow sync.
        let mut moment = || Duration::from_secs_f64(random.random_range(-8.0..8.0_f64).max(0.0));
        let (before_upset, before_large, term) = (moment(), moment(), latest_term(world));
        let (began, pause_max) = (sim::now(), self.pause_max());
        let ended = began + before_upset + pause_max + OBSERVED_FOR;
        let far = self.has_far_follower.then_some(node);
        shared.recorder.lock().under_slowness =
            Some(UnderSlowness { began, ended, far, ..UnderSlowness::default() });
        self.begin(world, far, ended - began);
        for (node, session) in sessions {
            sim::spawn(write(shared.clone(), node, session, ended));
        }
        sim::spawn(look(shared.clone(), ended));
        if self.is_loaded {
            sim::spawn(load(Arc::clone(world), extra, ended));
        } else if self.is_throttled {
            let (world, bytes) = (Arc::clone(world), (TRANSFER * RATE).as_secs() as usize);
            sim::spawn(async move {
                sim::sleep(before_large).await;
                // The write only occupies the links, so its outcome does not matter.
                drop(
                    world
                        .write(world.leader().unwrap_or(node), request(Some(extra), 1, bytes), STEP)
                        .await,
                );
            });
        }
        sim::sleep(before_upset).await;
        self.upset(world, world.leader().unwrap_or(first)).await;
        let upset = sim::now();
        sim::sleep(ended - upset).await;
        let is_sound =
            |id: &u64| world.lead(*id).is_some() && !self.hung.contains(id) && far != Some(*id);
        for (far, other) in far.iter().flat_map(|far| world.ids().into_iter().map(|id| (*far, id)))
        {
            world.set_round_trip(far, other, Duration::ZERO);
        }
        let sound: BTreeSet<u64> = world.ids().into_iter().filter(is_sound).collect();
        let has_majority = sound.len() > world.ids().len() / 2;
        record(shared, |seen| {
            (seen.upset, seen.sound) = (upset, sound);
            seen.pause_max = has_majority.then_some(pause_max);
            seen.terms = latest_term(world).saturating_sub(term);
            seen.terms_max = 2 * self.changes_max(world.ids().len(), before_large);
        });
        Ok(())
    }

    fn begin(&self, world: &World, far: Option<u64>, lasts: Duration) {
        self.slow.iter().for_each(|id| world.delay_syncs(*id, self.sync));
        self.hung.iter().for_each(|id| world.stall_disk(*id, lasts));
        for from in world.ids() {
            for to in world.ids().into_iter().filter(|to| *to != from) {
                if self.walled.contains(&from) || self.walled.contains(&to) {
                    world.wall(from, to);
                }
                if far == Some(from) {
                    world.set_round_trip(from, to, TOO_FAR);
                }
                if self.is_throttled {
                    world.throttle(from, to, RATE);
                }
            }
        }
    }

    async fn upset(&self, world: &Arc<World>, leader: u64) {
        match self.upset {
            Upset::Nothing => {}
            Upset::HandOver => world.move_lead(leader).await,
            Upset::Kill => world.crash(leader),
            Upset::SwitchOff => {
                world.ids().into_iter().for_each(|to| world.cut(leader, to));
                world.crash(leader);
            }
            Upset::Stall => {
                let working = world.ids().into_iter().filter(|id| !self.hung.contains(id));
                working.for_each(|id| world.stall_disk(id, STALL));
                sim::sleep(STALL).await;
            }
        }
    }

    /// How long a majority with working disks may go without acknowledging a write.
    fn pause_max(&self) -> Duration {
        // A new leader starts the transfer again.
        let transfers = TRANSFER * 2 * u32::from(self.is_throttled);
        let stall = STALL * u32::from(self.upset == Upset::Stall);
        outage_max(Duration::ZERO) + self.sync * SYNCS_MAX + transfers + stall
    }

    /// How often the leader may change: for the upset, and away from a disk that is worse than the others.
    fn changes_max(&self, nodes: usize, before_large: Duration) -> u64 {
        // If the large write is the first to meet the slow disks, the followers have nothing to sync, and look quick.
        let is_hidden = self.is_throttled && before_large < self.sync;
        let is_uneven = is_hidden || !self.hung.is_empty() || (1..nodes).contains(&self.slow.len());
        u64::from(self.upset != Upset::Nothing) + u64::from(is_uneven)
    }
}

async fn open_session(world: &Arc<World>, node: u64) -> Result<u64, String> {
    let opened = world.write(node, request(None, 0, 0), outage_max(Duration::ZERO)).await;
    match opened.map(|response| response.outcome) {
        Ok(Ok(Reply::Session(sessions::Reply::Opened { session, .. }))) => Ok(session),
        other => Err(format!("no session before the faults: {other:?}")),
    }
}

/// Writes through one node, and waits for each answer for as long as the faults last.
async fn write(shared: Shared, node: u64, session: u64, ends: Duration) {
    for seq in (1..).take_while(|_| sim::now() < ends) {
        let sent = sim::now();
        let answer =
            shared.world.write(node, request(Some(session), seq, 1), 2 * (ends - sent)).await;
        if answer.is_ok_and(|response| response.outcome.is_ok()) && sim::now() < ends {
            record(&shared, |seen| seen.written.push(Written { node, sent, answered: sim::now() }));
        }
        sim::sleep(STEP).await;
    }
}

/// Writes through whichever node leads.
async fn load(world: Arc<World>, session: u64, ends: Duration) {
    for seq in (1..).take_while(|_| sim::now() < ends) {
        if let Some(leader) = world.leader() {
            // The other writers show whether writes work.
            drop(world.write(leader, request(Some(session), seq, 1), STEP).await);
        }
        sim::sleep(LOAD_STEP).await;
    }
}

async fn look(shared: Shared, ends: Duration) {
    let world = &shared.world;
    while sim::now() < ends {
        let those = |is_so: fn(&World, u64) -> bool| {
            world.ids().into_iter().filter(|id| is_so(world, *id)).collect()
        };
        let applied = |id| Some((id, world.applied(id)?.header().applied?.index));
        let leader = world.leader().and_then(|id| world.lead(id));
        let look = Look {
            at: sim::now(),
            applied: world.ids().into_iter().filter_map(applied).collect(),
            logged: world.leader().and_then(|id| world.logged(id)).unwrap_or(0),
            served_term: leader.filter(|lead| lead.leader.is_some()).map(|lead| lead.term),
            ready: those(World::is_ready),
            writable: those(World::says_writes_work),
            confident: those(World::counts_on_all),
        };
        world.note(format_args!("{look:?}"));
        record(&shared, |seen| seen.looks.push(look));
        sim::sleep(STEP).await;
    }
}

fn latest_term(world: &World) -> u64 {
    world.ids().into_iter().filter_map(|id| Some(world.lead(id)?.term)).max().unwrap_or(0)
}

fn record(shared: &Shared, change: impl FnOnce(&mut UnderSlowness)) {
    change(shared.recorder.lock().under_slowness.as_mut().expect("the slowness has begun"));
}
