//! Everything that expires unless renewed: leases with their claims and locks, and the right to create a value.
//!
//! - A lease: `holder` is the handle, `renewal` renews the lease, and `expiry` tracks when it expires. `attach` ties a
//!   lease to a connection if the lease has a grace period. `closing` ends a lease in the background. `queue` lets a
//!   lease wait for a change source (`claim`) or a lock (`lock_request`).
//!   `clean_up` undoes a request that was cancelled, and asks `groups` which change sources share its queue.
//!   `exit` makes the last call when a runtime shuts down.
//! - A claim: `held_claim` is the handle, `audit` notices a move, and `release` frees the claim.
//!   `move_listener` lets a move wait for the owner.
//! - `standby` is a whole master, which opens leases and holds claims by itself. `stop_schedule` says when its work
//!   starts and stops.
//! - A lock with its own lease: `named_lock` asks for the lock, and `held_lock` holds it.
//! - `tenure` tells the engine of a lost claim or lock that the program still has.
//! - `exclusive` creates a value with a callback that only one caller in the cluster runs at a time.

mod attach;
mod audit;
mod claim;
mod clean_up;
mod closing;
mod exclusive;
mod exit;
mod expiry;
mod groups;
mod held_claim;
mod held_lock;
mod holder;
mod lock_request;
mod move_listener;
mod named_lock;
mod queue;
mod release;
mod renewal;
mod standby;
#[doc(hidden)]
pub mod stop_schedule;
mod tenure;

pub use exclusive::{Creator, ExclusiveError, ExclusiveOptions};
pub use expiry::Loss;
pub use held_claim::HeldClaim;
pub use held_lock::HeldLock;
pub use holder::{LeaseHolder, Opened};
pub use lock_request::UNLIMITED;
pub use move_listener::MoveListener;
pub use named_lock::NamedLock;
#[doc(hidden)]
pub use standby::candidate;
pub use standby::{Standby, StandbyHandle, StandbyStatus, Turn};
