//! Converts a data directory for a fork: a new cluster formed from copied directories (`tasks::rejoin::fork`).
//!
//! A running node that decides to join the fork only writes that decision to the file LIFE, and restarts. The next
//! start performs the following steps before Raft runs. They are repeated after a crash:
//! 1. The node forgets what it has heard from other nodes, because those records may describe the original directories.
//!    It also drops the mark of an outdated copy, which concerns only the old cluster.
//! 2. If the node is a guest (a member present at the fork), its directory is no longer treated as a copy. Every node
//!    writes the new cluster id to IDENTITY, and after that write the fork cannot be undone.
//! 3. The founder applies its whole log, and derives the first state of the new cluster from the result. The other
//!    nodes receive that state as a snapshot.
//!
//! Invariant: a node stands for election in the new cluster only once it has that cluster's first state.

use std::collections::BTreeMap;
use std::io;

use holdfast_machine::{LogPosition, State, Succession, objects};
use uuid::Uuid;

use super::{RECOVERED_AS, ServeError};
use crate::monitoring::withheld::Withheld;
use crate::raft::codec;
use crate::raft::storage::machine::{install_state, load_state, snapshot_meta};
use crate::raft::storage::replay::Replayed;
use crate::raft::types::{LogId, Membership, Vote};
use crate::request::node::Node;
use crate::runtime;
use crate::store::backup::damaged;
use crate::store::boot_count::Fork;
use crate::store::{DataDir, Identity, LogStart, LogStore, Row, StateStore, durable};
use crate::tasks::rejoin;

/// Refuses a directory that has lost data, unless it is a copy that is started with `--moved`. Such a copy can never
/// rejoin its cluster, but a fork needs it: it may only have been tried while the originals ran.
pub(super) fn check_outdated(dir: &DataDir, moved: bool) -> Result<(), ServeError> {
    let Some(lost) = dir.forgot() else { return Ok(()) };
    let is_copy =
        || dir.check_original(false).is_err_and(|error| error.code() == "copied-directory");
    if !moved || lost.starts_with(RECOVERED_AS) || !is_copy() {
        return Err(ServeError::outdated(&lost));
    }
    tracing::warn!("this copy is outdated, and can continue only as part of a new cluster: {lost}");
    dir.defer_forgot();
    Ok(())
}

/// Waits until this node decides to join a fork, saves that decision, and returns an error that asks for a restart.
pub(super) async fn run(node: &Node) -> ServeError {
    let (fork, dir) = (rejoin::fork::decided(node).await, node.dir.clone());
    tracing::warn!(
        "no quorum of unmoved voters vouches for the moved directories: this node starts again, and \
         continues as cluster {} with the data of n{}; leases and sessions end",
        fork.to,
        fork.founder
    );
    match runtime::blocking(move || dir.set_fork(Some(fork))).await {
        Ok(()) => ServeError::restart(),
        Err(error) => error.into(),
    }
}

/// Completes the fork recorded in LIFE, and returns the new identity. Blocks.
pub(super) fn complete(dir: &DataDir, mut identity: Identity) -> Result<Identity, ServeError> {
    let (Some(fork), Some(cluster)) = (dir.fork(), identity.cluster_id) else {
        return Ok(identity);
    };
    let (id, cluster) = (identity.node_id, Uuid::from_bytes(cluster).to_string());
    let is_guest = fork.has_guest(id, dir.ticket()?);
    let founds = is_guest && fork.founder == id && dir.first_term() < fork.term;
    if cluster != fork.from && !founds {
        return Ok(identity);
    }
    let (store, rows) = StateStore::open(dir)?;
    let (log, start) = LogStore::open(dir)?;
    if cluster == fork.from {
        if !is_followed(&fork, &store, &start).map_err(|error| failed(&error))? {
            tracing::warn!("cluster {cluster} has gone on with this node, which stays in it");
            dir.set_fork(None)?;
            return Ok(identity);
        }
        dir.forget_others()?;
        dir.clear_forgot()?;
        if !founds {
            dir.set_first_term(fork.term)?;
        }
        if is_guest {
            dir.check_original(true)?;
        }
        let to = Uuid::try_parse(&fork.to).expect("checked when it was read");
        identity.cluster_id = Some(to.into_bytes());
        dir.write_identity(identity)?;
    }
    if founds {
        found(&fork, rows, &store, &log, &start).map_err(|error| failed(&error))?;
        dir.set_first_term(fork.term)?;
    }
    Ok(identity)
}

