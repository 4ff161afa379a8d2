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

use holdfast_machine::disk_space;
use holdfast_machine::grouped;

use super::bodies::{Bodies, Hash};
use super::db::Changes;
use super::generation::{Generation, check_row, discard};
use crate::store::disk_reservations::Reservation;
use crate::store::{DataDir, StoreError};

/// Number of bytes written between two syncs. A larger sync would take long and delay the log's syncs.
const STEP_BYTES: usize = 512 << 10;

/// A callback that can throttle the build. It gets the bytes of each step, and an error aborts the build.
pub(crate) type Pause = Box<dyn FnMut(usize) -> io::Result<()> + Send>;

/// Returns a callback that aborts a build before it leaves less than `spare_bytes` free on the disk.
pub(crate) fn leaving(dir: DataDir, spare_bytes: u64) -> Pause {
    let least = spare_bytes.saturating_add(disk_space::STEP_ROOM_BYTES);
    Box::new(move |_| {
        if dir.free_bytes()? >= least {
            return Ok(());
        }
        let what = format!("less than {} bytes are left on the disk", grouped(least));
        Err(io::Error::new(io::ErrorKind::StorageFull, what))
    })
}

/// A generation of the state under construction.
pub struct Building {
    /// `None` once the build is finished.
    generation: Option<Generation>,
    rows: Tally,
    last_key: Vec<u8>,
    bodies: BTreeSet<Hash>,
    steps: Steps,
    reservation: Reservation,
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
        Ok(Building {
            generation,
            rows: Tally::default(),
            last_key: Vec::new(),
            bodies: BTreeSet::new(),
            steps,
            reservation: Reservation::default(),
        })
    }

    /// Keeps the space for the rest of the build reserved.
    pub(crate) fn hold(&mut self, reservation: Reservation) {
        self.reservation = reservation;
    }

    /// Adds a body and returns its hash. Blocks for disk IO.
    pub fn put_body(&mut self, bytes: &[u8]) -> io::Result<Hash> {
        let hash = *blake3::hash(bytes).as_bytes();
        if self.bodies.insert(hash) {
            check_row(&hash, bytes.len()).map_err(io::Error::other)?;
            self.generation().bodies.put(&hash, bytes)?;
            self.reservation.spend(disk_space::body(bytes.len() as u64));
            self.wrote(bytes.len())?;
        }
        Ok(hash)
    }

    /// The hashes of the added bodies.
    pub fn bodies(&self) -> &BTreeSet<Hash> {
        &self.bodies
    }

    /// Links a body's file from another generation, or copies what `read` returns. Skips a damaged or missing body.
    pub(crate) fn copy_body<B: AsRef<[u8]>>(
        &mut self,
        from: &Bodies,
        hash: &Hash,
        read: impl FnOnce() -> io::Result<Option<B>>,
    ) -> io::Result<()> {
        if from.share_file(hash, &self.generation().bodies) {
            return self.wrote(size_of::<Hash>());
        }
        match read() {
            Ok(Some(bytes)) => self.put_body(bytes.as_ref()).map(drop),
            Err(error) if error.kind() != io::ErrorKind::InvalidData => Err(error),
            Ok(None) | Err(_) => Ok(()),
        }
    }

    pub(crate) fn remove_body(&mut self, hash: &Hash) -> io::Result<()> {
        self.bodies.remove(hash);
        self.generation().bodies.remove_value(hash)
    }

    /// Adds a row. The keys must ascend.
    pub(crate) fn put_row(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        check_row(key, value.len()).map_err(io::Error::other)?;
        if self.rows.rows > 0 && key <= self.last_key.as_slice() {
            return Err(io::Error::other("the rows of a state are not in the order of their keys"));
        }
        key.clone_into(&mut self.last_key);
        self.rows.add(key, value);
        self.change_row(key, Some(value))
    }

    /// Replaces or removes a row. Call it only after [`Building::verify`], which expects the rows as first added.
    pub(crate) fn change_row(&mut self, key: &[u8], value: Option<&[u8]>) -> io::Result<()> {
        let bytes = key.len() + value.map_or(0, <[u8]>::len);
        self.generation().table.add(key, value);
        self.reservation.spend(disk_space::rows(bytes as u64, 1));
        self.wrote(bytes)
    }

    /// Reads back and verifies everything that was added.
    pub(crate) fn verify(&mut self) -> io::Result<()> {
        self.generation().sync()?;
        let Generation { table, bodies: store, .. } =
            self.generation.as_ref().expect("only `finish` takes it");
        let mut found = Tally::default();
        table.replay(store.db(), |key, value| {
            let value = value.unwrap_or_default();
            found.add(key, value);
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

    /// Replaces the callback for the rest of the build.
    pub(crate) fn set_pause(&mut self, pause: Pause) {
        self.steps.pause = pause;
    }

    /// Makes the generation durable as the state at `applied_index`.
    pub(crate) fn finish(mut self, applied_index: u64) -> io::Result<Generation> {
        self.generation().commit(Changes::default(), applied_index)?;
        Ok(self.generation.take().expect("only this function takes it"))
    }

    fn wrote(&mut self, bytes: usize) -> io::Result<()> {
        let generation = self.generation.as_mut().expect("only `finish` takes it");
        self.steps.count(bytes, || generation.sync())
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
        let bytes = std::mem::take(&mut self.bytes);
        end().and_then(|()| (self.pause)(bytes))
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
