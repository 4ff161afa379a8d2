//! A proxy that limits the bytes per connection to a node. Heartbeats and health reports pass, but a snapshot stalls.

use std::io;
use std::net::SocketAddr;

use holdfast_cluster_tests::Cluster;
use holdfast_network::Route;
use tokio::io::{AsyncReadExt as _, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// How many bytes each connection may send to the node, until `Narrows::widen` lifts the limit.
pub(super) const BYTES_MAX: u64 = 256 << 10;

/// The proxy. Dropping it closes its connections.
pub(super) struct Narrows {
    is_narrow: watch::Sender<bool>,
    _task: JoinSet<()>,
}

impl Narrows {
    /// Puts the proxy in front of a stopped node. The node's advertised address stays the same.
    pub(super) async fn before(cluster: &Cluster, node: u64) -> anyhow::Result<Narrows> {
        let network = cluster.network();
        let route = network.routes().into_iter().find(|route| route.node == node);
        let route = route.ok_or_else(|| anyhow::anyhow!("no route to n{node}"))?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let detour = Route { target: listener.local_addr()?, ..route };
        network.close(node)?;
        cluster.wait("the port is free again", async || network.open(detour).ok()).await?;
        let ((is_narrow, seen), mut task) = (watch::channel(true), JoinSet::new());
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((near, _)) = listener.accept().await {
                connections.spawn(carry(near, route.target, seen.clone()));
            }
        });
        Ok(Narrows { is_narrow, _task: task })
    }

    /// Lets everything pass from now on.
    pub(super) fn widen(&self) {
        self.is_narrow.send_replace(false);
    }
}

/// Relays a connection until either end closes it. While `is_narrow` is true, at most `BYTES_MAX` reach the node.
async fn carry(
    mut near: TcpStream,
    target: SocketAddr,
    mut is_narrow: watch::Receiver<bool>,
) -> io::Result<u64> {
    let mut far = TcpStream::connect(target).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let ((mut from_near, mut to_near), (mut from_far, mut to_far)) = (near.split(), far.split());
    let towards = async {
        if copy(&mut (&mut from_near).take(BYTES_MAX), &mut to_far).await? == BYTES_MAX {
            is_narrow.wait_for(|is_narrow| !is_narrow).await.map_err(io::Error::other)?;
        }
        copy(&mut from_near, &mut to_far).await
    };
    tokio::select! {
        ended = towards => ended,
        ended = copy(&mut from_far, &mut to_near) => ended,
    }
}
