//! A proxy network between the nodes of a local practice cluster. It cuts and delays links on command, without root.
//!
//! # The model
//! Each node has its own loopback address ([`host_of`]), on which it listens for peers and from which it dials them. A
//! [`Network`] listens on the nodes' *advertised* addresses and relays each connection. It thus knows both ends of all
//! traffic, and [`Rules`] decide what happens to the bytes from one node to another.
//!
//! A cut does not drop data or reset connections. Bytes, closes and new connections are held, and continue when the cut
//! heals, unless one end has given up. After [`PATIENCE`] the connection is closed, like a TCP retransmission timeout.
//!
//! # Parts
//! [`rules`] defines cuts and delays, [`relay`] forwards bytes, and [`Network`] manages listeners and connections.
//!
//! # Invariants
//! - Bytes in each direction stay in order, and are not lost while both ends stay open.
//! - A rule applies to every byte written after the call that set it has returned.
//! - Buffering is limited to [`relay::HELD_BYTES_MAX`] per direction of a connection.
//!
//! # What it leaves out
//! Clients are never cut off, because they dial nodes directly. Nothing is reordered, duplicated or corrupted, because
//! TCP would hide that.
#![forbid(unsafe_code)]

mod hosts;
mod network;
pub mod relay;
pub mod rules;

pub use hosts::{host_of, node_at};
pub use network::{Network, PATIENCE, Route};
pub use relay::Flow;
pub use rules::Rules;
