//! Lock handlers: read locks, and take, renew or release a lock by its name and fence.
//!
//! While a request waits for a lock, the node renews the request's lease.
//!
//! Invariant: a response reports a held lock (its fence) only after this same request has confirmed it with a write. So
//! a retried request renews the lock instead of replaying an old answer, and never reports a lock that was lost.

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use axum::response::Response;
use holdfast_machine::State;
use holdfast_machine::keyed::{self, LockOutcome, LockWrite, Outcome, Write};
use holdfast_machine::limits::{LEASE_TTL_MS_MAX, LEASE_TTL_MS_MIN};
use holdfast_machine::locks::{self, Held, Party, Requester, Slots, Want};
use holdfast_proto::v1::Reason;
use holdfast_report::namespaces::withheld_why;
use holdfast_report::remedy;
use holdfast_report::schema::{self, number};
use serde_json::{Value, json};

use super::answer::{self, Page};
use super::call::{Api, Call, Written};
use super::error::{Error, Result};
use super::query::{self, Query};
use super::wait::{self, Subject, Waiter};
use crate::api::access::guard::Check;
use crate::api::access::rule;
use crate::runtime::{self, Instant};

/// A waiter's lease is renewed this many times per ttl.
const RENEWALS_PER_TTL: u32 = 3;

/// The outcome of a write to a lock, and the write's revision.
type Progress = (LockOutcome, u64);

/// The lock that a request writes to.
#[derive(Clone)]
struct Target {
    api: Arc<Api>,
    namespace: String,
    name: String,
    timeout_ms: u64,
}

/// A drop guard that ends a waiter's lease if its request fails or is cancelled, unless it has an idempotency key.
struct Cleanup(Option<(Target, u64)>);

pub(super) async fn list(call: Call) -> Result<Response> {
    let page = Page::of(&call.query)?;
    let render = |state: &State| {
        let (mut found, more) = call.checked(locks::list(state, &call.namespace, &page.after))?;
        let next = page.cut(&mut found, more, |lock| lock.name.clone());
        let members = answer::members("locks", found.iter().map(describe).collect(), next);
        Ok(answer::object(schema::LOCKS, state.header().revision, members))
    };
    wait::view(&call, call.rule("ListLocks", rule::read), Subject::Locks(None), &render).await
}

pub(super) async fn get(call: Call) -> Result<Response> {
    let name = call.query.required_name("name")?;
    let render = |state: &State| {
        let Some(lock) = call.checked(locks::get(state, &call.namespace, &name))? else {
            let cause = format!("nobody holds or awaits lock {name}");
            return Err(Error::absent(cause, "POST takes it, and /v1/locks lists those in use"));
        };
        Ok(answer::object(schema::LOCK, state.header().revision, describe(&lock)))
    };
    wait::view(&call, reading(&call), Subject::Locks(Some(&name)), &render).await
}

pub(super) async fn take(call: Call) -> Result<Response> {
    let (target, query) = (Target::of(&call)?, &call.query);
    query::refuse_stray("lock", &target.name)?;
    let ttl_ms = ttl_ms(query)?.ok_or_else(|| query::missing("ttl", "30s"))?;
    let (want, wait) = (want(query)?, wait::duration(query)?.unwrap_or_default());
    let host = query.text("host").map_or_else(|| call.remote.to_string(), str::to_owned);
    let label = query.text("label").unwrap_or_default().to_owned();
    let check = call.rule("Acquire", |namespace| rule::acquire(namespace, 0, &target.name));
    call.pass(check.as_ref()).await?;
    let (waits, end) = (!wait.is_zero(), runtime::now() + wait);
    let _place = waits.then(|| call.begin_waiting(Waiter::Contender)).transpose()?;
    let requester = Requester { host, pid: 0, label };
    let written =
        call.write(target.write(LockWrite::Take { want, ttl_ms, waits, requester })).await?;
    let mut progress = target.present(&call, &written, None).await?;
    if let (LockOutcome::Waiting { lease, .. }, _) = progress {
        // If the request has an idempotency key, keep the lease, so that a retry keeps its place in the queue.
        let mut cleanup = Cleanup((!written.has_key).then(|| (target.clone(), lease)));
        progress = target.wait(&call, progress, end).await?;
        cleanup.0 = None;
    }
    Ok(written.respond(target.answer(progress)))
}

