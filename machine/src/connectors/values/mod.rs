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
//! - Writing a value equal to the current one changes no row and no revision.
//!
//! # What it leaves out
//!
//! Values are not parsed, except for additions ([`Edit`]). [`removal`](crate::removal) removes objects. When only one
//! caller should create a value, [`creators`] chooses that caller.

pub mod creators;
pub(crate) mod edit;
mod read;
mod remove;
mod rows;

use serde::{Deserialize, Serialize};

pub use self::read::{Found, Listed, Object, Page, get, get_many, list, list_objects, object_id};
pub(crate) use self::remove::{
    first_object, object_key, remove_name, remove_within, stored_object,
};
pub(crate) use self::rows::{OBJECT_IDS, audit, class_of, describe};
use crate::base::describe::{self, Clash};
use crate::base::encoding::raw;
use crate::base::fault::{Fault, Stop};
use crate::base::operation::{Context, Operation};
use crate::base::refusal::{Field, Refusal, check_id, check_name, check_value};
use crate::base::table::{self, Counter, Txn, View};
use crate::base::{Bytes, level, removing};
use crate::connectors::ownership::changesources::{self, Fence};
use crate::connectors::values::edit::{Edit, Edited};
use crate::connectors::values::rows::{ITEMS, Item, Named, OBJECTS};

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
}

impl Operation for Command {
    type Reply = Reply;

    fn validate(&self) -> Result<(), Refusal> {
        check_name(Field::Namespace, self.namespace())?;
        match self {
            Command::GetObjectId { name, class_name, .. } => {
                check_name(Field::Name, name)?;
                check_name(Field::ClassName, class_name)
            }
            Command::Set { object, name, value, fence, .. }
            | Command::Create { object, name, value, fence, .. } => {
                check_item(*object, name, *fence)?;
                check_value(value.len())
            }
            Command::Delete { object, name, fence, .. } => check_item(*object, name, *fence),
            Command::Edit { object, name, edit, fence, .. } => {
                check_item(*object, name, *fence)?;
                edit.validate()
            }
        }
    }

    fn level(&self) -> u32 {
        if matches!(self, Command::Edit { .. }) { level::EDITS } else { level::FIRST }
    }

    fn text_bytes(&self) -> usize {
        self.namespace().len()
            + match self {
                Command::GetObjectId { name, class_name, .. } => name.len() + class_name.len(),
                Command::Set { name, value, .. } | Command::Create { name, value, .. } => {
                    name.len() + value.len()
                }
                Command::Delete { name, .. } => name.len(),
                Command::Edit { name, edit, .. } => name.len() + edit.bytes_max(),
            }
    }

    fn growth(&self, view: View<'_>) -> Result<u64, Fault> {
        Ok(match self {
            Command::GetObjectId { namespace, name, class_name } => {
                let key = (namespace.as_str(), name.as_str(), class_name.as_str());
                match OBJECT_IDS.contains(view, key) {
                    true => 0,
                    false => table::of_rows(2, 2 * self.text_bytes()),
                }
            }
            Command::Set { namespace, object, name, value, .. }
            | Command::Create { namespace, object, name, value, .. } => {
                match ITEMS.get(view, (namespace.as_str(), *object, name.as_str()))? {
                    Some(item) => value.len().saturating_sub(item.value.len()) as u64,
                    None => table::of_rows(1, self.text_bytes()),
                }
            }
            Command::Delete { .. } => 0,
            Command::Edit { namespace, object, name, edit, .. } => {
                match ITEMS.get(view, (namespace.as_str(), *object, name.as_str()))? {
                    Some(item) => edit.growth(item.value),
                    None => table::of_rows(1, self.text_bytes()),
                }
            }
        })
    }

