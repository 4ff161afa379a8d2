//! Keeps a running node in step with the CA and the credentials in its state, and writes the first admin's file.

use std::sync::Arc;
use std::time::Duration;

use holdfast_machine::limits::INVITATION_TTL_MS_MAX;
use holdfast_machine::trust::{self, Authority, Command, Credential, FIRST_ADMIN, Role};
use holdfast_proto::secrets::{CredentialFile, JoinLine};
use tonic::Code;
use tonic::metadata::MetadataMap;

use super::ServeError;
use super::protection::{OnFormed, wrong_key};
use crate::grpc::Calls;
use crate::grpc::access::link::Links;
use crate::node::Node;
use crate::security::certificates::new_authority;
use crate::store::Network;
use crate::{audit, runtime};

/// How often the state is checked, and so how long a removed caller's streams can go on.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// How long one attempt waits for a leader.
const LEADER_MAX: Duration = Duration::from_secs(10);
/// How many nodes a new cluster invites: enough to survive the loss of one.
const INVITED: usize = 2;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Takes over what the stored state says, before the node answers anybody.
pub(super) async fn begin(node: &Node) -> Result<(), ServeError> {
    let security = node.peers.security();
    take_over(node).map_err(|error| wrong_key(&node.dir, &error.to_string()))?;
    // From the log: the roster and the applied state may not have the membership yet.
    let own = node.peers.own().node_id;
    let recorded = node.raft.with_raft_state(move |state| {
        state.membership_state.effective().membership().get_node(&own).cloned()
    });
    let recorded = recorded.await.map_err(|error| ServeError::stopped(node, &error.to_string()))?;
    if recorded.is_some_and(|member| !member.key.is_empty() && member.key != security.key) {
        return Err(wrong_key(
            &node.dir,
            "the cluster knows this node by another key: the file was lost or replaced",
        ));
    }
    Ok(security.save(&node.dir)?)
}

/// Runs for the node's life.
pub(super) async fn follow(node: Arc<Node>, links: Links) {
    let mut was_secured = node.peers.security().is_secured();
    loop {
        runtime::sleep(CHECK_EVERY).await;
        let mut followed = take_over(&node);
        if node.peers.security().is_secured() {
            links.sweep(&node);
            if !std::mem::replace(&mut was_secured, true) {
                audit::act("the cluster is secured; this node refuses plain text from now on");
                followed = followed.and(save(&node).await);
            }
        }
        if let Err(error) = followed {
            return node.stop_for(format!("secure this node: {error}"));
        }
    }
}

fn take_over(node: &Node) -> Result<(), Failure> {
    if let Some(authority) = trust::authority(&node.applied.state())? {
        node.peers.security().trust(|trust| trust.network = Network::Secured);
        node.peers.security().certify(node.peers.own().node_id, authority)?;
    }
    Ok(())
}

async fn save(node: &Node) -> Result<(), Failure> {
    let (security, dir) = (Arc::clone(node.peers.security()), node.dir.clone());
    Ok(runtime::blocking(move || security.save(&dir)).await?)
}

/// Adds an admin and writes its file, as soon as there is a quorum. A new cluster also gets its CA.
pub(super) async fn add_admin(node: Arc<Node>, endpoint: String, on_formed: Option<OnFormed>) {
    if let Err(error) = try_add_admin(&node, endpoint, on_formed).await {
        // The other credentials still work.
        tracing::error!("cannot write admin.credential; the next start tries again: {error}");
    }
}

async fn try_add_admin(
    node: &Arc<Node>,
    endpoint: String,
    on_formed: Option<OnFormed>,
) -> Result<(), Failure> {
    let state = loop {
        node.reach_newest_level(runtime::now() + LEADER_MAX).await;
        match node.read(false, runtime::now() + LEADER_MAX).await {
            Ok(state) => break state,
            Err(_) => runtime::sleep(CHECK_EVERY).await,
        }
    };
    let (present, taken) = (trust::authority(&state)?, trust::credentials(&state)?);
    let mut names = std::iter::once(FIRST_ADMIN.to_owned())
        .chain((2..).map(|nth| format!("{FIRST_ADMIN}-{nth}")));
    let name =
        names.find(|name| taken.iter().all(|other| other.name != *name)).expect("they are endless");
    let authority = present.clone().unwrap_or_else(|| {
        let new = new_authority();
        Authority { certificate: new.certificate, key: new.key }
    });
    let file = CredentialFile::new(&name, vec![endpoint], &authority.certificate);
    let (hash, path) = (file.token.hash(), node.dir.path().join("admin.credential"));
    let command = match present {
        Some(_) => {
            Command::Add(Credential { name, hash, role: Role::Admin, namespaces: Vec::new() })
        }
        None => Command::Secure { authority, admin: hash },
    };
    change(node, command).await?;
    take_over(node)?;
    // The file works as soon as it exists. After a crash before it, the next start adds another admin.
    let (written, to) = (file.clone(), path.clone());
    runtime::blocking(move || written.write(&to)).await?;
    node.peers.security().trust(|trust| trust.owes_admin = false);
    save(node).await?;
    audit::act(format_args!("wrote the credential of {} to {}", file.name, path.display()));
    if let Some(on_formed) = on_formed.filter(|_| present.is_none()) {
        let mut lines = Vec::new();
        for _ in 0..INVITED {
            let line =
                JoinLine::new(&node.peers.own().cluster_id, &file.ca, file.endpoints.clone())?;
            change(
                node,
                Command::Invite { hash: line.secret.hash(), ttl_ms: INVITATION_TTL_MS_MAX },
            )
            .await?;
            lines.push(line);
        }
        on_formed(&path, &lines);
    }
    Ok(())
}

/// Repeats a command until it has an outcome.
async fn change(node: &Arc<Node>, command: Command) -> Result<(), String> {
    loop {
        match Calls(Arc::clone(node)).change_trust(&MetadataMap::new(), command.clone()).await {
            Err(status) if matches!(status.code(), Code::Unavailable | Code::Unknown) => {
                runtime::sleep(CHECK_EVERY).await
            }
            outcome => return outcome.map(drop).map_err(|status| status.message().to_owned()),
        }
    }
}
