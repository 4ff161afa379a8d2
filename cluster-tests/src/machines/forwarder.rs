//! Listens on one address and forwards each connection to one of several targets, like a fail-over load balancer.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Context as _;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

/// Forwards each TCP connection to the first target that accepts. Dropping the forwarder closes all connections.
#[derive(Debug)]
pub struct Forwarder {
    endpoint: SocketAddr,
    targets: watch::Sender<Vec<SocketAddr>>,
    task: JoinHandle<()>,
}

impl Forwarder {
    pub(super) async fn start(
        host: Ipv4Addr,
        targets: Vec<SocketAddr>,
    ) -> anyhow::Result<Forwarder> {
        let listener = TcpListener::bind((host, 0)).await.context("listen for a forwarder")?;
        let endpoint = listener.local_addr()?;
        let (targets, aims) = watch::channel(targets);
        Ok(Forwarder { endpoint, targets, task: tokio::spawn(forward(listener, aims)) })
    }

    /// The forwarder's address, as `host:port`.
    #[must_use]
    pub fn endpoint(&self) -> String {
        self.endpoint.to_string()
    }

    /// Replaces the targets, and closes all connections.
    pub fn aim(&self, targets: Vec<SocketAddr>) {
        self.targets.send_replace(targets);
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn forward(listener: TcpListener, mut aims: watch::Receiver<Vec<SocketAddr>>) {
    loop {
        let targets = aims.borrow_and_update().clone();
        // This set is dropped when the targets change, and dropping it closes all connections.
        let mut connections = JoinSet::new();
        let carry_all = async {
            while let Ok((from, _)) = listener.accept().await {
                connections.spawn(carry(from, targets.clone()));
                while connections.try_join_next().is_some() {}
            }
        };
        tokio::select! {
            () = carry_all => return,
            changed = aims.changed() => if changed.is_err() { return },
        }
    }
}

async fn carry(mut from: TcpStream, targets: Vec<SocketAddr>) {
    for target in targets {
        if let Ok(mut to) = TcpStream::connect(target).await {
            // Either end may close at any time. The other end then sees its connection close.
            let _closed = copy_bidirectional(&mut from, &mut to).await;
            return;
        }
    }
}
