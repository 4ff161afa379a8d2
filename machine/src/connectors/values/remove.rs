//! Removes the rows of an object, for [`removal`](crate::removal).

use super::rows::{self, ITEMS, Named, OBJECT_IDS, OBJECTS};
use super::{creators, lifetimes};
use crate::base::fault::{Fault, Stop};
use crate::base::refusal::Refusal;
use crate::base::removing;
use crate::base::table::{Txn, View};

/// Frees the name of an object. Refuses if the object does not exist.
pub(crate) fn remove_name(txn: &mut Txn<'_>, namespace: &str, id: i64) -> Result<(), Stop> {
    if !rows::exists(txn.view(), namespace, id) {
        return Err(Refusal::UnknownObject { id }.into());
    }
    Ok(free_name(txn, namespace, id)?)
}

/// Removes an object's queues of creators, then its values, and then the object. Stops when the budget `rows` is spent.
pub(crate) fn remove_within(
    txn: &mut Txn<'_>,
    namespace: &str,
    id: i64,
    rows: &mut u64,
) -> Result<(), Fault> {
    creators::dismiss_within(txn, namespace, id, rows)?;
    for (key, row) in ITEMS.delete_within(txn, (namespace, id), rows) {
        if lifetimes::count(txn.view()) > 0
            && let Some(((_, _, name), Some(item))) = ITEMS.row(&key, Some(&row)).transpose()?
        {
            lifetimes::reindex(txn, (namespace, id, &name), item.deadline_ms, None)?;
        }
    }
    // A spent budget tells the caller that rows are left, so the object's own two rows must not spend it.
    if *rows > 2 {
        *rows -= 2;
        free_name(txn, namespace, id)?;
        OBJECTS.delete(txn, (namespace, id));
        removing::end(txn, namespace, id);
    } else {
        *rows = 0;
    }
    Ok(())
}

/// Removes the row that finds an object by name, unless the name has gone to a newer object.
fn free_name(txn: &mut Txn<'_>, namespace: &str, id: i64) -> Result<(), Fault> {
    let missing = Fault::Contradiction { what: "no row for object", id: id.cast_unsigned() };
    let Named { name, class_name, .. } =
        OBJECTS.get(txn.view(), (namespace, id))?.ok_or(missing)?;
    let (name, class_name) = (name.to_owned(), class_name.to_owned());
    let key = (namespace, name.as_str(), class_name.as_str());
    if OBJECT_IDS.get(txn.view(), key)? == Some(id) {
        OBJECT_IDS.delete(txn, key);
    }
    Ok(())
}

/// The lowest id that has a row in a namespace.
pub(crate) fn first_object(view: View<'_>, namespace: &str) -> Result<Option<i64>, Fault> {
    Ok(OBJECTS.keys(view, namespace).next().transpose()?.map(|(_, id)| id))
}

/// The namespace and the id in the key of an object; `None` for another key.
pub(crate) fn object_key(key: &[u8]) -> Option<Result<(String, i64), Fault>> {
    OBJECTS.parts(key)
}
