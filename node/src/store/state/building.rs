//! Builds a new state database (a *generation*) from a snapshot, from the current state, or from an older format.
//!
//! The generation gets its own directory, `state-<n>`, which is ignored until CURRENT names it. A crash at any point
//! leaves either the old state or the complete new one.
//!
//! Invariants:
//! - A finished generation is synced, and its rows and bodies were read back and compared with the input.
//! - If the build fails or is dropped, its directory is removed, either at once or when the store is next opened.

use std::collections::BTreeSet;
use std::io;

use super::bodies::{Bodies, Hash};
use super::db::Changes;
use super::generation::{Generation, check_row, discard};
use super::table::Table;
use crate::store::{DataDir, StoreError};

/// Number of bytes written between two syncs. A larger sync would take long and delay the log's syncs.
const STEP_BYTES: usize = 512 << 10;

/// A callback that can throttle the build. It runs after every `STEP_BYTES` of data, and an error aborts the build.
pub(crate) type Pause = Box<dyn FnMut() -> io::Result<()> + Send>;

/// A generation of the state under construction.
pub struct Building {
    /// `None` once the build is finished.
    generation: Option<Generation>,
    rows: Tally,
    bodies: BTreeSet<Hash>,
    steps: Steps,
}

struct Steps {
    bytes: usize,
    pause: Pause,
}

impl Building {
    /// Starts building generation `number`. Blocks for a few syncs.
    pub(crate) fn begin(dir: &DataDir, number: u64, pause: Pause) -> io::Result<Building> {
        let generation = Some(Generation::create(dir, number).map_err(StoreError::into_io)?);
        let steps = Steps { bytes: 0, pause };
        Ok(Building { generation, rows: Tally::default(), bodies: BTreeSet::new(), steps })
    }

    /// Adds a body and returns its hash. Blocks for disk IO.
    pub fn put_body(&mut self, bytes: &[u8]) -> io::Result<Hash> {
        let hash = *blake3::hash(bytes).as_bytes();
        if self.bodies.insert(hash) {
            check_row(&hash, bytes.len()).map_err(io::Error::other)?;
            self.generation().bodies.put(&hash, bytes)?;
            self.wrote(bytes.len())?;
        }
        Ok(hash)
    }

    /// The hashes of the added bodies.
    pub fn bodies(&self) -> &BTreeSet<Hash> {
        &self.bodies
    }

    /// Copies a body from another generation. Skips the body if it is damaged or missing in that generation.
    pub(crate) fn copy_body(&mut self, from: &Bodies, hash: &Hash) -> io::Result<()> {
        if from.share_file(hash, &self.generation().bodies) {
            return self.wrote(size_of::<Hash>());
        }
        match from.read(hash) {
            Ok(Some(bytes)) => self.put_body(&bytes).map(drop),
            Err(error) if error.kind() != io::ErrorKind::InvalidData => Err(error),
            Ok(None) | Err(_) => Ok(()),
        }
    }

    pub(crate) fn remove_body(&mut self, hash: &Hash) -> io::Result<()> {
        self.bodies.remove(hash);
        self.generation().bodies.remove_value(hash)
    }

    /// Adds a row. Each key may be added only once.
    pub(crate) fn put_row(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        check_row(key, value.len()).map_err(io::Error::other)?;
        self.rows.add(key, value);
        self.change_row(key, Some(value))
    }

    /// Replaces or removes a row. Call it only after [`Building::verify`], which expects the rows as first added.
    pub(crate) fn change_row(&mut self, key: &[u8], value: Option<&[u8]>) -> io::Result<()> {
        let (generation, mut changes) = (self.generation(), Changes::default());
        generation.table.stage(&mut changes, key, value);
        generation.bodies.db().write(changes)?;
        self.wrote(key.len() + value.map_or(0, <[u8]>::len))
    }

    /// Reads back and verifies everything that was added.
    pub(crate) fn verify(&mut self) -> io::Result<()> {
        let store = self.generation().bodies.clone();
        store.sync()?;
        let mut found = Tally::default();
        Table::read(store.db(), |(key, value)| {
            found.add(&key, &value);
            self.steps.count(key.len() + value.len(), || Ok(()))
        })?;
        if found != self.rows {
            let rows = &self.rows;
            return Err(io::Error::other(format!(
                "{rows:?} was written, but {found:?} was read back"
            )));
        }
        for hash in &self.bodies {
            let body =
                store.read(hash)?.ok_or_else(|| io::Error::other("a body cannot be read back"))?;
            self.steps.count(body.len(), || Ok(()))?;
        }
        Ok(())
    }

    /// Turns off throttling, so that the rest of the build runs at full speed.
    pub(crate) fn hurry(&mut self) {
        self.steps.pause = Box::new(|| Ok(()));
    }

    /// Makes the generation durable as the state at `applied_index`.
    pub(crate) fn finish(mut self, applied_index: u64) -> io::Result<Generation> {
        self.generation().commit(Changes::default(), applied_index)?;
        Ok(self.generation.take().expect("only this function takes it"))
    }

    fn wrote(&mut self, bytes: usize) -> io::Result<()> {
        let generation = self.generation.as_ref().expect("only `finish` takes it");
        self.steps.count(bytes, || generation.bodies.sync())
    }

    fn generation(&mut self) -> &mut Generation {
        self.generation.as_mut().expect("only `finish` takes it")
    }
}

impl Drop for Building {
    fn drop(&mut self) {
        if let Some(generation) = self.generation.take() {
            let path = generation.bodies.db().path().to_owned();
            drop(generation);
            discard(&path);
        }
    }
}

impl Steps {
    /// Counts written bytes. After every `STEP_BYTES`, calls `end` and then the throttling callback.
    fn count(&mut self, bytes: usize, end: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.bytes += bytes;
        if self.bytes < STEP_BYTES {
            return Ok(());
        }
        self.bytes = 0;
        end().and_then(|()| (self.pause)())
    }
}

/// A count of rows and the sum of their checksums. Neither depends on the order in which the rows are added.
#[derive(Debug, Default, PartialEq, Eq)]
struct Tally {
    rows: u64,
    sum: u64,
}

impl Tally {
    fn add(&mut self, key: &[u8], value: &[u8]) {
        self.rows += 1;
        let pair = u64::from(crc32fast::hash(key)) << 32 | u64::from(crc32fast::hash(value));
        self.sum = self.sum.wrapping_add(pair);
    }
}
