//! The service `Locks`.

use holdfast_machine::locks::{self, Command, Party, Reply, Requester, Slots, Want};
use holdfast_proto::v1;

use crate::api::call::{Call, Result, namespace};
use crate::api::connector::unexpected;
use crate::request::node::Node;

pub(super) async fn open_lock_lease(
    call: Call,
    request: v1::OpenLockLeaseRequest,
) -> Result<v1::OpenLockLeaseResponse> {
    let v1::OpenLockLeaseRequest { context, ttl_ms, grace_ms, .. } = request;
    let command = Command::OpenLease { namespace: namespace(request.namespace), ttl_ms, grace_ms };
    let (reply, header) = call.write(context, command).await?;
    let Reply::Lease { lease: lease_id } = reply else {
        return Err(unexpected(reply));
    };
    Ok(v1::OpenLockLeaseResponse { header, lease_id })
}

pub(super) async fn acquire(
    call: Call,
    request: v1::AcquireRequest,
) -> Result<v1::AcquireResponse> {
    use v1::acquire_response::Outcome;
    let (namespace, name) = (namespace(request.namespace.clone()), request.name.clone());
    let (context, command) = (request.context, acquire_command(&call.node, request)?);
    let (reply, header) = call.write(context, command).await?;
    let withheld_ms = match matches!(reply, Reply::Granted { .. }) {
        true => 0,
        false => {
            call.node.checked(locks::withheld_ms(&call.node.applied.state(), &namespace, &name))?
        }
    };
    let outcome = Some(match reply {
        Reply::Granted { token, slot } => {
            Outcome::Granted(v1::LockGranted { token, slot: small(slot) })
        }
        Reply::Waiting { ahead } => Outcome::Waiting(v1::WaitingForLock { ahead }),
        Reply::Taken => Outcome::Taken(v1::LockTaken {}),
        Reply::Lease { .. } | Reply::Released(_) | Reply::Stopped(_) => {
            return Err(unexpected(reply));
        }
    });
    Ok(v1::AcquireResponse { header, outcome, withheld_ms })
}

pub(super) async fn release_lock(
    call: Call,
    request: v1::ReleaseLockRequest,
) -> Result<v1::ReleaseLockResponse> {
    let v1::ReleaseLockRequest { context, name, token, .. } = request;
    let namespace = namespace(request.namespace);
    let command = match request.by_holder {
        true => Command::Release { namespace, name, token },
        false => Command::Revoke { namespace, name, token },
    };
    let (reply, header) = call.write(context, command).await?;
    let Reply::Released(released) = reply else {
        return Err(unexpected(reply));
    };
    Ok(v1::ReleaseLockResponse { header, released })
}

pub(super) async fn stop_waiting(
    call: Call,
    request: v1::StopWaitingRequest,
) -> Result<v1::StopWaitingResponse> {
    let v1::StopWaitingRequest { context, name, lease_id: lease, .. } = request;
    let command = Command::StopWaiting { namespace: namespace(request.namespace), name, lease };
    let (reply, header) = call.write(context, command).await?;
    let Reply::Stopped(waited) = reply else {
        return Err(unexpected(reply));
    };
    Ok(v1::StopWaitingResponse { header, waited })
}

pub(super) async fn get_lock(
    call: Call,
    request: v1::GetLockRequest,
) -> Result<v1::GetLockResponse> {
    let (state, namespace) = (call.read(request.read).await?, namespace(request.namespace));
    let found = call.node.checked(locks::get(&state, &namespace, &request.name))?;
    Ok(v1::GetLockResponse { header: call.header(&state), lock: found.map(lock) })
}

pub(super) async fn list_locks(
    call: Call,
    request: v1::ListLocksRequest,
) -> Result<v1::ListLocksResponse> {
    let (state, namespace) = (call.read(request.read).await?, namespace(request.namespace));
    let (found, more) = call.node.checked(locks::list(&state, &namespace, &request.after_name))?;
    let locks = found.into_iter().map(lock).collect();
    call.sized(v1::ListLocksResponse { header: call.header(&state), locks, more })
}

/// Builds the command for an `Acquire` request.
fn acquire_command(node: &Node, mut request: v1::AcquireRequest) -> Result<Command> {
    let want = want(&mut request).map_err(|message| node.bad_request(message))?;
    let v1::AcquireRequest { name, lease_id: lease, first_lease_id: first_lease, .. } = request;
    let (namespace, waits) = (namespace(request.namespace), !request.only_free);
    let from_wire = |v1::Requester { host, pid, label }| Requester { host, pid, label };
    let requester = request.requester.map(from_wire);
    Ok(Command::Ask { namespace, name, want, lease, waits, first_lease, requester })
}

