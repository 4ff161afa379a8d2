//! The path of a request through a node. [`node::Node`] serves reads, and proposes writes or forwards them.

pub(crate) mod admission;
mod attempts;
pub(crate) mod budget;
mod contention;
pub(crate) mod counters;
pub(crate) mod forward;
pub(crate) mod leadership;
pub(crate) mod node;
pub(crate) mod propose;
pub(crate) mod quota;
pub(crate) mod read;
pub(crate) mod ticks;
pub(crate) mod watch;
