//! Uploads: objects of any number and size that become visible together.
//!
//! # Model
//!
//! A client opens an upload and *stages* (adds) chunks and objects. A staged object refers to chunks that were staged
//! earlier in the same upload. A commit only flags the upload as committed, so its cost is fixed. The upload's objects
//! are visible from the commit's revision on. An upload ends when it is committed or abandoned, or when nothing is
//! staged for its idle timeout. Each later log entry then cleans up a limited number of the upload's rows: it *settles*
//! committed objects (moves them to their permanent rows, see `stored.rs`), and removes the other rows.
//!
//! # Invariants
//!
//! - Staging needs no session, because a repeated request only restarts the upload's idle timeout. Staging is refused
//!   once the upload has ended, so a delayed duplicate changes nothing.
//! - An upload commits only if the commit request states the correct number of staged objects.
//! - Committed uploads are settled in commit order.
//! - An upload has ended once the clock reaches its deadline, even if its rows still exist.
//! - Every staged object has a row in `MEMBERS`, and every open upload has a row in `DEADLINES`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::base::Bytes;
use crate::base::chunks::{self, Hash};
use crate::base::fault::{Fault, Stop};
use crate::base::limits::{OBJECT_BYTES_MAX, UPLOADS_MAX};
use crate::base::owners::Owned;
use crate::base::refusal::Refusal;
use crate::base::table::{Counter, Described, Table, Txn, Value, View};
use crate::connectors::objects::stored::{self, Named, Object};
use crate::connectors::objects::{Body, Staged};

/// Uploads by id. The id is the revision that opened the upload.
const UPLOADS: Table<u64, Upload> = Table::new(0x61, "upload");
/// The ids of staged objects by upload.
const MEMBERS: Table<(u64, u64), ()> = Table::new(0x62, "upload member");
/// The size in bytes of each staged chunk, keyed by upload id and chunk hash.
const STAGED: Table<(u64, Hash), u64> = Table::new(0x63, "upload chunk");
/// Uploads that are not committed, by deadline and id.
const DEADLINES: Table<(u64, u64), ()> = Table::new(0x65, "upload deadline");
/// The ids of committed uploads whose objects are not all moved into place yet, keyed by commit revision.
const SETTLING: Table<u64, u64> = Table::new(0x66, "committed upload");

/// An upload. Staging updates the deadline and the number of objects, and committing sets `committed`.
#[derive(Debug, Serialize, Deserialize)]
struct Upload {
    namespace: String,
    /// How long the upload stays open after the last chunk or object was staged.
    idle_ms: u64,
    /// The cluster time at which the upload ends; 0 once it is abandoned. Meaningless after a commit.
    deadline_ms: u64,
    /// Number of staged objects. A commit request must state the same number.
    objects: u64,
    /// The revision that committed the upload and so made its objects visible.
    committed: Option<u64>,
}

impl Value for Upload {
    const VERSION: u8 = 1;
    type At<'a> = Upload;
}

/// Opens an upload; its id is the revision of this step.
pub(crate) fn open(txn: &mut Txn<'_>, namespace: &str, idle_ms: u64) -> Result<u64, Stop> {
    let actual = Counter::Uploads.get(txn.view())?;
    if actual >= UPLOADS_MAX {
        return Err(Refusal::TooManyUploads { actual, allowed: UPLOADS_MAX }.into());
    }
    Counter::Uploads.set(txn, actual + 1)?;
    let (id, deadline_ms) = (txn.revision, txn.clock_ms.saturating_add(idle_ms));
    let namespace = namespace.to_owned();
    let upload = Upload { namespace, idle_ms, deadline_ms, objects: 0, committed: None };
    UPLOADS.put(txn, id, &upload)?;
    Owned::Upload.inherit(txn, id)?;
    DEADLINES.put(txn, (deadline_ms, id), &())?;
    Ok(id)
}

