//! Stubs for TLS, disk space, damaged bodies and events. The simulation omits them, but the peer protocol needs them.

use std::io;

use holdfast_proto::peer;

use crate::request::node::Node;
use crate::request::quota::Space;

/// A simulated node is never secured.
#[derive(Default)]
pub(crate) struct Security {
    pub(crate) key: String,
}

impl Security {
    pub(crate) fn is_secured(&self) -> bool {
        false
    }
}

impl Node {
    pub(crate) async fn look_at_disk(&self) -> io::Result<Space> {
        let (node, free_bytes, free_inodes) = (self.peers.own().node_id, u64::MAX, u64::MAX);
        Ok(Space { node, free_bytes, free_inodes, floor_bytes: 0, floor_inodes: 0, is_low: false })
    }

    pub(crate) async fn space_for_peer(&self) -> io::Result<peer::SpaceResponse> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) async fn body_for_peer(&self, _: &peer::BodyRequest) -> peer::BodyResponse {
        peer::BodyResponse::default()
    }

    pub(crate) fn events_for_peer(&self, _: peer::EventsRequest) -> peer::EventsResponse {
        peer::EventsResponse::default()
    }
}
