//! Who this node is: forming a cluster, joining one, going on in one, or being refused.
//!
//! Forming and joining are explicit. A directory knows its cluster, its node id and its
//! incarnation; a new directory under an old node id, a directory of another cluster and a copied
//! one are refused, here or by the leader, and each refusal says what to do.

use std::time::Duration;

use holdfast_proto::v1::cluster_client::ClusterClient;
use holdfast_proto::{succeeds, v1};
use tonic::Code;
use tonic::transport::{Channel, Endpoint};
use tonic_types::StatusExt as _;

use super::{Endpoints, ServeError, reach};
use crate::config::{Config, Start};
use crate::grpc::door::Door;
use crate::grpc::own_cluster;
use crate::raft::peer::Own;
use crate::raft::types::Member;
use crate::runtime;
use crate::store::{DataDir, Identity, Place};

/// How long one endpoint may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// How long one endpoint may take to accept a connection.
const CONNECT_MAX: Duration = Duration::from_secs(1);
/// Pause between tries to reach a cluster that does not answer.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// After this time the log says again why a node still waits to join. The time doubles up to
/// [`SAY_AGAIN_MAX`], so that a node that waits for days does not fill its log.
const SAY_AGAIN_FIRST: Duration = Duration::from_secs(10);
const SAY_AGAIN_MAX: Duration = Duration::from_secs(600);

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
    let identity = match (identity.cluster_id, &config.start) {
        (Some(_), start) => {
            if let Start::Join(endpoints) = start {
                check_cluster(&identity, endpoints).await?;
            }
            identity
        }
        (None, Start::Existing) => return Err(no_cluster_here(config)),
        (None, Start::Form) => found(identity, config, door).await?,
        (None, Start::Join(members)) => {
            reach::check(config, members, endpoints).await?;
            dir.write_identity(identity)?;
            join_first(identity, config, members, endpoints).await?
        }
    };
    if dir.identity().is_none_or(|written| written.cluster_id.is_none()) {
        dir.write_identity(identity)?;
    }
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
        ..Member::default()
    });
    let others = match &config.start {
        Start::Join(members) => members.clone(),
        Start::Existing | Start::Form => Vec::new(),
    };
    Ok(Established { own, forms, is_moved, others })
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
            "form a new cluster with holdfast form, or join one with --join HOST:PORT; if {node} \
             was a member before, remove it from the cluster first and join as a new node"
        ),
    )
}

/// Whether the endpoints belong to this directory's cluster, as far as they answer.
async fn check_cluster(identity: &Identity, endpoints: &[String]) -> Result<(), ServeError> {
    let own = uuid::Uuid::from_bytes(identity.cluster_id.unwrap_or_default()).to_string();
    for endpoint in endpoints {
        let Ok(mut client) = dial(endpoint).await else { continue };
        let deadline = runtime::now() + CONNECT_MAX;
        let answer = runtime::until(deadline, client.status(v1::StatusRequest {})).await;
        let Some(Ok(answer)) = answer else { continue };
        let other = answer.into_inner().header.unwrap_or_default().cluster_id;
        if succeeds(&other, &own) {
            return Err(ServeError::replaced(&other));
        }
        // A node of the replaced cluster stops when it meets this one.
        if other != own && !succeeds(&own, &other) {
            return Err(ServeError::new(
                "foreign-cluster",
                format!(
                    "this directory belongs to cluster {own}, but {endpoint} belongs to {other}"
                ),
                "a node cannot move to another cluster",
                "stop that node if it is left from before a restore; else use the directory with its \
                 own cluster, or join with an empty --data-dir",
            ));
        }
    }
    Ok(())
}

