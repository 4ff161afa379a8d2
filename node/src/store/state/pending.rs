//! Buffers changes of rows and bodies until the next checkpoint, keeping only the newest change per key.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::sync::Arc;

use holdfast_machine::disk_space;

use super::bodies::{Action, Bodies, Hash};
use super::rewrite::Since;
use super::rows::LARGE_BYTES;
use super::table::Row;

/// A checkpoint is due after this many row changes, including repeated changes of one row. A killed node replays the
/// log from the last checkpoint, and this limit keeps the replay to a fraction of a second.
const CHECKPOINT_CHANGES: usize = 1 << 16;
/// A checkpoint is also due at this many distinct rows and bodies, or when their total size reaches the byte limit.
/// Batches must be small: while sled applies one, small bodies cannot be read and sled frees no memory.
const CHECKPOINT_ROWS: usize = 4096;
const CHECKPOINT_BYTES: usize = 2 << 20;
/// How many bytes the removal of a body adds to a checkpoint. This is an estimate: the body's size is unknown here.
const REMOVED_BODY_BYTES: usize = 4 << 10;
const CONTAINER_BYTES: usize = 64;

/// A change of a row.
#[derive(Debug, Clone)]
pub struct RowChange {
    /// The row's key.
    pub key: Arc<[u8]>,
    /// The row's new value; `None` if the row was removed.
    pub value: Option<Arc<[u8]>>,
    /// Whether the row did not exist before.
    pub is_new: bool,
}

/// What the next checkpoint will write.
#[derive(Default)]
pub(super) struct Pending {
    /// The newest value of each row.
    pub(super) rows: BTreeMap<Arc<[u8]>, NewRow>,
    pub(super) bodies: BTreeMap<Hash, Body>,
    pub(super) bytes: usize,
    changes: usize,
    /// What the database has of the bodies that go, in bytes, as far as it was looked up.
    stored: BTreeMap<Hash, usize>,
    pub(super) applied_index: Option<u64>,
}

/// The pending change of a row.
pub(super) struct NewRow {
    /// `None` if the row is removed.
    pub(super) value: Option<Arc<[u8]>>,
    /// Whether the row is absent from the database.
    is_new: bool,
}

/// The pending change of a body.
pub(super) enum Body {
    Comes(Came),
    /// No row needs the body from log index `at` on. `came` is set if the body was added since the last checkpoint.
    Goes {
        at: u64,
        came: Option<Came>,
    },
}

/// Where the bytes of a newly added body are until the next checkpoint.
pub(super) enum Came {
    /// The body is in memory, and will be written with the checkpoint.
    Here(Arc<[u8]>),
    InFile,
}

impl Pending {
    pub(super) fn is_large(&self) -> bool {
        self.rows.len() + self.bodies.len() >= CHECKPOINT_ROWS
            || self.bytes >= CHECKPOINT_BYTES
            || self.changes >= CHECKPOINT_CHANGES
    }

    pub(super) fn removes_bodies(&self) -> bool {
        self.bodies.values().any(|body| matches!(body, Body::Goes { .. }))
    }

    /// The bytes of the values and bodies that are held in memory.
    pub(super) fn held_bytes(&self) -> usize {
        let values = self.rows.values().flat_map(|row| &row.value).map(|value| value.len());
        let bodies = self.bodies.values().map(|body| match body {
            Body::Comes(came) | Body::Goes { came: Some(came), .. } => came.bytes(),
            Body::Goes { came: None, .. } => 0,
        });
        values.chain(bodies).sum()
    }

    /// The disk space for the checkpoint. Assumes the worst about the bodies that [`Pending::look_up`] has not seen.
    pub(super) fn disk_bytes(&self) -> u64 {
        let keys: usize = self.rows.keys().map(|key| row_weight(key, None)).sum();
        let (mut written, mut removed) = (self.held_bytes() + keys, 0);
        for (hash, body) in &self.bodies {
            written += row_weight(hash, None);
            if matches!(body, Body::Goes { .. }) {
                removed += self.stored.get(hash).copied().unwrap_or(LARGE_BYTES);
            }
        }
        disk_space::checkpoint(written as u64, removed as u64)
    }

    /// Reads the sizes of the bodies that the checkpoint removes.
    pub(super) fn look_up(&mut self, bodies: &Bodies) -> io::Result<()> {
        for (hash, body) in &self.bodies {
            if let (Body::Goes { .. }, Entry::Vacant(entry)) = (body, self.stored.entry(*hash)) {
                entry.insert(bodies.stored_bytes(hash)?);
            }
        }
        Ok(())
    }

    /// Notes that a new generation has the pending rows, so that their later removal must not be dropped.
    pub(super) fn note_copied(&mut self) {
        self.rows.values_mut().for_each(|row| row.is_new = false);
    }

    /// Adds the changes to those that a new generation lacks.
    pub(super) fn add_to(&self, since: &mut Since) {
        since.rows.extend(self.rows.iter().map(|(key, row)| (key.clone(), row.value.clone())));
        let bodies = self.bodies.iter();
        since.bodies.extend(bodies.map(|(hash, body)| (*hash, matches!(body, Body::Comes(_)))));
    }

    pub(super) fn add(
        &mut self,
        rows: Vec<RowChange>,
        bodies: Vec<(Hash, Option<Came>)>,
        header: Row,
        applied_index: u64,
    ) {
        self.changes += rows.len();
        for row in rows {
            self.add_row(row);
        }
        self.rows.insert(header.0, NewRow { value: Some(header.1), is_new: false });
        for (hash, came) in bodies {
            self.bytes += came.as_ref().map_or(0, Came::bytes);
            let body = match came {
                Some(came) => Body::Comes(came),
                None => {
                    let came = match self.bodies.remove(&hash) {
                        Some(Body::Comes(came)) => Some(came),
                        Some(Body::Goes { came, .. }) => came,
                        None => {
                            self.bytes += REMOVED_BODY_BYTES;
                            None
                        }
                    };
                    Body::Goes { at: applied_index, came }
                }
            };
            self.bodies.insert(hash, body);
        }
        self.applied_index = Some(applied_index);
    }

    /// Replaces the pending change of a row. A row that is added and removed between two checkpoints is never written.
    fn add_row(&mut self, RowChange { key, value, is_new }: RowChange) {
        self.bytes += row_weight(&key, value.as_deref());
        match self.rows.entry(key) {
            Entry::Vacant(entry) => {
                entry.insert(NewRow { value, is_new });
            }
            Entry::Occupied(mut entry) => {
                self.bytes -= row_weight(entry.key(), entry.get().value.as_deref());
                if value.is_none() && entry.get().is_new {
                    let (key, _) = entry.remove_entry();
                    self.bytes -= row_weight(&key, None);
                } else {
                    entry.get_mut().value = value;
                }
            }
        }
    }
}

impl Came {
    pub(super) fn action(&self) -> Action<'_> {
        match self {
            Self::Here(bytes) => Action::Put(bytes),
            Self::InFile => Action::Keep,
        }
    }

    /// The memory that this change holds, in bytes.
    fn bytes(&self) -> usize {
        match self {
            Self::Here(bytes) => bytes.len(),
            Self::InFile => 0,
        }
    }
}

/// The memory cost of a queued row, including overhead for its containers.
pub(super) fn row_weight(key: &[u8], value: Option<&[u8]>) -> usize {
    key.len() + value.map_or(0, <[u8]>::len) + CONTAINER_BYTES
}
