//! Per-process values, for state that must not be shared across a fork.

use std::process;
use std::sync::OnceLock;

/// A value for each process. A forked child gets its own value on first use.
///
/// This type uses no lock. A fork copies only the calling thread, so if another thread held a lock, the child would
/// never see it released. The values form a linked list, to which a child process appends its own value.
#[derive(Debug)]
pub(super) struct PerProcess<T> {
    first: OnceLock<Box<Link<T>>>,
}

#[derive(Debug)]
struct Link<T> {
    process: u32,
    value: T,
    next: OnceLock<Box<Link<T>>>,
}

impl<T> PerProcess<T> {
    pub(super) const fn new() -> PerProcess<T> {
        PerProcess { first: OnceLock::new() }
    }

    /// Returns this process's value, and creates the value with `make` on first use.
    pub(super) fn get(&self, make: impl Fn() -> T) -> &T {
        self.of(process::id(), make)
    }

    fn of(&self, process: u32, make: impl Fn() -> T) -> &T {
        let mut place = &self.first;
        loop {
            let new = || Box::new(Link { process, value: make(), next: OnceLock::new() });
            let link = place.get_or_init(new);
            // Only the last value can belong to this process. Earlier ones belong to its ancestors.
            if link.process == process && link.next.get().is_none() {
                return &link.value;
            }
            place = &link.next;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    // A forked child process creates a new value instead of using the one inherited from its parent.
    // guarantee: fork-safe-ids, unique-object-ids
    #[test]
    fn each_process_has_its_own() {
        let per_process = PerProcess::new();
        let made = AtomicU32::new(0);
        let make = || made.fetch_add(1, Ordering::Relaxed);
        assert_eq!((*per_process.of(10, make), *per_process.of(10, make)), (0, 0));
        assert_eq!((*per_process.of(11, make), *per_process.of(11, make)), (1, 1));
        // A grandchild may get the pid of an ancestor that has exited. It must still get a new value.
        assert_eq!((*per_process.of(10, make), *per_process.of(10, make)), (2, 2));
    }
}
