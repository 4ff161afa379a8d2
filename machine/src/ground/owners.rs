//! Which credential opened the things that calls address by a number.
//!
//! A session is opened for a credential, and passes its owner on to everything that is opened in it.
//! A cluster without credentials has no such rows.
//!
//! Invariant: a row comes and goes with the thing that it describes, and never changes. A node that has the row
//! can therefore check a call without asking the leader.

use crate::ground::fault::Fault;
use crate::ground::rows::State;
use crate::ground::table::{Described, Table, Txn, View};

/// The id of the credential, by kind and number.
const OWNERS: Table<(u8, u64), u64> = Table::new(0x13, "owner");

/// The kinds of numbers. Each is stored as its discriminant, which never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owned {
    /// A session.
    Session = 1,
    /// A lease, with its places in the queues for change sources and locks.
    Lease = 2,
    /// An upload.
    Upload = 3,
    /// A place in the queue for the right to create a value.
    Creation = 4,
}

impl Owned {
    /// The id of the owning credential; `None` if the thing does not exist, or was opened without one.
    pub fn owner(self, state: &State, number: u64) -> Result<Option<u64>, Fault> {
        self.get(state.view(), number)
    }

    pub(crate) fn get(self, view: View<'_>, number: u64) -> Result<Option<u64>, Fault> {
        OWNERS.get(view, (self as u8, number))
    }

    pub(crate) fn set(self, txn: &mut Txn<'_>, number: u64, owner: u64) -> Result<(), Fault> {
        OWNERS.put(txn, (self as u8, number), &owner)
    }

    /// Gives a new thing the owner of the session that opens it.
    pub(crate) fn inherit(self, txn: &mut Txn<'_>, number: u64) -> Result<(), Fault> {
        let owner = Owned::Session.get(txn.view(), txn.session)?;
        owner.map_or(Ok(()), |owner| self.set(txn, number, owner))
    }

    pub(crate) fn forget(self, txn: &mut Txn<'_>, number: u64) {
        OWNERS.delete(txn, (self as u8, number));
    }
}

/// Spells a row of this file's table.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    OWNERS.describe(key, value)
}
