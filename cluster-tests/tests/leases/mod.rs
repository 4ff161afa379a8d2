//! Masters, their leases, and the change sources that they claim.

mod expiry;
pub(crate) mod grace;
mod groups;
mod queue;
