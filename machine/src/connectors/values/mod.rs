//! Object state: named values that belong to objects. Each object has a name and a class.
//!
//! # Model
//!
//! An object is a (name, class) pair with an id. Each object has items, and an item consists of a name and an opaque
//! byte value. If a `Set` races with another session's write, the write that is applied first wins. The leader records
//! the revision at which it admitted the `Set`. The `Set` is skipped if another session has written the item since that
//! revision. To detect such writes, an item records its last writer, the revision of that write, and the revision of
//! the last write by any other session.
//!
//! # Invariants
//!
//! - A (name, class) pair keeps its id until the object is removed. Ids are positive and never issued twice.
//! - Exactly one `Create` of an item is told that it created the item, unless the item is deleted in between.
//! - If one `Set` was acknowledged before a second `Set` began, the second is never skipped because of the first. Nor
//!   is a `Set` ever skipped because of a write from its own session.
//! - A write's `fence` names a claim on a change source. Once that claim has ended, the write changes nothing. A
//!   `Create` that carries a token creates nothing unless the token belongs to the value's current creator.
//! - Writing a value equal to the current one changes at most its [`Lifetime`]. The value keeps its revision, and
//!   watchers get no event. A `Set` that renews the lifetime in this way loses no race.
//!
//! # What it leaves out
//!
//! Values are not parsed, except for additions ([`Edit`]). [`removal`](crate::removal) removes objects. When only one
//! caller should create a value, [`creators`] chooses that caller.

pub mod creators;
pub(crate) mod edit;
pub(crate) mod lifetimes;
pub mod prefix;
mod read;
mod remove;
mod rows;
mod write;

use serde::{Deserialize, Serialize};

pub use self::lifetimes::{Lifetime, next_expiry_ms};
pub use self::read::{
    Found, Listed, Object, Page, created_revision, get, get_many, list, list_objects, list_prefix,
    object, object_id,
};
pub(crate) use self::remove::{first_object, object_key, remove_name, remove_within};
pub(crate) use self::rows::{OBJECT_IDS, audit, class_of, describe, is_renewal};
pub use self::write::Write;
pub(crate) use self::write::{add, add_growth, current, delete, import_item, put, put_growth};
use crate::base::describe::{self, Clash};
use crate::base::encoding::raw;
use crate::base::fault::{Fault, Stop};
use crate::base::operation::{Context, Operation};
use crate::base::refusal::{Field, Refusal, check_id, check_name};
use crate::base::table::{self, Counter, Txn, View};
use crate::base::{Bytes, level, removing};
use crate::connectors::ownership::changesources::Fence;
use crate::connectors::values::edit::Edit;
use crate::connectors::values::rows::{ITEMS, ItemKey, Named, OBJECTS};
use crate::connectors::values::write::Put;

/// A command that creates an object or changes its values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields that all variants share are described here once")]
pub enum Command {
    /// Finds an object, or creates it.
    GetObjectId { namespace: String, name: String, class_name: String },
    /// Overwrites a value, unless the check of `if_revision` or `noted_revision` fails.
    Set {
        namespace: String,
        object: i64,
        name: String,
        #[serde(with = "raw")]
        value: Bytes,
        /// Write only if the item has this revision; 0 requires the item to be absent. Overrides `noted_revision`.
        if_revision: Option<u64>,
        /// If set, the write is refused unless the writer still holds this claim on a change source.
        fence: Option<Fence>,
        /// The state's revision when the leader admitted the write, filled in by `State::admit`. The write is skipped
        /// if another session has written the item since that revision.
        noted_revision: Option<u64>,
    },
    /// Writes a value if there is none.
    Create {
        namespace: String,
        object: i64,
        name: String,
        #[serde(with = "raw")]
        value: Bytes,
        /// If set, the write is refused unless the writer still holds this claim on a change source.
        fence: Option<Fence>,
        /// If set and the item has no value, the write is refused unless this token belongs to the current creator.
        token: Option<u64>,
    },
    /// Removes a value.
    Delete {
        namespace: String,
        object: i64,
        name: String,
        /// If set, the write is refused unless the writer still holds this claim on a change source.
        fence: Option<Fence>,
    },
    /// Adds to or appends to the current value. Requires feature level 2 ([`level::EDITS`]).
    Edit {
        namespace: String,
        object: i64,
        name: String,
        edit: Edit,
        /// If set, the write is refused unless the writer still holds this claim on a change source.
        fence: Option<Fence>,
    },
    /// A `Set`, a `Create` or an `Edit` that says what becomes of the value's lifetime; see [`Command::with_lifetime`].
    /// Requires feature level 7 ([`level::LIFETIMES`]).
    Expiring {
        namespace: String,
        object: i64,
        name: String,
        /// If set, the write is refused unless the writer still holds this claim on a change source.
        fence: Option<Fence>,
        lifetime: Lifetime,
        write: Write,
    },
    /// One step of deleting the values with a prefix. Requires feature level 8 ([`level::PREFIX_DELETES`]).
    DeletePrefix { namespace: String, object: i64, step: prefix::Step },
}

