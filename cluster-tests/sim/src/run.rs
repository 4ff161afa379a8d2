//! Runs one simulation: forms a cluster, runs clients under faults, ends the faults, and checks the history.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use holdfast_machine::{Case, Command, Reply, changesources, stm, values};
use holdfast_node::sim::{self, Lead, World, plant};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::clients::{self, Client, NAMESPACE, Shared, transactions};
use crate::history::{History, LeadSeen, Led, Recorder};
use crate::{Plan, Violation, cuts, invariants, nemesis};

/// Number of change sources. All except the first belong to one group.
const SOURCES: usize = 4;
/// How long a cluster may take to form without faults.
const FORM_MAX: Duration = Duration::from_secs(30);
/// Time limit for the clients to finish and for the nodes to catch up, once all injected faults have ended.
const QUIET_MAX: Duration = Duration::from_secs(30);
/// Nodes need this long to find each other only if several of their old addresses are silent.
const LONG_SEARCH: Duration = Duration::from_secs(3);
/// Only a fault makes a sync this long.
const LONG_SYNC: Duration = Duration::from_millis(500);
/// How often the simulation checks which nodes consider themselves the leader.
pub const LOOK_EVERY: Duration = Duration::from_millis(10);

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// A hash of all events of the run. Two runs of the same plan must have the same hash.
    pub trace: u64,
    /// The violations found.
    pub violations: Vec<Violation>,
    /// The rare cases that the run has met.
    pub cases: BTreeSet<Case>,
    /// Statistics of the run.
    pub counts: Counts,
}

/// Statistics of one or more runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// The simulated time.
    pub simulated: Duration,
    /// The number of events in the simulated network and nodes.
    pub events: u64,
    /// The number of writes that were answered.
    pub answered: u64,
    /// The number of writes with an unknown outcome.
    pub unknown: u64,
    /// Linearizable reads.
    pub reads: u64,
    /// Revisions delivered to watchers.
    pub watched: u64,
    /// The number of Raft terms in which a leader was seen.
    pub terms: u64,
    /// Injected faults.
    pub faults: u64,
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Counts) {
        self.simulated += other.simulated;
        self.events += other.events;
        self.answered += other.answered;
        self.unknown += other.unknown;
        self.reads += other.reads;
        self.watched += other.watched;
        self.terms += other.terms;
        self.faults += other.faults;
    }
}

/// Runs a plan on this thread, and returns the result with any violations.
#[must_use]
pub fn run(plan: &Plan) -> Outcome {
    plant::set(plan.plant);
    let recorder = Recorder::default();
    let world = World::new(plan.seed, plan.prints);
    let faults = Arc::new(AtomicU64::new(0));
    let main = simulate(plan.clone(), Arc::clone(&world), recorder.clone(), Arc::clone(&faults));
    // The executor panics on deadlock, or if time stops advancing.
    let done = std::panic::catch_unwind(AssertUnwindSafe(|| sim::run(plan.seed, main)));
    let (trace, events) = world.trace();
    let mut history = recorder.take();
    history.clocks_are_good = plan.clocks_are_good;
    history.round_trip_max = plan.round_trip_max;
    history.ended.faults.extend(world.take_faults());
    let mut violations = Vec::new();
    let simulated = match done {
        Ok(Ok(simulated)) => {
            violations = invariants::check(&history);
            simulated
        }
        Ok(Err(stuck)) => {
            violations.extend(invariants::check(&history));
            violations.push(Violation { invariant: "it_gets_to_its_end", text: stuck });
            Duration::ZERO
        }
        Err(payload) => {
            let text = payload.downcast_ref::<String>().cloned().unwrap_or_default();
            violations.push(Violation { invariant: "it_gets_to_its_end", text });
            Duration::ZERO
        }
    };
    plant::set(None);
    let counts = count(&history, simulated, events, faults.load(Ordering::Relaxed));
    Outcome { trace, violations, cases: Case::take_met(), counts }
}

fn count(history: &History, simulated: Duration, events: u64, faults: u64) -> Counts {
    let answered = history.replies().count() as u64;
    let unknown =
        history.calls.iter().filter(|call| matches!(call.answer, crate::Answer::Unknown)).count();
    let watched: usize = history.segments.iter().map(|segment| segment.revisions.len()).sum();
    Counts {
        simulated,
        events,
        answered,
        unknown: unknown as u64,
        reads: history.reads.len() as u64,
        watched: watched as u64,
        terms: history.leads.len() as u64,
        faults,
    }
}

