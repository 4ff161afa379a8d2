//! The API for change sources. A change source is owned by at most one live master (a client) at a time.
//!
//! Each granted claim has a *token*: the revision at which it was granted. Tokens rise and are never reused. A write
//! that carries the token as its [`Fence`](crate::Fence) is refused once that claim has ended.
//!
//! The change sources of one *group* have the same owner. They are granted and freed together, in one step and under
//! one token.
//!
//! If this client renews the lease in question, the public calls keep that lease's ledger up to date, so that no
//! clean-up undoes them. The `send_` methods only make the call.

use std::time::Duration;

use holdfast_proto::v1 as proto;
use holdfast_text::stray;

use crate::base::{Error, refuse_stray};
use crate::engine::{Client, Ledger, Numbered, Resource, Sort, numbered};

/// The change sources of one namespace. See [`Client::change_sources`](crate::Client::change_sources).
#[derive(Debug, Clone)]
pub struct ChangeSources {
    pub(super) client: Client,
}

/// A change source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeSource {
    /// The change source's id, which is positive and never reused.
    pub id: i64,
    /// The change source's name, unique within the namespace.
    pub name: String,
    /// The owner; `None` if the change source is free.
    pub claimant: Option<Claimant>,
    /// The change source's group. All change sources of a group have the same owner and token.
    pub group: Option<String>,
}

/// The owner of a change source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claimant {
    /// The id of the owner.
    pub master: i64,
    /// The owner's name.
    pub master_name: String,
    /// The fencing token: the revision at which the claim was granted.
    pub token: u64,
    /// The lease that the claim depends on; `None` for a claim without a lease.
    pub lease: Option<u64>,
    /// Time until the lease expires by the cluster's clock; zero without a lease.
    pub lease_remaining: Duration,
}

/// The result of a claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Claimed {
    /// The caller now owns the change source.
    Granted {
        /// The claim's fencing token. Use it in a [`Fence`](crate::Fence), or pass it to [`ChangeSources::release`].
        token: u64,
    },
    /// Another lease or master owns the change source; nothing changed.
    #[doc(alias = "ChangeSourceAlreadyClaimedError")]
    AlreadyClaimed(Claimant),
}

/// The result of a claim request that waits in a queue if the change source already has an owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Awaited {
    /// The caller now owns the change source.
    Granted {
        /// The claim's fencing token. Use it in a [`Fence`](crate::Fence), or pass it to [`ChangeSources::release`].
        token: u64,
    },
    /// Another lease or master owns the change source, and the caller's lease is queued.
    Waiting {
        /// The number of leases ahead of the caller's lease in the queue.
        ahead: u64,
    },
}

impl Claimed {
    fn token(&self) -> Option<u64> {
        match self {
            Claimed::Granted { token } => Some(*token),
            Claimed::AlreadyClaimed(_) => None,
        }
    }
}

impl Awaited {
    fn token(&self) -> Option<u64> {
        match self {
            Awaited::Granted { token } => Some(*token),
            Awaited::Waiting { .. } => None,
        }
    }
}

impl Client {
    /// Returns the API for change sources and their owners.
    #[must_use]
    pub fn change_sources(&self) -> ChangeSources {
        ChangeSources { client: self.clone() }
    }
}

impl ChangeSources {
    /// Returns the id of the change source with this name. If there is none, creates it without an owner.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `BAD_REQUEST` if a new [name](Client#names) is stray.
    #[doc(alias = "findChangeSourceId")]
    pub async fn find_id(&self, name: &str) -> Result<i64, Error> {
        if let Some(why) = stray::of_name("change source", name) {
            let all = self.list(None, None).await.map_err(Error::before_sending)?;
            all.iter().find(|source| source.name == name).ok_or_else(|| refuse_stray(&why))?;
        }
        let request = proto::FindChangeSourceIdRequest {
            context: None,
            namespace: self.namespace(),
            name: name.to_owned(),
        };
        Ok(self.client.write(request).await?.changesource_id)
    }

