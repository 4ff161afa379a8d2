//! Cuts that last, and leave a majority of the voters connected.
//!
//! The nemesis ends each fault within seconds, which hides a cluster that only waits for the repair. These cuts stay
//! for twice the time that the cluster may need, while the `witnesses` write and watch at every node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use holdfast_machine::Case;
use holdfast_node::sim::{self, World};
use rand::RngExt as _;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use crate::clients::Shared;
use crate::history::UnderCuts;
use crate::invariants::outage_max;
use crate::{Pattern, Plan, witnesses};

/// How long a healthy cluster may take to reach the moment of the cuts.
const MOMENT_MAX: Duration = Duration::from_secs(30);
/// Often enough to see a leader before its first commit.
const LOOK_EVERY: Duration = Duration::from_micros(500);
/// How long a node whose answers are lost still hears its leader, until their connection times out.
const ONE_WAY_HEARD: Duration = Duration::from_secs(3);

/// The lasting cuts of a run.
#[derive(Clone, Debug)]
pub struct Cuts {
    /// When the links are cut.
    pub moment: Moment,
    /// The links to cut. With `None` the seed chooses them, cuts some in one direction only, and may kill nodes.
    pub pattern: Option<Pattern>,
    /// What the cut links lose.
    pub loss: Loss,
}

/// What a cut link loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Every message.
    All,
    /// Only large messages, as with a wrong MTU.
    Large,
    /// The seed chooses for each link and direction.
    Mixed,
}

impl Loss {
    fn cut(self, world: &World, from: u64, to: u64, random: &mut SmallRng) {
        if self == Loss::All || (self == Loss::Mixed && random.random_bool(0.5)) {
            world.cut(from, to);
        } else {
            world.narrow(from, to);
        }
    }
}

/// What the cluster is doing when its links are cut.
#[derive(Clone, Copy, Debug)]
pub enum Moment {
    /// It has a settled leader.
    Calm,
    /// It is recovering from the faults of the nemesis.
    Recovery,
    /// A leader has just won its election.
    Election,
    /// A new node is becoming a voter.
    Join,
    /// A voter is being removed.
    Removal,
}

impl Moment {
    pub(crate) const ALL: [Moment; 5] =
        [Moment::Calm, Moment::Recovery, Moment::Election, Moment::Join, Moment::Removal];
}

/// Cuts links, and records what clients see meanwhile. On return, the links are still cut. The `stalled` nodes were in
/// a long sync when the earlier faults ended.
pub(crate) async fn keep(
    cuts: &Cuts,
    plan: &Plan,
    shared: &Shared,
    stalled: &BTreeSet<u64>,
    random: &mut SmallRng,
) -> Result<(), String> {
    let world = &shared.world;
    let voters = [world.ids(), reach(cuts.moment, plan, world, random).await?];
    let mut nodes = world.ids();
    nodes.shuffle(random);
    nodes.sort_by_key(|id| Some(*id) != world.leader());
    match &cuts.pattern {
        Some(pattern) => pattern
            .cuts()
            .for_each(|(from, to)| cuts.loss.cut(world, nodes[from], nodes[to], random)),
        None => {
            let majority = majority(nodes, &voters, random);
            Case::SyncOutlastsFaults.meet_if(!majority.is_disjoint(stalled));
            cut_around(&majority, cuts.loss, world, random);
        }
    }
    // A narrow link shows only once a large message has blocked a connection, which then has to time out.
    let outage_max = outage_max(plan.round_trip_max) * if cuts.loss == Loss::All { 1 } else { 2 };
    let watch_max =
        outage_max + if cuts.pattern.is_some() { Duration::ZERO } else { ONE_WAY_HEARD };
    let (began, ended) = (sim::now(), sim::now() + outage_max + watch_max);
    shared.recorder.lock().under_cuts =
        Some(UnderCuts { began, ended, outage_max, watch_max, ..UnderCuts::default() });
    witnesses::start(shared, cuts.loss, ended);
    sim::sleep(ended - began).await;
    Ok(())
}

