//! Puts fences on every request that has the field `fences`.
//!
//! A write carries its client's explicit fences, and those of the [grants](super::grants) of its cluster and namespace.
//!
//! Invariants:
//! - A fence is left out only if its grant is detached, and the grant was released or another cluster has answered.
//! - A commit that only compares is a read, so it inherits no fence.

use std::any::Any;
use std::sync::Arc;

use holdfast_proto::v1 as proto;
use holdfast_proto::v1::Reason;
use holdfast_proto::v1::state_step::Step;
use prost::encoding::message;
use tonic::Code;

use super::client::Client;
use super::cluster_id::ClusterId;
use super::cluster_id::numbers::{Numbered, Sort};
use super::grants::{Grant, Grants, INHERITED_FROM, Kind};
use super::ledger::Resource;
use super::rpc::{Method, Request};
use crate::base::Error;

/// Where the writes of a client get their fences.
#[derive(Debug)]
pub(super) struct Fencing {
    explicit: Vec<proto::Fence>,
    /// The grants of the environment, or why they cannot be read. `None` if the client inherits no grant at all.
    inherited: Option<Result<Grants, String>>,
}

/// A write with its fences, the explicit ones first and then the outermost.
#[derive(Debug)]
pub(super) struct Fenced {
    request: Arc<dyn Request>,
    fences: Vec<Carried>,
}

#[derive(Debug)]
struct Carried {
    fence: proto::Fence,
    origin: Origin,
}

#[derive(Debug)]
enum Origin {
    Explicit,
    Environment(Arc<Grant>),
    Turn(Arc<Grant>),
}

impl Fencing {
    pub(super) fn from_env() -> Fencing {
        let inherited = Grants::from_env().map_err(|error| error.to_string());
        Fencing { explicit: Vec::new(), inherited: Some(inherited) }
    }

    /// The grants of a namespace that a write inherits now.
    fn grants(&self, namespace: &str) -> Result<Vec<Origin>, Error> {
        let environment = match &self.inherited {
            None => return Ok(Vec::new()),
            Some(Ok(grants)) => grants,
            Some(Err(why)) => {
                return Err(Error::refused(
                    Reason::BadRequest,
                    Code::InvalidArgument,
                    why.clone(),
                    &[],
                ));
            }
        };
        let mut grants = Vec::from_iter(environment.of(namespace).map(Origin::Environment));
        Grants::with_turns(|turns| grants.extend(turns.of(namespace).map(Origin::Turn)));
        Ok(grants)
    }
}

impl Client {
    /// Returns a clone whose writes carry none of this client's [fences](Client#fences), neither inherited nor explicit.
    #[must_use]
    pub fn unfenced(&self) -> Client {
        self.with_fencing(Arc::new(Fencing { explicit: Vec::new(), inherited: None }))
    }

    /// Returns a clone that takes `grants` for those of the environment.
    #[doc(hidden)]
    #[must_use]
    pub fn with_grants(&self, grants: Grants) -> Client {
        let explicit = self.fencing().explicit.clone();
        self.with_fencing(Arc::new(Fencing { explicit, inherited: Some(Ok(grants)) }))
    }

    pub(crate) fn with_wire_fence(&self, fence: proto::Fence) -> Client {
        let Fencing { explicit, inherited } = &**self.fencing();
        let others = explicit.iter().filter(|other| **other != fence).cloned();
        let explicit = others.chain([fence.clone()]).collect();
        self.with_fencing(Arc::new(Fencing { explicit, inherited: inherited.clone() }))
    }

    /// Returns a clone with the fences of `other`, if the program has chosen those.
    pub(crate) fn under(&self, other: &Client) -> Client {
        let is_chosen = !other.fencing().explicit.is_empty() || other.fencing().inherited.is_none();
        self.with_fencing(if is_chosen { other } else { self }.fencing().clone())
    }

    /// Drops the detached locks among `grants` that the cluster reports as released. After an error, they stay.
    #[doc(hidden)]
    pub async fn drop_released(&self, grants: &Grants) {
        if grants.of(self.named_namespace()).any(|grant| grant.is_detached()) {
            let _ = self.with_grants(grants.clone()).check_fences().await;
        }
    }

    /// Returns the refusal that a write would get for its fences. Changes nothing, and makes no call without a fence.
    #[doc(hidden)]
    pub async fn check_fences(&self) -> Result<(), Error> {
        let fencing = self.fencing();
        if fencing.explicit.is_empty() && fencing.grants(self.named_namespace())?.is_empty() {
            return Ok(());
        }
        let namespace = self.namespace().to_owned();
        match self.write(proto::CommitRequest { namespace, ..Default::default() }).await {
            Err(Error::OutcomeUnknown { cause, header }) => {
                Err(Error::NotApplied { cause, header })
            }
            checked => checked.map(drop),
        }
    }
}

