//! What this node knows for operators: its alarms, recent events, and what its state says of namespaces and Buildbot.
//!
//! The crate `holdfast-report` puts that into words and JSON.

pub(crate) mod alarm;
#[cfg(not(feature = "sim"))]
pub(crate) mod buildbot;
#[cfg(not(feature = "sim"))]
pub(crate) mod events;
pub(crate) mod load;
#[cfg(not(feature = "sim"))]
pub(crate) mod machines;
pub(crate) mod namespaces;
#[cfg(not(feature = "sim"))]
pub(crate) mod withheld;
