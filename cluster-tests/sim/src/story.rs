//! Scripted scenarios that start with a healthy cluster. Each reproduces a bug that a random simulation once found.

use std::sync::Arc;
use std::time::Duration;

use holdfast_node::sim::{self, World};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;

use crate::{Plan, run};

/// How long `until` waits for its condition before it fails the test.
const SOON: Duration = Duration::from_secs(10);
/// How often `until` checks its condition. This is often enough to see each step that a node takes.
const LOOK_EVERY: Duration = Duration::from_micros(100);

/// Forms a cluster of `nodes` nodes and runs a scenario on it.
///
/// # Panics
/// If a node had an internal fault.
pub fn story(nodes: u64, tell: impl AsyncFnOnce(&Arc<World>)) {
    let near = Duration::ZERO;
    let plan = Plan {
        nodes,
        clocks_are_good: true,
        round_trip_max: near,
        ..Plan::of(nodes, Duration::ZERO)
    };
    let world = World::new(plan.seed, plan.prints);
    sim::run(plan.seed, async {
        run::form(&plan, &world, &mut SmallRng::seed_from_u64(plan.seed)).await.unwrap();
        tell(&world).await;
        world.end();
        // Give tasks that are still waiting for a node time to notice that the node has stopped.
        sim::sleep(Duration::from_millis(1)).await;
    });
    assert_eq!(world.take_faults(), Vec::<String>::new());
}

/// Waits until a condition holds.
///
/// # Panics
/// If the wait takes longer than ten seconds.
pub async fn until(what: &str, is_so: impl Fn() -> bool) {
    let given_up = sim::now() + SOON;
    while !is_so() {
        assert!(sim::now() < given_up, "{what}: not within {SOON:?}");
        sim::sleep(LOOK_EVERY).await;
    }
}
