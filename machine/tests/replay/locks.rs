//! Random calls for locks, and what must hold of the answers.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_machine::locks::{self, Command, Reply, Slots};
use holdfast_machine::{State, fenced};

use crate::replay::random::Random;

/// A lock: its namespace and name.
pub(crate) type Lock = (String, String);

/// What clients know of locks.
#[derive(Default)]
pub(crate) struct Clients {
    /// Grants, by their locks and tokens.
    grants: Vec<(Lock, u64)>,
    /// Who waits for which lock.
    places: Vec<(Lock, u64)>,
}

impl Clients {
    pub(crate) fn command(
        &mut self,
        random: &mut Random,
        namespace: String,
        lease: u64,
    ) -> Command {
        let which = random.below(4);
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
                    _ => Slots::Count(which + 1),
                };
                Command::Acquire {
                    namespace,
                    name,
                    slots,
                    lease,
                    waits: !random.one_in(4),
                    first_lease: 0,
                }
            }
        }
    }

    /// One of the last grants, to be used or given back.
    pub(crate) fn grant(&self, random: &mut Random, lock: Lock) -> (Lock, u64) {
        let late = self.grants.len().saturating_sub(4);
        random.pick(&self.grants[late..]).cloned().unwrap_or((lock, 1))
    }

    pub(crate) fn learn(&mut self, command: &Command, reply: &Reply) {
        let Command::Acquire { namespace, name, lease, .. } = command else { return };
        let lock = (namespace.clone(), name.clone());
        match reply {
            Reply::Granted { token, .. } => self.grants.push((lock, *token)),
            Reply::Waiting { .. } => self.places.push((lock, *lease)),
            Reply::Lease { .. } | Reply::Taken | Reply::Released(_) | Reply::Stopped(_) => {}
        }
    }
}

/// What must hold, told without rows.
#[derive(Default)]
pub(crate) struct Model {
    /// The holders after the last entry: lock and token, with the lease.
    held: BTreeMap<(Lock, u64), u64>,
    /// Grants that were seen, and then seen no more.
    ended: BTreeSet<(Lock, u64)>,
    /// The highest token of each lock.
    tokens: BTreeMap<Lock, u64>,
}

impl Model {
    /// L2: a token is of a grant that has not ended.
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

    /// L1, L2: never more holders than slots; a grant that has ended never comes back, and tokens rise.
    pub(crate) fn check_state(&mut self, state: &State, is_live: impl Fn(u64) -> bool) {
        let mut held = BTreeMap::new();
        for namespace in ["default", "other"] {
            let (found, _) = locks::list(state, namespace, "").expect("no fault");
            for lock in found {
                let id = (namespace.to_owned(), lock.name.clone());
                assert!(lock.holders.len() as u64 <= lock.slots.count(), "{lock:?}");
                let slots: BTreeSet<u64> = lock.holders.iter().map(|holder| holder.slot).collect();
                assert_eq!(slots.len(), lock.holders.len(), "{lock:?}");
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
        self.held = held;
    }
}
