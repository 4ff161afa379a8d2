//! Reads and listings of objects and their values.

use crate::base::encoding::Beginning;
use crate::base::fault::Fault;
use crate::base::rows::State;
use crate::base::{limits, removing};
use crate::connectors::values::lifetimes;
use crate::connectors::values::rows::{self, ITEMS, Item, Named, OBJECT_IDS, OBJECTS};

/// A value as returned by a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found<'a> {
    /// The value, byte for byte as it was written.
    pub value: &'a [u8],
    /// The revision that wrote the value.
    pub mod_revision: u64,
    /// The time until the value expires, in milliseconds as of the last entry, and at least 1; `None` if it never does.
    pub remaining_ms: Option<u64>,
}

/// A value and its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed<'a> {
    /// The value's name within the object.
    pub name: String,
    /// The value, byte for byte as it was written.
    pub value: &'a [u8],
    /// The revision that wrote the value.
    pub mod_revision: u64,
    /// The time until the value expires, in milliseconds as of the last entry, and at least 1; `None` if it never does.
    pub remaining_ms: Option<u64>,
}

/// An object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// The object's id.
    pub id: i64,
    /// The object's name.
    pub name: String,
    /// The object's class.
    pub class_name: String,
}

/// One page of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<T> {
    /// The items, in order.
    pub items: Vec<T>,
    /// Whether more items follow.
    pub more: bool,
}

/// The id of an object, if it exists.
pub fn object_id(
    state: &State,
    namespace: &str,
    name: &str,
    class_name: &str,
) -> Result<Option<i64>, Fault> {
    OBJECT_IDS.get(state.view(), (namespace, name, class_name))
}

/// An object by its id, even while it is being removed.
pub fn object(state: &State, namespace: &str, id: i64) -> Result<Option<Object>, Fault> {
    let named = OBJECTS.get(state.view(), (namespace, id))?;
    Ok(named.map(|Named { name, class_name, .. }| Object {
        id,
        name: name.into(),
        class_name: class_name.into(),
    }))
}

/// The revision that created or imported an object; 0 if the object does not exist, or is older than feature level 8.
pub fn created_revision(state: &State, namespace: &str, object: i64) -> Result<u64, Fault> {
    Ok(OBJECTS.get(state.view(), (namespace, object))?.map_or(0, |named| named.created_revision))
}

/// Gets one value; `None` if the item or the object does not exist.
pub fn get<'a>(
    state: &'a State,
    namespace: &str,
    object: i64,
    name: &str,
) -> Result<Option<Found<'a>>, Fault> {
    let item = ITEMS.get(state.view(), (namespace, object, name))?;
    let item = item.filter(|_| !removing::has(state.view(), namespace, object));
    let Some(Item { value, mod_revision, deadline_ms, .. }) = item else { return Ok(None) };
    let remaining_ms = lifetimes::remaining_ms(state.view(), deadline_ms)?;
    Ok(Some(Found { value, mod_revision, remaining_ms }))
}

/// Gets the named values in the requested order, skipping missing ones. Returns `None` if the object does not exist.
pub fn get_many<'a, N: AsRef<str>>(
    state: &'a State,
    namespace: &str,
    object: i64,
    names: &[N],
) -> Result<Option<Vec<Listed<'a>>>, Fault> {
    if !rows::exists(state.view(), namespace, object) {
        return Ok(None);
    }
    let mut items = Vec::with_capacity(names.len());
    for name in names.iter().map(AsRef::as_ref) {
        if let Some(Found { value, mod_revision, remaining_ms }) =
            get(state, namespace, object, name)?
        {
            items.push(Listed { name: name.to_owned(), value, mod_revision, remaining_ms });
        }
    }
    Ok(Some(items))
}

/// Lists a namespace's objects by id, starting after the given id (0 for the first page).
///
/// A limit of 0, or a limit above [`PAGE_MAX`](crate::limits::PAGE_MAX), is replaced by that maximum.
pub fn list_objects(
    state: &State,
    namespace: &str,
    after: i64,
    limit: usize,
) -> Result<Page<Object>, Fault> {
    let mut page = Page { items: Vec::new(), more: false };
    for row in OBJECTS.scan_after(state.view(), namespace, (namespace, after)) {
        let ((_, id), Named { name, class_name, .. }) = row?;
        if removing::has(state.view(), namespace, id) {
            continue;
        }
        if page.items.len() == page_limit(limit) {
            page.more = true;
            break;
        }
        page.items.push(Object { id, name: name.into(), class_name: class_name.into() });
    }
    Ok(page)
}

/// Lists an object's items by name, starting after the given name (empty for the first page). Returns `None` if the
/// object does not exist.
///
/// A limit of 0, or a limit above [`PAGE_MAX`](crate::limits::PAGE_MAX), is replaced by that maximum. A page also ends
/// once its values reach [`PAGE_BYTES_MAX`](crate::limits::PAGE_BYTES_MAX).
pub fn list<'a>(
    state: &'a State,
    namespace: &str,
    object: i64,
    after_name: &str,
    limit: usize,
) -> Result<Option<Page<Listed<'a>>>, Fault> {
    list_prefix(state, namespace, object, "", after_name, limit)
}

/// Like [`list`], for the items whose names begin with `prefix`.
pub fn list_prefix<'a>(
    state: &'a State,
    namespace: &str,
    object: i64,
    prefix: &str,
    after_name: &str,
    limit: usize,
) -> Result<Option<Page<Listed<'a>>>, Fault> {
    let view = state.view();
    if !rows::exists(view, namespace, object) {
        return Ok(None);
    }
    let mut page = Page { items: Vec::new(), more: false };
    let mut bytes = 0;
    let leading = (namespace, object, Beginning(prefix.as_bytes()));
    for row in ITEMS.scan_after(view, leading, (namespace, object, after_name)) {
        if page.items.len() == page_limit(limit) || bytes >= limits::PAGE_BYTES_MAX {
            page.more = true;
            break;
        }
        let ((_, _, name), Item { value, mod_revision, deadline_ms, .. }) = row?;
        let remaining_ms = lifetimes::remaining_ms(view, deadline_ms)?;
        bytes += value.len();
        page.items.push(Listed { name, value, mod_revision, remaining_ms });
    }
    Ok(Some(page))
}

fn page_limit(asked: usize) -> usize {
    if asked == 0 { limits::PAGE_MAX } else { asked.min(limits::PAGE_MAX) }
}
