//! A successor withholds what old leases held, for their whole ttl.
// guarantee: safe-restore, lost-locks-are-reported

use holdfast_machine::locks::{self, LABEL_BYTES_MAX, Requester, Slots, WITHHELD, Want};
use holdfast_machine::{Command, Refusal, Reply, Request, changesources, level, masters};

use crate::support::{Cluster, NAMESPACE};

fn cluster() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.apply((2..=level::KNOWN).map(|level| Request::raise(level, 0)).collect());
    cluster
}

/// Asks for the lock under a new lease, and returns the lease.
fn ask(cluster: &mut Cluster, want: &Want, ttl_ms: u64, label: &str) -> u64 {
    let open = locks::Command::OpenLease { namespace: NAMESPACE.into(), ttl_ms, grace_ms: 0 };
    let reply = cluster.run(Command::Locks(open));
    let Ok(Reply::Locks(locks::Reply::Lease { lease })) = reply else { panic!("{reply:?}") };
    let ask = locks::Command::Ask {
        namespace: NAMESPACE.into(),
        name: "a".into(),
        want: want.clone(),
        lease,
        waits: true,
        first_lease: 0,
        requester: Some(Requester { host: "h".into(), pid: 7, label: label.into() }),
    };
    cluster.run(Command::Locks(ask)).expect("a valid request");
    lease
}

fn holders(cluster: &Cluster) -> Vec<locks::Holder> {
    locks::get(&cluster.state, NAMESPACE, "a").expect("no fault").expect("a lock").holders
}

fn slot_of(cluster: &Cluster, lease: u64) -> Option<u64> {
    holders(cluster).iter().find(|it| it.lease == lease).map(|it| it.slot)
}

fn pass(cluster: &mut Cluster, ms: u64) {
    cluster.clock_ms += ms;
    cluster.apply(Vec::new());
    cluster.is_sound();
}

#[test]
fn a_slot_is_withheld_for_the_whole_ttl_and_the_old_lease_is_lost() {
    let (mut old, two) = (cluster(), &Want::Slots(Slots::Count(2)));
    ask(&mut old, two, 1000, "");
    let lease = ask(&mut old, two, 9000, "");
    pass(&mut old, 8999);
    let new = &mut old.successor();
    let renew = masters::Command::KeepAlive { namespace: NAMESPACE.into(), lease };
    assert_eq!(new.run(Command::Masters(renew)), Err(Refusal::LeaseLost { lease }));
    let [first, second] = [(); 2].map(|()| ask(new, two, 50_000, ""));
    pass(new, 8999);
    assert_eq!([slot_of(new, first), slot_of(new, second)], [Some(0), None]);
    let withholding = locks::Withholding { names: ["a".to_owned()].into(), remaining_ms: 1 };
    assert_eq!(locks::withheld(&new.state), Ok([(NAMESPACE.to_owned(), withholding)].into()));
    assert_eq!(
        ["a", "b"].map(|name| locks::withheld_ms(&new.state, NAMESPACE, name)),
        [Ok(1), Ok(0)]
    );
    pass(new, 1);
    assert_eq!(locks::withheld(&new.state), Ok([].into()));
    assert_eq!(slot_of(new, second), Some(1));
}

#[test]
fn a_waiter_may_have_taken_the_whole_lock_since() {
    let (mut old, shared) = (cluster(), &Want::Units { capacity: 8, weight: 1 });
    ask(&mut old, shared, 1000, "");
    ask(&mut old, &Want::Slots(Slots::Count(1)), 9000, "");
    let new = &mut old.successor();
    let reader = ask(new, shared, 50_000, "");
    pass(new, 8999);
    assert_eq!(slot_of(new, reader), None);
    pass(new, 1);
    assert_eq!(slot_of(new, reader), Some(0));
}

#[test]
fn a_label_is_marked_once_and_stays_within_its_limit() {
    let room = usize::try_from(LABEL_BYTES_MAX).unwrap() - WITHHELD.len() - 2;
    let (fits, shorter) = ("x".repeat(room), "x".repeat(room - 1));
    for (label, kept) in [(&fits, &fits), (&format!("{shorter}ä"), &shorter)] {
        let mut old = cluster();
        ask(&mut old, &Want::Slots(Slots::Count(1)), 1000, label);
        let marked = Requester { host: "h".into(), pid: 7, label: format!("{WITHHELD}: {kept}") };
        assert_eq!(holders(&old.successor().successor())[0].party.requester, Some(marked));
    }
}

/// Opens a master's lease and awaits change source 1. Returns false if the name is taken.
fn stand_by(cluster: &mut Cluster, name: &str, instance: u8, ttl_ms: u64) -> bool {
    let (namespace, name, instance) = (NAMESPACE.into(), name.into(), [instance; 32]);
    let open = masters::Command::OpenLease { namespace, name, instance, ttl_ms, grace_ms: 0 };
    let reply = cluster.run(Command::Masters(open)).expect("a valid request");
    let Reply::Masters(masters::Reply::Lease { lease, .. }) = reply else { return false };
    let wait =
        changesources::Command::Await { namespace: NAMESPACE.into(), changesource: 1, lease };
    cluster.run(Command::ChangeSources(wait)).expect("a valid request");
    true
}

#[test]
fn a_change_source_is_withheld_until_the_ttl_has_passed_or_its_master_returns() {
    let owner = |cluster: &Cluster| {
        let source = changesources::get(&cluster.state, NAMESPACE, 1).unwrap().unwrap();
        source.claimant.unwrap().master_name
    };
    let mut old = cluster();
    let find = changesources::Command::FindId { namespace: NAMESPACE.into(), name: "git".into() };
    old.run(Command::ChangeSources(find)).unwrap();
    assert!(stand_by(&mut old, "a", 1, 1000) && stand_by(&mut old, "b", 2, 9000));

    let new = &mut old.successor();
    assert!(stand_by(new, "c", 3, 50_000) && !stand_by(new, "a", 4, 1000));
    pass(new, 8999);
    assert_eq!(owner(new), "a");
    pass(new, 1);
    assert_eq!(owner(new), "c");

    let new = &mut old.successor();
    assert!(stand_by(new, "c", 3, 50_000) && stand_by(new, "a", 1, 1000));
    assert_eq!(owner(new), "c");
}
