//! Opens an accepted connection as TLS or plain text, depending on its first byte.
//!
//! A secured node also reads plain text, but only to answer health probes and to say why it refuses other requests. An
//! unsecured node accepts TLS on its peer port, because peers may learn before it does that the cluster was secured.
//! Until the node is running, client connections wait here, except those that use plain HTTP/1.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use holdfast_transport::tls::Transport;
use tokio::net::TcpStream;
use tokio::task::coop;
use tokio_rustls::TlsAcceptor;

use super::trust;
use crate::api::access::link::{Link, Links, Proof, User};
use crate::grpc::peer::gate::Gate;
use crate::runtime::watch;
use crate::security::audit;
use crate::security::certificates;
use crate::security::users::Users;

/// The first byte of a TLS handshake (RFC 8446, section 5.1). No HTTP request begins with it.
const HANDSHAKE: u8 = 22;
/// The possible first bytes of an HTTP/1 request. HTTP/2 begins with `PRI`.
const HTTP_1: [&[u8]; 7] = [b"G", b"H", b"D", b"O", b"PU", b"PO", b"PA"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Port {
    Client,
    Peer,
}

/// Sets up each accepted connection as TLS or plain text, on both the client port and the peer port.
#[derive(Clone)]
pub(super) struct Handshakes {
    pub(super) gate: Gate,
    pub(super) links: Links,
    pub(super) users: Arc<Users>,
    /// Whether the client port accepts calls. Also true while a new node with a seed file waits for its cluster.
    pub(super) is_serving: watch::Receiver<bool>,
}

impl Handshakes {
    /// Opens an accepted connection. Returns `None` if the connection has ended or is refused.
    pub(super) async fn open(
        &self,
        port: Port,
        stream: TcpStream,
    ) -> Option<(Box<dyn Transport>, Arc<Link>)> {
        let (mut remote, security, mut first) =
            (stream.peer_addr().ok()?, self.gate.security(), [0; 2]);
        // A socket of both families shows an IPv4 caller as ::ffff:a.b.c.d.
        remote.set_ip(remote.ip().to_canonical());
        let user = self.user(&stream).ok()?;
        if port == Port::Peer {
            self.gate.knock();
        }
        // This runs on the task that accepts, which must not yield in the middle of a burst.
        coop::unconstrained(stream.peek(&mut first)).await.ok().filter(|bytes| *bytes > 0)?;
        if port == Port::Client && !HTTP_1.iter().any(|method| first.starts_with(method)) {
            self.is_serving.clone().wait_for(|is_serving| *is_serving).await.ok()?;
        }
        if first[0] == HANDSHAKE {
            if port == Port::Peer || self.is_certified() {
                return self.accept(stream, remote, user).await;
            }
            if security.is_secured() {
                // The CA has not arrived yet, so a client could not verify this node.
                return None;
            }
            audit::refused(remote.ip(), "the caller speaks TLS, and this cluster is not secured");
        }
        Some((Box::new(stream), self.links.open(remote, Proof::Plain, user)))
    }

    /// Looks the caller's user up, if the node checks users. After an error, the caller may try again.
    fn user(&self, stream: &TcpStream) -> io::Result<User> {
        if !self.gate.security().checks_users() {
            return Ok(User::default());
        }
        let (name, foreign) = self.users.identify(stream).inspect_err(|error| {
            if error.kind() != io::ErrorKind::NotConnected {
                audit::refused("a caller", format_args!("cannot look up its user: {error}"));
            }
        })?;
        Ok(User { name, foreign: foreign.map(|user| (user, Arc::clone(&self.users))) })
    }

    /// Whether clients can verify this node. A new node can be ready before [`trust::follow`] has noticed the CA in its
    /// state, so this adopts the CA too. If that fails, `follow` meets the same error and stops the node.
    fn is_certified(&self) -> bool {
        let security = self.gate.security();
        let adopts = || self.gate.node().is_ok_and(|node| trust::take_over(node).is_ok());
        security.is_certified() || (security.is_secured() && adopts() && security.is_certified())
    }

    async fn accept(
        &self,
        stream: TcpStream,
        remote: SocketAddr,
        user: User,
    ) -> Option<(Box<dyn Transport>, Arc<Link>)> {
        let accepted =
            TlsAcceptor::from(Arc::new(self.gate.security().server())).accept(stream).await;
        let stream = accepted.inspect_err(|error| log(remote, error)).ok()?;
        let key = stream.get_ref().1.peer_certificates().and_then(certificates::fingerprint);
        let proof = key.map_or(Proof::Anonymous, Proof::Key);
        Some((Box::new(stream), self.links.open(remote, proof, user)))
    }
}

fn log(remote: SocketAddr, error: &io::Error) {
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
