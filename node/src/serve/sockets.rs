//! The two listening sockets, and the endpoints at which others reach them.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use holdfast_proto::v1;
use rustix::io::Errno;
use tokio::net::{TcpListener, TcpSocket};

use super::ServeError;
use crate::config::Config;

/// How many connections may wait to be accepted; Linux allows this many by default. With tokio's 128, a burst makes the
/// kernel drop connections, and their callers try again only after a second.
const BACKLOG: u32 = 4096;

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
    pub(super) fn bind(config: &Config) -> Result<Sockets, ServeError> {
        let bind =
            |addr| listen(addr, TcpSocket::new_v6).map_err(|error| ServeError::bind(addr, &error));
        let (client, peer) = (config.client_addr, config.peer_addr);
        let is_everywhere = client.ip().is_unspecified() || peer.ip().is_unspecified();
        let is_shared = client.port() == peer.port() && (client.ip() == peer.ip() || is_everywhere);
        let explain = |error: ServeError| match is_shared && error.code() == "port-in-use" {
            true => ServeError::new(
                error.code(),
                error.what(),
                "this node has that port both for clients and for other nodes",
                "a node needs two ports; change --peer-addr or --client-addr",
            ),
            false => error,
        };
        Ok(Sockets { client: bind(client)?, peer: bind(peer).map_err(explain)? })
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

/// Listens at `addr`. The address `[::]` means both families, whatever `net.ipv6.bindv6only` says, and only IPv4 if the
/// kernel has no IPv6.
fn listen(mut addr: SocketAddr, new_v6: fn() -> io::Result<TcpSocket>) -> io::Result<TcpListener> {
    let is_everywhere = addr.ip() == Ipv6Addr::UNSPECIFIED;
    let socket = match if addr.is_ipv4() { TcpSocket::new_v4() } else { new_v6() } {
        Ok(socket) if is_everywhere => {
            rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
            socket
        }
        Err(error) if is_everywhere && Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT) => {
            addr.set_ip(Ipv4Addr::UNSPECIFIED.into());
            TcpSocket::new_v4()?
        }
        made => made?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_wildcard_of_ipv6_falls_back_to_ipv4() {
        let ip = |addr: &str, new_v6| {
            let bound = listen(addr.parse().unwrap(), new_v6).and_then(|it| it.local_addr());
            bound.ok().map(|addr| addr.ip().to_string())
        };
        let missing: fn() -> _ = || Err(Errno::AFNOSUPPORT.into());
        assert_eq!(ip("[::]:0", missing).as_deref(), Some("0.0.0.0"));
        assert_eq!(ip("[::1]:0", missing), None);
        assert_eq!(ip("0.0.0.0:0", TcpSocket::new_v6).as_deref(), Some("0.0.0.0"));
    }
}
