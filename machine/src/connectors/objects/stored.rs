//! The rows of stored objects, and the rule that decides which row of an object is visible.
//!
//! # Model
//!
//! An object id can have several rows: one *settled* row, stored under upload id 0, and one *staged* row for each
//! upload that contains the object. A staged row becomes visible when its upload is committed, unless the object has a
//! newer row. Readers look up the commit revision in the upload's own row, so a commit need not touch any staged row.
//! After the commit, each log entry turns a few of the staged rows into settled rows. Readers do not notice this,
//! because a row's content stays the same.
//!
//! # Invariants
//!
//! - A settled row stores the revision that made it visible. A staged row stores 0, and takes its revision from the
//!   upload's row.
//! - Every chunk that a row refers to exists, and the chunk's reference count includes that row.
//! - If an object has two committed rows, the newer row is visible, whether that row is settled or staged.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::base::chunks::{self, Hash};
use crate::base::fault::Fault;
#[cfg(feature = "plant")]
use crate::base::plant::{self, Plant};
use crate::base::table::{Described, Table, Txn, Value, View};
use crate::base::usage::Body;
use crate::connectors::objects::{Record, uploads};

/// Objects by namespace, id and upload.
const OBJECTS: Table<(String, u64, u64), Object> = Table::new(0x60, "stored object");

/// The placeholder upload id in the key of an object's settled (permanent) row. Such a row belongs to no upload.
const SETTLED: u64 = 0;

/// The row of a stored or staged object, always written whole. Only a settled row has its `mod_revision` set.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Object {
    /// The revision that made the object visible; 0 in a staged row.
    pub(crate) mod_revision: u64,
    pub(crate) class_name: String,
    pub(crate) metadata: BTreeMap<String, String>,
    /// The total size of the object's chunks.
    pub(crate) body_bytes: u64,
    /// The chunks of the object's body, in order.
    pub(crate) chunks: Vec<Hash>,
}

impl Value for Object {
    const VERSION: u8 = 1;
    type At<'a> = Object;
}

impl Object {
    /// Builds an object. The reference counts of its chunks must already include the object.
    pub(crate) fn new(record: &Record, body_bytes: u64, chunks: Vec<Hash>) -> Object {
        let Record { class_name, metadata, .. } = record.clone();
        Object { mod_revision: 0, class_name, metadata, body_bytes, chunks }
    }
}

/// An object's body, and whether its row is settled; `None` for a row of another table.
pub(crate) fn body(key: &[u8], value: &[u8]) -> Option<Result<(Body, bool), Fault>> {
    OBJECTS.row(key, Some(value)).map(|row| {
        let ((_, _, upload), object) = row?;
        let (bytes, chunks) = object.map_or_default(|it| (it.body_bytes, it.chunks));
        let start =
            |hash: &Hash| u64::from_le_bytes(*hash.0.first_chunk().expect("a hash is longer"));
        let hash = chunks
            .iter()
            .fold(0, |hash: u64, chunk| hash.wrapping_mul(31).wrapping_add(start(chunk)));
        Ok((Body { hash, bytes: chunks::checked_bytes(key, bytes)? }, upload == SETTLED))
    })
}

/// Saves an object without an upload. It becomes visible at the revision of the current step.
pub(crate) fn save(
    txn: &mut Txn<'_>,
    namespace: &str,
    id: u64,
    object: Object,
) -> Result<(), Fault> {
    let mod_revision = txn.revision;
    put(txn, (namespace, id, SETTLED), &Object { mod_revision, ..object })
}

/// Stages an object in an upload. Returns true if the upload had no object with this id.
pub(crate) fn stage(
    txn: &mut Txn<'_>,
    (namespace, id, upload): (&str, u64, u64),
    object: &Object,
) -> Result<bool, Fault> {
    let is_new = !OBJECTS.contains(txn.view(), (namespace, id, upload));
    put(txn, (namespace, id, upload), object)?;
    Ok(is_new)
}

/// Removes an object's settled (permanent) row. Returns false if that row does not exist.
pub(crate) fn remove(txn: &mut Txn<'_>, namespace: &str, id: u64) -> Result<bool, Fault> {
    take(txn, (namespace, id, SETTLED))
}

