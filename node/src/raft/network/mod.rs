//! The calling side of the peer protocol: connections to other nodes, and the gRPC calls on them.
//!
//! Only `dial` uses sockets. The simulation replaces it, and runs the rest.

mod connection;
mod consensus;
#[cfg(not(feature = "sim"))]
mod dial;
mod peers;
mod snapshot;

use std::time::Duration;

#[cfg(feature = "sim")]
pub(crate) use crate::sim::transport as dial;
pub(crate) use connection::{Link, keys, number};
pub(crate) use dial::Dialer;
#[cfg(not(feature = "sim"))]
pub(crate) use dial::Expected;
pub(crate) use peers::{ForwardStream, Peers};
pub(crate) use snapshot::Received;

/// What peers accept in one message: an entry of 9 MiB, or a read of the log, with its envelope.
pub(crate) const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// How long each step of a connection may take if the distance is not known: a step is one round trip.
const STEP_MAX: Duration = Duration::from_secs(1);

/// The outer errors only name the layers of the transport.
fn deepest_cause(error: &(dyn std::error::Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), deepest_cause)
}