/// The result of a command on an object or its values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The object's id.
    ObjectId(i64),
    /// A `Set` was applied, or was skipped because another write won the race.
    Written {
        /// Whether the item now has the requested value.
        written: bool,
        /// The revision of the current value; 0 if there is none.
        mod_revision: u64,
        /// Whether the item has a value.
        found: bool,
        /// The current value, if the write was skipped. A value larger than
        /// [`REPLY_VALUE_BYTES_MAX`](crate::limits::REPLY_VALUE_BYTES_MAX) must be read separately.
        value: Option<Bytes>,
    },
    /// A `Create` was applied, or found an existing value.
    Created {
        /// Whether this request created the value.
        created: bool,
        /// The revision of the current value.
        mod_revision: u64,
        /// The current value, if it already existed. A value larger than
        /// [`REPLY_VALUE_BYTES_MAX`](crate::limits::REPLY_VALUE_BYTES_MAX) must be read separately.
        value: Option<Bytes>,
    },
    /// Whether there was a value to remove.
    Deleted(bool),
    /// An edit was applied.
    Edited {
        /// The revision of the current value.
        mod_revision: u64,
        /// The length of the value, in bytes.
        length: u64,
        /// The new number, if the edit was an addition.
        sum: Option<i64>,
    },
    /// A step of a delete by prefix was applied.
    PrefixDeleted(prefix::Progress),
}

