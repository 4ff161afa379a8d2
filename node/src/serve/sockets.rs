//! The two listening sockets, and the endpoints at which others reach them.

use std::net::SocketAddr;

use holdfast_proto::v1;
use tokio::net::TcpListener;

use super::ServeError;
use crate::config::Config;

/// How many connections may wait to be accepted; Linux allows this many by default. With tokio's 128, a burst makes the
/// kernel drop connections, and their callers try again only after a second.
const BACKLOG: i32 = 4096;

pub(super) struct Sockets {
    pub(super) client: TcpListener,
    pub(super) peer: TcpListener,
}

/// The addresses at which others reach this node, each as host:port.
#[derive(Clone)]
pub(super) struct Endpoints {
    pub(super) client: String,
    pub(super) peer: String,
}

impl Sockets {
    pub(super) async fn bind(config: &Config) -> Result<Sockets, ServeError> {
        Ok(Sockets { client: bind(config.client_addr).await?, peer: bind(config.peer_addr).await? })
    }

    pub(super) fn endpoints(&self, config: &Config) -> Result<Endpoints, ServeError> {
        let client = self.client.local_addr().map_err(ServeError::socket)?;
        let peer = self.peer.local_addr().map_err(ServeError::socket)?;
        Ok(Endpoints { client: config.client_endpoint(client), peer: config.peer_endpoint(peer) })
    }
}

impl Endpoints {
    /// Builds the join request for a node at these endpoints. If `node_id` is 0, the cluster chooses the id.
    pub(super) fn join_request(&self, node_id: u64, incarnation: u64) -> v1::JoinRequest {
        let Endpoints { client: client_endpoint, peer: peer_endpoint } = self.clone();
        v1::JoinRequest {
            node_id,
            incarnation,
            client_endpoint,
            peer_endpoint,
            learner_only: false,
        }
    }
}

async fn bind(addr: SocketAddr) -> Result<TcpListener, ServeError> {
    let listener = TcpListener::bind(addr).await.map_err(|error| ServeError::bind(addr, &error))?;
    rustix::net::listen(&listener, BACKLOG).map_err(|error| ServeError::socket(error.into()))?;
    Ok(listener)
}