/// Whether this node's term and commit index are still below those at which the fork starts. Raft kept running briefly
/// after the decision to fork, so both may have advanced.
fn is_followed(fork: &Fork, store: &StateStore, start: &LogStart) -> io::Result<bool> {
    let vote = start.vote.as_ref().map(|bytes| codec::decode::<Vote>("vote", bytes)).transpose()?;
    let committed =
        start.committed.as_ref().map(|bytes| codec::decode::<LogId>("committed log id", bytes));
    let committed = committed.transpose()?.map_or(0, |id| id.index).max(store.synced_index());
    Ok(fork.follows(vote.map_or(0, |vote| vote.leader_id.term), committed))
}

/// Installs the fork's initial state, unless it is already installed. Then purges the log up to that state's index.
fn found(
    fork: &Fork,
    rows: Vec<Row>,
    store: &StateStore,
    log: &LogStore,
    start: &LogStart,
) -> io::Result<()> {
    let mut state = load_state(rows).map_err(damaged)?;
    if state.header().applied.is_none_or(|at| at.term < fork.term) {
        let mut replayed = Replayed::new(state);
        replayed.apply_log(log, start)?;
        state = successor(replayed.state.clone(), fork)?;
        let mut building = store.build()?;
        for chunk in objects::chunks(&state) {
            building.put_body(&replayed.body(store, &chunk.map_err(damaged)?.0.0)?)?;
        }
        let vote = codec::encode(&Vote::new(fork.term, fork.founder));
        durable(|done| log.save_vote(vote.to_vec(), done))?;
        install_state(store, building, &state)?;
        let withheld = Withheld::of(&state).map_err(damaged)?.lines().join(" ");
        tracing::warn!("this node has founded cluster {}. {withheld}", fork.to);
    }
    let last = snapshot_meta(&state)?.last_log_id.expect("a successor has applied its membership");
    durable(|done| log.purge_to(last.index, codec::encode(&last).to_vec(), done))
}

/// Returns the fork's first state, with new counters, and the same members at their current addresses.
fn successor(mut state: State, fork: &Fork) -> io::Result<State> {
    let old = snapshot_meta(&state)?.last_membership;
    let mut members: BTreeMap<_, _> = old.nodes().map(|(id, it)| (*id, it.clone())).collect();
    for (id, guest) in &fork.guests {
        members.entry(*id).and_modify(|it| it.peer_endpoint.clone_from(&guest.peer_endpoint));
    }
    let members = Membership::new(old.membership().get_joint_config().clone(), members);
    let members = &codec::encode(&members.map_err(damaged)?);
    let wall_ms = runtime::wall_ms();
    let (old_id, floor) = (Some(fork.from.as_str()), wall_ms.saturating_mul(1000));
    state.skip_to(LogPosition { term: fork.term, index: fork.index });
    state
        .into_successor(Succession { old_id, floor, random: rand::random(), wall_ms, members })
        .map_err(damaged)
}

fn failed(error: &io::Error) -> ServeError {
    let (code, help) = if error.kind() == io::ErrorKind::InvalidData {
        ("store-damaged", "copy the original directory of this node again, or use holdfast recover")
    } else {
        (
            "data-dir-unwritable",
            "make space for a second copy of the state, and start the node again",
        )
    };
    ServeError::new(
        code,
        "cannot write the first state of the new cluster",
        error.to_string(),
        help,
    )
}
