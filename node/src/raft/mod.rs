//! Consensus: the only place that knows openraft's traits.

pub(crate) mod codec;
pub(crate) mod convert;
pub(crate) mod history;
#[cfg(not(feature = "sim"))]
pub(crate) mod network;
pub(crate) mod peer;
pub(crate) mod replication;
pub(crate) mod roster;
pub(crate) mod storage;
pub(crate) mod types;

#[cfg(feature = "sim")]
pub(crate) use crate::sim::network;
