//! A TCP proxy that injects faults on command.
//!
//! The proxy runs on a dedicated thread, so that a busy test does not delay traffic. The two directions are controlled
//! separately. The relay code ([`holdfast_network::relay`]) is shared with the proxy that connects the nodes of a local
//! cluster. Unlike that proxy, this one has no timeout: it buffers bytes until the test releases them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Context as _;
pub use holdfast_network::Flow;
use holdfast_network::relay::{self, Lane};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::ports::{self, Port};

/// A proxy in front of one address. Dropping the proxy closes all its connections.
#[derive(Debug)]
pub struct Proxy {
    port: Port,
    control: watch::Sender<Control>,
    /// Whether the proxy is listening.
    open: watch::Receiver<bool>,
    held: Held,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug, Clone, Copy)]
struct Control {
    cut: bool,
    /// Whether bytes from the client to the server pass, stall or are delayed.
    up: Flow,
    /// Whether bytes from the server to the client pass, stall or are delayed.
    down: Flow,
    /// Whether further bytes from clients are discarded.
    deaf: bool,
    end: bool,
}

/// For each direction, the number of bytes that the proxy has received but not yet forwarded.
#[derive(Debug, Default, Clone)]
struct Held {
    up: Arc<AtomicUsize>,
    down: Arc<AtomicUsize>,
}

impl Proxy {
    /// Starts a proxy in front of `target` (`host:port`), which need not be listening yet. Initially all traffic
    /// passes.
    ///
    /// # Errors
    /// If the proxy cannot listen.
    pub async fn start(target: &str) -> anyhow::Result<Proxy> {
        let port = ports::reserve(1)?.pop().context("one port was asked for")?;
        let first =
            Control { cut: false, up: Flow::Pass, down: Flow::Pass, deaf: false, end: false };
        let (control, controls) = watch::channel(first);
        let (opened, open) = watch::channel(false);
        let held = Held::default();
        let target: SocketAddr = target.parse().context("the address behind the proxy")?;
        let listen: SocketAddr = port.address().parse().expect("host:port");
        let carrier = Carrier { listen, target, controls, held: held.clone() };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = std::thread::Builder::new()
            .name(format!("proxy-{}", port.number()))
            .spawn(move || runtime.block_on(carrier.run(opened)))?;
        let proxy = Proxy { port, control, open, held, thread: Some(thread) };
        proxy.is_open(true).await?;
        Ok(proxy)
    }

    /// The proxy's address, as `host:port`.
    #[must_use]
    pub fn address(&self) -> String {
        self.port.address()
    }

    /// Closes all connections, discards held bytes, and refuses new connections. Returns once the cut has taken effect.
    ///
    /// # Errors
    /// If the proxy does not respond.
    pub async fn cut(&self) -> anyhow::Result<()> {
        self.control.send_modify(|control| control.cut = true);
        self.is_open(false).await
    }

    /// Accepts connections again after [`Proxy::cut`].
    ///
    /// # Errors
    /// If the proxy does not respond.
    pub async fn heal(&self) -> anyhow::Result<()> {
        self.control.send_modify(|control| control.cut = false);
        self.is_open(true).await
    }

    /// Sets whether bytes from clients to the server pass, stall or are delayed. This includes buffered bytes.
    pub fn up(&self, flow: Flow) {
        self.control.send_modify(|control| control.up = flow);
    }

    /// Sets whether bytes from the server to clients pass, stall or are delayed. This includes buffered bytes.
    pub fn down(&self, flow: Flow) {
        self.control.send_modify(|control| control.down = flow);
    }

    /// Buffers all bytes in both directions instead of forwarding them. The connections stay open.
    pub fn stall(&self) {
        self.up(Flow::Stall);
        self.down(Flow::Stall);
    }

    /// Lets all bytes pass in both directions.
    pub fn pass(&self) {
        self.up(Flow::Pass);
        self.down(Flow::Pass);
    }

    /// Discards all future bytes from clients. Only bytes that the proxy has already buffered can reach the server.
    pub fn deafen(&self) {
        self.control.send_modify(|control| control.deaf = true);
    }

    /// Number of bytes from clients that the proxy is holding.
    #[must_use]
    pub fn held_up(&self) -> usize {
        self.held.up.load(Ordering::Relaxed)
    }

    /// Number of bytes from the server that the proxy is holding.
    #[must_use]
    pub fn held_down(&self) -> usize {
        self.held.down.load(Ordering::Relaxed)
    }

    async fn is_open(&self, wanted: bool) -> anyhow::Result<()> {
        let mut open = self.open.clone();
        let waited = tokio::time::timeout(crate::HANG, open.wait_for(|open| *open == wanted)).await;
        waited.context("the proxy does not obey")?.context("the proxy has ended")?;
        Ok(())
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.control.send_modify(|control| control.end = true);
        if let Some(thread) = self.thread.take() {
            // A panic in the thread has already been printed.
            let _ = thread.join();
        }
    }
}

struct Carrier {
    listen: SocketAddr,
    target: SocketAddr,
    controls: watch::Receiver<Control>,
    held: Held,
}

impl Carrier {
    async fn run(mut self, opened: watch::Sender<bool>) {
        loop {
            if self.until(|control| !control.cut || control.end).await.end {
                return;
            }
            let listener = self.listener().await;
            opened.send_replace(true);
            let mut connections = JoinSet::new();
            let controls = self.controls.clone();
            loop {
                tokio::select! {
                    biased;
                    _ = self.controls.wait_for(|control| control.cut || control.end) => break,
                    Some(_) = connections.join_next(), if !connections.is_empty() => {}
                    accepted = listener.accept() => {
                        if let Ok((client, _)) = accepted {
                            connections.spawn(carry(
                                client, self.target, controls.clone(), self.held.clone(),
                            ));
                        }
                    }
                }
            }
            drop(listener);
            connections.shutdown().await;
            opened.send_replace(false);
        }
    }

    async fn until(&mut self, wanted: impl FnMut(&Control) -> bool) -> Control {
        // The channel cannot close: the `Proxy` owns the sender, and drops the sender only after joining this thread.
        *self.controls.wait_for(wanted).await.expect("the proxy lives")
    }

    /// Binds the port. The port is reserved, so only a lingering connection can briefly block the bind.
    async fn listener(&self) -> TcpListener {
        loop {
            let socket = TcpSocket::new_v4().expect("a socket");
            socket.set_reuseaddr(true).expect("SO_REUSEADDR");
            if socket.bind(self.listen).is_ok() {
                return socket.listen(128).expect("listen");
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Relays one connection, until both ends have closed and no buffered bytes remain.
async fn carry(client: TcpStream, target: SocketAddr, rules: watch::Receiver<Control>, held: Held) {
    let Ok(server) = TcpStream::connect(target).await else { return };
    let up = Lane {
        rules: rules.clone(),
        flow: Box::new(|control: &Control| control.up),
        deaf: |control| control.deaf,
        held: held.up,
        patience: None,
    };
    let down = Lane {
        rules,
        flow: Box::new(|control: &Control| control.down),
        deaf: |_| false,
        held: held.down,
        patience: None,
    };
    relay::carry(client, server, up, down).await;
}