pub(super) async fn renew(call: Call) -> Result<Response> {
    let (target, fence, ttl_ms) = (Target::of(&call)?, fence(&call.query)?, ttl_ms(&call.query)?);
    let rule = |lease_id| call.rule("KeepAlive", |namespace| rule::use_lease(namespace, lease_id));
    let state = call.read(rule(0).as_ref()).await?;
    let lease = call.checked(locks::holder(&state, &call.namespace, &target.name, fence))?;
    let lease = lease.ok_or_else(|| target.lost(fence))?;
    call.pass(rule(lease).as_ref()).await?;
    let written = call.write(target.write(LockWrite::Renew { lease, ttl_ms })).await?;
    Ok(written.respond(target.answer(target.present(&call, &written, ttl_ms).await?)))
}

pub(super) async fn release(call: Call) -> Result<Response> {
    let (target, token) = (Target::of(&call)?, fence(&call.query)?);
    let check =
        call.rule("ReleaseLock", |namespace| rule::release_lock(namespace, &target.name, token));
    call.pass(check.as_ref()).await?;
    let written = call.write(target.write(LockWrite::Release { token })).await;
    let written = written
        .map_err(|it| if it.reason() == Reason::LockLost { target.lost(token) } else { it })?;
    Ok(written.respond(target.answer((of_lock(&written.outcome)?, written.revision))))
}

/// The access rule for reading one lock.
pub(super) fn reading(call: &Call) -> Option<Check> {
    call.rule("GetLock", rule::read)
}

impl Target {
    fn of(call: &Call) -> Result<Target> {
        let (api, name) = (Arc::clone(&call.api), call.query.required_name("name")?);
        Ok(Target { api, namespace: call.namespace.clone(), name, timeout_ms: call.timeout_ms })
    }

    fn write(&self, write: LockWrite) -> Write {
        Write::Lock(keyed::Lock {
            namespace: self.namespace.clone(),
            name: self.name.clone(),
            write,
        })
    }

    /// Makes another write for a request that already has a lease.
    async fn send(&self, owner: Option<u64>, write: LockWrite) -> Result<Progress> {
        let written = self.api.write(owner, self.write(write), self.timeout_ms).await;
        let (reply, revision) = written.map_err(Error::after_a_write)?;
        Ok((of_lock(&reply.outcome)?, revision))
    }

    /// Returns the outcome of taking or renewing a lock. A replayed outcome may be stale, so it renews the lease first.
    async fn present(
        &self,
        call: &Call,
        written: &Written,
        ttl_ms: Option<u64>,
    ) -> Result<Progress> {
        let outcome = of_lock(&written.outcome)?;
        if let LockOutcome::Held { lease, .. } | LockOutcome::Waiting { lease, .. } = outcome
            && written.is_repeat
        {
            return self.send(call.owner(), LockWrite::Renew { lease, ttl_ms }).await;
        }
        Ok((outcome, written.revision))
    }

    /// Keeps a waiter in the queue until it holds the lock, or until `end`.
    async fn wait(&self, call: &Call, mut progress: Progress, end: Instant) -> Result<Progress> {
        while let (LockOutcome::Waiting { lease, ttl_ms }, mut revision) = progress {
            let renewal = runtime::now() + Duration::from_millis(ttl_ms) / RENEWALS_PER_TTL;
            let grant = Subject::Grant(&self.name, lease);
            // A failed watch is harmless, because the write below also returns the lease's state.
            let ended = grant.changes(call, &mut revision, renewal.min(end)).await.err();
            let stop = ended.filter(|error| error.reason() == Reason::Stopping);
            let write = match stop.is_some() || runtime::now() >= end {
                true => LockWrite::GiveUp { lease },
                false => LockWrite::Renew { lease, ttl_ms: None },
            };
            progress = self.send(call.owner(), write).await?;
            if let (LockOutcome::Taken, Some(stop)) = (progress.0, stop) {
                return Err(stop);
            }
        }
        Ok(progress)
    }

