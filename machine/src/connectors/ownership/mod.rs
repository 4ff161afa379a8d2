//! Leases, and the resources that a client owns only while its lease lives: change sources and locks.

pub mod changesources;
pub(crate) mod claims;
pub mod contests;
pub(crate) mod fence;
pub(crate) mod groups;
pub(crate) mod leases;
pub mod locks;
pub mod masters;
pub(crate) mod move_rows;
pub mod moves;
pub(crate) mod queues;
pub(crate) mod withheld;
