//! A fence proves that a writer holds a claim or a lock. The cluster checks the fence when it applies the write.

use std::str::FromStr;

use holdfast_proto::v1 as proto;
use holdfast_proto::v1::Reason;
use tonic::Code;

use super::change_sources::ChangeSources;
use crate::base::{Deadline, Error, trimmed};
use crate::engine::grants::INHERITED_FROM;
use crate::engine::{Client, Field as _, Numbered, Resource, Sort, Write};

/// Proof of ownership of a change source, checked when a write is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fence {
    /// The id of the claimed change source.
    pub change_source: i64,
    /// The fencing token that the cluster returned when it granted the claim.
    pub token: u64,
}

/// Proof that a lock is held, checked when a write is applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockFence {
    /// The name of the lock.
    pub lock: String,
    /// The fencing token that the cluster returned when it granted the lock.
    pub token: u64,
}

/// Any proof that a write can carry: a [`Fence`] of a change source, or a [`LockFence`].
#[derive(Debug, Clone)]
pub struct AnyFence(pub(crate) proto::Fence);

/// The fence that a write carries, if any.
#[derive(Debug, Default)]
pub(crate) struct Carried {
    pub(crate) fence: Option<proto::Fence>,
    /// Names the grant, if the fence is not the write's own.
    inherited_from: Option<String>,
}

impl Client {
    /// Returns the fence for a write: its `own`, or else the one that the program has inherited.
    pub(crate) async fn carry(
        &self,
        own: Option<proto::Fence>,
        deadline: Deadline,
    ) -> Result<Carried, Error> {
        if own.is_none()
            && let Some(grant) = self.inherited_grant(deadline).await?
        {
            let inherited_from = Some(grant.to_string());
            return Ok(Carried { fence: Some(grant.wire_fence()), inherited_from });
        }
        Ok(Carried { fence: own, inherited_from: None })
    }

    /// Sends a write whose request has the fence of `carried`.
    pub(super) async fn write_fenced<W: Write>(
        &self,
        carried: &Carried,
        request: W,
    ) -> Result<W::Response, Error> {
        self.write(request).await.map_err(|error| self.note_refused(carried, error))
    }

    /// Reads whether a fence holds. If not, returns the refusal that a write under it would get.
    pub(crate) async fn check_fence(&self, carried: &Carried) -> Result<(), Error> {
        let Some(fence) = &carried.fence else { return Ok(()) };
        let (client, proto::Fence { changesource_id: id, token, lock }) =
            (self.with_linearizable_reads(), fence);
        let refused = |reason, code, message, field: (&str, &str)| {
            let error =
                Error::refused(reason, code, message, &[field, ("token", &token.to_string())]);
            Err(self.note_refused(carried, error))
        };
        if !lock.is_empty() {
            let found = client.locks().get(lock).await?;
            if found.is_some_and(|it| it.holders.iter().any(|it| it.grant.token == *token)) {
                return Ok(());
            }
            let message = format!("token {token} no longer holds lock {lock}; acquire it again");
            return refused(Reason::LockLost, Code::FailedPrecondition, message, ("lock", lock));
        }
        let (found, id) = (client.change_sources().get(*id).await?, id.to_string());
        let Some(source) = found else {
            let message = format!("change source {id} does not exist");
            return refused(
                Reason::UnknownChangeSource,
                Code::NotFound,
                message,
                ("changesource_id", &id),
            );
        };
        if source.claimant.is_some_and(|it| it.token == *token) {
            return Ok(());
        }
        let message = format!("token {token} no longer holds change source {id}; claim it again");
        refused(Reason::StaleFence, Code::FailedPrecondition, message, ("changesource_id", &id))
    }

    /// If `error` refuses the fence, marks the handles of its claim as lost, and says where an inherited one came from.
    pub(crate) fn note_refused(&self, carried: &Carried, mut error: Error) -> Error {
        let (Some(fence), Error::Refused { reason, message, fields, .. }) =
            (&carried.fence, &mut error)
        else {
            return error;
        };
        match Reason::from_str_name(reason) {
            Some(Reason::StaleFence | Reason::UnknownChangeSource) => {
                let source = Resource::Source(fence.changesource_id);
                self.ledgers().iter().for_each(|ledger| ledger.tokens.lose(&source, fence.token));
            }
            Some(Reason::LockLost) => {}
            _ => return error,
        }
        if let Some(grant) = &carried.inherited_from {
            *message = format!("{message}; the fence was inherited from {grant}");
            fields.insert(INHERITED_FROM.to_owned(), grant.clone());
        }
        error
    }
}

impl ChangeSources {
    /// Parses `NAME:TOKEN`, as in `HOLDFAST_CLAIM_FENCE`, and looks the name up.
    ///
    /// # Errors
    /// The common read errors (see `Client`). Refused as `BAD_REQUEST` if the text has another form, and as
    /// `STALE_FENCE` if the change source does not exist.
    pub async fn parse_fence(&self, text: &str) -> Result<Fence, Error> {
        let (name, token) = name_and_token(text)?;
        let sources = self.list(None, None).await?;
        let named = |name: &str| sources.iter().find(|source| source.name == name);
        // A name may itself begin with a blank.
        let found = text.rsplit_once(':').and_then(|(exact, _)| named(exact)).or(named(name));
        found.map(|source| Fence { change_source: source.id, token }).ok_or_else(|| {
            let message = format!("change source {name} does not exist");
            Error::refused(Reason::StaleFence, Code::FailedPrecondition, message, &[])
        })
    }
}

/// Parses `NAME:TOKEN`, as in `HOLDFAST_LOCK_FENCE`. Ignores a byte order mark and blanks around it.
impl FromStr for LockFence {
    type Err = Error;

    fn from_str(text: &str) -> Result<LockFence, Error> {
        name_and_token(text).map(|(lock, token)| LockFence { lock: lock.to_owned(), token })
    }
}

fn name_and_token(text: &str) -> Result<(&str, u64), Error> {
    let parts = trimmed(text).rsplit_once(':').filter(|(name, _)| !name.is_empty());
    let parsed = parts.and_then(|(name, token)| Some((name, token.parse().ok()?)));
    parsed.ok_or_else(|| bad_fence(&format!("{text:?} is malformed; write a fence as git-main:12")))
}

pub(super) fn bad_fence(message: &str) -> Error {
    Error::refused(Reason::BadRequest, Code::InvalidArgument, message.to_owned(), &[])
}

impl From<Fence> for AnyFence {
    fn from(fence: Fence) -> AnyFence {
        AnyFence(fence.into())
    }
}

impl From<LockFence> for AnyFence {
    fn from(LockFence { lock, token }: LockFence) -> AnyFence {
        AnyFence(proto::Fence { changesource_id: 0, token, lock })
    }
}

impl From<Fence> for proto::Fence {
    fn from(Fence { change_source, token }: Fence) -> proto::Fence {
        proto::Fence { changesource_id: change_source, token, lock: String::new() }
    }
}

impl Numbered for proto::Fence {
    fn numbers(&self, each: &mut dyn FnMut(Sort, u64, u64)) {
        match self.lock.is_empty() {
            true => self.changesource_id.each(Sort::ChangeSource, each),
            // A lock name is valid in any cluster. Only the token ties this fence to one cluster.
            false => self.token.each(Sort::Revision, each),
        }
    }
}
