//! Lifetimes at the limits: how much one entry expires, what they cost, and the jumps of the clock in a restore.

use std::collections::BTreeSet;

use holdfast_machine::limits::{
    VALUE_BYTES_MAX, VALUES_EXPIRED_PER_ENTRY_MAX, VALUES_EXPIRED_PER_TICK_MAX,
};
use holdfast_machine::values::{self, Lifetime};
use holdfast_machine::{Command, Content, Reply, Request, import, level, masters, objects};

use crate::support::{Cluster, NAMESPACE};

const DAY_MS: u64 = 86_400_000;

fn with_object() -> Cluster {
    let mut cluster = Cluster::new();
    let [namespace, name, class_name] = [NAMESPACE, "object", "class"].map(str::to_owned);
    let object = values::Command::GetObjectId { namespace, name, class_name };
    cluster.run(Command::State(object)).expect("an object");
    cluster
}

/// Imports `count` values whose names begin with `prefix`, in one entry.
fn import(cluster: &mut Cluster, prefix: &str, count: u64, bytes: usize, remaining_ms: u64) {
    let value = || vec![b'7'; bytes].into();
    let row = |nth| import::Row::item(1, format!("{prefix}{nth}"), value(), Some(remaining_ms));
    let (namespace, rows) = (NAMESPACE.to_owned(), (0..count).map(row).collect());
    let reply = cluster.run(Command::Import(import::Command { namespace, rows }));
    assert_eq!(reply, Ok(Reply::Import(import::Reply { written: count })));
}

fn set(name: &str, expire_ms: Option<u64>) -> Command {
    let (namespace, name, value) = (NAMESPACE.to_owned(), name.to_owned(), [b'7'; 200].into());
    let (object, if_revision, fence, noted_revision) = (1, None, None, None);
    let set =
        values::Command::Set { namespace, object, name, value, if_revision, fence, noted_revision };
    Command::State(set.with_lifetime(Lifetime::Replace(expire_ms)))
}

fn count(cluster: &Cluster) -> u64 {
    cluster.state.usage_of(NAMESPACE).of(Content::Values).count
}

fn remaining_ms(cluster: &Cluster, name: &str) -> Option<u64> {
    values::get(&cluster.state, NAMESPACE, 1, name).expect("no fault")?.remaining_ms
}

// guarantee: value-lifetimes, bounded-resources
#[test]
fn an_entry_expires_a_bounded_number_and_a_lease_never_waits_for_the_rest() {
    let cluster = &mut with_object();
    let empty = cluster.state.usage_of(NAMESPACE).of(Content::Values);
    import(cluster, "a", 1000, 1, 1000);
    let [namespace, name] = [NAMESPACE, "master"].map(str::to_owned);
    let (instance, ttl_ms, grace_ms) = ([7; 32], 1001, 0);
    let lease = masters::Command::OpenLease { namespace, name, instance, ttl_ms, grace_ms };
    cluster.run(Command::Masters(lease)).expect("a lease");

    cluster.clock_ms = 1000;
    cluster.run(set("plain", None)).expect("a write");
    assert_eq!(count(cluster), 1001 - VALUES_EXPIRED_PER_ENTRY_MAX);
    assert_eq!(remaining_ms(cluster, "a999"), Some(1), "an overdue value is still there");
    let deadlines = [cluster.state.next_deadline_ms(), cluster.state.next_urgent_deadline_ms()];
    assert_eq!(deadlines, [Some(1000), Some(1001)]);

    cluster.clock_ms = 1001;
    cluster.apply(Vec::new());
    assert_eq!(count(cluster), 1001 - VALUES_EXPIRED_PER_ENTRY_MAX - VALUES_EXPIRED_PER_TICK_MAX);
    assert!(!cluster.state.has_lease());
    cluster.apply(Vec::new());
    assert_eq!((count(cluster), values::next_expiry_ms(&cluster.state)), (1, None));
    let (namespace, name) = (NAMESPACE.to_owned(), "plain".to_owned());
    let delete = values::Command::Delete { namespace, object: 1, name, fence: None };
    cluster.run(Command::State(delete)).expect("a delete");
    assert_eq!(cluster.state.usage_of(NAMESPACE).of(Content::Values), empty);
    cluster.is_sound();
}

