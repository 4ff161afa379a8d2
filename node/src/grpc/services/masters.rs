//! The service `Masters`.

use holdfast_machine::locks;
use holdfast_machine::masters::{self, Command, Reply};
use holdfast_proto::v1;

pub(super) use super::attach::attach_lease;
use crate::api::call::{Call, Result, namespace};
use crate::api::connector::unexpected;
use crate::runtime;

/// Allowed lengths of a master instance's secret, in bytes: too long to guess, but short enough to store cheaply.
const INSTANCE_BYTES: std::ops::RangeInclusive<usize> = 16..=64;
/// A call's timeout divided by this number is how long a follower may catch up before it looks at a fence.
const CATCH_UP_PART: u32 = 8;

pub(super) async fn find_master_id(
    call: Call,
    request: v1::FindMasterIdRequest,
) -> Result<v1::FindMasterIdResponse> {
    let (namespace, name) = (namespace(request.namespace), request.name);
    let known = call.known_id(|state| masters::find(state, &namespace, &name));
    if let Some((master_id, header)) = known.await? {
        return Ok(v1::FindMasterIdResponse { header, master_id });
    }
    let (reply, header) = call.write(request.context, Command::FindId { namespace, name }).await?;
    let Reply::Id(master_id) = reply else {
        return Err(unexpected(reply));
    };
    Ok(v1::FindMasterIdResponse { header, master_id })
}

pub(super) async fn set_master_state(
    call: Call,
    request: v1::SetMasterStateRequest,
) -> Result<v1::SetMasterStateResponse> {
    let (namespace, master) = (namespace(request.namespace), request.master_id);
    let command = Command::SetState { namespace, master, active: request.active };
    let (reply, header) = call.write(request.context, command).await?;
    let Reply::Changed(changed) = reply else {
        return Err(unexpected(reply));
    };
    Ok(v1::SetMasterStateResponse { header, changed })
}

pub(super) async fn get_master(
    call: Call,
    request: v1::GetMasterRequest,
) -> Result<v1::GetMasterResponse> {
    let (state, namespace) = (call.read(request.read).await?, namespace(request.namespace));
    let found = call.node.checked(masters::get(&state, &namespace, request.master_id))?;
    Ok(v1::GetMasterResponse { header: call.header(&state), master: found.map(master) })
}

pub(super) async fn list_masters(
    call: Call,
    request: v1::ListMastersRequest,
) -> Result<v1::ListMastersResponse> {
    let state = call.read(request.read).await?;
    let found = call.node.checked(masters::list(&state, &namespace(request.namespace)))?;
    let masters = found.into_iter().map(master).collect();
    call.sized(v1::ListMastersResponse { header: call.header(&state), masters })
}

pub(super) async fn open_lease(
    call: Call,
    request: v1::OpenLeaseRequest,
) -> Result<v1::OpenLeaseResponse> {
    use v1::open_lease_response::Outcome;
    let v1::OpenLeaseRequest { context, name, instance, ttl_ms, grace_ms, .. } = request;
    if !INSTANCE_BYTES.contains(&instance.len()) {
        let (bytes, (min, max)) = (instance.len(), INSTANCE_BYTES.into_inner());
        let message = format!("instance is {bytes} bytes; it must be {min} to {max}");
        return Err(call.node.bad_request(message));
    }
    let (namespace, instance) = (namespace(request.namespace), blake3::hash(&instance).into());
    let command = Command::OpenLease { namespace, name, instance, ttl_ms, grace_ms };
    let (reply, header) = call.write(context, command).await?;
    let outcome = Some(match reply {
        Reply::Lease { lease: lease_id, master: master_id, ttl_ms } => {
            Outcome::Lease(v1::Lease { lease_id, master_id, ttl_ms })
        }
        Reply::HeldBy { master, name, lease, remaining_ms } => Outcome::HeldBy(v1::LeaseHolder {
            master_id: master,
            name,
            lease_id: lease,
            lease_remaining_ms: remaining_ms,
        }),
        Reply::Id(_)
        | Reply::Changed(_)
        | Reply::Renewed { .. }
        | Reply::Closed { .. }
        | Reply::Shrunk { .. } => return Err(unexpected(reply)),
    });
    Ok(v1::OpenLeaseResponse { header, outcome })
}

pub(super) async fn keep_alive(
    call: Call,
    request: v1::KeepAliveRequest,
) -> Result<v1::KeepAliveResponse> {
    let (namespace, lease) = (namespace(request.namespace), request.lease_id);
    let fence_released = is_released(&call, &namespace, lease, request.fence).await?;
    let command = match request.within_grace {
        false => Command::KeepAlive { namespace, lease },
        true => Command::KeepWithinGrace { namespace, lease },
    };
    let (reply, header) = call.write(request.context, command).await?;
    let Reply::Renewed { ttl_ms, renewal } = reply else {
        return Err(unexpected(reply));
    };
    Ok(v1::KeepAliveResponse { header, ttl_ms, renewal, fence_released })
}

pub(super) async fn close_lease(
    call: Call,
    request: v1::CloseLeaseRequest,
) -> Result<v1::CloseLeaseResponse> {
    let (namespace, lease) = (namespace(request.namespace), request.lease_id);
    let fence_released = is_released(&call, &namespace, lease, request.fence).await?;
    let command = match (request.is_lost, request.idle_ms) {
        (false, None) => Command::CloseLease { namespace, lease },
        (_, idle_ms) => Command::RevokeLease { namespace, lease, idle_ms },
    };
    let (reply, header) = call.write(request.context, command).await?;
    let Reply::Closed { freed } = reply else {
        return Err(unexpected(reply));
    };
    Ok(v1::CloseLeaseResponse { header, freed, fence_released })
}

/// Whether the lock that `fence` names was taken from this lease.
async fn is_released(
    call: &Call,
    namespace: &str,
    lease: u64,
    fence: Option<v1::Fence>,
) -> Result<bool> {
    let Some(v1::Fence { lock, token, .. }) = fence else { return Ok(false) };
    if lock.is_empty() {
        return Err(call.node.bad_request("fence names no lock; name one, or leave the fence out"));
    }
    // A leader has applied all that it has acknowledged. A follower catches up, but a renewal must not fail for that:
    // an older state only reports the release later.
    let mut state = call.node.applied.state();
    if !call.node.is_leader() {
        let now = runtime::now();
        let soon = now + call.deadline().saturating_duration_since(now) / CATCH_UP_PART;
        state = call.node.read(false, soon).await.unwrap_or(state);
    }
    call.node.checked(locks::is_released(&state, namespace, &lock, lease, token))
}

fn master(master: masters::Master) -> v1::Master {
    v1::Master {
        master_id: master.id,
        name: master.name,
        active: master.active,
        lease_id: master.lease.unwrap_or(0),
        lease_remaining_ms: master.remaining_ms,
        last_active_unix_ms: master.last_active_ms,
        claims: master.claims,
    }
}
