//! Puts fences on every request that has the field `fences`.
//!
//! A write carries its client's explicit fences, and those of the [grants](super::grants) of its cluster. If it has
//! neither an explicit fence nor a turn, it also carries an [open grant](super::open_grants) that has lapsed.
//!
//! Invariants:
//! - An explicit fence is never left out.
//! - A detached grant is left out only if it was released, or if an unrelated cluster has answered.
//! - Any other grant is left out only if it has ended and the write carries a newer one for the same resource, or if it
//!   belongs to another namespace and the cluster's feature level is too low for that.
//! - A commit that only compares is a read, so it inherits no fence.

use std::any::Any;
use std::sync::Arc;

use holdfast_proto::v1::Reason;
use holdfast_proto::v1::state_step::Step;
use holdfast_proto::{are_kin, v1 as proto};
use prost::encoding::message;
use tonic::Code;

use super::client::Client;
use super::cluster_id::ClusterId;
use super::cluster_id::numbers::{Numbered, Sort};
use super::grants::{Grant, Grants, INHERITED_FROM, Kind, Resource, WAY_OUT};
use super::level::FOREIGN_FENCES;
use super::level_check;
use super::open_grants::Keeper;
use super::rpc::{Method, Request};
use crate::base::{Deadline, Error};

/// Where the writes of a client get their fences.
#[derive(Debug)]
pub(super) struct Fencing {
    explicit: Vec<Carried>,
    /// The grants of the environment, or why they cannot be read. `None` if the client inherits no grant at all.
    inherited: Option<Result<Grants, String>>,
}

/// A write with its fences, the explicit ones first and then the outermost.
#[derive(Debug)]
pub(super) struct Fenced {
    request: Arc<dyn Request>,
    fences: Vec<Carried>,
}

#[derive(Debug, Clone)]
struct Carried {
    fence: proto::Fence,
    origin: Origin,
}

#[derive(Debug, Clone)]
enum Origin {
    Explicit,
    /// The explicit fence of a turn's own state.
    TurnState(Arc<Grant>),
    Environment(Arc<Grant>),
    Turn(Arc<Grant>),
    Lapsed(Arc<Grant>, Keeper),
}

/// The fences of one write, while they are being chosen.
struct Choice<'a> {
    client: &'a Client,
    cluster: Option<&'a ClusterId>,
    deadline: Deadline,
    fences: Vec<Carried>,
    /// Whether the cluster takes foreign fences, once it has been asked.
    takes_foreign: Option<bool>,
}

impl Fencing {
    pub(super) fn from_env() -> Fencing {
        let inherited = Grants::from_env().map_err(|error| error.to_string());
        Fencing { explicit: Vec::new(), inherited: Some(inherited) }
    }

    /// The grants that a write inherits now.
    fn grants(&self) -> Result<Vec<Origin>, Error> {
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
        let mut grants = Vec::from_iter(environment.kept().cloned().map(Origin::Environment));
        Grants::with_turns(|turns| grants.extend(turns.kept().cloned().map(Origin::Turn)));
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
        self.with_explicit(Carried { fence, origin: Origin::Explicit })
    }

    /// Like [`Client::with_wire_fence`], but a refusal names the turn.
    pub(crate) fn with_turn(&self, grant: Arc<Grant>) -> Client {
        let fence = grant.wire_fence(self.named_namespace());
        self.with_explicit(Carried { fence, origin: Origin::TurnState(grant) })
    }

    fn with_explicit(&self, new: Carried) -> Client {
        let Fencing { explicit, inherited } = &**self.fencing();
        let mut explicit = explicit.clone();
        if explicit.iter().all(|other| other.fence != new.fence) {
            explicit.push(new);
        }
        self.with_fencing(Arc::new(Fencing { explicit, inherited: inherited.clone() }))
    }

    /// Returns a clone with the fences of `other`, if the program has chosen those.
    pub(crate) fn under(&self, other: &Client) -> Client {
        let is_chosen = !other.fencing().explicit.is_empty() || other.fencing().inherited.is_none();
        self.with_fencing(if is_chosen { other } else { self }.fencing().clone())
    }

    /// Asks the cluster which of the `outer` grants a command under `inner` no longer needs; see [`Grants::text_with`].
    /// After an error, they stay.
    #[doc(hidden)]
    pub async fn find_ended(&self, outer: &Grants, inner: &Grant) {
        if outer.kept().any(|grant| grant.is_detached() || grant.is_for_same(inner)) {
            let fence = inner.wire_fence(self.named_namespace());
            let _ = self.with_grants(outer.clone()).with_wire_fence(fence).check_fences().await;
        }
    }