/// Removes the objects of a namespace that has no uploads, until the budget `rows` is spent.
pub(crate) fn remove_within(
    txn: &mut Txn<'_>,
    namespace: &str,
    rows: &mut u64,
) -> Result<(), Fault> {
    while *rows > 0 {
        let Some(row) = OBJECTS.scan(txn.view(), namespace).next() else { break };
        let ((_, id, upload), object) = row?;
        take(txn, (namespace, id, upload))?;
        // A chunk has a row and a body.
        *rows = rows.saturating_sub(1 + 2 * object.chunks.len() as u64);
    }
    Ok(())
}

/// Removes a staged row. If the row's upload was committed, its content replaces the object's settled (permanent) row,
/// unless the settled row is newer. Returns an upper bound on the number of rows touched.
pub(crate) fn settle(
    txn: &mut Txn<'_>,
    (namespace, id, upload): (&str, u64, u64),
    committed: Option<u64>,
) -> Result<u64, Fault> {
    let Some(object) = OBJECTS.get(txn.view(), (namespace, id, upload))? else {
        return Err(Fault::Contradiction {
            what: "no row for a staged object of upload",
            id: upload,
        });
    };
    let settled = OBJECTS.get(txn.view(), (namespace, id, SETTLED))?;
    let rows = object.chunks.len() + settled.as_ref().map_or(0, |settled| settled.chunks.len()) + 3;
    let present = settled.map_or(0, |settled| settled.mod_revision);
    if let Some(mod_revision) = committed.filter(|revision| *revision > present) {
        for hash in &object.chunks {
            chunks::name(txn, *hash)?;
        }
        put(txn, (namespace, id, SETTLED), &Object { mod_revision, ..object })?;
    }
    take(txn, (namespace, id, upload))?;
    Ok(rows as u64)
}

/// Writes a row, and drops the chunk references of the row that it replaces. The caller must already have incremented
/// the reference counts of the new row's chunks.
fn put(txn: &mut Txn<'_>, key: (&str, u64, u64), object: &Object) -> Result<(), Fault> {
    take(txn, key)?;
    OBJECTS.put(txn, key, object)
}

/// Removes a row and decrements the reference counts of its chunks. Returns false if the row does not exist.
fn take(txn: &mut Txn<'_>, key: (&str, u64, u64)) -> Result<bool, Fault> {
    let Some(object) = OBJECTS.get(txn.view(), key)? else { return Ok(false) };
    OBJECTS.delete(txn, key);
    for hash in object.chunks {
        chunks::release(txn, hash)?;
    }
    Ok(true)
}

/// Returns the newest committed version of an object, with `mod_revision` set to the revision that made it visible.
pub(crate) fn visible(view: View<'_>, namespace: &str, id: u64) -> Result<Option<Object>, Fault> {
    let mut newest: Option<Object> = None;
    for row in OBJECTS.scan(view, (namespace, id)) {
        let ((_, _, upload), object) = row?;
        let object = seen(view, upload, object)?;
        newest = newer(newest, object);
    }
    Ok(newest)
}

/// One page of a scan over a namespace's visible objects.
pub(crate) struct Run {
    /// The objects with their ids, in order.
    pub(crate) objects: Vec<(u64, Object)>,
    /// The id after which to continue, if there may be more objects.
    pub(crate) more_behind: Option<u64>,
}

/// Returns a namespace's visible objects with ids above `after`, sorted by id. Scans a limited number of ids.
pub(crate) fn visible_behind(
    view: View<'_>,
    namespace: &str,
    after: u64,
    ids_max: usize,
) -> Result<Run, Fault> {
    let mut objects = Vec::new();
    let (mut ids, mut current, mut newest) = (0, after, None);
    for row in OBJECTS.scan_after(view, namespace, (namespace, after, u64::MAX)) {
        let ((_, id, upload), object) = row?;
        if id != current || ids == 0 {
            objects.extend(newest.take().map(|object| (current, object)));
            if ids == ids_max {
                return Ok(Run { objects, more_behind: Some(current) });
            }
            (ids, current) = (ids + 1, id);
        }
        newest = newer(newest, seen(view, upload, object)?);
    }
    objects.extend(newest.map(|object| (current, object)));
    Ok(Run { objects, more_behind: None })
}

