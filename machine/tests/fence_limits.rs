//! Tests the limits on a write's fences and on the memory of lost grants, both at the limit and beyond it.
// guarantee: fenced-locks, bounded-resources

use std::assert_matches;

use holdfast_machine::fences::{self, Fence, Write};
use holdfast_machine::limits::{FENCES_MAX, LOST_GRANTS_MAX, NAME_BYTES_MAX};
use holdfast_machine::locks::{self, LOCKS_PER_LEASE_MAX, Slots};
use holdfast_machine::{
    Command, Field, Refusal, Reply, Request, changesources, level, masters, stm,
};

use crate::support::{Cluster, NAMESPACE};

fn at_the_newest_level() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.apply((2..=level::KNOWN).map(|level| Request::raise(level, 0)).collect());
    cluster
}

/// Takes the locks under a new lease. Returns the lease and their fences.
fn hold(cluster: &mut Cluster, names: impl Iterator<Item = String>) -> (u64, Vec<Fence>) {
    let namespace = NAMESPACE.to_owned();
    let open = locks::Command::OpenLease { namespace, ttl_ms: 1_000, grace_ms: 0 };
    let Ok(Reply::Locks(locks::Reply::Lease { lease })) = cluster.run(Command::Locks(open)) else {
        panic!("no lease")
    };
    let fences = names.map(|name| {
        let acquire = locks::Command::Acquire {
            namespace: NAMESPACE.to_owned(),
            name: name.clone(),
            slots: Slots::Count(1),
            lease,
            waits: false,
            first_lease: 0,
        };
        match cluster.run(Command::Locks(acquire)) {
            Ok(Reply::Locks(locks::Reply::Granted { token, .. })) => Fence::Lock { name, token },
            other => panic!("{other:?}"),
        }
    });
    (lease, fences.collect())
}

fn lose(cluster: &mut Cluster, locks: u64) -> Vec<Fence> {
    let (lease, fences) = hold(cluster, (0..locks).map(|nth| nth.to_string()));
    let revoke =
        masters::Command::RevokeLease { namespace: NAMESPACE.to_owned(), lease, idle_ms: None };
    cluster.run(Command::Masters(revoke)).expect("the lease lives");
    fences
}

fn under(fences: &[Fence]) -> Command {
    let namespace = NAMESPACE.to_owned();
    let write = Write::Stm(stm::Command { namespace, comparisons: vec![], writes: vec![] });
    Command::Fences(fences::Command { fences: fences.to_vec(), write })
}

#[test]
fn a_write_has_64_fences_at_most() {
    let mut cluster = at_the_newest_level();
    let names = (0..=FENCES_MAX).map(|nth| format!("{nth:0NAME_BYTES_MAX$}"));
    let (lease, fences) = hold(&mut cluster, names);
    let most = Request { origin: None, command: under(&fences[1..]) };
    assert!(most.encode().expect("it fits").len() <= most.encoded_len_hint());
    assert_matches!(cluster.run(most.command.clone()), Ok(_));
    let refusal = Refusal::OutOfBounds { field: Field::Fences, actual: 65, min: 0, max: 64 };
    assert_eq!(cluster.run(under(&fences)), Err(refusal));
    // The session can store the refusal that names the longest lock.
    let close = masters::Command::CloseLease { namespace: NAMESPACE.to_owned(), lease };
    cluster.run(Command::Masters(close)).expect("the lease lives");
    assert_matches!(cluster.run(most.command), Err(Refusal::GrantEnded { nth: 0, .. }));
}

#[test]
fn a_fence_of_another_namespace_needs_its_level_and_a_valid_name() {
    let request = |bytes| {
        let claim = changesources::Fence { changesource: i64::MAX, token: u64::MAX };
        let fence = Fence::ClaimIn { namespace: "n".repeat(bytes), claim };
        Request {
            origin: None,
            command: under(&vec![fence; FENCES_MAX.try_into().expect("it is small")]),
        }
    };
    let longest = request(NAME_BYTES_MAX);
    assert_eq!(longest.level(), level::FENCE_NAMESPACES);
    assert!(longest.encode().expect("it fits").len() <= longest.encoded_len_hint());
    let mut cluster = at_the_newest_level();
    let mut run = |bytes| cluster.run(request(bytes).command);
    assert_matches!(run(NAME_BYTES_MAX), Err(Refusal::ClaimEnded { nth: 0, .. }));
    assert_matches!(
        run(NAME_BYTES_MAX + 1),
        Err(Refusal::NameTooLong { field: Field::Namespace, .. })
    );
    assert_matches!(run(0), Err(Refusal::NameEmpty { field: Field::Namespace }));
}

#[test]
fn the_newest_lost_grants_are_remembered() {
    let mut cluster = at_the_newest_level();
    // This grant is the oldest, but it is lost last.
    let (lease, oldest) = hold(&mut cluster, ["oldest".to_owned()].into_iter());
    let first = lose(&mut cluster, LOCKS_PER_LEASE_MAX);
    let rows = cluster.state.towards_quota().count;
    for _ in 1..LOST_GRANTS_MAX / LOCKS_PER_LEASE_MAX {
        lose(&mut cluster, LOCKS_PER_LEASE_MAX);
    }
    assert_eq!(cluster.state.towards_quota().count, rows);
    assert_matches!(cluster.run(under(&first[..1])), Err(Refusal::GrantEnded { lost: true, .. }));
    let revoke =
        masters::Command::RevokeLease { namespace: NAMESPACE.to_owned(), lease, idle_ms: None };
    cluster.run(Command::Masters(revoke)).expect("the lease lives");
    assert_matches!(cluster.run(under(&first[..1])), Err(Refusal::GrantEnded { lost: false, .. }));
    assert_matches!(cluster.run(under(&first[1..2])), Err(Refusal::GrantEnded { lost: true, .. }));
    assert_matches!(cluster.run(under(&oldest)), Err(Refusal::GrantEnded { lost: true, .. }));
    cluster.is_sound();
}