impl Fenced {
    /// Chooses the fences for a write that goes to `cluster`. Returns `None` if it has none.
    ///
    /// # Errors
    /// Refused as stale if `cluster` has replaced that of a grant, and as `BAD_REQUEST` if the grants are malformed.
    pub(super) async fn choose(
        client: &Client,
        request: &Arc<dyn Request>,
        cluster: Option<&ClusterId>,
    ) -> Result<Option<Fenced>, Error> {
        if !request.method().has_fences {
            return Ok(None);
        }
        let fencing = client.fencing();
        let explicit =
            |fence: &proto::Fence| Carried { fence: fence.clone(), origin: Origin::Explicit };
        let mut fences = Vec::from_iter(fencing.explicit.iter().map(explicit));
        let inherited = match only_compares(&**request) {
            true => Vec::new(),
            false => fencing.grants(client.named_namespace())?,
        };
        for origin in inherited {
            let Some(grant) = origin.grant() else { continue };
            match cluster.filter(|cluster| ***cluster != *grant.cluster) {
                Some(_) if grant.is_detached() => {}
                Some(other) => Box::pin(refuse_if_replaced(client, grant, other)).await?,
                None => {
                    let fence = grant.wire_fence();
                    if fences.iter().all(|carried| carried.fence != fence) {
                        fences.push(Carried { fence, origin });
                    }
                }
            }
        }
        Ok((!fences.is_empty()).then(|| Fenced { request: request.clone(), fences }))
    }

    /// If `error` says that the holder has released a detached grant, drops that grant for good and returns true.
    pub(super) fn drop_released(&self, error: &Error) -> bool {
        let Error::Refused { fields, .. } = error else { return false };
        let is_released = fields.get("lost").is_some_and(|lost| lost == "false");
        let grant = self.refused(error).and_then(|carried| carried.origin.grant());
        grant.filter(|grant| is_released && grant.is_detached()).map(Grant::drop_for_good).is_some()
    }

    /// If `error` refuses a fence, marks the handles of its claim as lost, and says where an inherited one came from.
    pub(super) fn explain(&self, client: &Client, error: Error) -> Error {
        let Some(Carried { fence, origin }) = self.refused(&error) else { return error };
        if fence.lock.is_empty() {
            let source = Resource::Source(fence.changesource_id);
            client.ledgers().iter().for_each(|ledger| ledger.tokens.lose(&source, fence.token));
        }
        match origin.grant() {
            Some(grant) => inherited_from(grant, error),
            None => error,
        }
    }

    /// The fence that `error` refuses.
    fn refused(&self, error: &Error) -> Option<&Carried> {
        let Error::Refused { fields, .. } = error else { return None };
        match error.known_reason()? {
            Reason::StaleFence | Reason::LockLost => {
                self.fences.get(fields.get("nth")?.parse::<usize>().ok()?)
            }
            // The source was removed. This refusal has no `nth`.
            Reason::UnknownChangeSource => {
                let source: i64 = fields.get("changesource_id")?.parse().ok()?;
                self.fences.iter().find(|carried| carried.fence.changesource_id == source)
            }
            _ => None,
        }
    }
}

impl Request for Fenced {
    fn method(&self) -> &'static Method {
        self.request.method()
    }

    fn level(&self) -> u32 {
        self.request.level()
    }

    fn size(&self) -> usize {
        self.request.size()
    }

    /// Protobuf lets the items of a repeated field follow the rest of the message, which saves a copy of the request.
    fn to_bytes(&self, context: Option<proto::WriteContext>) -> Vec<u8> {
        let mut bytes = self.request.to_bytes(context);
        for Carried { fence, .. } in &self.fences {
            message::encode(holdfast_proto::FENCES_FIELD, fence, &mut bytes);
        }
        bytes
    }
}

impl Numbered for Fenced {
    /// An inherited fence needs no such check, because its grant names its cluster.
    fn numbers(&self, each: &mut dyn FnMut(Sort, u64, u64)) {
        self.request.numbers(each);
        let explicit = self.fences.iter().filter(|it| matches!(it.origin, Origin::Explicit));
        explicit.for_each(|carried| carried.fence.numbers(each));
    }
}

impl Origin {
    fn grant(&self) -> Option<&Grant> {
        match self {
            Origin::Explicit => None,
            Origin::Environment(grant) | Origin::Turn(grant) => Some(grant),
        }
    }
}

fn only_compares(request: &dyn Any) -> bool {
    if let Some(proto::CommitRequest { comparisons, writes, .. }) = request.downcast_ref() {
        return writes.is_empty() && !comparisons.is_empty();
    }
    request.downcast_ref().is_some_and(|proto::CommitStateRequest { steps, .. }| {
        steps.iter().all(|step| matches!(step.step, Some(Step::ExpectRevision(_))))
    })
}

/// Fails if the client has found `cluster` at an endpoint of a grant that another cluster has given.
async fn refuse_if_replaced(client: &Client, grant: &Grant, cluster: &str) -> Result<(), Error> {
    let endpoints = client.confirmed_endpoints().await;
    let Some(at) = endpoints.iter().find(|at| grant.has_endpoint(at)) else { return Ok(()) };
    let reason = match grant.kind {
        Kind::Claim { .. } => Reason::StaleFence,
        Kind::Lock { .. } => Reason::LockLost,
    };
    let message = format!("cluster {cluster} has replaced cluster {} at {at}", grant.cluster);
    Err(inherited_from(grant, Error::refused(reason, Code::FailedPrecondition, message, &[])))
}

fn inherited_from(grant: &Grant, mut error: Error) -> Error {
    if let Error::Refused { message, fields, .. } = &mut error {
        *message = format!("{message}; the fence was inherited from {grant}");
        fields.insert(INHERITED_FROM.to_owned(), grant.to_string());
    }
    error
}
