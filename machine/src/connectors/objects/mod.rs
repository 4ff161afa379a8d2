//! Stored objects. Each has a body of bytes, an id that the cluster issued, and searchable metadata.
//!
//! # Model
//!
//! Ids are issued in blocks, from one counter for all namespaces. An object has an id, a class, metadata and a body. A
//! few small objects can be saved in one step. More or larger objects are staged in an upload, and become visible
//! together when the upload is committed (`uploads.rs`). `stored.rs` decides which row of an object is visible, and
//! `chunks.rs` manages the bodies.
//!
//! # Invariants
//!
//! - An id is issued only once, whatever happens to its object. Objects can only be saved under issued ids.
//! - A save, a removal and the commit of an upload each take effect atomically, at one revision.
//! - Rows hold only the hashes of bodies, never the bodies themselves.
//!
//! # What it leaves out
//!
//! This module does not interpret bodies or track references between objects. The node stores and reads the bodies.

pub(crate) mod stored;
pub(crate) mod uploads;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::base::Bytes;
use crate::base::chunks::{self, Hash};
use crate::base::encoding::raw;
use crate::base::fault::{Fault, Stop};
use crate::base::limits::{
    CHUNK_BYTES_MAX, CHUNKS_PER_OBJECT_MAX, METADATA_BYTES_MAX, METADATA_ENTRIES_MAX,
    OBJECT_ID_FIRST, OBJECT_ID_LAST, OBJECT_IDS_PER_LEASE_MAX, OBJECTS_BYTES_MAX,
    OBJECTS_PER_REQUEST_MAX, PAGE_MAX, UPLOAD_IDLE_MS_MAX, UPLOAD_IDLE_MS_MIN,
};
use crate::base::operation::{Context, Operation};
use crate::base::refusal::{Field, Refusal, check_bounds, check_name};
use crate::base::rows::State;
use crate::base::table::{self, Counter, Described, Txn, View};

use stored::Object;

/// An object without its body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The object's id.
    pub id: u64,
    /// The object's class.
    pub class_name: String,
    /// Searchable metadata.
    pub metadata: BTreeMap<String, String>,
}

/// A small object to be saved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Small {
    /// The object's id, class and metadata.
    pub record: Record,
    /// The object's body.
    #[serde(with = "raw")]
    pub body: Bytes,
}

/// An object to be staged, which means added to an upload. A staged object is invisible until the upload is committed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Staged {
    /// The object's id, class and metadata.
    pub record: Record,
    /// The object's body.
    pub body: Body,
}

/// The body of an object to be staged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// The body's bytes, stored as one chunk.
    Inline(#[serde(with = "raw")] Bytes),
    /// The hashes of chunks in the upload. The body is the concatenation of those chunks.
    Chunks(Vec<Hash>),
}

/// A command that changes stored objects or uploads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "fields are what their names say; the others are described")]
pub enum Command {
    /// Reserves `count` consecutive object ids for the caller.
    LeaseIds { namespace: String, count: u64 },
    /// Saves objects, overwriting existing ones.
    Save { namespace: String, objects: Vec<Small> },
    /// Removes objects, ignoring those that do not exist.
    Remove { namespace: String, ids: Vec<u64> },
    /// Opens an upload. The upload expires once nothing has been staged in it for `idle_ms`.
    OpenUpload { namespace: String, idle_ms: u64 },
    /// Adds a chunk (a part of a body) to an upload. The upload's objects can then refer to the chunk by its hash.
    StageChunk {
        namespace: String,
        upload: u64,
        #[serde(with = "raw")]
        bytes: Bytes,
    },
    /// Adds objects to an upload. If the upload already has an object with the same id, the new object replaces it.
    StageObjects { namespace: String, upload: u64, objects: Vec<Staged> },
    /// Makes all objects of an upload visible, if the number of staged objects equals `objects`.
    CommitUpload { namespace: String, upload: u64, objects: u64 },
    /// Ends an upload, if it exists.
    AbandonUpload { namespace: String, upload: u64 },
}

