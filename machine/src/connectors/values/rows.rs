//! The rows of objects and their values.

use serde::{Deserialize, Serialize};

use super::lifetimes;
use crate::base::describe::spell_value;
use crate::base::encoding::{self, CodecError, raw};
use crate::base::fault::Fault;
use crate::base::rows::Change;
use crate::base::table::{Described, Table, Txn, Value, View};
use crate::base::{Bytes, level, limits, removing};

/// Objects by namespace and id.
pub(super) const OBJECTS: Table<(String, i64), Named<'static>> = Table::new(0x20, "object");
/// Object ids, keyed by namespace, object name and class.
pub(crate) const OBJECT_IDS: Table<(String, String, String), i64> = Table::new(0x21, "object id");
/// Items by namespace, object and name.
pub(super) const ITEMS: Table<(String, i64, String), Item<'static>> = Table::new(0x22, "item");

/// The version of an item's row that has a deadline before the fields of version 1.
const EXPIRING_VERSION: u8 = 2;
/// The version of an object's row that has the revision of its creation before the fields of version 1.
const CREATED_VERSION: u8 = 2;

/// The namespace, the object and the name of an item.
pub(crate) type ItemKey<'a> = (&'a str, i64, &'a str);

/// An object's row. Never changes.
#[derive(Serialize, Deserialize)]
pub(super) struct Named<'a> {
    pub(super) name: &'a str,
    pub(super) class_name: &'a str,
    /// The revision that created or imported the row; 0 if that happened below [`level::OBJECT_REVISIONS`].
    #[serde(skip)]
    pub(super) created_revision: u64,
}

impl<'a> Named<'a> {
    /// The row of an object that this step creates.
    pub(super) fn new(txn: &Txn<'_>, name: &'a str, class_name: &'a str) -> Named<'a> {
        let created_revision = if txn.level >= level::OBJECT_REVISIONS { txn.revision } else { 0 };
        Named { name, class_name, created_revision }
    }
}

impl std::fmt::Debug for Named<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut named = f.debug_struct("Named");
        named.field("name", &self.name).field("class_name", &self.class_name);
        if self.created_revision > 0 {
            named.field("created_revision", &self.created_revision);
        }
        named.finish()
    }
}

/// An object without a revision is stored in version 1, which nodes at every feature level read.
impl Value for Named<'_> {
    const VERSION: u8 = 1;
    type At<'a> = Named<'a>;

    fn encode(named: &Named<'_>) -> Result<Bytes, CodecError> {
        match named.created_revision {
            0 => encoding::encode_shared(Self::VERSION, named, Self::BYTES_MAX),
            at => encoding::encode_shared(CREATED_VERSION, &(at, named), Self::BYTES_MAX),
        }
    }

    fn decode(bytes: &[u8]) -> Result<Self::At<'_>, CodecError> {
        if bytes.first() == Some(&Self::VERSION) {
            return encoding::decode(Self::VERSION, bytes, Self::BYTES_MAX);
        }
        let (created_revision, named) = encoding::decode(CREATED_VERSION, bytes, Self::BYTES_MAX)?;
        Ok(Named { created_revision, ..named })
    }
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
    /// When the value expires, on the [lifetime clock](lifetimes).
    #[serde(skip)]
    pub(super) deadline_ms: Option<u64>,
}

impl std::fmt::Debug for Item<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut item = f.debug_struct("Item");
        item.field("mod_revision", &self.mod_revision)
            .field("writer", &self.writer)
            .field("other_revision", &self.other_revision)
            .field("value", &spell_value(self.value));
        if let Some(deadline_ms) = self.deadline_ms {
            item.field("deadline_ms", &deadline_ms);
        }
        item.finish()
    }
}

/// A value without a lifetime is stored in version 1, which nodes at every feature level read.
impl Value for Item<'_> {
    const VERSION: u8 = 1;
    type At<'a> = Item<'a>;

    fn encode(item: &Item<'_>) -> Result<Bytes, CodecError> {
        match item.deadline_ms {
            None => encoding::encode_shared(Self::VERSION, item, Self::BYTES_MAX),
            Some(ms) => encoding::encode_shared(EXPIRING_VERSION, &(ms, item), Self::BYTES_MAX),
        }
    }

    fn decode(bytes: &[u8]) -> Result<Self::At<'_>, CodecError> {
        if bytes.first() == Some(&Self::VERSION) {
            return encoding::decode(Self::VERSION, bytes, Self::BYTES_MAX);
        }
        let (ms, item) = encoding::decode(EXPIRING_VERSION, bytes, Self::BYTES_MAX)?;
        Ok(Item { deadline_ms: Some(ms), ..item })
    }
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

/// Whether a change rewrites a value's row only for its lifetime. Such a row keeps an earlier revision.
pub(crate) fn is_renewal(change: &Change) -> bool {
    let row = change.value.as_deref().filter(|_| !change.is_new && ITEMS.has(&change.key));
    row.is_some_and(|row| Item::decode(row).is_ok_and(|item| item.mod_revision < change.revision))
}

/// Whether requests find an object. One that is being removed still has its row.
pub(super) fn exists(view: View<'_>, namespace: &str, object: i64) -> bool {
    OBJECTS.contains(view, (namespace, object)) && !removing::has(view, namespace, object)
}

/// The class of an object, if the object has a row.
pub(crate) fn class_of<'a>(
    view: View<'a>,
    namespace: &str,
    object: i64,
) -> Result<Option<&'a str>, Fault> {
    Ok(OBJECTS.get(view, (namespace, object))?.map(|named| named.class_name))
}

/// Describes a row of this file's tables.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    let of_object = OBJECTS.describe(key, value).or_else(|| OBJECT_IDS.describe(key, value));
    of_object.or_else(|| ITEMS.describe(key, value)).or_else(|| lifetimes::describe(key, value))
}

/// Appends any violations of the invariants of these rows.
pub(crate) fn audit(view: View<'_>, revision: u64, broken: &mut Vec<String>) -> Result<(), Fault> {
    let mut objects = 0;
    for row in OBJECTS.scan_all(view) {
        let ((namespace, id), Named { name, class_name, .. }) = row?;
        if removing::has(view, &namespace, id) {
            continue;
        }
        objects += 1;
        let key = (namespace.as_str(), name, class_name);
        if OBJECT_IDS.get(view, key)? != Some(id) {
            broken.push(format!("object {id} is not found by its name"));
        }
    }
    if objects != OBJECT_IDS.scan_all(view).count() {
        broken.push(format!("{objects} objects have more names"));
    }
    let mut expiring = 0;
    for row in ITEMS.scan_all(view) {
        let ((namespace, object, name), item) = row?;
        expiring += u64::from(item.deadline_ms.is_some());
        if !OBJECTS.contains(view, (namespace.as_str(), object)) {
            broken.push(format!("item {name} has no object {object}"));
        }
        if item.mod_revision > revision || item.other_revision >= item.mod_revision {
            broken.push(format!("item {name} of object {object} is out of order: {item:?}"));
        }
    }
    lifetimes::audit(view, expiring, broken)
}
