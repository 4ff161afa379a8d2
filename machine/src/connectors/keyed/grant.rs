//! The grants of a sessionless write, which names a change source instead of giving its id.

use serde::{Deserialize, Serialize};

use crate::base::fault::Stop;
use crate::base::refusal::{Field, Refusal, check_name};
use crate::base::table::View;
use crate::connectors::ownership::changesources;
use crate::connectors::ownership::fence::{self, Fence};

/// The name of a lock or of a change source, and the fencing token with which the writer holds it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Grant {
    /// Of a lock.
    Lock(String, u64),
    /// Of a change source.
    Claim(String, u64),
}

impl Grant {
    pub(super) fn validate(&self) -> Result<(), Refusal> {
        match self {
            Grant::Lock(name, _) => check_name(Field::Lock, name),
            Grant::Claim(name, _) => check_name(Field::Name, name),
        }
    }

    pub(super) fn text_bytes(&self) -> usize {
        /// An upper bound on the encoded size of a grant's tag, length and token, in bytes.
        const GRANT_BYTES: usize = 16;
        let (Grant::Lock(name, _) | Grant::Claim(name, _)) = self;
        name.len() + GRANT_BYTES
    }

    /// Checks the grant like any other fence, and gives the result in the form in which outcomes are stored: `false`
    /// for a claim that has ended, and a refusal for a lock.
    pub(super) fn holds(&self, view: View<'_>, namespace: &str) -> Result<bool, Stop> {
        let fence = match *self {
            Grant::Lock(ref name, token) => Fence::Lock { name: name.clone(), token },
            Grant::Claim(ref name, token) => match changesources::id_of(view, namespace, name)? {
                Some(changesource) => Fence::Claim(changesources::Fence { changesource, token }),
                None => return Ok(false),
            },
        };
        match fence::check(view, namespace, &[fence]) {
            Err(Stop::Refused(Refusal::ClaimEnded { .. })) => Ok(false),
            Err(Stop::Refused(Refusal::GrantEnded { lock, token, .. })) => {
                Err(Refusal::LockLost { lock, token }.into())
            }
            checked => checked.map(|()| true),
        }
    }
}
