//! The state: all rows, their size, and the header.
//!
//! # Invariants
//!
//! - The header's digest and the size are those of the rows, after every step.
//! - A step is kept whole or not at all, and raises the revision by one if it changed rows, unless it is mere
//!   bookkeeping.
//! - The header row is not among the changes: whoever stores the changes stores [`State::header_row`] too.

use crate::ground::Bytes;
use crate::ground::chunks::{self, BodyChange};
use crate::ground::fault::{Fault, Stop};
use crate::ground::header::{self, Header};
#[cfg(feature = "plant")]
use crate::ground::plant;
use crate::ground::refusal::Refusal;
use crate::ground::table::{Rows, Touched, Txn, View};

/// The replicated state. A clone is a snapshot: it costs nothing and shares all rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    pub(crate) rows: Rows,
    size: Size,
    pub(crate) header: Header,
}

/// One row that an entry changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The revision that changed it; for bookkeeping, the one at which it was done.
    pub revision: u64,
    /// The row's key.
    pub key: Bytes,
    /// The row's new value, or none if it was removed.
    pub value: Option<Bytes>,
    /// Whether there was no such row before.
    pub is_new: bool,
}

/// What the steps of an entry have changed so far.
pub(crate) struct Made<'a> {
    pub(crate) changes: &'a mut Vec<Change>,
    pub(crate) bodies: &'a mut Vec<BodyChange>,
}

/// Whether a step that changed rows raises the revision.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// It does.
    Write,
    /// It does not: only what sessions need changed.
    Bookkeeping,
}

impl Default for State {
    fn default() -> Self {
        State::new()
    }
}

impl State {
    /// The state before the first entry.
    pub fn new() -> State {
        State { rows: Rows::new(), size: Size::default(), header: Header::first() }
    }

    /// The state that these rows, with their header row, are all of.
    ///
    /// The digest is computed anew. A fault if it is not the header's, if there is no header, or if the
    /// header is of a level that this build does not know.
    pub fn from_rows(rows: impl IntoIterator<Item = (Bytes, Bytes)>) -> Result<State, Fault> {
        let mut stored = None;
        let mut state = State::new();
        for (key, value) in rows {
            if *key == header::KEY {
                stored = Some(Header::decode(&value)?);
            } else {
                #[cfg(feature = "plant")]
                if plant::leaves_out(&key) {
                    continue;
                }
                state.header.digest.add(&key, &value);
                state.size += Size::of(&key, &value)?;
                state.rows.insert(key, value);
            }
        }
        let stored = stored.ok_or(Fault::NoHeader)?;
        let computed = state.header.digest;
        #[cfg(feature = "plant")]
        let stored = plant::with_digest(stored, computed);
        if stored.digest != computed {
            return Err(Fault::DigestMismatch { stored: stored.digest, computed });
        }
        state.header = stored;
        Ok(state)
    }

    /// What the state knows about itself.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// The row that keeps the header, to be stored together with the changes that led to it.
    pub fn header_row(&self) -> (Bytes, Bytes) {
        (header::KEY.as_slice().into(), self.header.encode())
    }

    /// All rows in order of their keys, without the header's.
    pub fn rows(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.rows.iter()
    }

    /// How many rows there are, without the header's.
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Whether there are no rows.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// How many bytes the keys and values of all rows take, without the header's, and the bodies that rows name.
    pub fn bytes(&self) -> u64 {
        self.size.rows + self.size.bodies
    }

    /// How many of them are in bodies.
    pub fn body_bytes(&self) -> u64 {
        self.size.bodies
    }

    pub(crate) fn view(&self) -> View<'_> {
        View { rows: &self.rows, clock_ms: self.header.clock_ms }
    }

    /// Carries out one step that cannot be refused.
    pub(crate) fn unrefused_step(
        &mut self,
        wall_ms: u64,
        kind: Kind,
        made: &mut Made<'_>,
        run: impl FnOnce(&mut Txn<'_>) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        // The closure cannot refuse, so there is no refusal to look at.
        self.step(wall_ms, kind, made, |txn| Ok(run(txn)?)).map(|_| ())
    }

    /// Carries out one step: keeps all it writes, or nothing.
    pub(crate) fn step<T>(
        &mut self,
        wall_ms: u64,
        kind: Kind,
        made: &mut Made<'_>,
        run: impl FnOnce(&mut Txn<'_>) -> Result<T, Stop>,
    ) -> Result<Result<T, Refusal>, Fault> {
        let Header { clock_ms, revision, .. } = self.header;
        let mut txn = Txn::new(&mut self.rows, clock_ms, wall_ms, revision + 1);
        let done = match run(&mut txn) {
            Ok(done) => done,
            Err(Stop::Refused(refusal)) => {
                txn.undo();
                return Ok(Err(refusal));
            }
            Err(Stop::Fault(fault)) => return Err(fault),
        };
        let (changed, mut came) = txn.finish();
        let mut changed = changed.peekable();
        let raises = kind == Kind::Write && changed.peek().is_some();
        #[cfg(feature = "plant")]
        let raises = raises && plant::raises(self.header.revision);
        if raises {
            self.header.revision += 1;
        }
        let revision = self.header.revision;
        for (key, row) in changed {
            if let Some((hash, comes)) = chunks::comes_or_goes(&key, &row)? {
                let bytes = if comes { came.remove(&hash) } else { None };
                made.bodies.push(BodyChange { hash, bytes });
            }
            let Touched { before, after } = row;
            if let Some(value) = &before {
                self.header.digest.remove(&key, value);
                self.size -= Size::of(&key, value)?;
            }
            if let Some(value) = &after {
                self.header.digest.add(&key, value);
                self.size += Size::of(&key, value)?;
            }
            made.changes.push(Change { revision, key, value: after, is_new: before.is_none() });
        }
        Ok(Ok(done))
    }
}

/// What rows take, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Size {
    /// Their keys and values.
    rows: u64,
    /// The bodies that they name.
    bodies: u64,
}

impl Size {
    fn of(key: &[u8], value: &[u8]) -> Result<Size, Fault> {
        Ok(Size { rows: (key.len() + value.len()) as u64, bodies: chunks::body_bytes(key, value)? })
    }
}

impl std::ops::AddAssign for Size {
    fn add_assign(&mut self, other: Size) {
        self.rows += other.rows;
        self.bodies += other.bodies;
    }
}

impl std::ops::SubAssign for Size {
    fn sub_assign(&mut self, other: Size) {
        self.rows -= other.rows;
        self.bodies -= other.bodies;
    }
}
