//! Runs one proxy listener for each node, and relays the accepted connections to that node.
//!
//! Everything runs on a dedicated thread, so that a busy caller cannot delay traffic.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{SocketAddr, TcpListener as StdListener};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;

use crate::hosts::node_at;
use crate::relay::{Flow, Lane, carry};
use crate::rules::Rules;

/// How long traffic may be held before its connection is closed. This time exceeds the nodes' keepalive timeouts (3 s
/// outbound, 20 s inbound), so both ends have given up by then. The time is also short enough that connections do not
/// pile up during a long cut.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// Maximum number of connections through one network. Further connections wait to be accepted. Each connection needs
/// two file descriptors, and a process usually has 1,024. Nine nodes with five connections to each peer need 360
/// connections.
const CONNECTIONS_MAX: usize = 480;
/// Pause after an accept fails for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

/// Where the proxy listens on behalf of one node, and where it forwards the connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Route {
    /// The id of the node.
    pub node: u64,
    /// The address that other nodes are told to dial.
    pub listen: SocketAddr,
    /// The address where the node actually listens, or will listen.
    pub target: SocketAddr,
}

/// Yields an accepted connection if it may be relayed. Otherwise it has dealt with the caller.
pub type Admission = Pin<Box<dyn Future<Output = Option<TcpStream>> + Send>>;

type Admit = Arc<dyn Fn(TcpStream) -> Admission + Send + Sync>;

/// A proxy network between nodes. Dropping it closes all listeners and connections.
#[derive(Debug)]
pub struct Network {
    rules: watch::Sender<Rules>,
    orders: mpsc::UnboundedSender<Order>,
    // A blocking `std` mutex is enough, because it is held only briefly.
    routes: Mutex<BTreeMap<u64, Route>>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
enum Order {
    Open(Route, StdListener),
    Close(u64),
    /// Asks the network's thread to finish the socket writes that it has begun, and then to reply on this channel.
    Settle(std::sync::mpsc::Sender<()>),
    End,
}

impl Network {
    /// Starts a network with no nodes and no rules, which relays for every caller.
    ///
    /// # Errors
    /// Fails if the network's thread cannot be started.
    pub fn start() -> io::Result<Network> {
        Network::admitting(|caller| Box::pin(std::future::ready(Some(caller))))
    }

    /// Like [`Network::start`], but each accepted connection passes `admit` first.
    ///
    /// # Errors
    /// Fails if the network's thread cannot be started.
    pub fn admitting(
        admit: impl Fn(TcpStream) -> Admission + Send + Sync + 'static,
    ) -> io::Result<Network> {
        let (rules, _) = watch::channel(Rules::default());
        let (orders, queue) = mpsc::unbounded_channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let seen = rules.subscribe();
        let thread = std::thread::Builder::new()
            .name("network".to_owned())
            .spawn(move || runtime.block_on(run(queue, seen, Arc::new(admit))))?;
        Ok(Network { rules, orders, routes: Mutex::default(), thread: Some(thread) })
    }

    /// Starts accepting connections for a node.
    ///
    /// # Errors
    /// Fails if the network cannot listen on the address, or already has a route for the node.
    pub fn open(&self, route: Route) -> io::Result<()> {
        let mut routes = self.lock();
        if routes.contains_key(&route.node) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let listener = StdListener::bind(route.listen)?;
        listener.set_nonblocking(true)?;
        self.order(Order::Open(route, listener))?;
        routes.insert(route.node, route);
        Ok(())
    }

    /// The routes to all nodes.
    #[must_use]
    pub fn routes(&self) -> Vec<Route> {
        self.lock().values().copied().collect()
    }

    /// Stops accepting connections for a node, closes the existing connections to the node, and removes its rules.
    ///
    /// # Errors
    /// Fails if the network has stopped.
    pub fn close(&self, node: u64) -> io::Result<()> {
        self.lock().remove(&node);
        self.rules.send_modify(|rules| rules.forget(node));
        self.order(Order::Close(node))
    }

