//! The peer protocol over gRPC: connections to other nodes, and the calls on them.

mod connection;
mod consensus;
mod dial;
mod peers;
mod snapshot;

pub(crate) use connection::{Way, keys, number};
pub(crate) use dial::{Dialer, Expected};
pub(crate) use peers::{ForwardStream, Peers};
pub(crate) use snapshot::Received;

/// What peers accept in one message: an entry of 9 MiB, or a read of the log, with its envelope.
pub(crate) const MESSAGE_BYTES_MAX: usize = 16 << 20;