async fn join_first(
    identity: Identity,
    config: &Config,
    members: &[String],
    endpoints: &Endpoints,
) -> Result<Identity, ServeError> {
    let request = v1::JoinRequest {
        node_id: config.node_id.unwrap_or(0),
        incarnation: identity.incarnation,
        client_endpoint: endpoints.client.clone(),
        peer_endpoint: endpoints.peer.clone(),
        learner_only: false,
    };
    let mut told = String::new();
    let (mut say_again, mut silence) = (runtime::now(), SAY_AGAIN_FIRST);
    loop {
        match ask(None, members, &request).await {
            Ok(joined) => {
                let cluster_id = uuid::Uuid::parse_str(&joined.cluster_id).map_err(|error| {
                    let what = format!("the cluster sent an invalid id: {:?}", joined.cluster_id);
                    ServeError::new("join-failed", what, error.to_string(), "check --join")
                })?;
                let cluster_id = Some(*cluster_id.as_bytes());
                return Ok(Identity { cluster_id, node_id: joined.node_id, ..identity });
            }
            Err(Asked::Refused(error)) => return Err(error),
            Err(Asked::NoAnswer(cause)) => {
                if told != cause || runtime::now() >= say_again {
                    tracing::info!("waiting to join a cluster: {cause}");
                    told = cause;
                    say_again = runtime::now() + silence;
                    silence = SAY_AGAIN_MAX.min(silence * 2);
                }
                runtime::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Why nobody took this node in.
pub(super) enum Asked {
    /// For good.
    Refused(ServeError),
    /// For now.
    NoAnswer(String),
}

/// Asks to join; a node that belongs to a `cluster` asks no other one.
pub(super) async fn ask(
    cluster: Option<&str>,
    endpoints: &[String],
    request: &v1::JoinRequest,
) -> Result<v1::JoinResponse, Asked> {
    let mut causes = Vec::new();
    for endpoint in endpoints {
        let mut client = match dial(endpoint).await {
            Ok(client) => client,
            Err(cause) => {
                causes.push(format!("{endpoint}: {cause}"));
                continue;
            }
        };
        let mut call = tonic::Request::new(request.clone());
        // After a restore, old and new nodes have each other's addresses, and must not join each other.
        if let Some(cluster) = cluster.and_then(|cluster| cluster.parse().ok()) {
            call.metadata_mut().insert(own_cluster::CLUSTER, cluster);
        }
        call.set_timeout(ANSWER_MAX);
        match client.join(call).await {
            Ok(response) => return Ok(response.into_inner()),
            Err(status) => match refusal(&status, request.node_id) {
                Some(error) => return Err(Asked::Refused(error)),
                None => causes.push(format!("{endpoint}: {}", unanswered(&status))),
            },
        }
    }
    Err(Asked::NoAnswer(causes.join("; ")))
}

async fn dial(endpoint: &str) -> Result<ClusterClient<Channel>, String> {
    let dialled = Endpoint::from_shared(format!("http://{endpoint}"))
        .ok()
        .filter(|dialled| dialled.uri().port().is_some())
        .ok_or("it is not of the form HOST:PORT")?
        .connect_timeout(CONNECT_MAX)
        .connect()
        .await
        .map_err(|error| deepest_cause(&error))?;
    Ok(ClusterClient::new(dialled))
}

/// Why a connection was not made. The outer errors only name the layers of the transport.
fn deepest_cause(error: &(dyn std::error::Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), deepest_cause)
}

/// Why a node that accepts connections does not take this one in yet.
fn unanswered(status: &tonic::Status) -> String {
    let is_silent = matches!(status.code(), Code::Cancelled | Code::DeadlineExceeded);
    if status.code() == Code::Unimplemented {
        "this is the peer port of a node; give its client port to --join, 7480 by default"
            .to_owned()
    } else if is_silent && status.get_details_error_info().is_none() {
        "it accepts connections but does not answer, like a node that waits to join itself. If no node \
         has a cluster yet, form one first: holdfast form"
            .to_owned()
    } else {
        status.message().to_owned()
    }
}

/// The answer as an error to show, if trying again cannot help.
fn refusal(status: &tonic::Status, node_id: u64) -> Option<ServeError> {
    let info = status.get_details_error_info()?;
    let message = status.message();
    let error = match info.reason.as_str() {
        "WIPED_DIRECTORY" => ServeError::new(
            "wiped-directory",
            format!("the cluster refuses this directory as n{node_id}"),
            format!("{message}; this directory is new: was the old one wiped?"),
            format!(
                "remove the old node (holdfast members remove n{node_id}), then join with an \
                 empty directory and without --node-id"
            ),
        ),
        "COPIED_DIRECTORY" => ServeError::new(
            "copied-directory",
            "the cluster refuses this directory",
            message,
            "stop this node and join with an empty directory; never run a copy beside its original",
        ),
        "ID_USED_BEFORE" => ServeError::new(
            "id-used-before",
            format!("the cluster refuses the id n{node_id}"),
            message,
            "omit --node-id; the cluster then chooses an id",
        ),
        "BAD_REQUEST" => ServeError::new(
            "join-failed",
            "the cluster refuses this node",
            message,
            "check --advertise-client and --advertise-peer",
        ),
        _ => return None,
    };
    Some(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_endpoint_may_be_a_node_that_waits_itself() {
        let silent = unanswered(&tonic::Status::deadline_exceeded("Timeout expired"));
        assert!(silent.contains("holdfast form"), "{silent}");
        let peer = unanswered(&tonic::Status::unimplemented(""));
        assert!(peer.contains("peer port"), "{peer}");
        assert_eq!(unanswered(&tonic::Status::unavailable("no leader")), "no leader");
    }
}
