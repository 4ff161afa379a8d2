//! No waiter starves. If lease A is already waiting for a lock when lease B is opened, B never gets the lock
//! while A still waits.
//!
//! This invariant does not check that the first waiter ever gets the lock. Such a bug is detected anyway, because the
//! client would wait forever and the simulation would not finish.
// guarantee: lock-slots, lock-capacity

use std::collections::BTreeMap;
use std::ops::Range;

use holdfast_machine::{Reply, locks};

use crate::History;

pub(super) fn check(history: &History) -> Vec<String> {
    // The revisions during which each lease waited for its lock. No lease gives up waiting or is granted a lock twice.
    let mut waits: BTreeMap<(&str, u64), Range<u64>> = BTreeMap::new();
    let mut tokens: BTreeMap<(&str, u64), u64> = BTreeMap::new();
    for (call, reply, revision) in history.replies() {
        let Some((name, lease, _)) = call.asks_for_lock() else { continue };
        if let Reply::Locks(locks::Reply::Waiting { .. }) = reply {
            waits.entry((name, lease)).or_insert(revision..revision).end = revision + 1;
        } else if let Reply::Locks(locks::Reply::Granted { token, .. }) = reply {
            tokens.insert((name, lease), *token);
            waits.entry((name, lease)).and_modify(|waited| waited.end = *token);
        }
    }
    let mut broken = Vec::new();
    for (&(name, waiter), waited) in &waits {
        // Select the leases opened after the wait began. This works because a lease's id is the revision that opened
        // it.
        for ((_, later), token) in tokens.range((name, waited.start + 1)..=(name, u64::MAX)) {
            if waited.contains(token) {
                broken.push(format!(
                    "lease {later} got {name} at {token}, while lease {waiter} waited ({waited:?})"
                ));
            }
        }
    }
    broken
}
