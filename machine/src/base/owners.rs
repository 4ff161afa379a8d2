//! Records which credential opened each session, lease, upload or other numbered resource.
//!
//! The credential that opens a session owns that session, and every resource that is opened in it. A cluster without
//! credentials has no owner rows.
//!
//! Invariant: an owner row is added and removed together with its resource, and never changes. So a node that has the
//! row can check whether a caller is the owner without asking the leader.

use crate::base::fault::Fault;
use crate::base::rows::State;
use crate::base::table::{Described, Table, Txn, View};

/// The id of the owning credential, keyed by the resource's kind and number.
const OWNERS: Table<(u8, u64), u64> = Table::new(0x13, "owner");

/// The kinds of owned resources. Each is stored as its discriminant, which must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owned {
    /// A session.
    Session = 1,
    /// A lease, including its places in the queues for change sources and locks.
    Lease = 2,
    /// An upload.
    Upload = 3,
    /// A caller's place in the queue of callers that wait for the right to create a value.
    Creation = 4,
}

impl Owned {
    /// The id of the owning credential; `None` if the resource does not exist, or was opened without a credential.
    pub fn owner(self, state: &State, number: u64) -> Result<Option<u64>, Fault> {
        self.get(state.view(), number)
    }

    pub(crate) fn get(self, view: View<'_>, number: u64) -> Result<Option<u64>, Fault> {
        OWNERS.get(view, (self as u8, number))
    }

    pub(crate) fn set(self, txn: &mut Txn<'_>, number: u64, owner: u64) -> Result<(), Fault> {
        OWNERS.put(txn, (self as u8, number), &owner)
    }

    /// Records that a new resource has the same owner as the session that opens the resource.
    pub(crate) fn inherit(self, txn: &mut Txn<'_>, number: u64) -> Result<(), Fault> {
        let owner = Owned::Session.get(txn.view(), txn.session)?;
        owner.map_or(Ok(()), |owner| self.set(txn, number, owner))
    }

    pub(crate) fn forget(self, txn: &mut Txn<'_>, number: u64) {
        OWNERS.delete(txn, (self as u8, number));
    }
}

/// Formats a row of the owner table as readable text.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    OWNERS.describe(key, value)
}
