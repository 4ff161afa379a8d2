//! Starts and stops a node.
//!
//! Startup order: read the settings, lock the data directory, open the sockets, establish the identity (a new node
//! forms or joins a cluster), check that sled really syncs, open the stores, start Raft, start the services. Any
//! obstacle ends the start with an error that says what to do. A failed start leaves no changes that need undoing.
//!
//! Shutdown order: transfer leadership, finish the calls in flight, close the services, stop Raft, close the stores.
//! Shutdown takes bounded time, so a supervisor never has to kill the node.

mod accept;
mod admin;
mod announce;
mod cluster_id_check;
mod error;
mod fork;
pub(crate) mod found;
mod handshake;
mod http;
mod identity;
mod join;
mod origin_check;
mod protection;
mod reach;
mod ready;
mod seed;
mod servers;
mod sockets;
mod trust;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

pub use error::ServeError;
pub(crate) use error::{RECOVERED_AS, is_of_system};
pub use found::{Formed, form};
use holdfast_machine::level;
use identity::Entry;
use openraft::async_runtime::WatchReceiver as _;
pub use protection::{Access, Protection};
pub use reach::own_ip;
use ready::Ready;
use servers::Servers;
use sockets::{Endpoints, Sockets};

use crate::assemble::{Parts, assemble};
use crate::config::Config;
use crate::grpc::peer::gate::Gate;
use crate::raft::network::{Dialer, Peers};
use crate::raft::roster::{Roster, Trust};
use crate::request::budget::Budget;
use crate::request::node::Node;
use crate::runtime;
use crate::runtime::watch;
use crate::store::{DataDir, sync};
use crate::tasks::disk_watch;
use crate::tasks::health::timeline::Timeline;

/// Timeout for one leadership transfer between nearby nodes. Raft gives up after the minimum election timeout (150 ms)
/// and does not retry.
const HAND_OVER_MAX: Duration = Duration::from_millis(300);
const HAND_OVERS_MAX: usize = 3;
/// Time for calls in flight to finish at shutdown. The ReadIndex timeout is used instead if that is longer.
const DRAIN_MAX: Duration = Duration::from_secs(2);
/// A boxed future. With the box, the node's code is compiled only in this crate, not in each program that runs a node.
pub type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Runs a node until `stop` resolves, or until the node must stop itself.
///
/// # Errors
/// Any error that kept the node from starting or made it stop; see [`ServeError::code`].
pub fn serve(config: Config, stop: Boxed<()>) -> Boxed<Result<(), ServeError>> {
    serve_with(config, Access::default(), stop)
}

/// Like [`serve`], with non-default options for forming or joining a cluster.
///
/// # Errors
/// The same as [`serve`].
pub fn serve_with(
    config: Config,
    access: Access,
    stop: Boxed<()>,
) -> Boxed<Result<(), ServeError>> {
    Box::pin(run(config, access, stop))
}

async fn run(config: Config, access: Access, mut stop: Boxed<()>) -> Result<(), ServeError> {
    config.validate().map_err(|invalid| ServeError::invalid(&invalid))?;
    sync::set_unsafe_no_sync(config.unsafe_no_sync);
    let (ready, (stop_reason, mut stopped_for)) = (Ready::new(), watch::channel(None));
    let dir = open(&config, stop_reason.clone())?;
    let seed = seed::load(&config, &dir)?;
    let unread_seed = config.seed.clone().filter(|_| seed.is_none());
    let security = Arc::new(protection::decide(&config, &access, &dir)?);
    let sockets = Sockets::bind(&config)?;
    let endpoints = sockets.endpoints(&config)?;
    // From here on, callers can learn this node's identity. Other requests must wait until the node runs.
    let gate = Gate::new(security);
    let waiting = seed::waiting(seed.as_ref(), &config, &dir, &gate)?;
    let budget = Budget::new(config.memory_limit_bytes);
    let mut servers = Servers::start(&gate, &dir, &config, waiting.as_ref(), sockets, &budget)?;
    let entry = Entry {
        config: &config,
        access: &access,
        dir: &dir,
        endpoints: &endpoints,
        gate: &gate,
        ready: &ready,
        waiting: waiting.as_ref(),
    };
    let identity = tokio::select! {
        identity = entry.establish(seed) => identity?,
        () = &mut stop => return Ok(()),
    };
    let (id, cluster) = (identity.own.node_id, &identity.own.cluster_id);
    if let Some(serve) = &access.only_join {
        tracing::info!("joined as n{id}; start the node with {serve}");
        return Ok(());
    }
    prove_syncs(&config).await?;
    let clients = servers.threads.spawner();
    let running = tokio::select! {
        running = Running::start(config, budget, dir, &identity, &gate, stop_reason, clients) => running?,
        () = &mut stop => return Ok(()),
    };
    let (node, Endpoints { client, peer }) = (&running.node, &endpoints);
    tracing::info!("n{id} of cluster {cluster} serves clients at {client} and peers at {peer}");
    if identity.forms.is_some() {
        // At the newest feature level, session ids differ from those of every other cluster. Wait for that level.
        node.reach_level(level::KNOWN, runtime::now() + found::FORM_MAX).await;
        found::begun(&node.dir);
    }
    node.tasks.spawn(admin::run(Arc::clone(node), client.clone(), access.on_formed, ready));
    node.tasks.spawn(trust::follow(Arc::clone(node), servers.links.clone()));
    node.tasks.spawn(seed::check(Arc::clone(node), unread_seed));
    servers.serve_clients(node);
    let stops = async { stopped_for.wait_for(Option::is_some).await.ok()?.clone() };
    let cause = tokio::select! {
        () = &mut stop => None,
        Some(text) = stops => Some(ServeError::stopped(node, &text)),
        error = announce::run(node, &identity, &endpoints) => {
            // No leader will answer this node again, so drop the pending client calls instead of draining them.
            servers.abandon_clients();
            Some(error)
        }
        error = fork::run(node) => {
            servers.abandon_clients();
            Some(error)
        }
    };
    let stopped = running.stop(servers).await;
    cause.map_or(stopped, Err)
}