async fn simulate(
    plan: Plan,
    world: Arc<World>,
    recorder: Recorder,
    faults: Arc<AtomicU64>,
) -> Result<Duration, String> {
    let mut random = SmallRng::seed_from_u64(plan.seed ^ 0x52_75_6e);
    let simulated = form_and_run(&plan, &world, &recorder, &faults, &mut random).await;
    world.end();
    // Give tasks that are still waiting for a node time to notice that the node has stopped.
    sim::sleep(Duration::from_millis(1)).await;
    simulated
}

async fn form_and_run(
    plan: &Plan,
    world: &Arc<World>,
    recorder: &Recorder,
    faults: &Arc<AtomicU64>,
    random: &mut SmallRng,
) -> Result<Duration, String> {
    form(plan, world, random).await?;
    let shared = Shared {
        world: Arc::clone(world),
        recorder: recorder.clone(),
        object: 0,
        sources: Vec::new(),
        gives_up: 0.0,
        stop: Arc::new(AtomicBool::new(false)),
        busy: Arc::new(AtomicU64::new(0)),
    };
    let shared = set_up(shared, plan.gives_up, random).await?;
    sim::spawn(look_who_leads(shared.clone()));
    if plan.is_busy {
        clients::start(&shared, random);
    }
    nemesis::run(plan, &shared, faults, random).await;
    if let Some(cuts) = &plan.cuts {
        let stalled =
            world.ids().into_iter().filter(|id| world.syncs_for(*id) >= LONG_SYNC).collect();
        end_faults(world).await;
        faults.fetch_add(1, Ordering::Relaxed);
        cuts::keep(cuts, plan, &shared, &stalled, random).await?;
    }
    if let Some(slowness) = &plan.slowness {
        faults.fetch_add(1, Ordering::Relaxed);
        slowness.keep(&shared, random).await?;
    }
    settle(plan, &shared, random).await?;
    Ok(sim::now())
}

