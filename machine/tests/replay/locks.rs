//! Random lock commands, and the checks on their answers.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_machine::locks::{self, Command, Reply, Requester, Slots, Want};
use holdfast_machine::{State, fenced};

use crate::replay::random::Random;

/// A lock: its namespace and name.
pub(crate) type Lock = (String, String);

/// What clients know about locks.
#[derive(Default)]
pub(crate) struct Clients {
    /// The lock and the token of each grant.
    grants: Vec<(Lock, u64)>,
    /// Which lease waits for which lock.
    places: Vec<(Lock, u64)>,
}

impl Clients {
    pub(crate) fn command(
        &mut self,
        random: &mut Random,
        namespace: String,
        lease: u64,
    ) -> Command {
        // Favour lock 0. Its holders have weights, so covering its cases takes more requests.
        let which = random.below(7).saturating_sub(3);
        let name = format!("lock-{which}");
        match random.below(9) {
            0 => {
                let ttl_ms = 499 + random.below(4_000);
                Command::OpenLease { namespace, ttl_ms, grace_ms: 0 }
            }
            1 | 2 => {
                let ((namespace, name), token) = self.grant(random, (namespace, name));
                Command::Release { namespace, name, token }
            }
            3 => {
                let place = random.pick(&self.places).cloned();
                let ((namespace, name), lease) = place.unwrap_or(((namespace, name), lease));
                Command::StopWaiting { namespace, name, lease }
            }
            _ => {
                let slots = match which {
                    3 => Slots::Named(vec!["a".to_owned(), "b".to_owned()]),
                    _ if random.one_in(15) => Slots::Count(random.below(5)),
                    _ => Slots::Count(which.max(1)),
                };
                let (waits, first_lease) = (!random.one_in(4), 0);
                let want = match random.below(4) {
                    0 => {
                        return Command::Acquire {
                            namespace,
                            name,
                            slots,
                            lease,
                            waits,
                            first_lease,
                        };
                    }
                    2.. if which == 0 || random.one_in(15) => {
                        let capacity = 4 + u64::from(random.one_in(15));
                        Want::Units { capacity, weight: 1 + random.below(3) }
                    }
                    _ => Want::Slots(slots),
                };
                let (host, label) = (format!("host-{lease}"), "label".to_owned());
                let requester = random.one_in(2).then_some(Requester { host, pid: 1, label });
                let first_lease = if random.one_in(8) { lease } else { 0 };
                Command::Ask { namespace, name, want, lease, waits, first_lease, requester }
            }
        }
    }

    /// Picks the lock and token of a recent grant, for a fenced write or a release. If there is none, uses `lock`.
    pub(crate) fn grant(&self, random: &mut Random, lock: Lock) -> (Lock, u64) {
        let late = self.grants.len().saturating_sub(4);
        random.pick(&self.grants[late..]).cloned().unwrap_or((lock, 1))
    }

    pub(crate) fn learn(&mut self, command: &Command, reply: &Reply) {
        let (Command::Acquire { namespace, name, lease, .. }
        | Command::Ask { namespace, name, lease, .. }) = command
        else {
            return;
        };
        let lock = (namespace.clone(), name.clone());
        match reply {
            Reply::Granted { token, .. } => self.grants.push((lock, *token)),
            Reply::Waiting { .. } => self.places.push((lock, *lease)),
            Reply::Lease { .. } | Reply::Taken | Reply::Released(_) | Reply::Stopped(_) => {}
        }
    }
}

/// A reference model of locks, independent of how the state machine stores them.
#[derive(Default)]
pub(crate) struct Model {
    /// The lock holders after the last log entry, as a map from a lock and a token to the holder's lease.
    held: BTreeMap<(Lock, u64), u64>,
    /// The lock and token of each grant that was once held and has since ended.
    ended: BTreeSet<(Lock, u64)>,
    /// The highest token of each lock.
    tokens: BTreeMap<Lock, u64>,
    /// For each lock and lease, the capacity and weight in the last accepted request; `None` for a slot request.
    units: BTreeMap<(Lock, u64), Option<(u64, u64)>>,
    /// The queues after the last entry.
    queues: BTreeMap<Lock, Vec<u64>>,
    /// The leases that left a queue since the last entry. They may have rejoined it at another position.
    moved: BTreeSet<u64>,
}

impl Model {
    /// Records an applied request.
    pub(crate) fn learn(&mut self, command: &Command, reply: &Reply) {
        let (namespace, name, lease, units) = match command {
            Command::Ask {
                namespace, name, lease, want: Want::Units { capacity, weight }, ..
            } => (namespace, name, lease, Some((*capacity, *weight))),
            Command::Acquire { namespace, name, lease, .. }
            | Command::Ask { namespace, name, lease, .. } => (namespace, name, lease, None),
            Command::StopWaiting { lease, .. } => return self.moved.extend([*lease]),
            Command::Release { .. } | Command::Revoke { .. } | Command::OpenLease { .. } => return,
        };
        if *reply != Reply::Taken {
            self.units.insert(((namespace.clone(), name.clone()), *lease), units);
        }
    }

