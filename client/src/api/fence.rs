//! A fence proves that a writer holds a claim or a lock. The cluster checks the fence when it applies the write.

use std::str::FromStr;

use holdfast_proto::v1 as proto;
use holdfast_proto::v1::Reason;
use tonic::Code;

use super::change_sources::ChangeSources;
use crate::base::{Error, trimmed};
use crate::engine::{Client, Field as _, Numbered, Sort};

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

impl Client {
    /// Returns a clone whose writes carry this [fence](Client#fences) too. Once its claim or lock has ended, they are
    /// refused as `STALE_FENCE` or `LOCK_LOST`.
    #[must_use]
    pub fn with_fence(&self, fence: impl Into<AnyFence>) -> Client {
        self.with_wire_fence(fence.into().0)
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

fn bad_fence(message: &str) -> Error {
    Error::refused(Reason::BadRequest, Code::InvalidArgument, message.to_owned(), &[])
}

impl From<Fence> for AnyFence {
    fn from(fence: Fence) -> AnyFence {
        AnyFence(fence.into())
    }
}

impl From<LockFence> for AnyFence {
    fn from(LockFence { lock, token }: LockFence) -> AnyFence {
        AnyFence(proto::Fence { token, lock, ..Default::default() })
    }
}

impl From<Fence> for proto::Fence {
    fn from(Fence { change_source, token }: Fence) -> proto::Fence {
        proto::Fence { changesource_id: change_source, token, ..Default::default() }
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