pub(crate) fn stage_chunk(
    txn: &mut Txn<'_>,
    namespace: &str,
    id: u64,
    bytes: &Bytes,
) -> Result<(), Stop> {
    let upload = open_upload(txn.view(), namespace, id)?;
    if !STAGED.contains(txn.view(), (id, Hash::of(bytes))) {
        let hash = chunks::keep(txn, bytes)?;
        STAGED.put(txn, (id, hash), &(bytes.len() as u64))?;
    }
    Ok(go_on(txn, id, upload, 0)?)
}

/// Adds objects to an upload. If the upload already has an object with the same id, the new object replaces it.
pub(crate) fn stage_objects(
    txn: &mut Txn<'_>,
    namespace: &str,
    id: u64,
    objects: &[Staged],
) -> Result<(), Stop> {
    let upload = open_upload(txn.view(), namespace, id)?;
    let mut more = 0;
    for Staged { record, body } in objects {
        let object = match body {
            Body::Inline(bytes) if bytes.is_empty() => Object::new(record, 0, vec![]),
            Body::Inline(bytes) => {
                let hash = chunks::keep(txn, bytes)?;
                Object::new(record, bytes.len() as u64, vec![hash])
            }
            Body::Chunks(hashes) => {
                let bytes = size(txn.view(), id, record.id, hashes)?;
                for hash in hashes {
                    chunks::name(txn, *hash)?;
                }
                Object::new(record, bytes, hashes.clone())
            }
        };
        if stored::stage(txn, (namespace, record.id, id), &object)? {
            MEMBERS.put(txn, (id, record.id), &())?;
            more += 1;
        }
    }
    Ok(go_on(txn, id, upload, more)?)
}

/// Returns the length of a body made of these chunks. Refuses if a chunk is not staged in the upload, or if the body is
/// too long.
fn size(view: View<'_>, upload: u64, id: u64, hashes: &[Hash]) -> Result<u64, Stop> {
    let mut bytes = 0;
    for hash in hashes {
        let Some(of_chunk) = STAGED.get(view, (upload, *hash))? else {
            return Err(Refusal::MissingChunk { id, hash: hash.to_string() }.into());
        };
        bytes += of_chunk;
    }
    match bytes > OBJECT_BYTES_MAX {
        true => {
            Err(Refusal::ObjectTooLarge { id, actual: bytes, allowed: OBJECT_BYTES_MAX }.into())
        }
        false => Ok(bytes),
    }
}

/// Restarts an upload's idle timeout, and adds `more` to its count of staged objects.
fn go_on(txn: &mut Txn<'_>, id: u64, upload: Upload, more: u64) -> Result<(), Fault> {
    DEADLINES.delete(txn, (upload.deadline_ms, id));
    let deadline_ms = txn.clock_ms.saturating_add(upload.idle_ms);
    DEADLINES.put(txn, (deadline_ms, id), &())?;
    let objects = upload.objects + more;
    UPLOADS.put(txn, id, &Upload { deadline_ms, objects, ..upload })
}

/// Makes all objects of an upload visible, if the client has given the right number of objects.
pub(crate) fn commit(
    txn: &mut Txn<'_>,
    namespace: &str,
    id: u64,
    expected: u64,
) -> Result<u64, Stop> {
    let upload = open_upload(txn.view(), namespace, id)?;
    let (actual, revision) = (upload.objects, txn.revision);
    if actual != expected {
        return Err(Refusal::IncompleteUpload { upload: id, actual, expected }.into());
    }
    DEADLINES.delete(txn, (upload.deadline_ms, id));
    SETTLING.put(txn, revision, &id)?;
    UPLOADS.put(txn, id, &Upload { committed: Some(revision), ..upload })?;
    Ok(revision)
}