    /// Changes the rules. The new rules are in force when this call returns. The call is quick: it waits only until the
    /// proxy has finished the non-blocking socket writes that it had begun.
    pub fn change<R>(&self, change: impl FnOnce(&mut Rules) -> R) -> R {
        let mut result = None;
        self.rules.send_modify(|rules| result = Some(change(rules)));
        let (settled, wait) = std::sync::mpsc::channel();
        if self.order(Order::Settle(settled)).is_ok() {
            // An error means that the network has stopped and relays nothing.
            let _ = wait.recv();
        }
        result.expect("it has been called")
    }

    /// The rules in force.
    #[must_use]
    pub fn rules(&self) -> Rules {
        self.rules.borrow().clone()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Route>> {
        self.routes.lock().expect("no code panics while it holds this lock")
    }

    fn order(&self, order: Order) -> io::Result<()> {
        self.orders.send(order).map_err(|_| io::Error::other("the network has ended"))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // An error means that the network has already stopped.
        let _ = self.orders.send(Order::End);
        if let Some(thread) = self.thread.take() {
            // A panic in the thread has already been printed.
            let _ = thread.join();
        }
    }
}

async fn run(
    mut orders: mpsc::UnboundedReceiver<Order>,
    rules: watch::Receiver<Rules>,
    admit: Admit,
) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut doors = JoinSet::new();
    let mut open = HashMap::new();
    while let Some(order) = orders.recv().await {
        match order {
            Order::Open(route, listener) => match TcpListener::from_std(listener) {
                Ok(listener) => {
                    let (slots, admit) = (Arc::clone(&slots), Arc::clone(&admit));
                    let door = Door { route, rules: rules.clone(), slots, admit };
                    open.insert(route.node, doors.spawn(door.stand(listener)));
                }
                Err(error) => eprintln!("network: listen at {}: {error}", route.listen),
            },
            Order::Close(node) => {
                if let Some(door) = open.remove(&node) {
                    door.abort();
                }
            }
            Order::Settle(settled) => drop(settled),
            Order::End => return,
        }
        // Remove the finished tasks of closed listeners from the set.
        while doors.try_join_next().is_some() {}
    }
}

/// The listener for one node.
struct Door {
    route: Route,
    rules: watch::Receiver<Rules>,
    slots: Arc<Semaphore>,
    admit: Admit,
}

impl Door {
    async fn stand(self, listener: TcpListener) {
        let mut connections = JoinSet::new();
        loop {
            let slot = Arc::clone(&self.slots).acquire_owned().await.expect("nobody closes it");
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                Some(_) = connections.join_next(), if !connections.is_empty() => continue,
            };
            match accepted {
                Ok((near, source)) => {
                    let (up, down) = self.lanes(node_at(source.ip()));
                    let (admission, target) = ((self.admit)(near), self.route.target);
                    connections.spawn(async move {
                        if let Some(near) = admission.await {
                            connect(near, target, up, down).await;
                        }
                        drop(slot);
                    });
                }
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            }
        }
    }

    /// Returns a `Lane` for each direction of a connection from node `source`. If `source` is `None`, no rules apply.
    fn lanes(&self, source: Option<u64>) -> (Lane<Rules>, Lane<Rules>) {
        let node = self.route.node;
        let lane = |flow: Box<dyn Fn(&Rules) -> Flow + Send + Sync>| Lane {
            rules: self.rules.clone(),
            flow,
            deaf: |_| false,
            held: Arc::default(),
            patience: Some(PATIENCE),
        };
        match source {
            Some(source) => (
                lane(Box::new(move |rules| rules.flow(source, node))),
                lane(Box::new(move |rules| rules.flow(node, source))),
            ),
            None => (lane(Box::new(|_| Flow::Pass)), lane(Box::new(|_| Flow::Pass))),
        }
    }
}

/// Relays one connection. The connection is established once the rules allow traffic in both directions. The connection
/// is closed if the rules never allow that, or if the node does not accept the connection.
async fn connect(near: TcpStream, target: SocketAddr, mut up: Lane<Rules>, mut down: Lane<Rules>) {
    if up.wait_to_open().await.is_err() || down.wait_to_open().await.is_err() {
        return;
    }
    if let Ok(far) = TcpStream::connect(target).await {
        carry(near, far, up, down).await;
    }
}
