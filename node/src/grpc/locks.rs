//! The service `Locks`.

use holdfast_machine::locks::{self, Command, Slots};
use holdfast_machine::{Command as Any, Reply};
use holdfast_proto::v1;
use holdfast_proto::v1::locks_server::Locks as Service;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use super::{Answered, Calls, foreign, namespace};

/// A number that the state machine keeps below 2^32, because slots are few.
fn small(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

fn lock(held: locks::Held) -> v1::Lock {
    let holders = held.holders.into_iter().map(|holder| v1::LockHolder {
        slot: small(holder.slot),
        lease_id: holder.lease,
        token: holder.token,
        lease_remaining_ms: holder.remaining_ms,
    });
    v1::Lock {
        name: held.name,
        slots: small(held.slots.count()),
        holders: holders.collect(),
        waiting_lease_ids: held.waiting,
        slot_names: match held.slots {
            Slots::Count(_) => Vec::new(),
            Slots::Named(names) => names,
        },
    }
}

impl Calls {
    async fn write_lock(
        &self,
        metadata: &MetadataMap,
        context: Option<v1::WriteContext>,
        command: Command,
    ) -> Result<(locks::Reply, v1::ResponseHeader), Status> {
        let Answered { reply, header } = self.write(metadata, context, Any::Locks(command)).await?;
        let Reply::Locks(reply) = reply else { return Err(foreign(&reply)) };
        Ok((reply, header))
    }

    /// The slots that a request asks for.
    fn slots(&self, count: Option<u32>, names: Vec<String>) -> Result<Slots, Status> {
        match (count, names.len()) {
            (_, 0) => Ok(Slots::Count(count.unwrap_or(1).into())),
            (Some(count), named) if named != count as usize => Err(self.0.bad_request(format!(
                "slot_names has {named} names for {count} slots; name all of them or none"
            ))),
            _ => Ok(Slots::Named(names)),
        }
    }
}

#[tonic::async_trait]
impl Service for Calls {
    async fn open_lock_lease(
        &self,
        request: Request<v1::OpenLockLeaseRequest>,
    ) -> Result<Response<v1::OpenLockLeaseResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        let v1::OpenLockLeaseRequest { context, ttl_ms, grace_ms, .. } = request;
        let namespace = namespace(request.namespace);
        let command = Command::OpenLease { namespace, ttl_ms, grace_ms };
        let (reply, header) = self.write_lock(&metadata, context, command).await?;
        let locks::Reply::Lease { lease } = reply else {
            return Err(foreign(&Reply::Locks(reply)));
        };
        let (header, lease_id) = (Some(header), lease);
        Ok(Response::new(v1::OpenLockLeaseResponse { header, lease_id }))
    }

    async fn acquire(
        &self,
        request: Request<v1::AcquireRequest>,
    ) -> Result<Response<v1::AcquireResponse>, Status> {
        use v1::acquire_response::Outcome;
        let (metadata, _, request) = request.into_parts();
        let command = Command::Acquire {
            namespace: namespace(request.namespace),
            name: request.name,
            slots: self.slots(request.slots, request.slot_names)?,
            lease: request.lease_id,
            waits: !request.only_free,
            first_lease: request.first_lease_id,
        };
        let (reply, header) = self.write_lock(&metadata, request.context, command).await?;
        let outcome = Some(match reply {
            locks::Reply::Granted { token, slot } => {
                Outcome::Granted(v1::LockGranted { token, slot: small(slot) })
            }
            locks::Reply::Waiting { ahead } => Outcome::Waiting(v1::WaitingForLock { ahead }),
            locks::Reply::Taken => Outcome::Taken(v1::LockTaken {}),
            locks::Reply::Lease { .. } | locks::Reply::Released(_) | locks::Reply::Stopped(_) => {
                return Err(foreign(&Reply::Locks(reply)));
            }
        });
        Ok(Response::new(v1::AcquireResponse { header: Some(header), outcome }))
    }

    async fn release_lock(
        &self,
        request: Request<v1::ReleaseLockRequest>,
    ) -> Result<Response<v1::ReleaseLockResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        let v1::ReleaseLockRequest { context, name, token, .. } = request;
        let command = Command::Release { namespace: namespace(request.namespace), name, token };
        let (reply, header) = self.write_lock(&metadata, context, command).await?;
        let locks::Reply::Released(released) = reply else {
            return Err(foreign(&Reply::Locks(reply)));
        };
        Ok(Response::new(v1::ReleaseLockResponse { header: Some(header), released }))
    }

    async fn stop_waiting(
        &self,
        request: Request<v1::StopWaitingRequest>,
    ) -> Result<Response<v1::StopWaitingResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        let v1::StopWaitingRequest { context, name, lease_id: lease, .. } = request;
        let command = Command::StopWaiting { namespace: namespace(request.namespace), name, lease };
        let (reply, header) = self.write_lock(&metadata, context, command).await?;
        let locks::Reply::Stopped(waited) = reply else {
            return Err(foreign(&Reply::Locks(reply)));
        };
        Ok(Response::new(v1::StopWaitingResponse { header: Some(header), waited }))
    }

    async fn get_lock(
        &self,
        request: Request<v1::GetLockRequest>,
    ) -> Result<Response<v1::GetLockResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        let state = self.read(&metadata, request.read).await?;
        let found = locks::get(&state, &namespace(request.namespace), &request.name);
        let (lock, header) = (self.checked(found)?.map(lock), Some(self.0.header_of(&state)));
        Ok(Response::new(v1::GetLockResponse { header, lock }))
    }

    async fn list_locks(
        &self,
        request: Request<v1::ListLocksRequest>,
    ) -> Result<Response<v1::ListLocksResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        let state = self.read(&metadata, request.read).await?;
        let found = locks::list(&state, &namespace(request.namespace), &request.after_name);
        let (found, more) = self.checked(found)?;
        let (locks, header) =
            (found.into_iter().map(lock).collect(), Some(self.0.header_of(&state)));
        Ok(Response::new(v1::ListLocksResponse { header, locks, more }))
    }
}
