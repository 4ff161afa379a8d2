//! Orders the transactions of one program that touch the same variables.
//!
//! Each variable has an in-process read-write lock, granted first come, first served. A transaction locks all variables
//! that it touched, in key order to avoid deadlock. Those variables are known only after its closure has run, so it
//! normally locks them just before committing. The exception is the first variable that a transaction reads: if another
//! transaction has locked that variable for writing, the reader queues for the lock before reading.
//!
//! The locks are only an optimisation, since the cluster decides whether a transaction is applied. A transaction that
//! has waited too long therefore continues without its locks.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

use crate::base::locked;

/// Maximum time to wait for locks: long enough for a few round trips of earlier transactions. Without a limit, a nested
/// transaction would wait forever for a lock that its outer transaction holds.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The key of a variable, in its encoded form.
type Key = Arc<[u8]>;
/// The full name of a variable: its namespace and its key.
type Name = (Arc<str>, Key);

/// How a transaction accesses a variable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Touch {
    Reads,
    Writes,
}

/// The variables that a transaction accesses.
pub(crate) type Footprint = BTreeMap<Key, Touch>;

/// The local locks of all variables in use.
#[derive(Debug, Default)]
pub(crate) struct KeyQueue {
    // A std lock, held to look up or remove a few entries and never across an await.
    places: Mutex<HashMap<Name, Arc<RwLock<()>>>>,
}

/// The locks held by one transaction. Dropping the `HeldKeys` releases the locks.
#[derive(Debug)]
pub(crate) struct HeldKeys {
    queue: Arc<KeyQueue>,
    held: Vec<(Name, Touch, Guard)>,
    /// Whether the transaction had to wait for any of the locks.
    pub(crate) has_waited: bool,
}

#[derive(Debug)]
enum Guard {
    Shared { _guard: OwnedRwLockReadGuard<()> },
    Alone { _guard: OwnedRwLockWriteGuard<()> },
}

impl KeyQueue {
    /// Locks every variable in `footprint`. Returns `None` if that takes longer than `WAIT_MAX`.
    pub(crate) async fn take(
        self: &Arc<KeyQueue>,
        namespace: &Arc<str>,
        footprint: &Footprint,
    ) -> Option<HeldKeys> {
        let mut held_keys = HeldKeys { queue: self.clone(), held: Vec::new(), has_waited: false };
        let taking = async {
            for (key, touch) in footprint {
                let name = (namespace.clone(), key.clone());
                let held = match held_keys.queue.take_now(&name, *touch) {
                    Ok(held) => held,
                    Err(place) => {
                        held_keys.has_waited = true;
                        match touch {
                            Touch::Reads => Guard::Shared { _guard: place.read_owned().await },
                            Touch::Writes => Guard::Alone { _guard: place.write_owned().await },
                        }
                    }
                };
                held_keys.held.push((name, *touch, held));
            }
            held_keys
        };
        tokio::time::timeout(WAIT_MAX, taking).await.ok()
    }

    /// Queues for this variable's write lock, but only if another transaction holds or awaits that lock.
    pub(crate) async fn join(
        self: &Arc<KeyQueue>,
        namespace: &Arc<str>,
        key: &Key,
    ) -> Option<HeldKeys> {
        let place = locked(&self.places).get(&(namespace.clone(), key.clone())).cloned();
        if place.is_none_or(|place| place.try_read().is_ok()) {
            return None;
        }
        let alone = Footprint::from([(key.clone(), Touch::Writes)]);
        self.take(namespace, &alone).await
    }

    /// Tries to take a variable's lock without waiting. Returns a busy lock in `Err`, for the caller to wait on.
    fn take_now(&self, name: &Name, touch: Touch) -> Result<Guard, Arc<RwLock<()>>> {
        let place = locked(&self.places).entry(name.clone()).or_default().clone();
        let held = match touch {
            Touch::Reads => place.clone().try_read_owned().map(|_guard| Guard::Shared { _guard }),
            Touch::Writes => place.clone().try_write_owned().map(|_guard| Guard::Alone { _guard }),
        };
        held.map_err(|_| place)
    }
}

