//! The beginning of an accepted connection: TLS or plain text, as its first byte says.
//!
//! A secured node also reads plain text, but only to answer probes and to say why it refuses everything else.
//! The peer port of a node that is not secured also accepts TLS, because its cluster may just have been secured.

use std::net::SocketAddr;
use std::sync::Arc;

use holdfast_proto::tls::Transport;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::audit;
use crate::grpc::access::link::{Link, Links, Proof};
use crate::security::{Security, certificates};

/// The first byte of a TLS handshake (RFC 8446, section 5.1). No HTTP request begins with it.
const HANDSHAKE: u8 = 22;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Port {
    Client,
    Peer,
}

/// Opens the connections of both ports.
#[derive(Clone)]
pub(super) struct Handshakes {
    pub(super) security: Arc<Security>,
    pub(super) links: Links,
}

impl Handshakes {
    /// `None` if the connection has ended or is refused.
    pub(super) async fn open(
        &self,
        port: Port,
        stream: TcpStream,
    ) -> Option<(Box<dyn Transport>, Arc<Link>)> {
        let (remote, mut first) = (stream.peer_addr().ok()?, [0]);
        stream.peek(&mut first).await.ok()?;
        if first == [HANDSHAKE] {
            if port == Port::Peer || self.security.is_certified() {
                return self.accept(stream, remote).await;
            }
            if self.security.is_secured() {
                // The CA has not arrived yet, and a client would take this node for a stranger.
                return None;
            }
            audit::refused(remote.ip(), "the caller speaks TLS, and this cluster is not secured");
        }
        Some((Box::new(stream), self.links.open(remote, Proof::Plain)))
    }

    async fn accept(
        &self,
        stream: TcpStream,
        remote: SocketAddr,
    ) -> Option<(Box<dyn Transport>, Arc<Link>)> {
        let accepted = TlsAcceptor::from(Arc::new(self.security.server())).accept(stream).await;
        let stream = accepted.inspect_err(|error| log(remote, error)).ok()?;
        let key = stream.get_ref().1.peer_certificates().and_then(certificates::fingerprint);
        Some((Box::new(stream), self.links.open(remote, key.map_or(Proof::Anonymous, Proof::Key))))
    }
}

fn log(remote: SocketAddr, error: &std::io::Error) {
    let why = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::PeerIncompatible(_)) => "the caller does not offer TLS 1.3 with P-256",
        Some(rustls::Error::AlertReceived(_)) => {
            "the caller ended the handshake; does it trust another CA?"
        }
        Some(_) => "the TLS handshake failed",
        // The caller has hung up.
        None => return,
    };
    audit::refused(remote.ip(), format_args!("{why} ({error})"));
}
