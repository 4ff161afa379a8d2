//! Masters, their leases, and the change sources that they claim.

mod example;
mod expiry;
pub(crate) mod grace;
pub(crate) mod groups;
mod spawned;
mod standby_costs;
mod standby_limits;
mod stress;
