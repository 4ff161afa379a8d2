//! The background tasks of a node. Each is a loop that watches the node or the cluster, and acts on it.

pub(crate) mod announce;
pub(crate) mod disk_stall;
#[cfg(not(feature = "sim"))]
pub(crate) mod disk_watch;
pub(crate) mod divergence;
pub(crate) mod feature_level;
pub(crate) mod health;
pub(crate) mod log_purge;
pub(crate) mod members;
pub(crate) mod readiness;
pub(crate) mod rejoin;
