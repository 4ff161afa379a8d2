//! Runs the servers of both ports, from the beginning of startup until shutdown.
//!
//! Until the node is running, the client port answers only health probes, and other connections wait in their
//! handshake. The exception is an empty node with a seed file, which answers all connections immediately.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tonic::service::Routes;
use tonic::transport::Server;

use super::accept::{self, Incoming};
use super::handshake::Handshakes;
use super::sockets::Sockets;
use super::{ServeError, http, origin_check};
use crate::api::access::link::{CALLS_MAX, Links};
use crate::config::Config;
use crate::grpc;
use crate::grpc::peer::gate::Gate;
use crate::grpc::services::waiting::Waiting;
use crate::request::budget::Budget;
use crate::request::node::Node;
use crate::runtime::{self, ClientThreads, watch};
use crate::security::users::Users;
use crate::store::DataDir;
use crate::web::guard::Guard;

/// Maximum number of streams per client connection. The limit covers the connection's calls, 1,024 watches, and the
/// 4,096 leases that can be attached to a node, or as many waiting HTTP requests. Clients queue any further streams.
const STREAMS_MAX: u32 = CALLS_MAX + 1024 + 4096;
/// The flow-control window of a client connection. Each stream gets 1 MiB, so an upload that waits for the log does not
/// block the other calls.
const CLIENT_WINDOW_BYTES: u32 = 8 << 20;
/// The flow-control window of a peer connection and of each stream. The window is large enough to send the largest
/// message in one round trip.
const PEER_WINDOW_BYTES: u32 = 16 << 20;
/// Ping interval on all connections. Pings detect a caller that has vanished, so that its calls can be ended.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(10);
const KEEPALIVE_MAX: Duration = Duration::from_secs(10);
/// Maximum age of a connection while the node is starting. A call in flight then gets the same time again to finish.
const EARLY_MAX: Duration = Duration::from_secs(10);

/// The client server and the peer server. Dropping this value closes both ports.
pub(super) struct Servers {
    pub(super) links: Links,
    /// Sends the node's routes to the client server once the node is running; `None` afterwards.
    routes: Option<oneshot::Sender<Routes>>,
    stop: watch::Sender<bool>,
    client: runtime::JoinHandle<()>,
    peer: runtime::JoinHandle<()>,
    pub(super) threads: ClientThreads,
}

impl Servers {
    /// Starts both servers. At first the client port answers health probes, and `gate` admits or refuses peer calls.
    pub(super) fn start(
        gate: &Gate,
        dir: &DataDir,
        config: &Config,
        waiting: Option<&Arc<Waiting>>,
        Sockets { client, peer }: Sockets,
        budget: &Budget,
    ) -> Result<Servers, ServeError> {
        let client_addr = client.local_addr().map_err(ServeError::socket)?;
        let users = Users::new(&config.allow_user);
        for name in users.unknown() {
            tracing::warn!(
                "the user {name:?} of --allow-user does not exist; it is admitted once it does"
            );
        }
        if gate.security().checks_users() {
            users.check_kernel(client_addr).map_err(|error| ServeError::users_unknown(&error))?;
        }
        let threads = ClientThreads::start().map_err(ServeError::threads)?;
        let (links, (serves, is_serving)) = (Links::new(budget), watch::channel(waiting.is_some()));
        let handshakes = Handshakes {
            gate: gate.clone(),
            links: links.clone(),
            users: Arc::new(users),
            is_serving,
        };
        let guard = Guard::new(config, gate.security());
        let peers = server()
            .initial_stream_window_size(PEER_WINDOW_BYTES)
            .initial_connection_window_size(PEER_WINDOW_BYTES);
        let for_clients = config.client_endpoint(client_addr);
        let peer_routes = grpc::peer::routes::peer_routes(gate, &for_clients);
        // The peer server runs until dropped. A stopping node must keep receiving entries from the next leader, because
        // the last reads of the node's clients wait for those entries.
        let peer = runtime::spawn(serve(
            peers,
            origin_check::around_peers(guard.clone(), gate.clone(), peer_routes),
            accept::peers(peer, handshakes.clone()),
            Box::pin(std::future::pending()),
        ));
        let ((routes, started), (stop, mut stopping)) = (oneshot::channel(), watch::channel(false));
        let (mut incoming, probes) =
            (accept::clients(client, handshakes), http::probe_routes(dir, waiting, guard));
        let client = threads.spawn(async move {
            let Some(routes) = answer_probes(probes, &mut incoming, started).await else { return };
            serves.send_replace(true);
            let clients = server()
                .max_concurrent_streams(STREAMS_MAX)
                .initial_connection_window_size(CLIENT_WINDOW_BYTES)
                .accept_http1(true);
            // An error means that the node is gone, which counts as a stop too.
            let stop = Box::pin(async move { drop(stopping.wait_for(|stop| *stop).await) });
            serve(clients, routes, incoming, stop).await;
        });
        Ok(Servers { links, routes: Some(routes), stop, client, peer, threads })
    }

    pub(super) fn serve_clients(&mut self, node: &Arc<Node>) {
        if let Some(routes) = self.routes.take() {
            // If the server has ended, it has already logged why.
            let _ = routes.send(http::client_routes(node));
        }
    }

    /// Closes the client port, so that shutdown does not wait for calls in flight.
    pub(super) fn abandon_clients(&self) {
        self.client.abort();
    }

    /// Stops accepting client calls, waits up to `drain` for the calls in flight, and then closes both ports.
    pub(super) async fn stop(&mut self, drain: Duration) {
        self.stop.send_replace(true);
        // Calls that are not done by the deadline are cut off.
        let _ = runtime::until(runtime::now() + drain, &mut self.client).await;
        self.close();
    }

    fn close(&self) {
        self.client.abort();
        self.peer.abort();
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        self.close();
    }
}

fn server() -> Server {
    // Calls that are cancelled while the node pauses reach it together with their resets. Beyond 20 of them, h2 would
    // close the connection. tonic lifts h2's other limit, on the resets that the node itself sends.
    Server::builder()
        .http2_max_pending_accept_reset_streams(Some(STREAMS_MAX as usize))
        .http2_keepalive_interval(Some(KEEPALIVE_EVERY))
        .http2_keepalive_timeout(Some(KEEPALIVE_MAX))
        .tcp_nodelay(true)
}

/// Answers probes until the node is running. Returns the node's routes, or `None` if the node fails to start.
async fn answer_probes(
    probes: Routes,
    incoming: &mut Incoming,
    started: oneshot::Receiver<Routes>,
) -> Option<Routes> {
    let early = server().max_connection_age(EARLY_MAX).max_connection_age_grace(EARLY_MAX);
    let router = early.accept_http1(true).add_routes(probes);
    tokio::select! {
        routes = started => routes.ok(),
        // A dropped server closes its connections only if it has a shutdown signal. So pass one that never fires.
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
