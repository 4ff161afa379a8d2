//! The holders and waiters of a lock.

use std::time::{Duration, SystemTime};

use holdfast_proto::v1 as proto;

use super::{Grant, Lock, LockHolder, Slots};

/// A lock that has holders or waiters, with details about each of them, such as the host and the process id.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockUse {
    /// The name of the lock.
    pub name: String,
    /// Maximum number of holders. If `capacity` is set, that number is the smaller of `capacity` and 1,024.
    pub slots: Slots,
    /// Upper limit on the sum of the holders' weights; `None` unless a current holder or waiter has specified a limit.
    pub capacity: Option<u64>,
    /// The holders of the lock, ordered by slot.
    pub holders: Vec<(LockHolder, LockUser)>,
    /// The waiters for the lock, in queue order.
    pub waiting: Vec<LockUser>,
}

/// A client that holds a lock or waits for it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockUser {
    /// The lease of the holder or waiter.
    pub lease: u64,
    /// The units of capacity that this user holds or waits for. An exclusive user takes all units. `None` if the lock
    /// has no `capacity` set.
    pub weight: Option<u64>,
    /// Who asked for the lock. `None` if the request did not say, or was stored below feature level 4.
    pub requester: Option<Requester>,
    /// When this user got the lock or began to wait, by the leader's wall clock. `None` if the request was stored
    /// below feature level 4.
    pub since: Option<SystemTime>,
}

/// The details that a client gave about itself when it asked for a lock. The cluster does not verify them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Requester {
    /// The client's host name.
    pub host: String,
    /// The client's process id; 0 if unknown.
    pub pid: u32,
    /// A free-form label, by default the name of the client's program.
    pub label: String,
}

impl From<proto::Lock> for LockUse {
    fn from(lock: proto::Lock) -> LockUse {
        let holder = |holder: proto::LockHolder| {
            let proto::LockHolder { lease_id, weight, requester, since_unix_ms, .. } = holder;
            let held = LockHolder {
                grant: Grant { token: holder.token, slot: holder.slot },
                lease: lease_id,
                remaining: Duration::from_millis(holder.lease_remaining_ms),
            };
            (held, user(proto::LockWaiter { lease_id, weight, requester, since_unix_ms }))
        };
        LockUse {
            name: lock.name,
            slots: match lock.slot_names.is_empty() {
                true => Slots::Count(lock.slots),
                false => Slots::Named(lock.slot_names),
            },
            capacity: known(lock.capacity),
            holders: lock.holders.into_iter().map(holder).collect(),
            waiting: lock.waiters.into_iter().map(user).collect(),
        }
    }
}

impl From<LockUse> for Lock {
    fn from(LockUse { name, slots, holders, waiting, .. }: LockUse) -> Lock {
        let holders = holders.into_iter().map(|(holder, _)| holder).collect();
        Lock { name, slots, holders, waiting: waiting.iter().map(|user| user.lease).collect() }
    }
}

impl From<proto::Lock> for Lock {
    fn from(lock: proto::Lock) -> Lock {
        LockUse::from(lock).into()
    }
}

fn user(user: proto::LockWaiter) -> LockUser {
    let since = |ms| SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(ms));
    let requester = |proto::Requester { host, pid, label }| Requester { host, pid, label };
    LockUser {
        lease: user.lease_id,
        weight: known(user.weight),
        requester: user.requester.map(requester),
        since: known(user.since_unix_ms).and_then(since),
    }
}

fn known(number: u64) -> Option<u64> {
    (number != 0).then_some(number)
}
