//! Leases, and the resources that are owned under them.

pub mod changesources;
pub(crate) mod claims;
pub(crate) mod groups;
pub(crate) mod leases;
pub mod locks;
pub mod masters;
pub(crate) mod queues;
