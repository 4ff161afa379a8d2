//! The service `Cluster`: sessions, node status and membership.

use holdfast_machine::sessions::{Command, Reply};
use holdfast_machine::trust::Role;
use holdfast_machine::{limits, trust};
use holdfast_proto::v1;
use holdfast_proto::v1::cluster_client::ClusterClient;
use tonic::Response;

pub(super) use super::join::join;
use crate::api::access::caller::Caller;
use crate::api::access::guard::{Check, may_see};
use crate::api::call::{Call, Result, or_default};
pub(super) use crate::api::cluster::{get_health, list_members, status};
use crate::api::connector::unexpected;
use crate::grpc::rules::Ruled as _;
use crate::monitoring::namespaces;

pub(super) async fn open_session(
    call: Call,
    request: v1::OpenSessionRequest,
) -> Result<v1::OpenSessionResponse> {
    let idle_ms = or_default(request.idle_ms, limits::SESSION_IDLE_MS_DEFAULT);
    let command = match call.caller.as_deref().and_then(Caller::credential) {
        Some(credential) => Command::OpenFor { idle_ms, owner: trust::id_of(&credential.hash) },
        None => Command::Open { idle_ms },
    };
    let (reply, header) = call.write_without_session(command).await?;
    let Reply::Opened { session, idle_ms } = reply else {
        return Err(unexpected(reply));
    };
    Ok(v1::OpenSessionResponse { header, session_id: session, idle_ms })
}

pub(super) async fn keep_session(
    call: Call,
    request: v1::KeepSessionRequest,
) -> Result<v1::KeepSessionResponse> {
    let session = request.context.map_or(0, |context| context.session_id);
    if session == 0 {
        return Err(call.node.bad_request("context.session_id is missing"));
    }
    let (reply, header) = call.write_without_session(Command::Keep { session }).await?;
    let Reply::Kept = reply else {
        return Err(unexpected(reply));
    };
    Ok(v1::KeepSessionResponse { header })
}

pub(super) async fn close_session(
    call: Call,
    request: v1::CloseSessionRequest,
) -> Result<v1::CloseSessionResponse> {
    let session = request.session_id;
    if session == 0 {
        return Err(call.node.bad_request("session_id is missing"));
    }
    let (reply, header) = call.write_without_session(Command::Close { session }).await?;
    let Reply::Closed = reply else {
        return Err(unexpected(reply));
    };
    Ok(v1::CloseSessionResponse { header })
}

pub(super) async fn get_load(call: Call, _: v1::GetLoadRequest) -> Result<v1::GetLoadResponse> {
    let (node, caller) = (&call.node, call.caller.as_deref());
    // A monitor reads the same in the metrics.
    let role = caller.and_then(Caller::credential).map(|credential| credential.role);
    let sees_all = caller.is_none() || matches!(role, Some(Role::Admin | Role::Monitor));
    let mut callers = node.load.all();
    callers.retain(|it| {
        sees_all || (!it.namespace.is_empty() && may_see(node, caller, &it.namespace))
    });
    call.sized(v1::GetLoadResponse { header: call.header_now(), callers })
}

pub(super) async fn list_namespaces(
    call: Call,
    request: v1::ListNamespacesRequest,
) -> Result<v1::ListNamespacesResponse> {
    let state = call.read(request.read).await?;
    // The caller's credential may have been removed while the read waited.
    Check::of_call(&call, "ListNamespaces", || request.rule())
        .map_or(Ok(()), |it| it.check_present(&state))?;
    let (node, after) = (&call.node, request.after_name.as_str());
    let is_asked = |name: &str| request.only_name.is_empty() || request.only_name == name;
    let is_listed =
        |name: &str| name > after && is_asked(name) && may_see(node, call.caller.as_deref(), name);
    let mut found: Vec<_> = match request.only_withheld {
        true => node.checked(namespaces::withholding(&state, is_listed))?,
        false => node
            .checked(namespaces::after(&state, after, is_listed))?
            .take(limits::PAGE_MAX + 1)
            .collect(),
    };
    let more = found.len() > limits::PAGE_MAX;
    found.truncate(limits::PAGE_MAX);
    call.sized(v1::ListNamespacesResponse { header: call.header(&state), namespaces: found, more })
}

pub(super) async fn remove_member(
    call: Call,
    request: v1::RemoveMemberRequest,
) -> Result<Response<v1::RemoveMemberResponse>> {
    let (node, deadline) = (&call.node, call.deadline());
    let leader = match call.leader_elsewhere() {
        Some(leader) => Some(leader),
        None => node.hand_over_if_leaving(request.node_id, deadline).await,
    };
    if let Some(leader) = leader {
        let mut leader = ClusterClient::new(call.dial(&leader).await?);
        return leader.remove_member(call.forwarded(request)).await;
    }
    let removed = node.remove(request.node_id, deadline).await;
    removed.map_err(|refused| node.change_refused(&refused))?;
    Ok(Response::new(v1::RemoveMemberResponse { header: call.header_now() }))
}

pub(super) async fn move_lead(
    call: Call,
    request: v1::MoveLeadRequest,
) -> Result<Response<v1::MoveLeadResponse>> {
    if let Some(leader) = call.leader_elsewhere() {
        let mut leader = ClusterClient::new(call.dial(&leader).await?);
        return leader.move_lead(call.forwarded(request)).await;
    }
    let (node, to) = (&call.node, Some(request.node_id).filter(|id| *id != 0));
    node.move_lead(to, call.deadline()).await.map_err(|refused| node.change_refused(&refused))?;
    Ok(Response::new(v1::MoveLeadResponse { header: call.header_now() }))
}
