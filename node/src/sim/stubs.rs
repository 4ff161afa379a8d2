//! Stubs for TLS, disk space, damaged bodies and events. The simulation omits them, but the peer protocol needs them.

use std::io;

use holdfast_proto::peer;

use crate::request::node::Node;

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
    pub(crate) fn disk_used_bytes(&self) -> u64 {
        0
    }

    pub(crate) async fn space_for_peer(&self) -> io::Result<peer::SpaceResponse> {
        Ok(self.speed_for_peer())
    }

    pub(crate) async fn body_for_peer(&self, _: &peer::BodyRequest) -> peer::BodyResponse {
        peer::BodyResponse::default()
    }

    pub(crate) fn events_for_peer(&self, _: peer::EventsRequest) -> peer::EventsResponse {
        peer::EventsResponse::default()
    }
}
