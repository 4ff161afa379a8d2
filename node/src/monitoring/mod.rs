//! What operators are told: alarms, recent events, findings, and the reports of Buildbot masters.

pub(crate) mod alarm;
#[cfg(not(feature = "sim"))]
pub mod diagnosis;
#[cfg(not(feature = "sim"))]
pub(crate) mod events;
#[cfg(not(feature = "sim"))]
pub mod namespaces;
pub mod plugin;
#[cfg(not(feature = "sim"))]
pub mod schema;
pub(crate) mod sentences;
#[cfg(not(feature = "sim"))]
pub(crate) mod withheld;
pub mod words;