    /// Returns the refusal that a write would get for its fences. Changes nothing, and makes no call without a fence.
    #[doc(hidden)]
    pub async fn check_fences(&self) -> Result<(), Error> {
        let fencing = self.fencing();
        if fencing.explicit.is_empty()
            && fencing.grants()?.is_empty()
            && self.lapsed(self.pool().cluster().as_ref()).is_none()
        {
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

    /// An open grant that has lapsed, unless this client inherits nothing.
    fn lapsed(&self, cluster: Option<&ClusterId>) -> Option<Origin> {
        self.fencing().inherited.as_ref()?;
        let (grant, keeper) = self.open_grants().lapsed(self.named_namespace(), cluster)?;
        Some(Origin::Lapsed(grant, keeper))
    }
}

impl Fenced {
    /// Chooses the fences for a write that goes to `cluster`. Returns `None` if it has none.
    ///
    /// # Errors
    /// Refused as stale if `cluster` has replaced that of a grant, and as `BAD_REQUEST` if the grants are malformed.
    /// [`Error::NotApplied`] if the choice depends on the cluster's feature level, and no node has told it.
    pub(super) async fn choose(
        client: &Client,
        request: &Arc<dyn Request>,
        cluster: Option<&ClusterId>,
        deadline: Deadline,
    ) -> Result<Option<Fenced>, Error> {
        if !request.method().has_fences {
            return Ok(None);
        }
        let fences = client.fencing().explicit.clone();
        let mut choice = Choice { client, cluster, deadline, fences, takes_foreign: None };
        if !only_compares(&**request) {
            for origin in client.fencing().grants()? {
                choice.add(origin).await?;
            }
            if choice.fences.iter().all(|it| matches!(it.origin, Origin::Environment(_)))
                && let Some(origin) = client.lapsed(cluster)
            {
                choice.add(origin).await?;
            }
        }
        if choice.fences.is_empty() {
            return Ok(None);
        }
        Ok(Some(Fenced { request: request.clone(), fences: choice.finish().await? }))
    }

    /// Learns from the refusal of an inherited fence. Returns true if the write should start again without it, because
    /// the holder has released a detached grant, or because the write has a newer one.
    pub(super) fn note_refusal(&self, error: &Error) -> bool {
        let Error::Refused { fields, .. } = error else { return false };
        let Some(refused) = self.refused(error) else { return false };
        let Some(grant) = refused.origin.inherited() else { return false };
        grant.note_end();
        if fields.get("lost").is_some_and(|lost| lost == "false") && grant.is_detached() {
            grant.drop_for_good();
            return true;
        }
        refused.is_replaced(&self.fences)
    }

    /// If `error` refuses a fence, marks the handles of its claim as lost, and says where the fence came from.
    pub(super) fn explain(&self, client: &Client, error: Error) -> Error {
        let Some(refused @ Carried { fence, .. }) = self.refused(&error) else { return error };
        if fence.lock.is_empty() {
            let source = Resource::Source(fence.changesource_id);
            let ledgers = match fence.namespace.as_str() {
                "" => client.ledgers(),
                namespace => client.with_namespace(namespace).ledgers(),
            };
            ledgers.iter().for_each(|ledger| ledger.tokens.lose(&source, fence.token));
        }
        refused.explain(error)
    }

    /// The fence that `error` refuses. The refusal for a removed change source names only its id.
    fn refused(&self, error: &Error) -> Option<&Carried> {
        let Error::Refused { fields, .. } = error else { return None };
        match error.known_reason() {
            Some(Reason::StaleFence | Reason::LockLost) => {
                self.fences.get(fields.get("nth")?.parse::<usize>().ok()?)
            }
            Some(Reason::UnknownChangeSource) => {
                let id: i64 = fields.get("changesource_id")?.parse().ok()?;
                self.fences
                    .iter()
                    .find(|it| it.fence.changesource_id == id && it.fence.namespace.is_empty())
            }
            _ => None,
        }
    }
}

impl Choice<'_> {
    /// Adds the fence of an inherited grant, if the write's cluster has a say about it.
    async fn add(&mut self, origin: Origin) -> Result<(), Error> {
        let Some(grant) = origin.inherited() else { return Ok(()) };
        let mut fence = grant.wire_fence(self.client.named_namespace());
        if let Some(other) = self.cluster.filter(|cluster| ***cluster != *grant.cluster) {
            if self.endpoint_of(grant).await.is_none() {
                return Ok(());
            }
            // Below that level, only the id of a recovered or forked cluster shows that it is related.
            if grant.is_detached()
                && !are_kin(other, &grant.cluster)
                && !self.takes_foreign().await?
            {
                return Ok(());
            }
            grant.note_end();
            fence.cluster_id.clone_from(&grant.cluster);
        }
        if (fence.namespace.is_empty() || self.takes_foreign().await?)
            && self.fences.iter().all(|carried| carried.fence != fence)
        {
            self.fences.push(Carried { fence, origin });
        }
        Ok(())
    }

    /// Leaves out the replaced fences. Fails for one of a replaced cluster, unless the new one can decide about it.
    async fn finish(mut self) -> Result<Vec<Carried>, Error> {
        while let Some(nth) = self.fences.iter().position(|it| it.is_replaced(&self.fences)) {
            self.fences.remove(nth);
        }
        let fences = std::mem::take(&mut self.fences);
        for carried in fences.iter().filter(|it| !it.fence.cluster_id.is_empty()) {
            let (Some(grant), Some(cluster)) = (carried.origin.inherited(), self.cluster) else {
                continue;
            };
            if grant.is_detached() && self.takes_foreign().await? {
                continue;
            }
            let reason = match grant.kind {
                Kind::Claim { .. } => Reason::StaleFence,
                Kind::Lock { .. } => Reason::LockLost,
            };
            let at =
                self.endpoint_of(grant).await.map(|at| format!(" at {at}")).unwrap_or_default();
            let message = format!("cluster {cluster} has replaced cluster {}{at}", grant.cluster);
            return Err(carried.explain(Error::refused(
                reason,
                Code::FailedPrecondition,
                message,
                &[],
            )));
        }
        Ok(fences)
    }

    /// An endpoint of the grant at which the client has found its own cluster.
    async fn endpoint_of(&self, grant: &Grant) -> Option<String> {
        // Boxed, like the next call, because it is rare, and would make the future of every write larger.
        let endpoints = Box::pin(self.client.confirmed_endpoints()).await;
        endpoints.into_iter().find(|at| grant.has_endpoint(at))
    }

    async fn takes_foreign(&mut self) -> Result<bool, Error> {
        if let Some(known) = self.takes_foreign {
            return Ok(known);
        }
        let pool = self.client.pool();
        let asked = Box::pin(level_check::is_reached(&pool, FOREIGN_FENCES, self.deadline)).await;
        Ok(*self.takes_foreign.insert(asked.map_err(Error::before_sending)?))
    }
}

impl Carried {
    /// Whether this fence is inherited and has ended, and `all` has a newer one for the same resource.
    fn is_replaced(&self, all: &[Carried]) -> bool {
        let old = &self.fence;
        self.origin.inherited().is_some_and(Grant::has_ended)
            && all.iter().any(|Carried { fence: new, .. }| {
                (&new.namespace, &new.lock, new.changesource_id)
                    == (&old.namespace, &old.lock, old.changesource_id)
                    && new.cluster_id.is_empty()
                    && (new.token > old.token || !old.cluster_id.is_empty())
            })
    }