/// Forms the cluster as an operator would: one node forms it, and the others join.
pub(crate) async fn form(
    plan: &Plan,
    world: &Arc<World>,
    random: &mut SmallRng,
) -> Result<(), String> {
    for id in 1..=plan.nodes {
        plan.add_machine(world, id, random);
        world.tell(id, if id == 1 { &[] } else { &[1] });
        world.start(id, id == 1).await;
    }
    let given_up = sim::now() + FORM_MAX;
    while world.voters(1).len() < plan.nodes as usize {
        if sim::now() > given_up {
            return Err(format!("the only voters are {:?}", world.voters(1)));
        }
        sim::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

/// Creates the data that clients work on.
async fn set_up(
    mut shared: Shared,
    gives_up: f64,
    random: &mut SmallRng,
) -> Result<Shared, String> {
    let mut client = Client::new(0, &shared, random);
    let command = values::Command::GetObjectId {
        namespace: NAMESPACE.to_owned(),
        name: "simulated".to_owned(),
        class_name: "Test".to_owned(),
    };
    shared.object = match client.write(Command::State(command)).await {
        Some(Ok(Reply::State(values::Reply::ObjectId(id)))) => id,
        other => return Err(format!("no object: {other:?}")),
    };
    for number in 0..SOURCES {
        let namespace = || NAMESPACE.to_owned();
        let name = format!("source-{number}");
        let find = changesources::Command::FindId { namespace: namespace(), name };
        let found = client.write(Command::ChangeSources(find)).await;
        let Some(Ok(Reply::ChangeSources(changesources::Reply::Id(changesource)))) = found else {
            return Err(format!("no change source: {found:?}"));
        };
        shared.sources.push(changesource);
        if number > 0 {
            let group = Some("group".to_owned());
            let namespace = namespace();
            let set = changesources::Command::SetGroup { namespace, changesource, group };
            let grouped = client.write(Command::ChangeSources(set)).await;
            if !matches!(grouped, Some(Ok(_))) {
                return Err(format!("no group: {grouped:?}"));
            }
        }
    }
    let began = client.write(transactions::first()).await;
    if !matches!(began, Some(Ok(Reply::Stm(stm::Reply::Committed)))) {
        return Err(format!("no variables: {began:?}"));
    }
    shared.gives_up = gives_up;
    let mut history = shared.recorder.lock();
    (history.object, history.sources) = (shared.object, shared.sources.clone());
    drop(history);
    Ok(shared)
}

/// Records the leader of each term, even if no other node knows that leader. Also records entries that were applied
/// although too few voters had them on disk.
async fn look_who_leads(shared: Shared) {
    while !shared.stop.load(Ordering::Relaxed) {
        for node in shared.world.ids() {
            if let Some(term) = shared.world.led_term(node) {
                let (seen, now) = (LeadSeen { term, node }, sim::now());
                let is_ready = shared.world.lead(node) == Some(Lead { term, leader: Some(node) });
                let mut history = shared.recorder.lock();
                let new = Led { first: now, last: now, ready: None };
                let led = history.leads.entry(seen).or_insert(new);
                led.last = now;
                led.ready = led.ready.or(is_ready.then_some(now));
            }
            if let Some(found) = shared.world.too_few_copies(node) {
                shared.recorder.lock().too_few_copies.insert(found);
            }
        }
        sim::sleep(LOOK_EVERY).await;
    }
}

/// Whether any node's membership has an outdated address of a voter.
fn has_old_addresses(world: &World) -> bool {
    let ids = world.ids();
    let is_old = |id, voter| ids.contains(&voter) && !world.knows_place(id, voter);
    ids.iter().any(|id| world.voters(*id).into_iter().any(|voter| is_old(*id, voter)))
}

async fn end_faults(world: &Arc<World>) {
    world.heal();
    for id in world.ids() {
        world.start(id, false).await;
    }
}

/// Ends all injected faults, and waits until the clients have finished and the nodes have caught up.
async fn settle(plan: &Plan, shared: &Shared, random: &mut SmallRng) -> Result<(), String> {
    let world = &shared.world;
    end_faults(world).await;
    let healed = sim::now();
    shared.recorder.lock().ended.healed = healed;
    shared.recorder.lock().ended.has_old_addresses = has_old_addresses(world);
    let mut client = Client::new(usize::MAX, shared, random);
    let command = values::Command::Set {
        namespace: NAMESPACE.to_owned(),
        object: shared.object,
        name: "last".to_owned(),
        value: b"last".as_slice().into(),
        if_revision: None,
        fence: None,
        noted_revision: None,
    };
    let given_up = healed + QUIET_MAX;
    while !matches!(client.write(Command::State(command.clone())).await, Some(Ok(_))) {
        if sim::now() > given_up {
            let voters = |id| {
                let changing = if world.is_changing(id) { ", changing" } else { "" };
                format!("n{id} knows the voters {:?}{changing}", world.voters(id))
            };
            let voters = world.ids().into_iter().map(voters).collect::<Vec<_>>().join("; ");
            return Err(format!("no write since all was healed {QUIET_MAX:?} ago: {voters}"));
        }
    }
    if shared.recorder.lock().ended.has_old_addresses && sim::now() > healed + LONG_SEARCH {
        Case::LongSearch.meet();
    }
    shared.recorder.lock().ended.wrote = Some(sim::now());
    // Run a little longer, so that every client sees a healthy cluster again.
    sim::sleep(Duration::from_secs(2).min(plan.lasts)).await;
    shared.stop.store(true, Ordering::Relaxed);
    let given_up = sim::now() + QUIET_MAX;
    loop {
        // Skip nodes that are permanently excluded.
        let nodes: Vec<u64> =
            world.ids().into_iter().filter(|id| world.away(*id).is_none()).collect();
        let states: BTreeMap<_, _> =
            nodes.iter().filter_map(|id| Some((*id, world.applied(*id)?))).collect();
        let mut applied = states.values().map(|state| state.header().applied);
        let first = applied.next();
        let is_level = states.len() == nodes.len() && applied.all(|at| Some(at) == first);
        let is_changing = nodes.iter().any(|id| world.is_changing(*id));
        let is_quiet = shared.busy.load(Ordering::Relaxed) == 0 && !is_changing;
        if is_quiet && is_level {
            let missing = nodes.iter().flat_map(|id| world.bodies_missing(*id)).collect();
            let mut history = shared.recorder.lock();
            (history.ended.states, history.ended.bodies_missing) = (states, missing);
            return Ok(());
        }
        if sim::now() > given_up {
            let busy = shared.busy.load(Ordering::Relaxed);
            let at: Vec<_> = states.iter().map(|(id, s)| (id, s.header().applied)).collect();
            let members =
                if is_changing { "a change of the members is not complete, " } else { "" };
            return Err(format!("{members}{busy} clients are not done, nodes are at {at:?}"));
        }
        sim::sleep(Duration::from_millis(random.random_range(20..40))).await;
    }
}