    /// Gives a change source to a master. Like Buildbot's own claim, this needs no lease. Changes nothing if the change
    /// source is already owned, even by the same master.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `UNKNOWN_CHANGE_SOURCE` or `UNKNOWN_MASTER`.
    #[doc(alias = "setChangeSourceMaster")]
    pub async fn set_master(&self, change_source: i64, master: i64) -> Result<Claimed, Error> {
        let ledger = self.client.ledgers().into_iter().find(|ledger| ledger.master == master);
        let ask =
            |left| async move { self.within(left).send_set_master(change_source, master).await };
        let (resource, timeout) = (Resource::Source(change_source), self.client.call_timeout());
        Ledger::ask(ledger.as_deref(), resource, timeout, ask, Claimed::token).await
    }

    async fn send_set_master(&self, change_source: i64, master: i64) -> Result<Claimed, Error> {
        let response = self.set(change_source, Some(master)).await?;
        match response.outcome {
            Some(proto::set_change_source_master_response::Outcome::Token(token)) => {
                Ok(Claimed::Granted { token })
            }
            Some(proto::set_change_source_master_response::Outcome::AlreadyClaimed(claimant)) => {
                Ok(Claimed::AlreadyClaimed(claimant.into()))
            }
            None => Err(Error::malformed("SetChangeSourceMaster", response.header.as_ref())),
        }
    }

    /// Frees a change source, whichever master owns it.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `UNKNOWN_CHANGE_SOURCE`.
    #[doc(alias = "setChangeSourceMaster")]
    pub async fn unset_master(&self, change_source: i64) -> Result<(), Error> {
        self.set(change_source, None).await.map(drop)
    }

    /// Returns a change source, or `None` if it does not exist. Linearizable.
    ///
    /// # Errors
    /// The common read errors (see `Client`).
    #[doc(alias("getChangeSource", "get_change_source_master"))]
    pub async fn get(&self, change_source: i64) -> Result<Option<ChangeSource>, Error> {
        Ok(self.read(change_source, false).await?.changesource.map(ChangeSource::from))
    }

    /// Returns the live leases that wait for a change source or its group, in queue order. Returns `None` if the
    /// answering node does not report the queue. Linearizable.
    ///
    /// # Errors
    /// The common read errors (see `Client`).
    pub async fn waiting(&self, change_source: i64) -> Result<Option<Vec<u64>>, Error> {
        Ok(self.read(change_source, true).await?.line.map(|queue| queue.lease_ids))
    }

    /// Whether a lease owns a change source or waits for it, in one state.
    pub(crate) async fn is_wanted_by(&self, change_source: i64, lease: u64) -> Result<bool, Error> {
        let found = self.read(change_source, true).await?;
        let owner = found.changesource.and_then(|source| source.claimant);
        let is_owner = owner.is_some_and(|owner| owner.lease_id == lease);
        Ok(is_owner || found.line.is_some_and(|queue| queue.lease_ids.contains(&lease)))
    }

    /// Lists the change sources of the namespace, ordered by id. `active` selects only owned (true) or only free
    /// (false) change sources. `master` selects the change sources of one owner. Linearizable.
    ///
    /// # Errors
    /// The common read errors (see `Client`).
    #[doc(alias = "getChangeSources")]
    pub async fn list(
        &self,
        active: Option<bool>,
        master: Option<i64>,
    ) -> Result<Vec<ChangeSource>, Error> {
        let request = proto::ListChangeSourcesRequest {
            read: self.client.read_options(),
            namespace: self.namespace(),
            active,
            master_id: master,
        };
        let response = self.client.read(request).await?;
        Ok(response.changesources.into_iter().map(ChangeSource::from).collect())
    }

    /// Claims a change source under a lease. Repeating the claim under the same lease returns the same
    /// token. [`LeaseHolder::claim`](crate::LeaseHolder::claim) also checks that the lease is live.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `LEASE_LOST` if the lease has ended.
    pub async fn claim(&self, lease: u64, change_source: i64) -> Result<Claimed, Error> {
        let ledger = self.client.ledger(lease);
        let ask = |left| async move { self.within(left).send_claim(lease, change_source).await };
        let (resource, timeout) = (Resource::Source(change_source), self.client.call_timeout());
        Ledger::ask(ledger.as_deref(), resource, timeout, ask, Claimed::token).await
    }