    fn apply(&self, txn: &mut Txn<'_>, context: Context) -> Result<Reply, Stop> {
        let (other_revision, is_absent) = match judge(txn.view(), context.session, self)? {
            Verdict::Stands(reply) => return Ok(reply),
            Verdict::Change { other_revision, is_absent } => (other_revision, is_absent),
        };
        let (writer, mod_revision) = (context.session, txn.revision);
        match self {
            Command::GetObjectId { namespace, name, class_name } => {
                let id = Counter::Objects.next_id(txn)?;
                let key = (namespace.as_str(), name.as_str(), class_name.as_str());
                OBJECT_IDS.put(txn, key, &id)?;
                let named = Named { name: name.clone(), class_name: class_name.clone() };
                OBJECTS.put(txn, (namespace.as_str(), id), &named)?;
                Ok(Reply::ObjectId(id))
            }
            Command::Set { namespace, object, name, value, .. } => {
                let item = Item { mod_revision, writer, other_revision, value };
                ITEMS.put(txn, (namespace.as_str(), *object, name.as_str()), &item)?;
                if is_absent {
                    creators::dismiss(txn, (namespace, *object, name))?;
                }
                Ok(Reply::Written { written: true, mod_revision, found: true, value: None })
            }
            Command::Create { namespace, object, name, value, .. } => {
                let item = Item { mod_revision, writer, other_revision, value };
                ITEMS.put(txn, (namespace.as_str(), *object, name.as_str()), &item)?;
                creators::dismiss(txn, (namespace, *object, name))?;
                Ok(Reply::Created { created: true, mod_revision, value: None })
            }
            Command::Delete { namespace, object, name, .. } => {
                Ok(Reply::Deleted(ITEMS.delete(txn, (namespace.as_str(), *object, name.as_str()))))
            }
            Command::Edit { namespace, object, name, edit, .. } => {
                let key = (namespace.as_str(), *object, name.as_str());
                let present = ITEMS.get(txn.view(), key)?;
                let Edited { value, sum } = edit.of(present.as_ref().map(|item| item.value))?;
                let length = value.len() as u64;
                if let Some(item) = present.filter(|item| item.value == value) {
                    return Ok(Reply::Edited { mod_revision: item.mod_revision, length, sum });
                }
                ITEMS.put(
                    txn,
                    key,
                    &Item { mod_revision, writer, other_revision, value: &value },
                )?;
                if is_absent {
                    creators::dismiss(txn, key)?;
                }
                Ok(Reply::Edited { mod_revision, length, sum })
            }
        }
    }

    fn touches(&self, _: u64) -> Vec<Vec<u8>> {
        self.item_key().into_iter().collect()
    }

    fn relies_on(&self, _: u64) -> Option<Vec<Vec<u8>>> {
        Some(self.item_key().into_iter().collect())
    }

    fn contends_for(&self) -> Option<Vec<u8>> {
        match self {
            Command::Set { if_revision: Some(_), .. } => self.item_key(),
            Command::Set { .. }
            | Command::GetObjectId { .. }
            | Command::Create { .. }
            | Command::Delete { .. }
            | Command::Edit { .. } => None,
        }
    }

    fn known(&self, view: View<'_>, context: Context) -> Result<Option<Reply>, Stop> {
        Ok(match judge(view, context.session, self)? {
            Verdict::Stands(reply) => Some(reply),
            Verdict::Change { .. } => None,
        })
    }
}

impl Command {
    /// The key of the item that the command writes.
    pub(crate) fn item_key(&self) -> Option<Vec<u8>> {
        match self {
            Command::GetObjectId { .. } => None,
            Command::Set { namespace, object, name, .. }
            | Command::Create { namespace, object, name, .. }
            | Command::Delete { namespace, object, name, .. }
            | Command::Edit { namespace, object, name, .. } => {
                Some(item_key((namespace, *object, name)))
            }
        }
    }

    /// Stores `revision` in an unconditional `Set`, when the leader checks the `Set` for the first time.
    pub(crate) fn note(&mut self, revision: u64) {
        if let Command::Set { if_revision: None, noted_revision, .. } = self {
            noted_revision.get_or_insert(revision);
        }
    }

    pub(crate) fn namespace(&self) -> &str {
        match self {
            Command::GetObjectId { namespace, .. }
            | Command::Set { namespace, .. }
            | Command::Create { namespace, .. }
            | Command::Delete { namespace, .. }
            | Command::Edit { namespace, .. } => namespace,
        }
    }
}