    fn answer(&self, (outcome, revision): Progress) -> Result<Response> {
        let name = &self.name;
        let conflict =
            |names, cause, help| Err(Error::new(StatusCode::CONFLICT, names, cause, help));
        match outcome {
            LockOutcome::Held { token, slot, ttl_ms, .. } => {
                let members = json!({ "lock": name, "fence": number(token), "slot": number(slot), "ttl_ms": ttl_ms });
                let mut response = answer::object("holdfast.lock-grant/v1", revision, members);
                response.headers_mut().insert("holdfast-fence", token.into());
                Ok(response)
            }
            LockOutcome::Released => {
                let members = schema::locks::released(name, true);
                Ok(answer::object(schema::LOCK_RELEASE, revision, members))
            }
            LockOutcome::Taken | LockOutcome::Waiting { .. } => {
                let (node, names) = (&self.api.node, ("lock-taken", Reason::LockTaken));
                match node.checked(locks::withheld_ms(
                    &node.applied.state(),
                    &self.namespace,
                    name,
                ))? {
                    0 => conflict(
                        names,
                        format!("others hold lock {name}, or wait for it"),
                        "wait for it with wait=1m; GET shows who holds it",
                    ),
                    left_ms => conflict(
                        names,
                        format!("lock {name} is withheld {}", withheld_why(left_ms)),
                        &remedy::in_namespace(
                            "if that holder has ended, run holdfast lock release --withheld",
                            remedy::unless_default(&self.namespace),
                        ),
                    ),
                }
            }
            LockOutcome::Foreign => conflict(
                ("not-owner", Reason::ForeignLease),
                format!("lock {name} was not taken over HTTP"),
                "the program that took it renews it",
            ),
        }
    }

    fn lost(&self, fence: u64) -> Error {
        let cause = format!("fence {fence} does not hold lock {}", self.name);
        let help = "stop the work: the lock has expired or was released";
        Error::new(StatusCode::CONFLICT, ("lease-lost", Reason::LockLost), cause, help)
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        let Some((target, lease)) = self.0.take() else { return };
        // If these writes fail, the lease expires anyway. They are sent without the caller's credential, because
        // removing that credential may be what ended the request.
        runtime::spawn(async move {
            let left = target.send(None, LockWrite::GiveUp { lease }).await;
            if let Ok((LockOutcome::Held { token, .. }, _)) = left {
                drop(target.send(None, LockWrite::Release { token }).await);
            }
        });
    }
}

fn of_lock(outcome: &Outcome) -> Result<LockOutcome> {
    let Outcome::Lock(outcome) = outcome else {
        return Err(Error::bug(format!("a write to a lock gave {outcome:?}")));
    };
    Ok(*outcome)
}

fn ttl_ms(query: &Query) -> Result<Option<u64>> {
    query.millis("ttl", LEASE_TTL_MS_MIN..=LEASE_TTL_MS_MAX)
}

fn fence(query: &Query) -> Result<u64> {
    query.any_number("fence")?.ok_or_else(|| query::missing("fence", "NUMBER"))
}

fn want(query: &Query) -> Result<Want> {
    query.apart("slots", &["capacity", "weight"])?;
    match (query.any_number("capacity")?, query.any_number("weight")?) {
        (Some(capacity), weight) => Ok(Want::Units { capacity, weight: weight.unwrap_or(1) }),
        (None, Some(_)) => Err(query::missing("capacity", "NUMBER")),
        (None, None) => Ok(Want::Slots(Slots::Count(query.any_number("slots")?.unwrap_or(1)))),
    }
}

fn describe(lock: &Held) -> Value {
    let holders = lock.holders.iter().map(|holder| schema::locks::Holder {
        party: party(lock, holder.lease, &holder.party),
        slot: match &lock.slots {
            Slots::Count(_) => holder.slot.to_string(),
            Slots::Named(names) => {
                let name = usize::try_from(holder.slot).ok().and_then(|it| names.get(it));
                name.cloned().unwrap_or_default()
            }
        },
        fence: holder.token,
        remaining_ms: holder.remaining_ms,
    });
    let waiters = lock.waiters.iter().map(|it| party(lock, it.lease, &it.party)).collect();
    let (name, slots, capacity) = (&lock.name, lock.slots.count(), lock.capacity);
    schema::locks::Lock { name, slots, capacity, holders: holders.collect(), waiters }.json()
}

fn party<'a>(lock: &Held, lease: u64, party: &'a Party) -> schema::locks::Party<'a> {
    schema::locks::Party {
        lease,
        weight: party.weight.or(lock.capacity),
        requester: party.requester.as_ref().map(|who| (&*who.host, who.pid, &*who.label)),
        since_unix_ms: Some(party.since_wall_ms).filter(|since| *since > 0),
    }
}