/// The result of a command on stored objects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// Ids were issued.
    Leased {
        /// The first issued id. The other ids follow consecutively.
        first: u64,
    },
    /// The objects are saved, or the upload is committed.
    Saved {
        /// The revision that all saved objects now have.
        mod_revision: u64,
    },
    /// How many objects were removed.
    Removed(u64),
    /// An upload was opened.
    Opened {
        /// The upload's id.
        upload: u64,
    },
    /// The chunk or the objects were staged.
    Staged,
    /// Whether there was an upload to end.
    Abandoned(bool),
}

impl Record {
    fn validate(&self) -> Result<(), Refusal> {
        check_name(Field::ClassName, &self.class_name)?;
        let entries = self.metadata.len() as u64;
        check_bounds(Field::MetadataEntries, entries, 0..=METADATA_ENTRIES_MAX)?;
        self.metadata.keys().try_for_each(|name| check_name(Field::MetadataName, name))?;
        let bytes = self.metadata.iter().map(|(name, value)| name.len() + value.len());
        check_bounds(Field::MetadataBytes, bytes.sum::<usize>() as u64, 0..=METADATA_BYTES_MAX)
    }

    /// Size of the object's class and metadata, in bytes.
    fn text_bytes(&self) -> usize {
        let metadata = self.metadata.iter().map(|(name, value)| name.len() + value.len());
        self.class_name.len() + metadata.sum::<usize>()
    }

    /// The record's maximum size in a log entry, in bytes.
    fn encoded_bytes(&self) -> usize {
        /// An upper bound on the combined size of an id, a tag, and the length fields of the class, metadata and body.
        const NUMBERS_BYTES: usize = 48;
        /// Number of bytes that encode the lengths of a metadata entry's name and value.
        const ENTRY_BYTES: usize = 18;
        NUMBERS_BYTES + self.text_bytes() + self.metadata.len() * ENTRY_BYTES
    }
}

impl Body {
    fn validate(&self) -> Result<(), Refusal> {
        match self {
            Body::Inline(bytes) => {
                check_bounds(Field::ChunkBytes, bytes.len() as u64, 0..=CHUNK_BYTES_MAX as u64)
            }
            Body::Chunks(hashes) => {
                check_bounds(Field::Chunks, hashes.len() as u64, 0..=CHUNKS_PER_OBJECT_MAX)
            }
        }
    }

    /// How many bytes the body takes in a request.
    fn bytes(&self) -> usize {
        match self {
            Body::Inline(bytes) => bytes.len(),
            Body::Chunks(hashes) => size_of_val(hashes.as_slice()),
        }
    }
}

/// Refuses too many objects, oversized objects, and duplicates.
fn check_objects<'a>(
    records: impl Iterator<Item = &'a Record> + Clone,
    body_bytes: usize,
) -> Result<(), Refusal> {
    let count = records.clone().count() as u64;
    check_bounds(Field::Objects, count, 1..=OBJECTS_PER_REQUEST_MAX)?;
    let bytes = records.clone().map(Record::text_bytes).sum::<usize>() + body_bytes;
    check_bounds(Field::ObjectsBytes, bytes as u64, 0..=OBJECTS_BYTES_MAX)?;
    let mut ids = BTreeSet::new();
    for record in records {
        record.validate()?;
        if !ids.insert(record.id) {
            return Err(Refusal::RepeatedId { id: record.id });
        }
    }
    Ok(())
}

impl Operation for Command {
    type Reply = Reply;

    fn validate(&self) -> Result<(), Refusal> {
        check_name(Field::Namespace, self.namespace())?;
        match self {
            Command::LeaseIds { count, .. } => {
                check_bounds(Field::Count, *count, 1..=OBJECT_IDS_PER_LEASE_MAX)
            }
            Command::Save { objects, .. } => {
                let body_bytes = objects.iter().map(|small| small.body.len()).sum();
                check_objects(objects.iter().map(|small| &small.record), body_bytes)
            }
            Command::Remove { ids, .. } => {
                check_bounds(Field::Ids, ids.len() as u64, 1..=OBJECTS_PER_REQUEST_MAX)
            }
            Command::OpenUpload { idle_ms, .. } => {
                check_bounds(Field::IdleMs, *idle_ms, UPLOAD_IDLE_MS_MIN..=UPLOAD_IDLE_MS_MAX)
            }
            Command::StageChunk { bytes, .. } => {
                check_bounds(Field::ChunkBytes, bytes.len() as u64, 1..=CHUNK_BYTES_MAX as u64)
            }
            Command::StageObjects { objects, .. } => {
                let body_bytes = objects.iter().map(|staged| staged.body.bytes()).sum();
                check_objects(objects.iter().map(|staged| &staged.record), body_bytes)?;
                objects.iter().try_for_each(|staged| staged.body.validate())
            }
            Command::CommitUpload { .. } | Command::AbandonUpload { .. } => Ok(()),
        }
    }

