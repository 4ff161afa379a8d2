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

use crate::raft::tracker::meter::Meter;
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

/// What a connection to a peer port carries.
#[derive(Clone)]
pub(crate) enum Traffic {
    /// Small calls. The connection ends when a ping is late.
    Calls,
    /// Large messages, which may take as long as they move.
    Transfers(Meter),
    /// The questions that confirm reads. Like `Calls`, but the connection stays on the threads that open it, while the
    /// others belong to those of consensus.
    Questions,
}

impl Traffic {
    pub(crate) fn meter(&self) -> Option<&Meter> {
        match self {
            Traffic::Transfers(meter) => Some(meter),
            Traffic::Calls | Traffic::Questions => None,
        }
    }
}

/// Returns the message of an error's root cause. The outer errors add nothing but the names of transport layers.
fn deepest_cause(error: &(dyn std::error::Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), deepest_cause)
}
