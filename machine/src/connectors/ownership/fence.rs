//! Checks the fences of a write: the claims and the grants of locks under which it runs.

use serde::{Deserialize, Serialize};

use crate::base::fault::Stop;
use crate::base::limits::FENCES_MAX;
#[cfg(feature = "plant")]
use crate::base::plant::{self, Plant};
use crate::base::refusal::{Field, Refusal, check_bounds, check_id, check_name};
use crate::base::table::View;
use crate::connectors::ownership::changesources;
use crate::connectors::ownership::locks::{self, Fate};

/// One grant, in the namespace of the write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fence {
    /// The claim of a change source.
    Claim(changesources::Fence),
    /// A grant of a lock.
    Lock {
        /// The name of the lock.
        name: String,
        /// The fencing token of the grant.
        token: u64,
    },
}

/// Runs the checks that do not depend on the state.
pub(crate) fn validate(fences: &[Fence]) -> Result<(), Refusal> {
    check_bounds(Field::Fences, fences.len() as u64, 0..=FENCES_MAX)?;
    fences.iter().try_for_each(|fence| match fence {
        Fence::Claim(claim) => check_id(Field::ChangeSourceId, claim.changesource),
        Fence::Lock { name, .. } => check_name(Field::Lock, name),
    })
}

/// An upper bound on the encoded size of the fences, in bytes.
pub(crate) fn text_bytes(fences: &[Fence]) -> usize {
    /// A tag and two numbers.
    const FIXED_BYTES: usize = 19;
    let bytes = |fence: &Fence| match fence {
        Fence::Claim(_) => FIXED_BYTES,
        Fence::Lock { name, .. } => FIXED_BYTES + name.len(),
    };
    fences.iter().map(bytes).sum()
}

/// Refuses a write unless all its grants hold.
///
/// The refusal names a released lock only if nothing worse has happened, because a daemon then writes without it.
pub(crate) fn check(view: View<'_>, namespace: &str, fences: &[Fence]) -> Result<(), Stop> {
    let mut released = None;
    for (nth, fence) in (0..).zip(fences) {
        #[cfg(feature = "plant")]
        if plant::is(Plant::OuterFencesSkipped) && nth + 1 < fences.len() as u64 {
            continue;
        }
        match fence {
            Fence::Claim(claim) => check_claim(view, namespace, nth, *claim)?,
            &Fence::Lock { ref name, token } => {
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

fn check_claim(
    view: View<'_>,
    namespace: &str,
    nth: u64,
    claim: changesources::Fence,
) -> Result<(), Stop> {
    match changesources::check_fence(view, namespace, claim) {
        Err(Stop::Refused(Refusal::StaleFence { changesource, token })) => {
            Err(Refusal::ClaimEnded { nth, changesource, token }.into())
        }
        checked => checked,
    }
}
