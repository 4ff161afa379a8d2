//! A proxy network between the nodes of a local practice cluster. It cuts and delays links on command, without root.
//!
//! # The model
//! Each node has its own loopback address ([`host_of`]). The node listens on that address and dials its peers from it.
//! A [`Network`] listens on the nodes' *advertised* addresses and relays each connection. The network thus knows the
//! sender and receiver of all traffic, and [`Rules`] decide what happens to the bytes from one node to another.
//!
//! Cutting a link does not drop data or reset connections. The proxy holds back all traffic, including the opening and
//! closing of connections. It delivers the traffic when the link is restored, unless one end has given up. If the cut
//! lasts for [`PATIENCE`], the proxy closes the connection, as a TCP retransmission timeout would.
//!
//! # Parts
//! [`rules`] defines cuts and delays, [`relay`] forwards bytes, and [`Network`] manages listeners and connections.
//!
//! # Invariants
//! - Bytes in each direction stay in order, and are not lost while both ends stay open.
//! - Once the call that sets a rule has returned, the rule applies to every byte written from then on.
//! - Buffering is limited to [`relay::HELD_BYTES_MAX`] per direction of a connection.
//!
//! # What it leaves out
//! Clients are never cut off, because they dial nodes directly. The proxy does not simulate reordered, duplicated or
//! corrupted packets, because on a real network TCP hides those faults from the nodes.
#![forbid(unsafe_code)]

mod hosts;
mod network;
pub mod relay;
pub mod rules;

pub use hosts::{host_of, node_at};
pub use network::{Admission, Network, PATIENCE, Route};
pub use relay::Flow;
pub use rules::Rules;