// guarantee: value-lifetimes, bounded-resources
#[test]
fn a_tick_expires_one_of_the_largest_values() {
    let cluster = &mut with_object();
    for prefix in ["a", "b"] {
        import(cluster, prefix, 1, VALUE_BYTES_MAX, 1000);
    }
    cluster.clock_ms = 1000;
    cluster.apply(Vec::new());
    assert_eq!(count(cluster), 1);
}

// guarantee: value-lifetimes, bounded-resources
#[test]
fn expiry_keeps_up_with_the_fullest_entries_without_a_tick() {
    for (per_entry, bytes) in [(1000, 1), (200, 8192)] {
        let cluster = &mut with_object();
        for round in 0..3 {
            cluster.clock_ms += 1000;
            import(cluster, &format!("{round}-"), per_entry, bytes, 1000);
            assert_eq!(count(cluster), per_entry);
        }
        cluster.is_sound();
    }
}

// guarantee: value-lifetimes, bounded-resources
#[test]
fn a_lifetime_counts_against_the_quota_once_and_needs_its_level() {
    let cluster = &mut with_object();
    let mut write = |expire_ms| {
        let request = Request { origin: None, command: set("key", expire_ms) };
        let (growth, level) = (cluster.state.growth(&request), request.level());
        cluster.run(request.command).expect("a write");
        (growth, level, cluster.state.usage_of(NAMESPACE).of(Content::Values).bytes)
    };
    let (plain, first, renewed) = (write(None), write(Some(DAY_MS)), write(Some(2 * DAY_MS)));
    assert_eq!((plain.1, first.1), (level::FIRST, level::LIFETIMES));
    assert!((1..=first.0).contains(&(first.2 - plain.2)), "{plain:?} {first:?}");
    assert!(first.2 - plain.2 < plain.2 / 5, "{plain:?} {first:?}");
    assert_eq!(renewed, (0, level::LIFETIMES, first.2), "a renewal works at a full quota");
    assert_eq!(write(None), (0, level::FIRST, plain.2));
}

// guarantee: value-lifetimes, safe-restore
#[test]
fn restores_keep_the_remaining_time() {
    let mut cluster = with_object();
    import(&mut cluster, "short", 1, 1, 1500);
    import(&mut cluster, "long", 1, 1, 30 * DAY_MS);
    let upload = objects::Command::OpenUpload { namespace: NAMESPACE.to_owned(), idle_ms: DAY_MS };
    cluster.run(Command::Objects(upload)).expect("an upload");
    cluster.clock_ms = 500;
    cluster.apply(Vec::new());
    let both = |cluster: &Cluster| ["short0", "long0"].map(|name| remaining_ms(cluster, name));
    let before = both(&cluster);
    assert_eq!(before, [Some(1000), Some(30 * DAY_MS - 500)]);

    // A salvage jumps to the deadline of the upload.
    cluster.state.remove_lost(&BTreeSet::new()).expect("no fault");
    assert_eq!((cluster.state.header().clock_ms, both(&cluster)), (DAY_MS, before));
    let cluster = &mut cluster.successor().successor();
    assert_eq!(both(cluster), before);
    cluster.is_sound();

    cluster.run(set("new", Some(1000))).expect("a write");
    let due_ms = cluster.clock_ms + 1000;
    assert_eq!(values::next_expiry_ms(&cluster.state), Some(due_ms.next_multiple_of(250)));
    for (clock_ms, left) in [(due_ms - 1, 3), (due_ms, 1)] {
        cluster.clock_ms = clock_ms;
        cluster.apply(Vec::new());
        assert_eq!(count(cluster), left);
    }
}
