//! Decides whether the cluster makes progress, and how long to wait for it.
//!
//! The leader counts its members (`quorum`), and measures how long its entries wait (`commit_wait`). It sends both
//! results with each append (`outlook`), and each node derives its `readiness` from them. `patience` has the timeouts
//! that grow, and `timers` the fixed times. The scripts in `scenarios` show these decisions case by case.
//!
//! Invariants:
//! - This layer is pure. It reads no clock and sends nothing: callers gather the facts, and act on the results.
//! - Only liveness depends on its decisions. To Raft, each is at most a loss or a delay of messages. The exception is
//!   the arithmetic of `majority`, which also confirms reads.

pub(crate) mod commit_wait;
pub(crate) mod majority;
pub(crate) mod outlook;
pub(crate) mod patience;
pub(crate) mod quorum;
pub(crate) mod readiness;
#[cfg(all(test, not(feature = "sim")))]
mod tests;
pub(crate) mod timers;