    fn needs_session(&self) -> bool {
        match self {
            Command::StageChunk { .. } | Command::StageObjects { .. } => false,
            Command::LeaseIds { .. }
            | Command::Save { .. }
            | Command::Remove { .. }
            | Command::OpenUpload { .. }
            | Command::CommitUpload { .. }
            | Command::AbandonUpload { .. } => true,
        }
    }

    fn text_bytes(&self) -> usize {
        /// Maximum size of a varint, in bytes.
        const ID_BYTES: usize = 9;
        let of_small = |small: &Small| small.record.encoded_bytes() + small.body.len();
        let of_staged = |staged: &Staged| staged.record.encoded_bytes() + staged.body.bytes();
        self.namespace().len()
            + match self {
                Command::Save { objects, .. } => objects.iter().map(of_small).sum(),
                Command::StageObjects { objects, .. } => objects.iter().map(of_staged).sum(),
                Command::StageChunk { bytes, .. } => bytes.len(),
                Command::Remove { ids, .. } => ids.len() * ID_BYTES,
                Command::LeaseIds { .. }
                | Command::OpenUpload { .. }
                | Command::CommitUpload { .. }
                | Command::AbandonUpload { .. } => 0,
            }
    }

    fn growth(&self, _: View<'_>) -> Result<u64, Fault> {
        let namespace = self.namespace().len();
        // An object takes one row, which holds its names and values. Each chunk adds a hash, a row and the chunk's
        // bytes.
        let of_object = |record: &Record, chunks: usize, bytes: usize| {
            let text = namespace + record.encoded_bytes();
            table::of_rows(1 + chunks, text + 2 * chunks * size_of::<Hash>() + bytes)
        };
        Ok(match self {
            Command::Save { objects, .. } => {
                let of_small = |Small { record, body }: &Small| {
                    of_object(record, body.len().div_ceil(CHUNK_BYTES_MAX), body.len())
                };
                objects.iter().map(of_small).sum()
            }
            Command::StageObjects { objects, .. } => {
                let of_staged = |Staged { record, body }: &Staged| match body {
                    Body::Inline(bytes) => of_object(record, 1, bytes.len()),
                    Body::Chunks(hashes) => of_object(record, hashes.len(), 0),
                };
                // Each staged object also needs a row that links the object to its upload.
                objects.iter().map(|staged| of_staged(staged) + table::of_rows(1, 0)).sum()
            }
            Command::StageChunk { bytes, .. } => {
                table::of_rows(2, 2 * size_of::<Hash>() + bytes.len())
            }
            Command::OpenUpload { .. } => table::of_rows(2, namespace),
            Command::LeaseIds { .. }
            | Command::Remove { .. }
            | Command::CommitUpload { .. }
            | Command::AbandonUpload { .. } => 0,
        })
    }

    fn apply(&self, txn: &mut Txn<'_>, _: Context) -> Result<Reply, Stop> {
        match self {
            Command::LeaseIds { count, .. } => Ok(Reply::Leased { first: lease_ids(txn, *count)? }),
            Command::Save { namespace, objects } => save(txn, namespace, objects),
            Command::Remove { namespace, ids } => {
                let mut removed = 0;
                for id in ids {
                    removed += u64::from(stored::remove(txn, namespace, *id)?);
                }
                Ok(Reply::Removed(removed))
            }
            Command::OpenUpload { namespace, idle_ms } => {
                Ok(Reply::Opened { upload: uploads::open(txn, namespace, *idle_ms)? })
            }
            Command::StageChunk { namespace, upload, bytes } => {
                uploads::stage_chunk(txn, namespace, *upload, bytes)?;
                Ok(Reply::Staged)
            }
            Command::StageObjects { namespace, upload, objects } => {
                check_issued(txn.view(), objects.iter().map(|staged| staged.record.id))?;
                uploads::stage_objects(txn, namespace, *upload, objects)?;
                Ok(Reply::Staged)
            }
            Command::CommitUpload { namespace, upload, objects } => {
                let mod_revision = uploads::commit(txn, namespace, *upload, *objects)?;
                Ok(Reply::Saved { mod_revision })
            }
            Command::AbandonUpload { namespace, upload } => {
                Ok(Reply::Abandoned(uploads::abandon(txn, namespace, *upload)?))
            }
        }
    }
}

