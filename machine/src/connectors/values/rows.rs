//! The rows of objects and their values.

use serde::{Deserialize, Serialize};

use crate::base::describe::spell_value;
use crate::base::encoding::raw;
use crate::base::fault::Fault;
use crate::base::table::{Described, Table, Value, View};
use crate::base::{Bytes, limits, removing};

/// Objects by namespace and id.
pub(super) const OBJECTS: Table<(String, i64), Named> = Table::new(0x20, "object");
/// Object ids, keyed by namespace, object name and class.
pub(crate) const OBJECT_IDS: Table<(String, String, String), i64> = Table::new(0x21, "object id");
/// Items by namespace, object and name.
pub(super) const ITEMS: Table<(String, i64, String), Item<'static>> = Table::new(0x22, "item");

/// An object's name and class. Never changes.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Named {
    pub(super) name: String,
    pub(super) class_name: String,
}

impl Value for Named {
    const VERSION: u8 = 1;
    type At<'a> = Named;
}

/// A value's row, rewritten by each write. Its `writer` and revision fields are used to detect a concurrent `Set`.
#[derive(Serialize, Deserialize)]
pub(super) struct Item<'a> {
    /// The revision that wrote the value.
    pub(super) mod_revision: u64,
    /// The session that wrote the value.
    pub(super) writer: u64,
    /// The newest revision at which a session other than `writer` wrote the item; 0 if none did.
    pub(super) other_revision: u64,
    #[serde(borrow, serialize_with = "raw::serialize")]
    pub(super) value: &'a [u8],
}

impl std::fmt::Debug for Item<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Item")
            .field("mod_revision", &self.mod_revision)
            .field("writer", &self.writer)
            .field("other_revision", &self.other_revision)
            .field("value", &spell_value(self.value))
            .finish()
    }
}

impl Value for Item<'_> {
    const VERSION: u8 = 1;
    type At<'a> = Item<'a>;
}

impl Item<'_> {
    /// The newest revision at which a session other than `session` wrote the item.
    pub(super) fn others_wrote(&self, session: u64) -> u64 {
        if self.writer == session { self.other_revision } else { self.mod_revision }
    }

    pub(super) fn value_for_reply(&self) -> Option<Bytes> {
        (self.value.len() <= limits::REPLY_VALUE_BYTES_MAX).then(|| self.value.into())
    }
}

/// Whether requests find an object. One that is being removed still has its row.
pub(super) fn exists(view: View<'_>, namespace: &str, object: i64) -> bool {
    OBJECTS.contains(view, (namespace, object)) && !removing::has(view, namespace, object)
}

/// The class of an object, if the object has a row.
pub(crate) fn class_of(
    view: View<'_>,
    namespace: &str,
    object: i64,
) -> Result<Option<String>, Fault> {
    Ok(OBJECTS.get(view, (namespace, object))?.map(|named| named.class_name))
}

/// Describes a row of this file's tables.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    let of_object = OBJECTS.describe(key, value);
    of_object.or_else(|| OBJECT_IDS.describe(key, value)).or_else(|| ITEMS.describe(key, value))
}

/// Appends any violations of the invariants of these rows.
pub(crate) fn audit(view: View<'_>, revision: u64, broken: &mut Vec<String>) -> Result<(), Fault> {
    let mut objects = 0;
    for row in OBJECTS.scan_all(view) {
        let ((namespace, id), Named { name, class_name }) = row?;
        if removing::has(view, &namespace, id) {
            continue;
        }
        objects += 1;
        let key = (namespace.as_str(), name.as_str(), class_name.as_str());
        if OBJECT_IDS.get(view, key)? != Some(id) {
            broken.push(format!("object {id} is not found by its name"));
        }
    }
    if objects != OBJECT_IDS.scan_all(view).count() {
        broken.push(format!("{objects} objects have more names"));
    }
    for row in ITEMS.scan_all(view) {
        let ((namespace, object, name), item) = row?;
        if !OBJECTS.contains(view, (namespace.as_str(), object)) {
            broken.push(format!("item {name} has no object {object}"));
        }
        if item.mod_revision > revision || item.other_revision >= item.mod_revision {
            broken.push(format!("item {name} of object {object} is out of order: {item:?}"));
        }
    }
    Ok(())
}