/// Parses what a request asks for, and fails if its fields conflict. Moves the slot names out of the request.
fn want(request: &mut v1::AcquireRequest) -> Result<Want, String> {
    let names = std::mem::take(&mut request.slot_names);
    match (request.capacity, request.slots, names.len()) {
        // Clients may send `slots: 0` beside a capacity, as `locks.proto` allows.
        (Some(capacity), None | Some(0), 0) => {
            Ok(Want::Units { capacity, weight: request.weight.unwrap_or(1) })
        }
        (Some(_), ..) => Err("the request has both a capacity and slots; name only one".to_owned()),
        _ if request.weight.is_some() => {
            Err("the request has a weight but no capacity; name the lock's capacity".to_owned())
        }
        (None, count, 0) => Ok(Want::Slots(Slots::Count(count.unwrap_or(1).into()))),
        (None, Some(count), named) if named != count as usize => {
            Err(format!("slot_names has {named} names for {count} slots; name all of them or none"))
        }
        _ => Ok(Want::Slots(Slots::Named(names))),
    }
}

fn lock(held: locks::Held) -> v1::Lock {
    let capacity = held.capacity.unwrap_or(0);
    let describe = |party: Party| {
        let to_wire = |Requester { host, pid, label }| v1::Requester { host, pid, label };
        (party.weight.unwrap_or(capacity), party.requester.map(to_wire), party.since_wall_ms)
    };
    let holders = held.holders.into_iter().map(|holder| {
        let (weight, requester, since_unix_ms) = describe(holder.party);
        v1::LockHolder {
            slot: small(holder.slot),
            lease_id: holder.lease,
            token: holder.token,
            lease_remaining_ms: holder.remaining_ms,
            weight,
            requester,
            since_unix_ms,
        }
    });
    let waiting_lease_ids = held.waiters.iter().map(|waiter| waiter.lease).collect();
    let waiters = held.waiters.into_iter().map(|waiter| {
        let (weight, requester, since_unix_ms) = describe(waiter.party);
        v1::LockWaiter { lease_id: waiter.lease, weight, requester, since_unix_ms }
    });
    v1::Lock {
        name: held.name,
        slots: small(held.slots.count()),
        capacity,
        holders: holders.collect(),
        waiting_lease_ids,
        waiters: waiters.collect(),
        slot_names: match held.slots {
            Slots::Count(_) => Vec::new(),
            Slots::Named(names) => names,
        },
    }
}

/// Narrows a number to 32 bits. The state machine keeps the number below 2^32, because locks have few slots.
fn small(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    // guarantee: lock-slots, lock-capacity
    #[test]
    fn a_request_names_slots_or_a_capacity() {
        let ask = |slots, names: &[&str], capacity, weight| {
            let slot_names = names.iter().map(|name| (*name).to_owned()).collect();
            let empty = v1::AcquireRequest::default();
            want(&mut v1::AcquireRequest { slots, slot_names, capacity, weight, ..empty })
        };
        for slots in [None, Some(1)] {
            assert_eq!(ask(slots, &[], None, None), Ok(Want::Slots(Slots::Count(1))));
        }
        let units = |weight| Ok(Want::Units { capacity: 8, weight });
        assert_eq!(ask(None, &[], Some(8), None), units(1));
        assert_eq!(ask(Some(0), &[], Some(8), Some(3)), units(3));
        for (refused, says) in [
            (ask(Some(1), &[], Some(8), None), "both a capacity and slots"),
            (ask(None, &["a"], Some(8), None), "both a capacity and slots"),
            (ask(None, &[], None, Some(1)), "a weight but no capacity"),
            (ask(Some(2), &["a"], None, None), "1 names for 2 slots"),
        ] {
            assert!(refused.as_ref().is_err_and(|message| message.contains(says)), "{refused:?}");
        }
    }

    /// A page of locks can exceed `PAGE_BYTES_MAX` by one lock. Even then it must fit into one gRPC message.
    // guarantee: visible-lock-holders
    #[test]
    fn a_page_that_ends_with_the_largest_lock_fits_into_a_message() {
        use holdfast_machine::limits::{NAME_BYTES_MAX, PAGE_BYTES_MAX, WAITERS_PER_SOURCE_MAX};
        use prost::Message as _;
        /// The default receive limit of gRPC clients.
        const MESSAGE_BYTES_MAX: usize = 4 << 20;
        let text = |bytes: u64| "x".repeat(small(bytes) as usize);
        let (host, label) = (text(locks::HOST_BYTES_MAX), text(locks::LABEL_BYTES_MAX));
        let requester = Some(Requester { host, pid: u32::MAX, label });
        let party = Party { weight: None, requester, since_wall_ms: u64::MAX };
        let [lease, token, remaining_ms] = [u64::MAX; 3];
        let holder =
            |slot| locks::Holder { slot, lease, token, remaining_ms, party: party.clone() };
        let waiter = |_| locks::Waiter { lease, party: party.clone() };
        let largest = lock(locks::Held {
            name: "x".repeat(NAME_BYTES_MAX),
            slots: Slots::Named(vec![text(locks::SLOTS_BYTES_MAX)]),
            capacity: Some(locks::CAPACITY_MAX),
            holders: (0..locks::SLOTS_MAX).map(holder).collect(),
            waiters: (0..WAITERS_PER_SOURCE_MAX).map(waiter).collect(),
        });
        assert_eq!(largest.waiters[0].weight, locks::CAPACITY_MAX, "exclusive is all units");
        assert!(PAGE_BYTES_MAX + largest.encoded_len() < MESSAGE_BYTES_MAX);
    }
}