/// Ends an upload. Returns false if it is not open.
pub(crate) fn abandon(txn: &mut Txn<'_>, namespace: &str, id: u64) -> Result<bool, Stop> {
    let upload = match open_upload(txn.view(), namespace, id) {
        Ok(upload) => upload,
        Err(Stop::Refused(_)) => return Ok(false),
        Err(stop) => return Err(stop),
    };
    DEADLINES.delete(txn, (upload.deadline_ms, id));
    DEADLINES.put(txn, (0u64, id), &())?;
    UPLOADS.put(txn, id, &Upload { deadline_ms: 0, ..upload })?;
    Ok(true)
}

/// Ends the open uploads of a namespace.
pub(crate) fn abandon_all(txn: &mut Txn<'_>, namespace: &str) -> Result<(), Stop> {
    let all = all_in(txn.view(), namespace)?;
    all.into_iter().try_for_each(|id| abandon(txn, namespace, id).map(drop))
}

/// The ids of a namespace's uploads, including ended ones that still have rows.
pub(crate) fn all_in(view: View<'_>, namespace: &str) -> Result<Vec<u64>, Fault> {
    let mut ids = Vec::new();
    for row in UPLOADS.scan_all(view) {
        let (id, upload) = row?;
        ids.extend((upload.namespace == namespace).then_some(id));
    }
    Ok(ids)
}

/// Looks up an upload. Returns a refusal unless the upload is in this namespace and still open.
fn open_upload(view: View<'_>, namespace: &str, id: u64) -> Result<Upload, Stop> {
    let upload = UPLOADS.get(view, id)?.filter(|upload| {
        upload.namespace == namespace
            && upload.committed.is_none()
            && upload.deadline_ms > view.clock_ms
    });
    upload.ok_or(Refusal::UnknownUpload { upload: id }.into())
}

/// The revision that committed an upload; `None` if it is not committed.
pub(crate) fn committed(view: View<'_>, id: u64) -> Result<Option<u64>, Fault> {
    let upload = UPLOADS.get(view, id)?;
    let missing = Fault::Contradiction { what: "a staged object names missing upload", id };
    Ok(upload.ok_or(missing)?.committed)
}

/// Returns the earliest upload deadline on the cluster clock, or 0 (due now) if a committed upload awaits settling.
pub(crate) fn first_deadline(view: View<'_>) -> Result<Option<u64>, Fault> {
    if SETTLING.scan_all(view).next().is_some() {
        return Ok(Some(0));
    }
    Ok(DEADLINES.scan_all(view).next().transpose()?.map(|((deadline_ms, _), ())| deadline_ms))
}

/// Finds an ended upload that still has rows. Committed uploads come first, in commit order.
pub(crate) fn first_over(view: View<'_>) -> Result<Option<u64>, Fault> {
    if let Some(row) = SETTLING.scan_all(view).next() {
        return Ok(Some(row?.1));
    }
    let first = DEADLINES.scan_all(view).next().transpose()?.map(|(key, ())| key);
    Ok(first.filter(|(deadline_ms, _)| *deadline_ms <= view.clock_ms).map(|(_, id)| id))
}

/// Cleans up after an ended upload: moves committed objects into place, and removes the other rows. `rows` is the
/// budget of rows to touch, and is reduced by the work done. Removes the upload itself once it has no rows left.
pub(crate) fn clear(txn: &mut Txn<'_>, id: u64, rows: &mut u64) -> Result<(), Fault> {
    let missing = Fault::Contradiction { what: "a deadline names missing upload", id };
    let upload = UPLOADS.get(txn.view(), id)?.ok_or(missing)?;
    while *rows > 0 {
        let Some(key) = MEMBERS.keys(txn.view(), id).next() else { break };
        let (_, object) = key?;
        *rows = rows.saturating_sub(clear_member(txn, id, &upload, object)?);
    }
    while *rows > 0 {
        let Some(key) = STAGED.keys(txn.view(), id).next() else { break };
        let (_, hash) = key?;
        STAGED.delete(txn, (id, hash));
        chunks::release(txn, hash)?;
        *rows = rows.saturating_sub(2);
    }
    if *rows > 0 {
        UPLOADS.delete(txn, id);
        Owned::Upload.forget(txn, id);
        DEADLINES.delete(txn, (upload.deadline_ms, id));
        if let Some(revision) = upload.committed {
            SETTLING.delete(txn, revision);
        }
        let uploads = Counter::Uploads.get(txn.view())?;
        Counter::Uploads.set(txn, uploads.saturating_sub(1))?;
        *rows = rows.saturating_sub(4);
    }
    Ok(())
}

