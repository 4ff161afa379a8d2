//! Tracks which versions of the state are still being read, so that their object bodies stay on disk.
//!
//! Before it reads bodies, a reader pins the applied log index of the state that it uses. If the log entry at index N
//! removes a body, the body stays on disk until no index below N is pinned.
//!
//! Invariant: a reader can pin only the published state, which is the version that new readers get. Pinning and
//! publishing take the same lock. So once an index is published, no new pin has a lower index.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The log indexes that this node's readers have pinned. Clones share the same set.
#[derive(Clone, Debug, Default)]
pub struct Pins(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// The number of pins at each index.
    live: Mutex<BTreeMap<u64, usize>>,
    /// The applied log index of the state that new readers get.
    published: AtomicU64,
}

/// A guard for one version of the state. While the guard exists, the object bodies of that version stay on disk.
#[derive(Debug)]
pub struct Pin {
    pins: Pins,
    index: u64,
}

impl Pins {
    /// Keeps the bodies of the currently published state on disk. `index` must be that state's applied log index.
    pub fn pin(&self, index: u64) -> Pin {
        *self.live().entry(index).or_default() += 1;
        Pin { pins: self.clone(), index }
    }

    /// Records that readers now get the state at this index.
    pub fn publish(&self, index: u64) {
        self.0.published.store(index, Ordering::Release);
    }

    /// Whether all current and future readers have a state at or after this index.
    pub fn are_behind(&self, index: u64) -> bool {
        // Check the published index first: any pin of an earlier state was taken before this index was published.
        self.0.published.load(Ordering::Acquire) >= index
            && self.live().keys().next().is_none_or(|oldest| *oldest >= index)
    }

    fn live(&self) -> MutexGuard<'_, BTreeMap<u64, usize>> {
        // Each update is a single step, so a panic cannot leave the map inconsistent.
        self.0.live.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        let mut live = self.pins.live();
        if let Some(count) = live.get_mut(&self.index) {
            *count -= 1;
            if *count == 0 {
                live.remove(&self.index);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_pin_sees_stays_until_it_goes() {
        let pins = Pins::default();
        pins.publish(5);
        let (early, again) = (pins.pin(5), pins.pin(5));
        assert!(pins.are_behind(5) && !pins.are_behind(6), "readers still get 5");
        pins.publish(6);
        assert!(!pins.are_behind(6), "two see 5");
        drop(early);
        assert!(!pins.are_behind(6));
        drop(again);
        assert!(pins.are_behind(6) && !pins.are_behind(7));
        let _late = pins.pin(6);
        assert!(pins.are_behind(6));
    }
}
