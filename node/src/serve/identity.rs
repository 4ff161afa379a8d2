//! Who this node is: forming a cluster, joining one, going on in one, or being refused.
//!
//! Forming and joining are explicit. A directory knows its cluster, its node id and its
//! incarnation; a new directory under an old node id, a directory of another cluster and a copied
//! one are refused, here or by the leader, and each refusal says what to do.

use std::time::Duration;

use super::join::Asking;
use super::{Access, Endpoints, Protection, ServeError, protection, reach};
use crate::config::{Config, Start};
use crate::grpc::door::Door;
use crate::raft::network::Dialer;
use crate::raft::peer::Own;
use crate::raft::types::Member;
use crate::runtime;
use crate::store::{DataDir, Identity, Place};

/// How long a directory that is to found a cluster listens whether it belongs to one. A leader dials its
/// members ten times a second, voters without one stand for election three times a second; connections
/// that were made in vain are given up after half a second.
const LISTEN: Duration = Duration::from_secs(1);

/// A node that knows who it is.
pub(super) struct Established {
    pub(super) own: Own,
    /// The node as the only member of the cluster that it is to form, should that not have happened
    /// yet.
    pub(super) forms: Option<Member>,
    /// Whether the directory is a copy of which the operator says that nothing else runs on one.
    pub(super) is_moved: bool,
    /// Client endpoints of members, as they were given.
    pub(super) others: Vec<String>,
}

/// Finds out who this node is, and writes it down before anybody hears of it.
pub(super) async fn establish(
    config: &Config,
    access: &Access,
    dir: &DataDir,
    endpoints: &Endpoints,
    door: &Door,
) -> Result<Established, ServeError> {
    let nonce = random();
    let mut is_moved = false;
    let identity = match dir.identity() {
        Some(identity) => {
            is_moved = check_place(dir, config.moved)?;
            check_node_id(config, &identity)?;
            identity
        }
        None => {
            // Refuses traces of an older life.
            dir.check_place(false)?;
            new_identity(config)
        }
    };
    door.introduce(identity.incarnation, nonce);
    let identity = enter(identity, config, access, dir, endpoints, door).await?;
    let security = door.security();
    let cluster_id = identity.cluster_id.expect("every way here has set it");
    let own = Own {
        cluster_id: uuid::Uuid::from_bytes(cluster_id).to_string(),
        node_id: identity.node_id,
        incarnation: identity.incarnation,
        nonce,
        starts: dir.begin_life()?,
        peer_endpoint: endpoints.peer.clone(),
    };
    let forms = (config.start == Start::Form || dir.founds()).then(|| Member {
        peer_endpoint: endpoints.peer.clone(),
        client_endpoint: endpoints.client.clone(),
        incarnation: own.incarnation,
        promote: true,
        key: if security.is_secured() { security.key.clone() } else { String::new() },
        ..Member::default()
    });
    let others = match &config.start {
        Start::Join(members) => members.clone(),
        Start::Existing | Start::Form => Vec::new(),
    };
    Ok(Established { own, forms, is_moved, others })
}

/// Forms or joins a cluster, unless the directory has one. TRUST is written before IDENTITY, because a directory
/// with only the latter counts as one of an older release.
async fn enter(
    identity: Identity,
    config: &Config,
    access: &Access,
    dir: &DataDir,
    endpoints: &Endpoints,
    door: &Door,
) -> Result<Identity, ServeError> {
    let security = door.security();
    let line = if let Protection::Invited(line) = &access.protection { Some(line) } else { None };
    let asking =
        Asking { dialer: &Dialer { security: security.clone(), source: None }, line, roster: None };
    let identity = match (identity.cluster_id, &config.start) {
        (Some(own), start) => {
            if let Start::Join(endpoints) = start {
                asking.check_cluster(own, endpoints).await?;
            }
            identity
        }
        (None, Start::Existing) => return Err(no_cluster_here(config)),
        (None, Start::Form) => found(identity, config, door).await?,
        (None, Start::Join(members)) => {
            reach::check(config, members, endpoints).await?;
            security.save(dir)?;
            dir.write_identity(identity)?;
            asking.join_first(identity, config, members, endpoints).await?
        }
    };
    security.save(dir)?;
    if dir.identity().is_none_or(|written| written.cluster_id.is_none()) {
        dir.write_identity(identity)?;
    }
    protection::check_exposure(security)?;
    Ok(identity)
}

/// Whether the directory is a copy, which it may be only if the operator says so. That it is accepted
/// is not written down before the node has made sure that it lacks nothing.
fn check_place(dir: &DataDir, moved: bool) -> Result<bool, ServeError> {
    match dir.check_place(false) {
        Ok(()) => Ok(false),
        Err(error) if moved && error.code() == "copied-directory" => Ok(true),
        Err(error) => Err(error.into()),
    }
}

/// A new cluster, unless others take this node for a member of theirs: then its disk is not there.
async fn found(identity: Identity, config: &Config, door: &Door) -> Result<Identity, ServeError> {
    tracing::warn!(
        "--form creates a new cluster whenever the data directory is empty: remove it from now on, \
         especially from unit files"
    );
    if let Some(caller) = runtime::until(runtime::now() + LISTEN, door.mistaken()).await {
        let dir = config.data_dir.display();
        let member = caller.to.map_or_else(|| "a member".to_owned(), |(id, _)| format!("n{id}"));
        return Err(ServeError::new(
            "already-a-member",
            format!("refused to form a new cluster in the empty directory {dir}"),
            format!(
                "n{} of cluster {} expects {member} here: the data directory was lost, or its disk is \
                 not mounted",
                caller.node_id, caller.cluster_id
            ),
            "mount the disk and start without --form; or, if the data is lost, remove the node from \
             its cluster and start this one with --join",
        ));
    }
    Ok(Identity {
        cluster_id: Some(*uuid::Uuid::now_v7().as_bytes()),
        node_id: config.node_id.unwrap_or(1),
        ..identity
    })
}

pub(super) fn random() -> u64 {
    // Never 0, which means "none" on the wire.
    rand::random::<u64>() | 1
}

fn new_identity(config: &Config) -> Identity {
    Identity {
        format: 0,
        cluster_id: None,
        node_id: config.node_id.unwrap_or(0),
        incarnation: random(),
        place: Place::default(),
    }
}

fn check_node_id(config: &Config, identity: &Identity) -> Result<(), ServeError> {
    match config.node_id {
        Some(asked) if identity.cluster_id.is_some() && asked != identity.node_id => {
            let dir = config.data_dir.display();
            Err(ServeError::new(
                "other-node",
                format!("data directory {dir} belongs to n{}, not to n{asked}", identity.node_id),
                "a data directory always belongs to the same node",
                format!("omit --node-id, or use another --data-dir for n{asked}"),
            ))
        }
        Some(_) | None => Ok(()),
    }
}

fn no_cluster_here(config: &Config) -> ServeError {
    let node = config.node_id.map_or_else(|| "this node".to_owned(), |id| format!("n{id}"));
    ServeError::new(
        "no-cluster-here",
        format!("data directory {} belongs to no cluster", config.data_dir.display()),
        "it is empty: this is a first start, or the directory was wiped",
        format!(
            "form a new cluster with holdfast form, or join one with its join line or --join \
             HOST:PORT; if {node} was a member before, remove it from the cluster first and join as a new node"
        ),
    )
}
