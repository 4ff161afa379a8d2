//! The calling side of the peer protocol: connections to other nodes, and the gRPC calls on them.
//!
//! Only `dial`, `socket` and `transfer` use sockets. The simulation replaces them, and runs the other modules unchanged.

mod connection;
mod consensus;
#[cfg(not(feature = "sim"))]
mod dial;
mod peers;
pub(crate) mod snapshot;
#[cfg(not(feature = "sim"))]
pub(crate) mod socket;
#[cfg(not(feature = "sim"))]
mod transfer;

use std::time::Duration;

#[cfg(feature = "sim")]
pub(crate) use crate::sim::transport as dial;
pub(crate) use connection::{Link, keys, number};
pub(crate) use consensus::Answers;
pub(crate) use dial::Dialer;
#[cfg(not(feature = "sim"))]
pub(crate) use dial::Expected;
pub(crate) use peers::{ForwardStream, Peers};
pub(crate) use snapshot::Received;

/// Maximum size of a peer message, in bytes. Enough for a 9 MiB entry or one batch of entries, plus framing.
pub(crate) const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Timeout for each round trip while connecting, used when the round-trip time to the node is unknown.
const STEP_MAX: Duration = Duration::from_secs(1);

/// Returns the message of an error's root cause. The outer errors add nothing but the names of transport layers.
fn deepest_cause(error: &(dyn std::error::Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), deepest_cause)
}