fn clear_member(txn: &mut Txn<'_>, id: u64, upload: &Upload, object: u64) -> Result<u64, Fault> {
    MEMBERS.delete(txn, (id, object));
    let rows = stored::settle(txn, (&upload.namespace, object, id), upload.committed)?;
    Ok(rows + 1)
}

/// Moves the given objects of a committed upload to their permanent rows now, ahead of the upload's other objects.
pub(crate) fn settle(txn: &mut Txn<'_>, id: u64, objects: &BTreeSet<u64>) -> Result<(), Fault> {
    let missing = Fault::Contradiction { what: "a committed object names missing upload", id };
    let upload = UPLOADS.get(txn.view(), id)?.ok_or(missing)?;
    for object in objects {
        clear_member(txn, id, &upload, *object)?;
    }
    Ok(())
}

/// The number of uploads, including ended ones that still have rows.
pub(crate) fn count(view: View<'_>) -> Result<u64, Fault> {
    Counter::Uploads.get(view)
}

/// Describes a row of this file's tables.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    UPLOADS
        .describe(key, value)
        .or_else(|| MEMBERS.describe(key, value))
        .or_else(|| STAGED.describe(key, value))
        .or_else(|| DEADLINES.describe(key, value))
        .or_else(|| SETTLING.describe(key, value))
}

/// Appends a message to `broken` for each violated invariant of this file, and each dangling reference in `named`.
pub(crate) fn audit(
    view: View<'_>,
    mut named: Named,
    broken: &mut Vec<String>,
) -> Result<(), Fault> {
    let (mut uploads, mut settling) = (0, 0);
    for row in UPLOADS.scan_all(view) {
        let (id, upload) = row?;
        uploads += 1;
        let members = MEMBERS.keys(view, id).collect::<Result<Vec<_>, _>>()?;
        for (_, object) in &members {
            if !named.staged.remove(&(id, *object, upload.namespace.clone())) {
                broken.push(format!("object {object} of upload {id} is not there"));
            }
        }
        let is_listed = match upload.committed {
            Some(revision) => {
                settling += 1;
                SETTLING.get(view, revision)? == Some(id)
            }
            None => DEADLINES.contains(view, (upload.deadline_ms, id)),
        };
        let is_open = upload.committed.is_none() && upload.deadline_ms > view.clock_ms;
        if !is_listed || is_open && members.len() as u64 != upload.objects {
            broken.push(format!("upload {id} is out of order: {upload:?}"));
        }
    }
    for key in STAGED.scan_all(view) {
        let ((id, hash), _) = key?;
        *named.chunks.entry(hash).or_default() += 1;
        if !UPLOADS.contains(view, id) {
            broken.push(format!("chunk {hash} has no upload {id}"));
        }
    }
    let is_counted = uploads == Counter::Uploads.get(view)?
        && settling == SETTLING.rows(view)
        && uploads - settling == DEADLINES.rows(view);
    if !is_counted || !named.staged.is_empty() {
        broken.push(format!("{uploads} uploads, {settling} committed, have more rows"));
    }
    let names = chunks::names(view).collect::<Result<_, _>>()?;
    if named.chunks != names {
        broken.push(format!("chunks are named {:?} and count {names:?}", named.chunks));
    }
    Ok(())
}
