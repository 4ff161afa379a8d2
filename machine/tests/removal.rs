//! Removals that meet leases which no script can make: lapsed ones that still have rows, and withheld ones.
// guarantee: safe-removal

use std::assert_matches;

use holdfast_machine::limits::LEASES_ENDED_PER_ENTRY_MAX;
use holdfast_machine::removal::{self, Target};
use holdfast_machine::{Command, Refusal, Reply, Request, changesources, level, masters};

use crate::support::{Cluster, NAMESPACE};

/// A cluster in which each of `count` masters owns or awaits change source 1. The first owns it, and lapses last.
fn contended(count: usize) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.apply((2..=level::KNOWN).map(|level| Request::raise(level, 0)).collect());
    let find = changesources::Command::FindId { namespace: NAMESPACE.into(), name: "git".into() };
    cluster.run(Command::ChangeSources(find)).expect("a valid request");
    for ttl_ms in (1000..1000 + count as u64).rev() {
        let (namespace, name, instance) = (NAMESPACE.into(), format!("m{ttl_ms}"), [1; 32]);
        let open = masters::Command::OpenLease { namespace, name, instance, ttl_ms, grace_ms: 0 };
        let reply = cluster.run(Command::Masters(open));
        let Ok(Reply::Masters(masters::Reply::Lease { lease, .. })) = reply else { panic!() };
        let wait =
            changesources::Command::Await { namespace: NAMESPACE.into(), changesource: 1, lease };
        cluster.run(Command::ChangeSources(wait)).expect("a valid request");
    }
    cluster
}

fn remove(cluster: &mut Cluster, target: Target) -> Result<Reply, Refusal> {
    cluster.run(Command::Removal(removal::Command { namespace: NAMESPACE.into(), target }))
}

const TARGETS: [Target; 3] = [Target::ChangeSource(1), Target::Master(1), Target::Namespace];

#[test]
fn a_lapsed_lease_that_still_has_rows_keeps_nothing() {
    for target in TARGETS {
        let mut cluster = contended(2 * LEASES_ENDED_PER_ENTRY_MAX);
        cluster.clock_ms += 2000;
        remove(&mut cluster, target).expect("all leases have lapsed");
        cluster.is_sound();
        cluster.apply(Vec::new());
        cluster.is_sound();
        assert!(!removal::has_work(&cluster.state));
    }
}

#[test]
fn a_withheld_lease_keeps_what_it_holds() {
    for target in TARGETS {
        let mut restored = contended(1).successor();
        let refused = remove(&mut restored, target);
        assert_matches!(&refused, Err(Refusal::InUse { holder, .. }) if holder == "master m1000");
        restored.clock_ms += 1000;
        remove(&mut restored, target).expect("the placeholder has lapsed");
        restored.is_sound();
    }
}
