//! Tests each limit on locks, both at the limit and beyond it.
// guarantee: lock-slots, bounded-resources

use std::assert_matches;

use holdfast_machine::limits::{GRANTS_PER_ENTRY_MAX, PAGE_MAX, WAITERS_PER_SOURCE_MAX};
use holdfast_machine::locks::{
    self, AHEAD_EXACT_MAX, CAPACITY_MAX, HOST_BYTES_MAX, LABEL_BYTES_MAX, LOCKS_PER_LEASE_MAX,
    Requester, SLOTS_BYTES_MAX, SLOTS_MAX, Slots, Want,
};
use holdfast_machine::{Command, Refusal, Reply, masters};

use crate::support::{Cluster, NAMESPACE};

impl Cluster {
    fn lock_lease(&mut self) -> u64 {
        let namespace = NAMESPACE.to_owned();
        let open = locks::Command::OpenLease { namespace, ttl_ms: 1_000, grace_ms: 0 };
        match self.run(Command::Locks(open)) {
            Ok(Reply::Locks(locks::Reply::Lease { lease })) => lease,
            other => panic!("{other:?}"),
        }
    }

    /// Requests the lock. Returns true if the lease got a slot, and false if it was queued.
    fn acquire(&mut self, lease: u64, name: &str, slots: Slots) -> Result<bool, Refusal> {
        let (namespace, name) = (NAMESPACE.to_owned(), name.to_owned());
        let acquire =
            locks::Command::Acquire { namespace, name, slots, lease, waits: true, first_lease: 0 };
        let reply = self.run(Command::Locks(acquire))?;
        Ok(matches!(reply, Reply::Locks(locks::Reply::Granted { .. })))
    }

    /// Asks for one unit of a large capacity, using the longest allowed requester description. Returns the number of
    /// leases ahead in the queue, or `None` if the lock was granted.
    fn share(&mut self, lease: u64, name: &str) -> Result<Option<u64>, &'static str> {
        let text = |bytes| (0..bytes).map(|_| 'x').collect();
        let (host, label) = (text(HOST_BYTES_MAX), text(LABEL_BYTES_MAX));
        let ask = locks::Command::Ask {
            namespace: NAMESPACE.to_owned(),
            name: name.to_owned(),
            want: Want::Units { capacity: CAPACITY_MAX, weight: 1 },
            lease,
            waits: true,
            first_lease: 0,
            requester: Some(Requester { host, pid: 1, label }),
        };
        let reply = self.run(Command::Locks(ask)).map_err(|refusal| refusal.reason())?;
        if let Reply::Locks(locks::Reply::Waiting { ahead }) = reply {
            return Ok(Some(ahead));
        }
        assert_matches!(reply, Reply::Locks(locks::Reply::Granted { .. }));
        Ok(None)
    }
}

#[test]
fn a_lock_has_at_most_so_many_holders_and_waiters() {
    let mut cluster = Cluster::new();
    let mut next = |slots| {
        let lease = cluster.lock_lease();
        cluster.acquire(lease, "kit", Slots::Count(slots)).map_err(|refusal| refusal.reason())
    };
    assert_eq!([next(0), next(SLOTS_MAX + 1)], [Err("OUT_OF_BOUNDS"); 2]);
    for nth in 0..SLOTS_MAX + WAITERS_PER_SOURCE_MAX {
        assert_eq!(next(SLOTS_MAX), Ok(nth < SLOTS_MAX));
    }
    assert_eq!(next(SLOTS_MAX), Err("TOO_MANY_AT_LOCK"));
    cluster.is_sound();
}

#[test]
fn a_shared_lock_has_at_most_so_many_holders_and_waiters_and_fills_a_page() {
    let mut cluster = Cluster::new();
    let mut waiters = Vec::new();
    for nth in 0..SLOTS_MAX + WAITERS_PER_SOURCE_MAX {
        let lease = cluster.lock_lease();
        assert_eq!(cluster.share(lease, "a"), Ok(nth.checked_sub(SLOTS_MAX)));
        waiters.extend((nth >= SLOTS_MAX).then_some(lease));
    }
    let lease = cluster.lock_lease();
    assert_eq!(cluster.share(lease, "a"), Err("TOO_MANY_AT_LOCK"));
    for (nth, waiter) in (0..=AHEAD_EXACT_MAX).zip(&waiters) {
        let ahead = if nth < AHEAD_EXACT_MAX { nth } else { WAITERS_PER_SOURCE_MAX - 1 };
        assert_eq!(cluster.share(*waiter, "a"), Ok(Some(ahead)));
    }

    assert_eq!(cluster.share(lease, "b"), Ok(None));
    let (page, more) = locks::list(&cluster.state, NAMESPACE, "").expect("no fault");
    assert_eq!((page.len(), more), (1, true));
    let (rest, more) = locks::list(&cluster.state, NAMESPACE, "a").expect("no fault");
    assert_eq!((rest.len(), more), (1, false));

    let (namespace, name) = (NAMESPACE.to_owned(), "a".to_owned());
    let release = locks::Command::Release { namespace, name, token: page[0].holders[500].token };
    cluster.run(Command::Locks(release)).unwrap();
    let lock = locks::get(&cluster.state, NAMESPACE, "a").unwrap().unwrap();
    assert_eq!((lock.holders.len() as u64, lock.holders[500].lease), (SLOTS_MAX, waiters[0]));
    cluster.is_sound();
}