impl HeldKeys {
    /// Whether all locks that `footprint` needs are held.
    pub(crate) fn covers(&self, footprint: &Footprint) -> bool {
        footprint.iter().all(|(key, touch)| {
            self.held
                .binary_search_by(|((_, held), ..)| held.cmp(key))
                .is_ok_and(|at| self.held[at].1 >= *touch)
        })
    }
}

impl Drop for HeldKeys {
    fn drop(&mut self) {
        let names: Vec<Name> = self.held.drain(..).map(|(name, ..)| name).collect();
        let mut places = locked(&self.queue.places);
        for name in names {
            // Every holder and waiter has a clone of the `Arc`, so a count of 1 means that only the map refers to it.
            if places.get(&name).is_some_and(|place| Arc::strong_count(place) == 1) {
                places.remove(&name);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn footprint(touches: &[(u8, Touch)]) -> Footprint {
        touches.iter().map(|(n, touch)| (Key::from([*n]), *touch)).collect()
    }

    async fn take(queue: &Arc<KeyQueue>, touches: &[(u8, Touch)]) -> Option<HeldKeys> {
        queue.take(&Arc::from("default"), &footprint(touches)).await
    }

    #[tokio::test]
    async fn readers_share_a_place_and_writers_do_not() {
        let queue = Arc::new(KeyQueue::default());
        let one = take(&queue, &[(1, Touch::Reads), (2, Touch::Writes)]).await.expect("free");
        let two = take(&queue, &[(1, Touch::Reads), (3, Touch::Writes)]).await.expect("shared");
        assert!(!one.has_waited && !two.has_waited);
        assert!(one.covers(&footprint(&[(1, Touch::Reads), (2, Touch::Reads)])));
        assert!(!one.covers(&footprint(&[(1, Touch::Writes)])));
        assert!(!one.covers(&footprint(&[(3, Touch::Reads)])));

        let mut writer = Box::pin(take(&queue, &[(1, Touch::Writes)]));
        assert!(futures::poll!(&mut writer).is_pending());
        drop(one);
        assert!(futures::poll!(&mut writer).is_pending());
        drop(two);
        let writer = writer.await.expect("its turn");
        assert!(writer.has_waited);
        // The same key in another namespace is a different variable.
        let other = queue.take(&Arc::from("other"), &footprint(&[(1, Touch::Writes)])).await;
        assert!(!other.expect("free").has_waited);
        drop(writer);
        assert!(locked(&queue.places).is_empty(), "places that nobody needs are forgotten");
    }

    #[tokio::test]
    async fn transaction_that_finds_a_writer_joins_the_queue() {
        let queue = Arc::new(KeyQueue::default());
        let (namespace, key) = (Arc::from("default"), Key::from([1]));
        assert!(queue.join(&namespace, &key).await.is_none(), "nobody is there");
        let reader = take(&queue, &[(1, Touch::Reads)]).await;
        assert!(queue.join(&namespace, &key).await.is_none(), "nobody writes");
        drop(reader);
        let writer = take(&queue, &[(1, Touch::Writes)]).await;
        let mut joining = Box::pin(queue.join(&namespace, &key));
        assert!(futures::poll!(&mut joining).is_pending());
        drop(writer);
        let held_keys = joining.await.expect("its turn");
        assert!(held_keys.covers(&footprint(&[(1, Touch::Writes)])));
        drop(held_keys);
        assert!(locked(&queue.places).is_empty());
    }

    #[tokio::test]
    async fn transaction_that_waits_too_long_goes_on_without_its_locks() {
        let queue = Arc::new(KeyQueue::default());
        let first = take(&queue, &[(1, Touch::Writes)]).await;
        assert!(take(&queue, &[(0, Touch::Writes), (1, Touch::Reads)]).await.is_none());
        drop(first);
        assert!(locked(&queue.places).is_empty());
    }
}