impl Command {
    pub(crate) fn namespace(&self) -> &str {
        match self {
            Command::LeaseIds { namespace, .. }
            | Command::Save { namespace, .. }
            | Command::Remove { namespace, .. }
            | Command::OpenUpload { namespace, .. }
            | Command::StageChunk { namespace, .. }
            | Command::StageObjects { namespace, .. }
            | Command::CommitUpload { namespace, .. }
            | Command::AbandonUpload { namespace, .. } => namespace,
        }
    }
}

fn lease_ids(txn: &mut Txn<'_>, count: u64) -> Result<u64, Fault> {
    let given = Counter::StoredObjects.get(txn.view())?;
    let is_left = |given: &u64| *given <= OBJECT_ID_LAST - OBJECT_ID_FIRST + 1;
    let next = given.checked_add(count).filter(is_left);
    let next = next.ok_or(Fault::CounterExhausted { counter: "stored object ids" })?;
    Counter::StoredObjects.set(txn, next)?;
    Ok(OBJECT_ID_FIRST + given)
}

/// Refuses an id that was never issued.
fn check_issued(view: View<'_>, mut ids: impl Iterator<Item = u64>) -> Result<(), Stop> {
    let next = OBJECT_ID_FIRST + Counter::StoredObjects.get(view)?;
    match ids.find(|id| !(OBJECT_ID_FIRST..next).contains(id)) {
        Some(id) => Err(Refusal::UnissuedId { id }.into()),
        None => Ok(()),
    }
}

fn save(txn: &mut Txn<'_>, namespace: &str, objects: &[Small]) -> Result<Reply, Stop> {
    check_issued(txn.view(), objects.iter().map(|small| small.record.id))?;
    for Small { record, body } in objects {
        let mut hashes = Vec::new();
        if body.len() <= CHUNK_BYTES_MAX {
            if !body.is_empty() {
                hashes.push(chunks::keep(txn, body)?);
            }
        } else {
            for chunk in body.chunks(CHUNK_BYTES_MAX) {
                hashes.push(chunks::keep(txn, &chunk.into())?);
            }
        }
        let object = Object::new(record, body.len() as u64, hashes);
        stored::save(txn, namespace, record.id, object)?;
    }
    Ok(Reply::Saved { mod_revision: txn.revision })
}

/// Finds the unsettled objects that a command would touch. An object is unsettled if its upload is committed but its
/// row has not been moved into place yet. Returns a map from commit revision to (upload id, object ids). The caller
/// settles these objects before running the command, one step per upload, so that watchers see the changes in order.
pub(crate) fn unsettled_in_the_way(
    view: View<'_>,
    command: &Command,
) -> Result<BTreeMap<u64, (u64, BTreeSet<u64>)>, Fault> {
    match command {
        Command::Save { namespace, objects } => {
            stored::unsettled(view, namespace, objects.iter().map(|small| small.record.id))
        }
        Command::Remove { namespace, ids } => {
            stored::unsettled(view, namespace, ids.iter().copied())
        }
        Command::LeaseIds { .. }
        | Command::OpenUpload { .. }
        | Command::StageChunk { .. }
        | Command::StageObjects { .. }
        | Command::CommitUpload { .. }
        | Command::AbandonUpload { .. } => Ok(BTreeMap::new()),
    }
}

/// An object as returned by a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The object's id, class and metadata.
    pub record: Record,
    /// The revision that made the object visible.
    pub mod_revision: u64,
    /// The length of the object's body in bytes.
    pub body_bytes: u64,
    /// The chunks of the object's body, in order.
    pub chunks: Vec<Hash>,
}

impl Found {
    fn new(id: u64, object: Object) -> Found {
        let Object { mod_revision, class_name, metadata, body_bytes, chunks } = object;
        Found { record: Record { id, class_name, metadata }, mod_revision, body_bytes, chunks }
    }
}

