//! Everything that expires unless renewed: leases with their claims and locks, and the right to create a value.
//!
//! - A lease: `holder` is the handle, `renewal` renews the lease, and `expiry` tracks when it expires. `attach` ties a
//!   lease to a connection if the lease has a grace period. `closing` ends a lease in the background. `queue` lets a
//!   lease wait for a change source (`claim`) or a lock (`lock_request`).
//! - A lock with its own lease: `named_lock` asks for the lock, and `held_lock` holds it.
//! - `exclusive` creates a value with a callback that only one caller in the cluster runs at a time.

mod attach;
mod claim;
mod closing;
mod exclusive;
mod expiry;
mod held_lock;
mod holder;
mod lock_request;
mod named_lock;
mod queue;
mod renewal;

pub use exclusive::{Creator, ExclusiveError, ExclusiveOptions};
pub use expiry::Loss;
pub use held_lock::HeldLock;
pub use holder::{LeaseHolder, Opened};
pub use lock_request::UNLIMITED;
pub use named_lock::NamedLock;