/// What a command does. A write looks the same here with and without a lifetime.
enum Action<'a> {
    /// Finds or creates the object with this namespace, name and class.
    Find((&'a str, &'a str, &'a str)),
    Put(Put<'a>),
    Delete(ItemKey<'a>, Option<Fence>),
    /// A step on the object with this namespace and id.
    DeletePrefix((&'a str, i64), &'a prefix::Step),
}

impl Operation for Command {
    type Reply = Reply;

    fn validate(&self) -> Result<(), Refusal> {
        check_name(Field::Namespace, self.namespace())?;
        match self.action() {
            Action::Find((_, name, class_name)) => {
                check_name(Field::Name, name)?;
                check_name(Field::ClassName, class_name)
            }
            Action::Put(put) => {
                check_item(put.item, put.fence)?;
                put.write.validate()?;
                put.lifetime.validate()
            }
            Action::Delete(item, fence) => check_item(item, fence),
            Action::DeletePrefix((_, object), step) => {
                check_id(Field::ObjectId, object)?;
                step.validate()
            }
        }
    }

    fn level(&self) -> u32 {
        match self {
            Command::DeletePrefix { .. } => level::PREFIX_DELETES,
            Command::Expiring { .. } => level::LIFETIMES,
            Command::Edit { .. } => level::EDITS,
            Command::GetObjectId { .. }
            | Command::Set { .. }
            | Command::Create { .. }
            | Command::Delete { .. } => level::FIRST,
        }
    }

    fn text_bytes(&self) -> usize {
        self.namespace().len()
            + match self.action() {
                Action::Find((_, name, class_name)) => name.len() + class_name.len(),
                Action::Put(put) => put.item.2.len() + put.write.bytes_max(),
                Action::Delete((_, _, name), _) => name.len(),
                Action::DeletePrefix(_, step) => step.text_bytes(),
            }
    }

    fn growth(&self, view: View<'_>) -> Result<u64, Fault> {
        match self.action() {
            Action::Find(names) if OBJECT_IDS.contains(view, names) => Ok(0),
            Action::Find(names) => Ok(object_growth(names)),
            Action::Put(put) => put.growth(view),
            Action::Delete(..) | Action::DeletePrefix(..) => Ok(0),
        }
    }

    fn apply(&self, txn: &mut Txn<'_>, context: Context) -> Result<Reply, Stop> {
        match self.action() {
            Action::Find(names) => Ok(Reply::ObjectId(match find_object(txn.view(), names)? {
                Some(id) => id,
                None => create_object(txn, names)?,
            })),
            Action::Put(put) => put.apply(txn, context.session),
            Action::Delete(item, fence) => {
                write::check_writable(txn.view(), item, fence)?;
                Ok(Reply::Deleted(delete(txn, item)?))
            }
            Action::DeletePrefix(at @ (namespace, object), step) => {
                write::check_writable(txn.view(), (namespace, object, ""), None)?;
                Ok(Reply::PrefixDeleted(step.apply(txn, at, context.revision)?))
            }
        }
    }

    /// The rows of a delete by prefix are not known without the state, so it holds up all of its session's answers.
    fn touches(&self, session: u64) -> Vec<Vec<u8>> {
        if let Command::DeletePrefix { .. } = self {
            return vec![removing::pending_key(session)];
        }
        self.item_key().into_iter().collect()
    }

    fn relies_on(&self, _: u64) -> Option<Vec<Vec<u8>>> {
        Some(self.item_key().into_iter().collect())
    }

    fn contends_for(&self) -> Option<Vec<u8>> {
        let Action::Put(put) = self.action() else { return None };
        matches!(put.write, Write::Set { if_revision: Some(_), .. }).then(|| item_key(put.item))
    }

    fn known(&self, view: View<'_>, context: Context) -> Result<Option<Reply>, Stop> {
        Ok(match self.action() {
            Action::Find(names) => find_object(view, names)?.map(Reply::ObjectId),
            Action::Put(put) => put.known(view, context.session)?,
            Action::Delete(item, fence) => {
                write::to_write(view, item, fence)?.is_none().then_some(Reply::Deleted(false))
            }
            Action::DeletePrefix(..) => None,
        })
    }
}

impl Command {
    /// Makes a `Set`, a `Create` or an `Edit` treat the value's lifetime in this way. By themselves, a `Set` removes
    /// the lifetime and the other two keep it. A command that needs no change stays as it is, and so keeps its level.
    #[must_use]
    pub fn with_lifetime(self, lifetime: Lifetime) -> Command {
        match self.action() {
            Action::Put(put) if put.lifetime != lifetime => {
                let Put { item: (namespace, object, name), fence, write, .. } = put;
                let (namespace, name) = (namespace.to_owned(), name.to_owned());
                Command::Expiring { namespace, object, name, fence, lifetime, write }
            }
            Action::Put(_) | Action::Find(_) | Action::Delete(..) | Action::DeletePrefix(..) => {
                self
            }
        }
    }

    /// The key of the item that the command writes.
    pub(crate) fn item_key(&self) -> Option<Vec<u8>> {
        self.item().map(item_key)
    }

    /// The item that the command writes.
    pub(crate) fn item(&self) -> Option<ItemKey<'_>> {
        match self.action() {
            Action::Find(_) | Action::DeletePrefix(..) => None,
            Action::Put(Put { item, .. }) | Action::Delete(item, _) => Some(item),
        }
    }

    /// Stores `revision` in an unconditional `Set`, when the leader checks the `Set` for the first time.
    pub(crate) fn note(&mut self, revision: u64) {
        if let Command::Set { if_revision: None, noted_revision, .. }
        | Command::Expiring {
            write: Write::Set { if_revision: None, noted_revision, .. },
            ..
        } = self
        {
            noted_revision.get_or_insert(revision);
        }
    }

    pub(crate) fn namespace(&self) -> &str {
        match self {
            Command::GetObjectId { namespace, .. }
            | Command::Set { namespace, .. }
            | Command::Create { namespace, .. }
            | Command::Delete { namespace, .. }
            | Command::Edit { namespace, .. }
            | Command::Expiring { namespace, .. }
            | Command::DeletePrefix { namespace, .. } => namespace,
        }
    }

    fn action(&self) -> Action<'_> {
        let plain = |item, fence, write: Write| {
            Action::Put(Put { item, fence, lifetime: write.plain_lifetime(), write })
        };
        match *self {
            Command::GetObjectId { ref namespace, ref name, ref class_name } => {
                Action::Find((namespace, name, class_name))
            }
            Command::Set {
                ref namespace,
                object,
                ref name,
                ref value,
                if_revision,
                fence,
                noted_revision,
            } => {
                let write = Write::Set { value: value.clone(), if_revision, noted_revision };
                plain((namespace, object, name), fence, write)
            }
            Command::Create { ref namespace, object, ref name, ref value, fence, token } => plain(
                (namespace, object, name),
                fence,
                Write::Create { value: value.clone(), token },
            ),
            Command::Delete { ref namespace, object, ref name, fence } => {
                Action::Delete((namespace, object, name), fence)
            }
            Command::Edit { ref namespace, object, ref name, ref edit, fence } => {
                plain((namespace, object, name), fence, Write::Edit(edit.clone()))
            }
            Command::Expiring { ref namespace, object, ref name, fence, lifetime, ref write } => {
                let (item, write) = ((&**namespace, object, &**name), write.clone());
                Action::Put(Put { item, fence, lifetime, write })
            }
            Command::DeletePrefix { ref namespace, object, ref step } => {
                Action::DeletePrefix((namespace, object), step)
            }
        }
    }
}

fn check_item((_, object, name): ItemKey<'_>, fence: Option<Fence>) -> Result<(), Refusal> {
    check_id(Field::ObjectId, object)?;
    check_name(Field::Name, name)?;
    fence.map_or(Ok(()), |fence| check_id(Field::ChangeSourceId, fence.changesource))
}

/// Imports an object. Returns false if it already exists.
pub(crate) fn import_object(
    txn: &mut Txn<'_>,
    namespace: &str,
    id: i64,
    name: &str,
    class_name: &str,
) -> Result<Result<bool, Clash>, Stop> {
    if removing::has(txn.view(), namespace, id) {
        return Err(Refusal::BeingRemoved { what: format!("object {id}") }.into());
    }
    let named = Named::new(txn, name, class_name);
    if let Some(found) = OBJECTS.get(txn.view(), (namespace, id))? {
        let is_same = (&found.name, &found.class_name) == (&named.name, &named.class_name);
        let clash = || Clash(describe::spell_object(id, found.name, found.class_name));
        return Ok(if is_same { Ok(false) } else { Err(clash()) });
    }
    if let Some(other) = OBJECT_IDS.get(txn.view(), (namespace, name, class_name))? {
        return Ok(Err(Clash(describe::spell_object(other, name, class_name))));
    }
    Counter::Objects.raise(txn, id)?;
    OBJECT_IDS.put(txn, (namespace, name, class_name), &id)?;
    OBJECTS.put(txn, (namespace, id), &named)?;
    Ok(Ok(true))
}

/// The id of the object with this namespace, name and class, if it exists.
pub(crate) fn find_object(view: View<'_>, names: (&str, &str, &str)) -> Result<Option<i64>, Fault> {
    OBJECT_IDS.get(view, names)
}

/// Creates an object whose name is free, and returns its id.
pub(crate) fn create_object(txn: &mut Txn<'_>, names: (&str, &str, &str)) -> Result<i64, Fault> {
    let ((namespace, name, class_name), id) = (names, Counter::Objects.next_id(txn)?);
    OBJECT_IDS.put(txn, names, &id)?;
    let named = Named::new(txn, name, class_name);
    OBJECTS.put(txn, (namespace, id), &named)?;
    Ok(id)
}

/// Maximum number of bytes that [`create_object`] adds to the state.
pub(crate) fn object_growth((namespace, name, class_name): (&str, &str, &str)) -> u64 {
    table::of_rows(2, 2 * (namespace.len() + name.len() + class_name.len()))
}

/// The key of an item's row.
pub(crate) fn item_key(item: ItemKey<'_>) -> Vec<u8> {
    ITEMS.key(item)
}

/// The event that watchers get for a changed row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// An object was created.
    ObjectCreated {
        /// The object's namespace.
        namespace: String,
        /// The object's id.
        object: i64,
        /// The object's name.
        name: String,
        /// The object's class.
        class_name: String,
    },
    /// A value was written.
    Put {
        /// The object's namespace.
        namespace: String,
        /// The object.
        object: i64,
        /// The item's name.
        name: String,
        /// The value.
        value: Bytes,
    },
    /// A value was deleted.
    Deleted {
        /// The object's namespace.
        namespace: String,
        /// The object.
        object: i64,
        /// The item's name.
        name: String,
    },
    /// The right to create a value has passed to another caller, or has ended.
    CreatorChanged {
        /// The object's namespace.
        namespace: String,
        /// The object.
        object: i64,
        /// The item's name.
        name: String,
        /// The token of the caller that may now create the value; `None` if there is no such caller.
        token: Option<u64>,
    },
}

impl Event {
    pub(crate) fn namespace(&self) -> &str {
        match self {
            Event::ObjectCreated { namespace, .. }
            | Event::Put { namespace, .. }
            | Event::Deleted { namespace, .. }
            | Event::CreatorChanged { namespace, .. } => namespace,
        }
    }
}

/// Whether a change to this row is reported to watchers.
pub(crate) fn is_event(key: &[u8]) -> bool {
    OBJECTS.has(key) || ITEMS.has(key) || creators::is_event(key)
}

/// Decodes a changed row into a watch event; `None` if this connector reports no event for the row.
pub(crate) fn event(key: &[u8], value: Option<&[u8]>) -> Option<Result<Event, Fault>> {
    let object = value.and_then(|_| OBJECTS.row(key, value)).map(|row| {
        let ((namespace, object), named) = row?;
        let id = object.cast_unsigned();
        let named = named.ok_or(Fault::Contradiction { what: "no row for object", id })?;
        let (name, class_name) = (named.name.to_owned(), named.class_name.to_owned());
        Ok(Event::ObjectCreated { namespace, object, name, class_name })
    });
    object.or_else(|| creators::event(key, value)).or_else(|| {
        ITEMS.row(key, value).map(|row| {
            let ((namespace, object, name), item) = row?;
            Ok(match item {
                Some(item) => Event::Put { namespace, object, name, value: item.value.into() },
                None => Event::Deleted { namespace, object, name },
            })
        })
    })
}