fn check_item(object: i64, name: &str, fence: Option<Fence>) -> Result<(), Refusal> {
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
    let named = Named { name: name.to_owned(), class_name: class_name.to_owned() };
    if let Some(found) = OBJECTS.get(txn.view(), (namespace, id))? {
        let is_same = (&found.name, &found.class_name) == (&named.name, &named.class_name);
        let clash = || Clash(describe::spell_object(id, &found.name, &found.class_name));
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

/// Imports an item. Returns false if it already exists.
pub(crate) fn import_item(
    txn: &mut Txn<'_>,
    session: u64,
    item: (&str, i64, &str),
    value: &[u8],
) -> Result<Result<bool, Clash>, Stop> {
    if let Some(found) = item_to_write(txn.view(), item, None)? {
        let clash = || Clash(describe::spell_item(item.1, item.2, found.value));
        return Ok(if found.value == value { Ok(false) } else { Err(clash()) });
    }
    let (mod_revision, writer, other_revision) = (txn.revision, session, 0);
    ITEMS.put(txn, item, &Item { mod_revision, writer, other_revision, value })?;
    creators::dismiss(txn, item)?;
    Ok(Ok(true))
}

/// The effect that a command would have.
pub(crate) enum Verdict {
    /// The command would change nothing. The field is the reply to send.
    Stands(Reply),
    /// The command changes something.
    Change {
        /// The newest revision at which a session other than the caller's wrote the item; 0 if none did.
        other_revision: u64,
        /// Whether the item does not exist.
        is_absent: bool,
    },
}

/// Decides a command's effect in this state. The leader also calls this function before proposing the command.
pub(crate) fn judge(view: View<'_>, session: u64, command: &Command) -> Result<Verdict, Stop> {
    let (item, reply) = match command {
        Command::GetObjectId { namespace, name, class_name } => {
            let key = (namespace.as_str(), name.as_str(), class_name.as_str());
            (None, OBJECT_IDS.get(view, key)?.map(Reply::ObjectId))
        }
        Command::Set {
            namespace, object, name, value, if_revision, fence, noted_revision, ..
        } => {
            let item = item_to_write(view, (namespace, *object, name), *fence)?;
            let present = item.as_ref();
            let lost = match (if_revision, noted_revision) {
                (Some(revision), _) => present.map_or(0, |item| item.mod_revision) != *revision,
                (None, Some(noted)) => {
                    present.is_some_and(|item| item.others_wrote(session) > *noted)
                }
                (None, None) => false,
            };
            let is_equal = present.is_some_and(|item| item.value == &**value);
            let reply = (lost || is_equal).then(|| Reply::Written {
                written: !lost,
                mod_revision: present.map_or(0, |item| item.mod_revision),
                found: present.is_some(),
                value: present.filter(|_| lost).and_then(Item::value_for_reply),
            });
            (item, reply)
        }
        Command::Create { namespace, object, name, fence, token, .. } => {
            let item = item_to_write(view, (namespace, *object, name), *fence)?;
            if let (None, Some(token)) = (&item, token) {
                creators::check(view, (namespace, *object, name), *token)?;
            }
            let reply = item.as_ref().map(|item| Reply::Created {
                created: false,
                mod_revision: item.mod_revision,
                value: item.value_for_reply(),
            });
            (item, reply)
        }
        Command::Delete { namespace, object, name, fence } => {
            let item = item_to_write(view, (namespace, *object, name), *fence)?;
            let reply = item.is_none().then_some(Reply::Deleted(false));
            (item, reply)
        }
        // An edit always goes through the Raft log, because its result depends on all earlier entries.
        Command::Edit { namespace, object, name, fence, .. } => {
            (item_to_write(view, (namespace, *object, name), *fence)?, None)
        }
    };
    let is_absent = item.is_none();
    let other_revision = item.map_or(0, |item| item.others_wrote(session));
    Ok(reply.map_or(Verdict::Change { other_revision, is_absent }, Verdict::Stands))
}

/// The id of the object with this namespace, name and class, if it exists.
pub(crate) fn find_object(view: View<'_>, names: (&str, &str, &str)) -> Result<Option<i64>, Fault> {
    OBJECT_IDS.get(view, names)
}

/// The key of an item's row.
pub(crate) fn item_key(item: (&str, i64, &str)) -> Vec<u8> {
    ITEMS.key(item)
}

/// Returns the revision of an item's value, and the value itself if it fits in a reply. Returns `None` if there is no
/// value. Refuses if the object does not exist.
pub(crate) fn current(
    view: View<'_>,
    item: (&str, i64, &str),
) -> Result<Option<(u64, Option<Bytes>)>, Stop> {
    let item = item_to_write(view, item, None)?;
    Ok(item.map(|item| (item.mod_revision, item.value_for_reply())))
}

/// Checks that the caller may write to an item, and returns the current item.
fn item_to_write<'a>(
    view: View<'a>,
    (namespace, object, name): (&str, i64, &str),
    fence: Option<Fence>,
) -> Result<Option<Item<'a>>, Stop> {
    if let Some(fence) = fence {
        changesources::check_fence(view, namespace, fence)?;
    }
    if !rows::exists(view, namespace, object) {
        return Err(Refusal::UnknownObject { id: object }.into());
    }
    Ok(ITEMS.get(view, (namespace, object, name))?)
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
        let Named { name, class_name } = named;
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
