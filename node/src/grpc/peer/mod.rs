//! The services that other nodes call.

mod failover;
pub(crate) mod gate;
pub(crate) mod join;
pub(crate) mod mend;
pub(crate) mod service;