fn open(config: &Config, on_fault: watch::Sender<Option<String>>) -> Result<DataDir, ServeError> {
    let dir = DataDir::open(
        &config.data_dir,
        Arc::new(move |text| {
            on_fault.send_replace(Some(text.to_owned()));
        }),
    )?;
    dir.make_private();
    fork::check_outdated(&dir, config.moved)?;
    Ok(dir)
}

async fn prove_syncs(config: &Config) -> Result<(), ServeError> {
    if config.unsafe_no_sync {
        tracing::warn!("syncs are switched off: a power cut loses acknowledged writes");
        return Ok(());
    }
    let path = config.data_dir.clone();
    runtime::blocking(move || sync::prove(&path)).await?;
    Ok(())
}

/// A node with everything it owns.
struct Running {
    node: Arc<Node>,
    timeline: Timeline,
}

impl Running {
    async fn start(
        config: Config,
        budget: Budget,
        dir: DataDir,
        identity: &identity::Established,
        gate: &Gate,
        stop_reason: watch::Sender<Option<String>>,
        clients: runtime::Spawner,
    ) -> Result<Running, ServeError> {
        let mut roster = Roster::new(identity.own.clone(), dir.clone());
        roster.outdated = dir.deferred_forgot();
        if identity.is_moved {
            roster.set_trust(Trust::None);
        }
        roster.vouch(gate.security().trust(|trust| trust.members.clone()));
        let security = Arc::clone(gate.security());
        let peers = Peers::new(roster, Dialer { security, source: config.peer_source_addr });
        gate.belongs(peers.clone());
        let (forms, first_term) = (identity.forms.clone(), dir.first_term());
        let parts = Parts {
            config,
            budget,
            dir: dir.clone(),
            peers,
            forms,
            first_term,
            stop_reason,
            clients,
        };
        let node =
            assemble(parts).await.map_err(|unusable| ServeError::unusable(&dir, unusable))?;
        // The roster and the applied state may not have the latest membership yet. So ask Raft for the one in its log.
        let members = node.raft.with_raft_state(|state| {
            let members = state.membership_state.effective().membership().nodes();
            members.map(|(id, member)| (*id, member.clone())).collect()
        });
        let members =
            members.await.map_err(|error| ServeError::stopped(&node, &error.to_string()))?;
        // The only voter never forks, and would lead at once.
        if let Some(lost) = &node.peers.roster().outdated
            && node.raft.voter_ids().eq([identity.own.node_id])
        {
            return Err(ServeError::outdated(lost));
        }
        trust::begin(&node, &members)?;
        reach::check_member(&node.config, identity, members).await?;
        let timeline = Timeline::start(&node).await;
        gate.open(&node);
        // During startup, a peer may have reported that this node has lost data.
        if let Some(lost) = dir.forgot() {
            node.stop_for_lost_data(lost);
        }
        node.tasks.spawn(disk_watch::watch(Arc::clone(&node)));
        crate::grpc::peer::repair::start(&node);
        Ok(Running { node, timeline })
    }

    /// Fails if the disk has failed, which may happen as late as the last sync.
    async fn stop(self, mut servers: Servers) -> Result<(), ServeError> {
        let node = &self.node;
        hand_over(node).await;
        node.closing.send_replace(true);
        let drain = DRAIN_MAX.max(node.reads.round_max());
        futures::future::join(servers.stop(drain), end_watches(node, drain / 2)).await;
        node.tasks.abort();
        if let Err(error) = node.raft.shutdown().await {
            tracing::warn!("cannot stop consensus: {error}");
        }
        let (log, store) = (node.log.clone(), node.store.clone());
        let (roster, timeline) = (Arc::clone(node.peers.roster()), self.timeline.clone());
        let stopped = runtime::blocking(move || {
            let stopped = store.stop();
            log.shutdown();
            timeline.store();
            if let Err(error) = roster.save_logs() {
                tracing::warn!("cannot write HEARD: {error}");
            }
            stopped
        })
        .await;
        tracing::info!("stopped");
        stopped.map_err(|error| ServeError::stopped(node, &error.to_string()))
    }
}

/// Ends the watches. A node that still leads first lets the last writes finish: its watchers may have no other node, and
/// can resume after the restart only if they know its last revision.
async fn end_watches(node: &Node, within: Duration) {
    /// Time for calls that were sent before the port closed to arrive.
    const QUIET: Duration = Duration::from_millis(100);
    let deadline = runtime::now() + within;
    while node.is_leader() && node.applied.watches() > 0 && runtime::now() < deadline {
        let applied = node.applied.index();
        runtime::sleep(QUIET).await;
        if node.raft.metrics().borrow_watched().last_log_index <= Some(applied) {
            break;
        }
    }
    node.applied.end_watches();
}

/// Transfers leadership away from this node, if there are other voters. The leader serves nothing during the attempt.
async fn hand_over(node: &Node) {
    let mut refused = None;
    for _ in 0..HAND_OVERS_MAX {
        if !node.is_leader() || node.raft.voter_ids().count() == 1 {
            return;
        }
        refused = node.move_lead(None, node.hand_over_deadline(HAND_OVER_MAX)).await.err();
    }
    if let Some(refused) = refused {
        tracing::warn!("cannot hand over the lead: {refused}");
    }
}
