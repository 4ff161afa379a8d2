//! The servers of both ports, from the first moment of a start to the stop.
//!
//! Until the node runs, the client port answers only probes; other connections wait in their handshake.
//! An empty node with a seed answers them at once.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tonic::service::Routes;
use tonic::transport::Server;

use super::accept::{self, Incoming};
use super::handshake::Handshakes;
use super::http;
use crate::config::Config;
use crate::grpc;
use crate::grpc::access::link::{CALLS_MAX, Links};
use crate::grpc::peer::gate::Gate;
use crate::grpc::services::waiting::Waiting;
use crate::request::node::Node;
use crate::runtime::{self, watch};
use crate::store::DataDir;
use crate::web::guard::Guard;

/// Streams of one client connection: its calls, 1,024 watches, and the 4,096 leases that can be attached to a node.
/// A client queues further ones.
const STREAMS_MAX: u32 = CALLS_MAX + 1024 + 4096;
/// The window of a client connection. That of each stream is 1 MiB, so an upload that waits for the log does not
/// hold up the other calls.
const CLIENT_WINDOW_BYTES: u32 = 8 << 20;
/// The window of a peer connection, and of each stream: the largest message takes one round trip.
const PEER_WINDOW_BYTES: u32 = 16 << 20;
/// Pings on all connections: a caller that is gone without a word frees its calls.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(10);
const KEEPALIVE_MAX: Duration = Duration::from_secs(10);
/// How long a connection lasts before the node runs, and how much longer for a call in flight.
const EARLY_MAX: Duration = Duration::from_secs(10);

/// Both servers. Dropping them closes both ports.
pub(super) struct Servers {
    pub(super) links: Links,
    /// Taken when the node runs.
    routes: Option<oneshot::Sender<Routes>>,
    stop: watch::Sender<bool>,
    client: runtime::JoinHandle<()>,
    peer: runtime::JoinHandle<()>,
}

impl Servers {
    /// Serves probes on the client port, and other nodes through the gate.
    pub(super) fn start(
        gate: &Gate,
        dir: &DataDir,
        config: &Config,
        waiting: Option<&Arc<Waiting>>,
        client: TcpListener,
        peer: TcpListener,
    ) -> Servers {
        let (links, (serves, is_serving)) = (Links::default(), watch::channel(waiting.is_some()));
        let handshakes = Handshakes { gate: gate.clone(), links: links.clone(), is_serving };
        let peers = server()
            .initial_stream_window_size(PEER_WINDOW_BYTES)
            .initial_connection_window_size(PEER_WINDOW_BYTES);
        // Until it is dropped: a node that stops goes on learning from the next leader, which is
        // what the last reads of its clients wait for.
        let peer = runtime::spawn(serve(
            peers,
            grpc::peer::routes::peer_routes(gate),
            accept::peers(peer, handshakes.clone()),
            Box::pin(std::future::pending()),
        ));
        let ((routes, started), (stop, mut stopping)) = (oneshot::channel(), watch::channel(false));
        let (mut incoming, probes) = (
            accept::clients(client, handshakes),
            http::probe_routes(dir, waiting, Guard::new(config, gate.security())),
        );
        let client = runtime::spawn(async move {
            let Some(routes) = answer_probes(probes, &mut incoming, started).await else { return };
            serves.send_replace(true);
            let clients = server()
                .max_concurrent_streams(STREAMS_MAX)
                .initial_connection_window_size(CLIENT_WINDOW_BYTES)
                .accept_http1(true);
            // An error means that the node is gone, which is a stop as well.
            let stop = Box::pin(async move { drop(stopping.wait_for(|stop| *stop).await) });
            serve(clients, routes, incoming, stop).await;
        });
        Servers { links, routes: Some(routes), stop, client, peer }
    }

    pub(super) fn serve_clients(&mut self, node: &Arc<Node>) {
        if let Some(routes) = self.routes.take() {
            // A server that has ended has logged why.
            let _ = routes.send(http::client_routes(node));
        }
    }

    /// Closes the client port, so that the stop does not wait for calls in flight.
    pub(super) fn abandon_clients(&self) {
        self.client.abort();
    }

    /// Takes no more calls of clients, lets those in flight finish for so long, then closes both ports.
    pub(super) async fn stop(mut self, drain: Duration) {
        self.stop.send_replace(true);
        // Calls that are not done by then are cut off.
        let _ = runtime::until(runtime::now() + drain, &mut self.client).await;
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        self.client.abort();
        self.peer.abort();
    }
}

fn server() -> Server {
    Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE_EVERY))
        .http2_keepalive_timeout(Some(KEEPALIVE_MAX))
        .tcp_nodelay(true)
}

/// Returns the routes of the running node; `None` if it does not start.
async fn answer_probes(
    probes: Routes,
    incoming: &mut Incoming,
    started: oneshot::Receiver<Routes>,
) -> Option<Routes> {
    let early = server().max_connection_age(EARLY_MAX).max_connection_age_grace(EARLY_MAX);
    let router = early.accept_http1(true).add_routes(probes);
    tokio::select! {
        routes = started => routes.ok(),
        // A server with a shutdown signal sends its connections away when it is dropped.
        ended = router.serve_with_incoming_shutdown(incoming, std::future::pending()) => {
            tracing::error!("serve probes: {ended:?}");
            None
        }
    }
}

async fn serve(
    mut server: Server,
    routes: Routes,
    incoming: Incoming,
    stop: BoxFuture<'static, ()>,
) {
    if let Err(error) = server.add_routes(routes).serve_with_incoming_shutdown(incoming, stop).await
    {
        tracing::error!("serve: {error}");
    }
}