    /// Checks that the holders' total weight fits the capacity, and that the first waiter would not fit. Also
    /// checks that each holder and waiter has the weight that it requested.
    // guarantee: lock-capacity
    fn check_weights(&self, id: &Lock, lock: &locks::Held) {
        let units = |lease: u64| self.units[&(id.clone(), lease)];
        let holders = lock.holders.iter().map(|holder| (holder.lease, &holder.party));
        let waiters = lock.waiters.iter().map(|waiter| (waiter.lease, &waiter.party));
        let mut named = None;
        for (lease, party) in holders.chain(waiters) {
            assert_eq!(units(lease), lock.capacity.zip(party.weight), "{lease} in {lock:?}");
            named = named.or(units(lease));
        }
        let Some((capacity, _)) = named else { return };
        let weight = |lease| units(lease).map_or(capacity, |(_, weight)| weight);
        let used: u64 = lock.holders.iter().map(|holder| weight(holder.lease)).sum();
        assert!(used <= capacity, "{lock:?}");
        let first = lock.waiters.first();
        assert!(first.is_none_or(|first| used + weight(first.lease) > capacity), "{lock:?}");
    }

    /// No waiter was granted the lock ahead of an earlier waiter that is still waiting.
    // guarantee: lock-slots, lock-capacity
    fn check_order(&self, id: &Lock, lock: &locks::Held) {
        let before = self.queues.get(id).into_iter().flatten();
        let stayed = before.filter(|lease| !self.moved.contains(lease));
        let waits = |lease: u64| lock.waiters.iter().any(|waiter| waiter.lease == lease);
        let mut behind = stayed.skip_while(|lease| !waits(**lease));
        let holds = |lease: &u64| lock.holders.iter().any(|holder| holder.lease == *lease);
        assert!(!behind.any(holds), "{lock:?} after {:?}", self.queues.get(id));
    }

    /// Checks that the write's token belongs to a grant that has not ended.
    // guarantee: fenced-locks
    pub(crate) fn check_fenced(&self, command: &fenced::Command) {
        let namespace = match &command.write {
            fenced::Write::State(
                holdfast_machine::values::Command::Set { namespace, .. }
                | holdfast_machine::values::Command::Delete { namespace, .. },
            ) => namespace,
            fenced::Write::State(other) => panic!("{other:?}"),
            fenced::Write::Stm(command) => &command.namespace,
        };
        let grant = ((namespace.clone(), command.lock.clone()), command.token);
        assert!(!self.ended.contains(&grant), "{command:?} was carried out");
    }

    /// Checks that no lock has more holders than slots, no ended grant is held again, and tokens increase.
    // guarantee: lock-slots, fenced-locks
    pub(crate) fn check_state(&mut self, state: &State, is_live: impl Fn(u64) -> bool) {
        let (mut held, mut queues) = (BTreeMap::new(), BTreeMap::new());
        for namespace in ["default", "other"] {
            let (found, _) = locks::list(state, namespace, "").expect("no fault");
            for lock in found {
                let id = (namespace.to_owned(), lock.name.clone());
                assert!(lock.holders.len() as u64 <= lock.slots.count(), "{lock:?}");
                let slots: BTreeSet<u64> = lock.holders.iter().map(|holder| holder.slot).collect();
                assert_eq!(slots.len(), lock.holders.len(), "{lock:?}");
                self.check_weights(&id, &lock);
                self.check_order(&id, &lock);
                queues.insert(id.clone(), lock.waiters.iter().map(|waiter| waiter.lease).collect());
                for holder in &lock.holders {
                    assert!(is_live(holder.lease), "{holder:?}");
                    held.insert((id.clone(), holder.token), holder.lease);
                }
            }
        }
        for (grant, lease) in &held {
            assert!(!self.ended.contains(grant), "{grant:?} is back");
            match self.held.get(grant) {
                Some(before) => assert_eq!(before, lease, "{grant:?}"),
                None => {
                    let highest = self.tokens.entry(grant.0.clone()).or_default();
                    assert!(grant.1 != *highest, "{grant:?} is not new");
                    *highest = grant.1.max(*highest);
                }
            }
        }
        let gone = self.held.keys().filter(|grant| !held.contains_key(*grant)).cloned();
        self.ended.extend(gone);
        (self.held, self.queues) = (held, queues);
        self.moved.clear();
    }
}
