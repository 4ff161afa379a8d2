//! Raft's messages between a leader and its followers, independent of the transport.

pub(crate) mod appends;
#[cfg(not(feature = "sim"))]
pub(crate) mod backpressure;
pub(crate) mod committed;
pub(crate) mod confirm;
mod entries;
pub(crate) mod heartbeats;
pub(crate) mod inbox;
pub(crate) mod lag;
mod lines;
pub(crate) mod outbox;
pub(crate) mod transfers;
