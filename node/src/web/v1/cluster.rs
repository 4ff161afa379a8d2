//! The cluster's status and members, as reported by the service `Cluster`.

use axum::response::Response;
use holdfast_proto::v1::cluster_server::Cluster as _;
use holdfast_proto::v1::{self, MemberState, Verdict};
use serde_json::{Value, json};

use super::answer::{self, number};
use super::call::Call;
use super::error::Result;
use crate::grpc::header::set_timeout;
use crate::grpc::services::Services;

/// Returns the cluster's status. Needs no quorum.
pub(super) async fn status(call: Call) -> Result<Response> {
    let service = Services(call.api.node.clone());
    let health = service.get_health(request(&call, v1::GetHealthRequest {})).await?.into_inner();
    let status = service.status(request(&call, v1::StatusRequest {})).await?.into_inner();
    let (health, header) = (health.health.unwrap_or_default(), status.header.unwrap_or_default());
    let verdict = match health.verdict() {
        Verdict::Healthy => Some("healthy"),
        Verdict::Degraded => Some("degraded"),
        Verdict::NoQuorum => Some("no-quorum"),
        Verdict::Unspecified => None,
    };
    let voters = || health.members.iter().filter(|member| member.voter);
    let alarms = health.members.iter().flat_map(|member| {
        let alarms = member.report.iter().flat_map(|report| &report.alarms);
        alarms.map(|text| json!({ "node": name(member.node_id), "text": text }))
    });
    let nodes = health.members.iter().map(|member| node(member, &status.members));
    let members = json!({
        "verdict": verdict,
        "judged_by": name(header.node_id),
        "can_lose": verdict.map(|_| health.can_lose),
        "cluster_id": header.cluster_id,
        "leader": (health.leader_id != 0).then(|| name(health.leader_id)),
        "term": number(health.term),
        "voters": voters().count(),
        "voters_sound": verdict.map(|_| voters().filter(|it| it.state() == MemberState::Sound).count()),
        "changesources": status.changesources,
        "changesources_owned": status.changesources_owned,
        "masters_alive": status.masters_alive,
        "alarms": Value::from_iter(alarms),
        "nodes": Value::from_iter(nodes),
    });
    Ok(answer::object("holdfast.status/v1", header.revision, members))
}

pub(super) async fn members(call: Call) -> Result<Response> {
    let read = Some(v1::ReadOptions { local: call.query.flag("local")? });
    let request = request(&call, v1::ListMembersRequest { read });
    let listed = Services(call.api.node.clone()).list_members(request).await?.into_inner();
    let members = listed.members.iter().map(|member| {
        let role = match (member.leader, member.voter) {
            (true, _) => "leader",
            (false, true) => "follower",
            (false, false) => "learner",
        };
        json!({
            "node": name(member.node_id),
            "role": role,
            "voter": member.voter,
            "address": member.client_endpoint,
            "peer_address": member.peer_endpoint,
        })
    });
    let members = json!({ "members": Value::from_iter(members) });
    Ok(answer::object("holdfast.members/v1", listed.header.unwrap_or_default().revision, members))
}

fn request<T>(call: &Call, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    set_timeout(request.metadata_mut(), call.timeout_ms);
    if let Some(caller) = call.caller.clone() {
        request.extensions_mut().insert(caller);
    }
    request
}

fn node(health: &v1::MemberHealth, members: &[v1::Member]) -> Value {
    let state = match health.state() {
        MemberState::Sound => Some("sound"),
        MemberState::NotReady => Some("not-ready"),
        MemberState::Silent => Some("silent"),
        MemberState::Unspecified => None,
    };
    let member = members.iter().find(|member| member.node_id == health.node_id);
    json!({
        "node": name(health.node_id),
        "endpoint": member.map(|member| &member.client_endpoint),
        "voter": health.voter,
        "state": state,
        "problem": Some(&health.problem).filter(|problem| !problem.is_empty()),
        "version": health.report.as_ref().map(|report| &report.version),
    })
}

fn name(node: u64) -> String {
    format!("n{node}")
}
