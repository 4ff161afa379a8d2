//! Checks the fences of a write: the claims and the grants of locks under which it runs.

use serde::{Deserialize, Serialize};

use crate::base::fault::Stop;
use crate::base::level;
use crate::base::limits::FENCES_MAX;
#[cfg(feature = "plant")]
use crate::base::plant::{self, Plant};
use crate::base::refusal::{Field, Refusal, check_bounds, check_id, check_name};
use crate::base::table::View;
use crate::connectors::ownership::changesources;
use crate::connectors::ownership::locks::{self, Fate};

/// One grant. The order of the variants is part of the format, so add at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fence {
    /// The claim of a change source in the namespace of the write.
    Claim(changesources::Fence),
    /// A grant of a lock in the namespace of the write.
    Lock {
        /// The name of the lock.
        name: String,
        /// The fencing token of the grant.
        token: u64,
    },
    /// The claim of a change source in another namespace.
    ClaimIn {
        /// The namespace of the change source.
        namespace: String,
        /// The claim.
        claim: changesources::Fence,
    },
    /// A grant of a lock in another namespace.
    LockIn {
        /// The namespace of the lock.
        namespace: String,
        /// The name of the lock.
        name: String,
        /// The fencing token of the grant.
        token: u64,
    },
}

impl Fence {
    /// The namespace of the grant; `None` for that of the write.
    pub fn namespace(&self) -> Option<&str> {
        match self {
            Fence::Claim(_) | Fence::Lock { .. } => None,
            Fence::ClaimIn { namespace, .. } | Fence::LockIn { namespace, .. } => Some(namespace),
        }
    }
}

/// Runs the checks that do not depend on the state.
pub(crate) fn validate(fences: &[Fence]) -> Result<(), Refusal> {
    check_bounds(Field::Fences, fences.len() as u64, 0..=FENCES_MAX)?;
    fences.iter().try_for_each(|fence| {
        fence.namespace().map_or(Ok(()), |namespace| check_name(Field::Namespace, namespace))?;
        match fence {
            Fence::Claim(claim) | Fence::ClaimIn { claim, .. } => {
                check_id(Field::ChangeSourceId, claim.changesource)
            }
            Fence::Lock { name, .. } | Fence::LockIn { name, .. } => check_name(Field::Lock, name),
        }
    })
}

/// The feature level at which nodes can read these fences.
pub(crate) fn level(fences: &[Fence]) -> u32 {
    match fences.iter().any(|fence| fence.namespace().is_some()) {
        true => level::FENCE_NAMESPACES,
        false => level::FENCE_LISTS,
    }
}

/// An upper bound on the encoded size of the fences, in bytes.
pub(crate) fn text_bytes(fences: &[Fence]) -> usize {
    /// A tag and two numbers.
    const FIXED_BYTES: usize = 19;
    /// The length of a namespace.
    const LENGTH_BYTES: usize = 5;
    let bytes = |fence: &Fence| {
        let name = match fence {
            Fence::Claim(_) | Fence::ClaimIn { .. } => 0,
            Fence::Lock { name, .. } | Fence::LockIn { name, .. } => name.len(),
        };
        FIXED_BYTES + name + fence.namespace().map_or(0, |it| LENGTH_BYTES + it.len())
    };
    fences.iter().map(bytes).sum()
}

/// Refuses a write to the namespace `written` unless all its grants hold.
///
/// The refusal names a released lock only if nothing worse has happened, because a daemon then writes without it.
pub(crate) fn check(view: View<'_>, written: &str, fences: &[Fence]) -> Result<(), Stop> {
    let mut released = None;
    for (nth, fence) in (0..).zip(fences) {
        #[cfg(feature = "plant")]
        if (plant::is(Plant::OuterFencesSkipped) && nth + 1 < fences.len() as u64)
            || (plant::is(Plant::ForeignFencesSkipped) && fence.namespace().is_some())
        {
            continue;
        }
        let namespace = fence.namespace().unwrap_or(written);
        match *fence {
            Fence::Claim(claim) | Fence::ClaimIn { claim, .. } => {
                let changesources::Fence { changesource, token } = claim;
                let ended = Refusal::ClaimEnded { nth, changesource, token };
                match changesources::check_fence(view, namespace, claim) {
                    Err(Stop::Refused(Refusal::StaleFence { .. })) => return Err(ended.into()),
                    // The writer needs no right to that namespace, so it must not learn which change sources exist.
                    Err(Stop::Refused(_)) if namespace != written => return Err(ended.into()),
                    checked => checked?,
                }
            }
            Fence::Lock { ref name, token } | Fence::LockIn { ref name, token, .. } => {
                let ended = |lost| Refusal::GrantEnded { nth, lock: name.clone(), token, lost };
                match locks::fate(view, (namespace, name), token)? {
                    Fate::Held => {}
                    Fate::Lost => return Err(ended(true).into()),
                    Fate::Released => released = released.or_else(|| Some(ended(false))),
                }
            }
        }
    }
    released.map_or(Ok(()), |refusal| Err(refusal.into()))
}