    /// Adds to the refusal of this fence why the write has carried it, and what to do.
    fn explain(&self, mut error: Error) -> Error {
        let Error::Refused { message, fields, .. } = &mut error else { return error };
        let place = match self.fence.namespace.as_str() {
            "" => String::new(),
            namespace => format!(" in namespace {namespace}"),
        };
        let why = match &self.origin {
            Origin::Explicit => return error,
            Origin::Environment(grant) => format!("the fence was inherited from {grant}{place}"),
            Origin::Turn(grant) | Origin::TurnState(grant) => {
                format!("this code has outlived its turn at {}{place}", grant.name)
            }
            Origin::Lapsed(grant, Keeper::Guard) => {
                format!(
                    "this client's writes are refused until it drops the guard of {grant}{place}"
                )
            }
            Origin::Lapsed(grant, Keeper::Turn) => {
                format!(
                    "this client's writes are refused until the work of its turn at {}{place} has ended",
                    grant.name
                )
            }
        };
        *message = format!("{message}; {why}{WAY_OUT}");
        if let Some(grant) = self.origin.inherited() {
            fields.insert(INHERITED_FROM.to_owned(), format!("{grant}{place}"));
        }
        error
    }
}

impl Request for Fenced {
    fn method(&self) -> &'static Method {
        self.request.method()
    }

    fn level(&self) -> u32 {
        let is_foreign =
            |it: &Carried| !it.fence.namespace.is_empty() || !it.fence.cluster_id.is_empty();
        self.request.level().max(if self.fences.iter().any(is_foreign) {
            FOREIGN_FENCES
        } else {
            0
        })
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
        let explicit = self.fences.iter().filter(|it| it.origin.inherited().is_none());
        explicit.for_each(|carried| carried.fence.numbers(each));
    }
}

impl Origin {
    /// The grant of a fence that is not explicit.
    fn inherited(&self) -> Option<&Grant> {
        match self {
            Origin::Explicit | Origin::TurnState(_) => None,
            Origin::Environment(grant) | Origin::Turn(grant) | Origin::Lapsed(grant, _) => {
                Some(grant)
            }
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