/// Selects the objects that a listing returns. An object must match both the class and the metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// The class that the object must have.
    pub class_name: Option<String>,
    /// The metadata entries that the object must have.
    pub metadata: BTreeMap<String, String>,
}

impl Filter {
    fn passes(&self, object: &Object) -> bool {
        let has = |(name, value)| object.metadata.get(name) == Some(value);
        self.class_name.as_ref().is_none_or(|class_name| *class_name == object.class_name)
            && self.metadata.iter().all(has)
    }
}

/// One page of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The matching objects, sorted by id.
    pub objects: Vec<Found>,
    /// The id to pass as `after` for the next page; `None` if this is the last page.
    pub more_behind: Option<u64>,
}

/// Returns one object; `None` if it does not exist, or exists only in an uncommitted upload.
pub fn get(state: &State, namespace: &str, id: u64) -> Result<Option<Found>, Fault> {
    Ok(stored::visible(state.view(), namespace, id)?.map(|object| Found::new(id, object)))
}

/// Lists those objects of a namespace that match `filter`, sorted by id. Starts after the id `after` (0 for the first
/// page). Each call scans up to [`PAGE_MAX`] ids, counting the ids that the filter rejects.
pub fn list(state: &State, namespace: &str, after: u64, filter: &Filter) -> Result<Page, Fault> {
    let run = stored::visible_behind(state.view(), namespace, after, PAGE_MAX)?;
    let passing = run.objects.into_iter().filter(|(_, object)| filter.passes(object));
    let objects = passing.map(|(id, object)| Found::new(id, object)).collect();
    Ok(Page { objects, more_behind: run.more_behind })
}

/// Returns the hash and size in bytes of every chunk that a state refers to, in any namespace. Sorted by hash.
pub fn chunks(state: &State) -> impl Iterator<Item = Result<(Hash, u64), Fault>> {
    chunks::all(state.view())
}

/// Whether a state refers to this chunk.
pub fn has_chunk(state: &State, hash: Hash) -> Result<bool, Fault> {
    chunks::has(state.view(), hash)
}

/// The number of uploads, including ended ones that still have leftover rows.
pub fn upload_count(state: &State) -> Result<u64, Fault> {
    uploads::count(state.view())
}

/// The event that watchers get for a changed row.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "fields are what their names say; the others are described")]
pub enum Event {
    /// An object was saved.
    Saved {
        namespace: String,
        id: u64,
        class_name: String,
        /// The revision that made the object visible. This is either the event's own revision or the revision that
        /// committed the upload.
        mod_revision: u64,
    },
    /// An object was removed.
    Removed { namespace: String, id: u64 },
}

impl Event {
    pub(crate) fn namespace(&self) -> &str {
        match self {
            Event::Saved { namespace, .. } | Event::Removed { namespace, .. } => namespace,
        }
    }
}

/// Whether a change to this row is reported to watchers.
pub(crate) fn is_event(key: &[u8]) -> bool {
    stored::is_event(key)
}

/// Decodes a changed row into a watch event; `None` if this connector reports no event for the row.
pub(crate) fn event(key: &[u8], value: Option<&[u8]>) -> Option<Result<Event, Fault>> {
    let changed = stored::event(key, value)?;
    Some(changed.map(|stored::Changed { namespace, id, object }| match object {
        Some(Object { class_name, mod_revision, .. }) => {
            Event::Saved { namespace, id, class_name, mod_revision }
        }
        None => Event::Removed { namespace, id },
    }))
}

/// Describes a row of this connector's tables.
pub(crate) fn describe(key: &[u8], value: Option<&[u8]>) -> Described {
    let of_object = stored::describe(key, value);
    of_object.or_else(|| uploads::describe(key, value)).or_else(|| chunks::describe(key, value))
}

/// Appends any violations of this connector's invariants.
pub(crate) fn audit(view: View<'_>, revision: u64, broken: &mut Vec<String>) -> Result<(), Fault> {
    let named = stored::audit(view, revision, broken)?;
    if named.last >= OBJECT_ID_FIRST + Counter::StoredObjects.get(view)? {
        broken.push(format!("object {} has an id that was not given out", named.last));
    }
    uploads::audit(view, named, broken)
}