    async fn send_claim(&self, lease: u64, change_source: i64) -> Result<Claimed, Error> {
        let request = proto::ClaimRequest {
            context: None,
            namespace: self.namespace(),
            changesource_id: change_source,
            lease_id: lease,
        };
        let response = self.client.write(request).await?;
        match response.outcome {
            Some(proto::claim_response::Outcome::Token(token)) => Ok(Claimed::Granted { token }),
            Some(proto::claim_response::Outcome::AlreadyClaimed(claimant)) => {
                Ok(Claimed::AlreadyClaimed(claimant.into()))
            }
            None => Err(Error::malformed("Claim", response.header.as_ref())),
        }
    }

    /// Releases a claim if it is still held under this token. Returns whether the claim was released.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `UNKNOWN_CHANGE_SOURCE`.
    pub async fn release(&self, change_source: i64, token: u64) -> Result<bool, Error> {
        let (resource, release) =
            (Resource::Source(change_source), self.send_release(change_source, token));
        self.client.release_token(resource, token, release).await
    }

    pub(crate) async fn send_release(&self, change_source: i64, token: u64) -> Result<bool, Error> {
        let request = proto::ReleaseRequest {
            context: None,
            namespace: self.namespace(),
            changesource_id: change_source,
            token,
        };
        Ok(self.client.write(request).await?.released)
    }

    /// Claims a change source under a lease, or queues the lease. Repeating the call keeps the position in the queue.
    /// Returns at once; use a watch to learn of a later grant. [`LeaseHolder::await_claim`] waits for the grant.
    ///
    /// [`LeaseHolder::await_claim`]: crate::LeaseHolder::await_claim
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `UNKNOWN_CHANGE_SOURCE`, `LEASE_LOST`, `TOO_MANY_CLAIMS`,
    /// `TOO_MANY_WAITERS` or `TOO_MANY_PLACES`.
    pub async fn await_claim(&self, lease: u64, change_source: i64) -> Result<Awaited, Error> {
        let ledger = self.client.ledger(lease);
        let ledger = ledger.as_deref();
        let ask = |left| async move {
            let (awaited, revision) =
                self.within(left).send_await_claim(lease, change_source).await?;
            if let (Awaited::Waiting { .. }, Some(ledger)) = (awaited, ledger) {
                ledger.demand.note_place(Resource::Source(change_source), revision);
            }
            Ok(awaited)
        };
        let (resource, timeout) = (Resource::Source(change_source), self.client.call_timeout());
        Ledger::ask(ledger, resource, timeout, ask, Awaited::token).await
    }

    /// Also returns the cluster revision from the response header.
    pub(crate) async fn send_await_claim(
        &self,
        lease: u64,
        change_source: i64,
    ) -> Result<(Awaited, u64), Error> {
        let request = proto::AwaitClaimRequest {
            context: None,
            namespace: self.namespace(),
            changesource_id: change_source,
            lease_id: lease,
        };
        let response = self.client.write(request).await?;
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        match response.outcome {
            Some(proto::await_claim_response::Outcome::Token(token)) => {
                Ok((Awaited::Granted { token }, revision))
            }
            Some(proto::await_claim_response::Outcome::Waiting(proto::Waiting { ahead })) => {
                Ok((Awaited::Waiting { ahead }, revision))
            }
            None => Err(Error::malformed("AwaitClaim", response.header.as_ref())),
        }
    }

    /// Removes the lease from the change source's queue, and returns whether it was queued. Releases no granted claim.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `UNKNOWN_CHANGE_SOURCE`.
    pub async fn stop_awaiting(&self, lease: u64, change_source: i64) -> Result<bool, Error> {
        let waited = self.send_stop_awaiting(lease, change_source).await?;
        if waited && let Some(ledger) = self.client.ledger(lease) {
            ledger.demand.end_place(&Resource::Source(change_source), u64::MAX);
        }
        Ok(waited)
    }

    pub(crate) async fn send_stop_awaiting(
        &self,
        lease: u64,
        change_source: i64,
    ) -> Result<bool, Error> {
        let request = proto::StopAwaitingRequest {
            context: None,
            namespace: self.namespace(),
            changesource_id: change_source,
            lease_id: lease,
        };
        Ok(self.client.write(request).await?.waited)
    }

