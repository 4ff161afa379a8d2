//! Removes everything from the last state of a random history, with whatever leases, queues and uploads it has.
// guarantee: safe-removal

use std::assert_matches;

use holdfast_machine::removal::{self, Target};
use holdfast_machine::{
    Command, Refusal, Reply, State, changesources, limits, masters, objects, values,
};

use super::random::Random;
use crate::support::Cluster;

pub(crate) fn check(state: &State, random: &mut Random) {
    let cluster = &mut Cluster::resume(state.clone());
    let namespaces: Vec<String> = state.usage().map(|(name, _)| name.clone()).collect();
    for namespace in &namespaces {
        for target in targets(state, namespace) {
            if random.one_in(3) {
                let outcome = remove(cluster, namespace, target);
                assert_matches!(outcome, Ok(_) | Err(Refusal::InUse { .. }));
            }
        }
    }
    cluster.is_sound();
    cluster.clock_ms += limits::LEASE_TTL_MS_MAX;
    cluster.apply(Vec::new());
    let mut lapsed = Cluster::resume(cluster.state.clone());
    for namespace in &namespaces {
        remove(&mut lapsed, namespace, Target::Namespace).expect("no lease lives");
    }
    lapsed.is_sound();
    let successor = lapsed.successor();
    while lapsed.state.next_deadline_ms().is_some_and(|due_ms| due_ms <= lapsed.clock_ms) {
        lapsed.apply(Vec::new());
    }
    for cluster in [lapsed, successor] {
        cluster.is_sound();
        assert_eq!(
            (cluster.state.usage().count(), objects::chunks(&cluster.state).count()),
            (0, 0)
        );
    }
}

fn targets(state: &State, namespace: &str) -> Vec<Target> {
    let objects = values::list_objects(state, namespace, 0, 0).expect("no fault").items;
    let sources = changesources::list(state, namespace, None, None).expect("no fault");
    let masters = masters::list(state, namespace).expect("no fault");
    let objects = objects.iter().map(|it| Target::Object { id: it.id, force: true });
    let sources = sources.iter().map(|it| Target::ChangeSource(it.id));
    objects.chain(sources).chain(masters.iter().map(|it| Target::Master(it.id))).collect()
}

fn remove(cluster: &mut Cluster, namespace: &str, target: Target) -> Result<Reply, Refusal> {
    cluster.run(Command::Removal(removal::Command { namespace: namespace.to_owned(), target }))
}
