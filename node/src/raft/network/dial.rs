//! Opens all connections to other nodes, on both ports.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use holdfast_transport::metered::metered;
use holdfast_transport::names;
use holdfast_transport::tls::{self, Transport};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpSocket, TcpStream};
pub(super) use tonic::transport::Channel;
use tonic::transport::Endpoint;

use super::{STEP_MAX, Traffic, deepest_cause, socket, transfer};
use crate::liveness::timers::{PING_EVERY, PING_MAX};
use crate::raft::roster::Roster;
use crate::raft::tracker::meter::Meter;
use crate::runtime;
use crate::security::{Security, certificates};

/// The ping timeout on a connection for transfers, where a ping waits behind all that the path has buffered. The kernel
/// and [`transfer`] notice much sooner that such a connection stands still.
const TRANSFER_PING_MAX: Duration = Duration::from_secs(3600);
/// How long a call to a client port waits for a name's first lookup. A resolver gives each of three servers 5 s.
const LOOKUP_MAX: Duration = Duration::from_secs(15);
/// HTTP/2 flow-control window, large enough for one whole message in flight.
const WINDOW_BYTES: u32 = 16 << 20;

/// Opens connections to other nodes, using this node's TLS identity and source address.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub(crate) security: Arc<Security>,
    /// The source address for connections to peer ports, if configured.
    pub(crate) source: Option<IpAddr>,
}

/// The identity that a secured node expects when it dials a client port.
#[derive(Clone, Copy)]
pub(crate) enum Expected<'a> {
    /// A member, identified by its key.
    Member(&'a Roster),
    /// A node with a certificate from the CA that has this hash. The hash is `None` only if this node is unsecured.
    Certified(Option<[u8; 32]>),
}

impl Dialer {
    /// Connects to a peer port. With TLS, also returns the other end's authenticated key, which the caller must check.
    /// The timeout `step` applies separately to each stage of connecting, such as the TCP and TLS handshakes.
    pub(super) async fn peer(
        &self,
        endpoint: &str,
        step: Duration,
        traffic: Traffic,
    ) -> io::Result<(Channel, Option<String>)> {
        if let Traffic::Questions = traffic {
            return self.open_peer(endpoint, step, None).await;
        }
        let (dialer, endpoint, meter) =
            (self.clone(), endpoint.to_owned(), traffic.meter().cloned());
        runtime::beside_consensus(async move { dialer.open_peer(&endpoint, step, meter).await })
            .await
    }

    async fn open_peer(
        &self,
        endpoint: &str,
        step: Duration,
        meter: Option<Meter>,
    ) -> io::Result<(Channel, Option<String>)> {
        let stream = connect(look_up(endpoint, step).await?, self.source, step).await?;
        if let Err(error) = socket::end_when_still(&stream) {
            tracing::debug!(%error, "only pings will notice that a connection stands still");
        }
        let moved = meter.clone().map(|meter| transfer::watch(&stream, meter)).transpose()?;
        let secured = self.secure(stream, None, step).await;
        meter.inspect(|meter| meter.note_handshake(&secured));
        let (stream, key) = secured?;
        let (stream, keepalive_max) = match moved {
            Some(moved) => (metered(stream, moved), TRANSFER_PING_MAX),
            None => (stream, PING_MAX),
        };
        let settings = settings()
            // h2 resets a stream for each late answer to a cancelled call, and would close the connection after 1,024.
            .http2_max_local_error_reset_streams(None)
            .http2_keep_alive_interval(PING_EVERY)
            .keep_alive_timeout(keepalive_max)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES);
        Ok((channel(stream, settings, step).await?, key))
    }

    /// Connects to another node's client port. A secured node checks the other end's key or CA against `expected`.
    pub(crate) async fn client(
        &self,
        endpoint: &str,
        expected: Expected<'_>,
    ) -> io::Result<Channel> {
        let (roster, ca_hash) = match expected {
            Expected::Member(roster) => (Some(roster), None),
            Expected::Certified(ca_hash) => (None, ca_hash),
        };
        let (stream, key) = self.secure(reach(endpoint).await?, ca_hash, STEP_MAX).await?;
        let is_stranger = |key: String| roster.and_then(|roster| roster.holder(&key)).is_none();
        if ca_hash.is_none() && key.is_some_and(is_stranger) {
            return Err(io::Error::other("the node there does not have the key of a member"));
        }
        channel(stream, settings(), STEP_MAX).await
    }

    /// Returns the TLS-authenticated key of the node at a client port; `None` if the local node is unsecured.
    pub(crate) async fn key_at(&self, endpoint: &str) -> io::Result<Option<String>> {
        Ok(self.secure(reach(endpoint).await?, None, STEP_MAX).await?.1)
    }

    async fn secure(
        &self,
        stream: TcpStream,
        ca_hash: Option<[u8; 32]>,
        step: Duration,
    ) -> io::Result<(Box<dyn Transport>, Option<String>)> {
        if !self.security.is_secured() {
            return Ok((Box::new(stream), None));
        }
        let stream = in_time(step, tls::connect(stream, self.security.client(ca_hash))).await??;
        let key = stream.get_ref().1.peer_certificates().and_then(certificates::fingerprint);
        let key = key.ok_or_else(|| io::Error::other("the node there has no certificate"))?;
        Ok((Box::new(stream), Some(key)))
    }
}

fn settings() -> Endpoint {
    // The connection already exists, so this host name is never dialled and only appears in requests.
    Endpoint::from_static("http://holdfast")
}

/// Creates an HTTP/2 channel on one connection. The channel never reconnects, and fails permanently when the connection
/// breaks.
async fn channel(
    stream: Box<dyn Transport>,
    settings: Endpoint,
    step: Duration,
) -> io::Result<Channel> {
    let mut once = Some(TokioIo::new(stream));
    let connector = tower::service_fn(move |_| {
        std::future::ready(once.take().ok_or_else(|| io::Error::other("it was closed")))
    });
    let channel = in_time(step, settings.connect_with_connector(connector)).await?;
    channel.map_err(|error| io::Error::other(deepest_cause(&error)))
}

async fn in_time<T>(limit: Duration, step: impl Future<Output = T>) -> io::Result<T> {
    runtime::until(runtime::now() + limit, step).await.ok_or_else(|| io::Error::other("no answer"))
}

/// Connects to a client port.
async fn reach(endpoint: &str) -> io::Result<TcpStream> {
    connect(look_up(endpoint, LOOKUP_MAX).await?, None, STEP_MAX).await
}

/// A lookup that outlasts `limit` goes on, and serves a later call.
async fn look_up(endpoint: &str, limit: Duration) -> io::Result<Vec<SocketAddr>> {
    let found = runtime::until(runtime::now() + limit, names::look_up(endpoint)).await;
    found.unwrap_or_else(|| Err(io::Error::other("cannot look up its name: no answer")))
}

/// Tries each address in turn.
async fn connect(
    addresses: Vec<SocketAddr>,
    source: Option<IpAddr>,
    step: Duration,
) -> io::Result<TcpStream> {
    let mut failed = io::Error::other("its name has no address");
    for address in addresses {
        let connecting = runtime::until(runtime::now() + step, open(address, source)).await;
        match connecting.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into())) {
            Ok(stream) => return Ok(stream),
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

async fn open(address: SocketAddr, source: Option<IpAddr>) -> io::Result<TcpStream> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    if let Some(source) = source {
        socket.bind(SocketAddr::new(source, 0))?;
    }
    socket.connect(address).await.inspect(socket::keep_prompt)
}