/// Brings the cluster to this moment. Returns the voters that it has once a change of its members is complete.
async fn reach(
    moment: Moment,
    plan: &Plan,
    world: &Arc<World>,
    random: &mut SmallRng,
) -> Result<Vec<u64>, String> {
    let mut voters = world.ids();
    match moment {
        Moment::Recovery => {}
        Moment::Calm => drop(settled_leader(world, random).await?),
        Moment::Election => {
            let (leader, moving) = (settled_leader(world, random).await?, Arc::clone(world));
            let term = world.led_term(leader);
            sim::spawn(async move { moving.move_lead(leader).await });
            wait("an election", || world.leader().filter(|id| world.led_term(*id) > term)).await?;
        }
        Moment::Join => {
            let new = plan.nodes + 1;
            settled_leader(world, random).await?;
            plan.add_machine(world, new, random);
            world.tell(new, &voters);
            world.start(new, false).await;
            voters.push(new);
            into_change(plan, world, random).await?;
        }
        Moment::Removal => {
            let (leader, removing) = (settled_leader(world, random).await?, Arc::clone(world));
            let leaving = *voters.choose(random).expect("there are voters");
            // The cuts may keep the call from succeeding.
            sim::spawn(async move { drop(removing.remove(leader, leaving).await) });
            voters.retain(|id| *id != leaving);
            into_change(plan, world, random).await?;
        }
    }
    Ok(voters)
}

/// Waits until the nodes have measured their links, and all follow one leader.
pub(crate) async fn settled_leader(world: &World, random: &mut SmallRng) -> Result<u64, String> {
    sim::sleep(Duration::from_millis(random.random_range(2000..3000))).await;
    let follows = |id, leader| {
        world.lead(id).is_some_and(|lead| lead.leader == Some(leader))
            && world.settled_voters(id) == world.ids()
    };
    let is_settled = |leader: &u64| world.ids().into_iter().all(|id| follows(id, *leader));
    wait("a settled leader", || world.leader().filter(is_settled)).await
}

/// Waits until some point of the two commits that change the voters.
async fn into_change(plan: &Plan, world: &World, random: &mut SmallRng) -> Result<(), String> {
    wait("a change of the voters", || world.leader().filter(|id| world.is_changing(*id))).await?;
    let commit = Duration::from_millis(5) + plan.round_trip_max;
    sim::sleep(commit.mul_f64(random.random_range(0.0..2.0))).await;
    Ok(())
}

async fn wait(what: &str, find: impl Fn() -> Option<u64>) -> Result<u64, String> {
    let given_up = sim::now() + MOMENT_MAX;
    while sim::now() < given_up {
        if let Some(found) = find() {
            return Ok(found);
        }
        sim::sleep(LOOK_EVERY).await;
    }
    Err(format!("the cuts have waited {MOMENT_MAX:?} for {what}"))
}

/// Picks a bare majority of each set of voters. It usually leaves out the leader, which is the first of `nodes`.
fn majority(mut nodes: Vec<u64>, voters: &[Vec<u64>], random: &mut SmallRng) -> BTreeSet<u64> {
    if random.random_bool(0.2) {
        nodes.reverse();
    }
    let mut chosen = BTreeSet::new();
    for voters in voters {
        while voters.iter().filter(|id| chosen.contains(*id)).count() <= voters.len() / 2 {
            chosen.extend(nodes.pop());
        }
    }
    chosen
}

/// Kills nodes and cuts links at random, except for the nodes of `majority` and the links between them.
fn cut_around(majority: &BTreeSet<u64>, loss: Loss, world: &World, random: &mut SmallRng) {
    let share = random.random_range(0.2..0.7);
    for from in world.ids() {
        if !majority.contains(&from) && random.random_bool(0.1) {
            world.crash(from);
        }
        for to in world.ids().into_iter().filter(|to| *to != from) {
            if !(majority.contains(&from) && majority.contains(&to)) && random.random_bool(share) {
                loss.cut(world, from, to, random);
            }
        }
    }
}