/// Granting the lock to a full queue takes several log entries. Meanwhile no new request overtakes a waiter.
#[test]
fn a_full_queue_of_shared_waiters_is_served_in_order() {
    let mut cluster = Cluster::new();
    let writer = cluster.lock_lease();
    assert_eq!(cluster.acquire(writer, "a", Slots::Count(1)), Ok(true));
    let mut readers: Vec<_> = (0..=WAITERS_PER_SOURCE_MAX).map(|_| cluster.lock_lease()).collect();
    let late = readers.pop().unwrap();
    for (nth, reader) in (0..).zip(&readers) {
        assert_eq!(cluster.share(*reader, "a"), Ok(Some(nth)));
    }
    let close = masters::Command::CloseLease { namespace: NAMESPACE.to_owned(), lease: writer };
    cluster.run(Command::Masters(close)).unwrap();
    let holders =
        |cluster: &Cluster| locks::get(&cluster.state, NAMESPACE, "a").unwrap().unwrap().holders;
    assert_eq!(holders(&cluster).len(), GRANTS_PER_ENTRY_MAX);
    assert_eq!(cluster.state.next_deadline_ms(), Some(0));
    assert_eq!(cluster.share(late, "a"), Ok(None));
    readers.push(late);
    let holders = holders(&cluster);
    assert!(holders.iter().map(|holder| holder.lease).eq(readers));
    assert!(holders.windows(2).all(|pair| pair[0].token < pair[1].token));
    cluster.is_sound();
}

#[test]
fn names_of_slots_have_a_size_and_an_order() {
    let mut cluster = Cluster::new();
    let lease = cluster.lock_lease();
    let mut ask = |names: &[String]| cluster.acquire(lease, "kit", Slots::Named(names.to_vec()));
    // Each name adds three bytes of overhead.
    let mut names: Vec<_> = (0..SLOTS_BYTES_MAX / 16).map(|nth| format!("{nth:013}")).collect();
    assert_eq!(ask(&names), Ok(true));
    names.reverse();
    let refused = ask(&names).expect_err("another order");
    assert!(refused.to_string().contains("not these names in this order"), "{refused}");
    names[0].push('x');
    assert_eq!(ask(&names).map_err(|refusal| refusal.reason()), Err("OUT_OF_BOUNDS"));
}

#[test]
fn a_lease_holds_at_most_so_many_locks_and_all_are_listed() {
    let mut cluster = Cluster::new();
    let lease = cluster.lock_lease();
    for nth in 0..LOCKS_PER_LEASE_MAX {
        assert_eq!(cluster.acquire(lease, &nth.to_string(), Slots::Count(1)), Ok(true));
    }
    let (actual, allowed) = (LOCKS_PER_LEASE_MAX, LOCKS_PER_LEASE_MAX);
    let refused = cluster.acquire(lease, "one more", Slots::Count(1));
    assert_eq!(refused, Err(Refusal::TooManyLocks { lease, actual, allowed }));
    let (first, more) = locks::list(&cluster.state, NAMESPACE, "").expect("no fault");
    assert_eq!((first.len(), more), (PAGE_MAX, true));
    let after = &first[PAGE_MAX - 1].name;
    let (rest, more) = locks::list(&cluster.state, NAMESPACE, after).expect("no fault");
    assert_eq!(((first.len() + rest.len()) as u64, more), (LOCKS_PER_LEASE_MAX, false));
}

/// A waiter that moved to the back each time it lost its lease would never reach the front of a long queue.
#[test]
fn a_waiter_keeps_its_turn_under_a_new_lease() {
    let mut cluster = Cluster::new();
    let mut wait = |first_lease| {
        let (namespace, name, lease) =
            (NAMESPACE.to_owned(), "kit".to_owned(), cluster.lock_lease());
        let acquire = locks::Command::Acquire {
            namespace,
            name,
            slots: Slots::Count(1),
            lease,
            waits: true,
            first_lease,
        };
        cluster.run(Command::Locks(acquire)).unwrap();
        lease
    };
    let [_holder, first, lost, last] = [0; 4].map(&mut wait);
    let [again, once_more, future] = [lost, lost, u64::MAX].map(wait);
    let waiting = locks::get(&cluster.state, NAMESPACE, "kit").unwrap().unwrap().waiters;
    let waiting: Vec<_> = waiting.iter().map(|waiter| waiter.lease).collect();
    assert_eq!(waiting, [first, again, lost, once_more, last, future]);
    cluster.is_sound();
}

/// A waiter that holds too many locks when its turn comes must not be dropped silently, or it would wait forever.
#[test]
fn places_count_as_locks_of_a_lease() {
    let mut cluster = Cluster::new();
    let (holder, lease) = (cluster.lock_lease(), cluster.lock_lease());
    assert_eq!(cluster.acquire(holder, "taken", Slots::Count(1)), Ok(true));
    assert_eq!(cluster.acquire(lease, "taken", Slots::Count(1)), Ok(false));
    for nth in 1..=LOCKS_PER_LEASE_MAX {
        let granted = cluster.acquire(lease, &nth.to_string(), Slots::Count(1));
        assert_eq!(granted.is_ok(), nth < LOCKS_PER_LEASE_MAX, "{nth}: {granted:?}");
    }
    assert_eq!(cluster.acquire(lease, "taken", Slots::Count(1)), Ok(false), "it may ask again");
}
