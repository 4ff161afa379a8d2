//! Records which objects and namespaces are being removed. `connectors/removal.rs` removes their rows in steps.
//!
//! Invariant: while nothing is being removed, asking costs no lookup by key.

use crate::base::fault::Fault;
use crate::base::table::{Described, Table, Txn, View};

/// Unfinished removals, by namespace and object id.
const REMOVING: Table<(String, i64), ()> = Table::new(0x90, "removing");

/// The object id that stands for a whole namespace. No object has it.
pub(crate) const WHOLE: i64 = 0;

/// Whether an object, or with [`WHOLE`] a namespace, is being removed.
pub(crate) fn has(view: View<'_>, namespace: &str, object: i64) -> bool {
    REMOVING.contains(view, (namespace, object))
}

pub(crate) fn begin(txn: &mut Txn<'_>, namespace: &str, object: i64) -> Result<(), Fault> {
    REMOVING.put(txn, (namespace, object), &())
}

pub(crate) fn end(txn: &mut Txn<'_>, namespace: &str, object: i64) {
    REMOVING.delete(txn, (namespace, object));
}

/// The namespace and the object id of the removal to continue next.
pub(crate) fn first(view: View<'_>) -> Result<Option<(String, i64)>, Fault> {
    all(view).next().transpose()
}

pub(crate) fn all(view: View<'_>) -> impl Iterator<Item = Result<(String, i64), Fault>> {
    REMOVING.scan_all(view).map(|row| row.map(|(key, ())| key))
}

/// The key that a session's pending removal, delete by prefix or commit of values touches. No answer without a log
/// entry may overtake it.
pub(crate) fn pending_key(session: u64) -> Vec<u8> {
    REMOVING.key(("", session.cast_signed()))
}

/// Describes a row of this file's table.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    REMOVING.describe(key, value)
}
