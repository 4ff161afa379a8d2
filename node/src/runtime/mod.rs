//! The async runtime, named once.
//!
//! Node logic spawns, sleeps, selects and reads clocks only through this module, so that another
//! runtime can drive a whole cluster from a seed: with the cargo feature `sim` it is `simulated`
//! (one thread, virtual time), else `real` (tokio). Most channels come from tokio::sync directly:
//! they need no runtime. `watch` comes from here: tokio's wakes its receivers in a random order.

use std::future::Future;
use std::sync::{Mutex, MutexGuard};

mod pace;
pub mod process;
#[cfg(not(feature = "sim"))]
mod real;

#[cfg(feature = "sim")]
pub(crate) use crate::sim::runtime::*;
pub(crate) use pace::{Aside, LATE_VOTE_MAX, Pace};
#[cfg(not(feature = "sim"))]
pub(crate) use real::*;

/// The runtime that consensus runs on.
pub(crate) type Runtime = pace::Paced;

/// Locks a mutex for a short section, which neither waits nor panics.
pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no code panics while it holds this lock")
}

/// The long-lived tasks of one node: each is aborted when the owner is dropped, so that none
/// outlives its node.
#[derive(Default)]
pub(crate) struct Tasks {
    handles: Mutex<Vec<JoinHandle<()>>>,
}

impl Tasks {
    pub(crate) fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        let handle = spawn(future);
        locked(&self.handles).push(handle);
    }

    /// Stops every task; each ends at its next await.
    pub(crate) fn abort(&self) {
        for handle in locked(&self.handles).drain(..) {
            handle.abort();
        }
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.abort();
    }
}