/// The object that readers see for a row; `None` if the row's upload is not committed.
fn seen(view: View<'_>, upload: u64, object: Object) -> Result<Option<Object>, Fault> {
    if upload == SETTLED {
        return Ok(Some(object));
    }
    let committed = uploads::committed(view, upload)?;
    #[cfg(feature = "plant")]
    let committed = committed.or(plant::is(Plant::StagedIsSeen).then_some(upload));
    Ok(committed.map(|mod_revision| Object { mod_revision, ..object }))
}

fn newer(one: Option<Object>, other: Option<Object>) -> Option<Object> {
    match (one, other) {
        (Some(one), Some(other)) if one.mod_revision > other.mod_revision => Some(one),
        (one, None) => one,
        (_, other) => other,
    }
}

/// Finds the staged rows that `ids` have in committed uploads. Maps each commit revision to (upload id, object ids).
pub(crate) fn unsettled(
    view: View<'_>,
    namespace: &str,
    ids: impl Iterator<Item = u64>,
) -> Result<BTreeMap<u64, (u64, BTreeSet<u64>)>, Fault> {
    let mut unsettled: BTreeMap<u64, (u64, BTreeSet<u64>)> = BTreeMap::new();
    for id in ids {
        for key in OBJECTS.keys(view, (namespace, id)) {
            let (_, _, upload) = key?;
            if upload == SETTLED {
                continue;
            }
            if let Some(revision) = uploads::committed(view, upload)? {
                unsettled.entry(revision).or_insert((upload, BTreeSet::new())).1.insert(id);
            }
        }
    }
    Ok(unsettled)
}

/// Returns whether watchers are told of a change to this row. They are told only about settled (permanent) rows.
pub(crate) fn is_event(key: &[u8]) -> bool {
    OBJECTS.has(key) && key.ends_with(&SETTLED.to_be_bytes())
}

/// A changed row for which [`is_event`] is true.
pub(crate) struct Changed {
    pub(crate) namespace: String,
    pub(crate) id: u64,
    /// `None` if the object was removed.
    pub(crate) object: Option<Object>,
}

/// Decodes a changed row; `None` if it is not an event.
pub(crate) fn event(key: &[u8], value: Option<&[u8]>) -> Option<Result<Changed, Fault>> {
    let row = is_event(key).then(|| OBJECTS.row(key, value)).flatten()?;
    Some(row.map(|((namespace, id, _), object)| Changed { namespace, id, object }))
}

/// Describes a row of this file's table.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    OBJECTS.describe(key, value)
}

/// The chunks, uploads and ids that object rows refer to. The audit checks that all of them exist.
#[derive(Default)]
pub(crate) struct Named {
    /// The number of references to each chunk.
    pub(crate) chunks: BTreeMap<Hash, u64>,
    /// The upload, object id and namespace of each staged row.
    pub(crate) staged: BTreeSet<(u64, u64, String)>,
    /// The highest object id in any row.
    pub(crate) last: u64,
}

/// Appends any violations of this file's invariants, and returns everything that the rows refer to.
pub(crate) fn audit(
    view: View<'_>,
    revision: u64,
    broken: &mut Vec<String>,
) -> Result<Named, Fault> {
    let sizes = chunks::all(view).collect::<Result<BTreeMap<_, _>, _>>()?;
    let mut named = Named::default();
    for row in OBJECTS.scan_all(view) {
        let ((namespace, id, upload), object) = row?;
        let sum: u64 = object.chunks.iter().filter_map(|hash| sizes.get(hash)).sum();
        let is_settled = upload == SETTLED;
        if sum != object.body_bytes
            || object.mod_revision > revision
            || is_settled != (object.mod_revision > 0)
        {
            broken.push(format!("object {id} of upload {upload} is out of order: {object:?}"));
        }
        named.last = named.last.max(id);
        for hash in object.chunks {
            *named.chunks.entry(hash).or_default() += 1;
        }
        if !is_settled {
            named.staged.insert((upload, id, namespace));
        }
    }
    Ok(named)
}