    /// Puts a change source into a group, and creates the group if needed. If no group is given, removes the change
    /// source from its current group. Returns whether anything changed. A group has at most 256 members.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `UNKNOWN_CHANGE_SOURCE` or `TOO_MANY_MEMBERS`. Refused as
    /// `CHANGE_SOURCE_IN_USE` if the change source has an owner, or if the target group has one.
    pub async fn set_group(&self, change_source: i64, group: Option<&str>) -> Result<bool, Error> {
        let request = proto::SetGroupRequest {
            context: None,
            namespace: self.namespace(),
            changesource_id: change_source,
            group: group.map(str::to_owned),
        };
        Ok(self.client.write(request).await?.changed)
    }

    fn within(&self, timeout: Duration) -> ChangeSources {
        ChangeSources { client: self.client.with_timeout(timeout) }
    }

    fn namespace(&self) -> String {
        self.client.namespace().to_owned()
    }

    async fn read(
        &self,
        id: i64,
        with_line: bool,
    ) -> Result<proto::GetChangeSourceResponse, Error> {
        let (read, namespace) = (self.client.read_options(), self.namespace());
        let request =
            proto::GetChangeSourceRequest { read, namespace, changesource_id: id, with_line };
        self.client.read(request).await
    }

    async fn set(
        &self,
        change_source: i64,
        master: Option<i64>,
    ) -> Result<proto::SetChangeSourceMasterResponse, Error> {
        let request = proto::SetChangeSourceMasterRequest {
            context: None,
            namespace: self.namespace(),
            changesource_id: change_source,
            master_id: master,
        };
        self.client.write(request).await
    }
}

impl From<proto::ChangeSource> for ChangeSource {
    fn from(source: proto::ChangeSource) -> ChangeSource {
        ChangeSource {
            id: source.changesource_id,
            name: source.name,
            claimant: source.claimant.map(Claimant::from),
            group: Some(source.group).filter(|group| !group.is_empty()),
        }
    }
}

impl From<proto::Claimant> for Claimant {
    fn from(claimant: proto::Claimant) -> Claimant {
        Claimant {
            master: claimant.master_id,
            master_name: claimant.master_name,
            token: claimant.token,
            lease: (claimant.lease_id != 0).then_some(claimant.lease_id),
            lease_remaining: Duration::from_millis(claimant.lease_remaining_ms),
        }
    }
}

numbered! {
    ChangeSource { changesource_id: ChangeSource; claimant }
    Claimant { master_id: Master, lease_id: Lease }
    FindChangeSourceIdRequest {}
    FindChangeSourceIdResponse { changesource_id: ChangeSource }
    SetChangeSourceMasterRequest { changesource_id: ChangeSource, master_id: Master }
    SetChangeSourceMasterResponse { ; outcome }
    GetChangeSourceRequest { changesource_id: ChangeSource }
    GetChangeSourceResponse { ; changesource }
    ListChangeSourcesRequest { master_id: Master }
    ListChangeSourcesResponse { ; changesources }
    ClaimRequest { changesource_id: ChangeSource, lease_id: Lease }
    ClaimResponse { ; outcome }
    ReleaseRequest { changesource_id: ChangeSource }
    ReleaseResponse {}
    AwaitClaimRequest { changesource_id: ChangeSource, lease_id: Lease }
    AwaitClaimResponse {}
    StopAwaitingRequest { changesource_id: ChangeSource, lease_id: Lease }
    StopAwaitingResponse {}
    SetGroupRequest { changesource_id: ChangeSource }
    SetGroupResponse {}
}

impl Numbered for proto::set_change_source_master_response::Outcome {
    fn numbers(&self, each: &mut dyn FnMut(Sort, u64, u64)) {
        match self {
            Self::Token(_) => {}
            Self::AlreadyClaimed(claimant) => claimant.numbers(each),
        }
    }
}

impl Numbered for proto::claim_response::Outcome {
    fn numbers(&self, each: &mut dyn FnMut(Sort, u64, u64)) {
        match self {
            Self::Token(_) => {}
            Self::AlreadyClaimed(claimant) => claimant.numbers(each),
        }
    }
}
