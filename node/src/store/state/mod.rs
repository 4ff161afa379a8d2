//! The replicated state on disk: its rows, and the bodies that they refer to.
//!
//! While a node runs, the state in memory is authoritative and the log makes it durable. This database exists so that a
//! restart need not replay the whole log. It may therefore lag behind. Writes are buffered, keeping only the newest
//! value per key. They go to disk as atomic *checkpoints*, each of which covers everything up to one applied entry.
//!
//! Object bodies are not kept in memory, but read from this store by hash. A reader first pins a state (see [`Pins`]).
//! That state's bodies then stay readable until the pin is dropped, even across a snapshot install.
//!
//! Invariants:
//! - An opened database holds the rows as of exactly one applied index, never only some of an entry's changes. It also
//!   holds every body that those rows refer to.
//! - [`StateStore::synced_index`] is never ahead of what would survive a power cut.
//! - Memory is bounded: [`StateStore::write`] blocks while too much is queued.
//! - A checkpoint that would not fit on the disk is put off before anything of it is written.
//! - A returned body matches the requested hash. Reading a damaged or missing body fails without affecting anything
//!   else.

pub(crate) mod bodies;
pub(crate) mod building;
pub(crate) mod damage;
pub(crate) mod db;
pub(crate) mod files;
pub(crate) mod generation;
mod pace;
pub(crate) mod pending;
mod readable;
pub(crate) mod rewrite;
pub(crate) mod rows;
pub(crate) mod table;
#[cfg(test)]
mod tests;
mod writer;

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_machine::disk_space::QUEUE_BYTES_MAX;

use super::disk_reservations::{Reservation, Room};
use super::pins::Pins;
use super::queue::{LOOK_EVERY, Queue, Thread, finish_all};
use super::shortage::Work;
use super::{DataDir, Done, StoreError, legacy, locked};
use bodies::{BodyChange, Hash};
use building::Building;
use damage::Damage;
use generation::{Generation, check_row};
use pending::{RowChange, row_weight};
use readable::Readable;
use rewrite::{Contents, Terms};
use rows::LARGE_BYTES;
use table::Row;
use writer::Writer;

/// In the queue's size, one body byte counts as this many row bytes. Rows are in memory anyway, so queueing them is
/// cheap. Queued bodies take extra memory, so the weight makes a few bodies fill the queue.
const BODY_WEIGHT: usize = 8;

/// A shared handle to the state. Dropping the last clone calls [`StateStore::shutdown`].
#[derive(Clone)]
pub struct StateStore(Arc<Handle>);

struct Handle {
    shared: Arc<Shared>,
    writer: Mutex<Option<Thread>>,
}

struct Shared {
    dir: DataDir,
    queue: Queue<Job>,
    synced_index: AtomicU64,
    checkpoints: AtomicU64,
    rewrites: AtomicU64,
    /// Total size in bytes of the writes that the writer thread has not processed yet.
    queued_bytes: AtomicU64,
    /// The size of the database on disk.
    disk_bytes: AtomicU64,
    /// Callbacks that wait for the checkpoint that is being written.
    in_flight: Mutex<Vec<Done>>,
    readable: Arc<Readable>,
    room: Room,
    /// See [`StateStore::holds_too_much`].
    holds_too_much: AtomicBool,
    /// Whether bodies stay on disk only because there is no room to record their removal. A rewrite drops them.
    keeps_removed_bodies: AtomicBool,
    /// Set by [`StateStore::stop`].
    is_stopping: AtomicBool,
    damage: Damage,
    pins: Pins,
    /// The number of the next generation that is built.
    next_generation: AtomicU64,
}

enum Job {
    Write {
        rows: Vec<RowChange>,
        bodies: Vec<BodyChange>,
        header: Row,
        applied_index: u64,
        bytes: u64,
        weight: usize,
    },
    Sync(Done),
    Swap(Box<Generation>, Done),
    Mend(Hash, Arc<[u8]>, Done),
    Rewrite(Box<dyn Contents>, Terms),
}

impl StateStore {
    /// A body larger than this many bytes needs its own file, and therefore an inode.
    pub const FILE_BYTES_MIN: u64 = LARGE_BYTES as u64;

    /// Opens the state of a data directory and reads all rows, or creates an empty state if the directory never had
    /// one. First migrates a directory from an older release.
    ///
    /// Returns the rows in key order, including the header row. Blocks for reading and a few syncs.
    pub fn open(dir: &DataDir) -> Result<(Self, Vec<Row>), StoreError> {
        legacy::migrate(dir)?;
        let number = dir.layout().generation;
        let (generation, rows) = if number == 0 {
            let generation = Generation::create(dir, 1)?;
            dir.set_layout(|layout| layout.generation = 1)
                .map_err(StoreError::io("write CURRENT in", dir.path()))?;
            (generation, Vec::new())
        } else {
            damage::loading(&dir.state_path(number), || Generation::open(dir, number))?
        };
        let (pins, disk_bytes) = (Pins::default(), generation.bodies.db().disk_bytes());
        let applied_index = generation.applied_index;
        pins.publish(applied_index);
        let shared = Arc::new(Shared {
            dir: dir.clone(),
            queue: Queue::new(),
            synced_index: AtomicU64::new(applied_index),
            checkpoints: AtomicU64::new(0),
            rewrites: AtomicU64::new(0),
            queued_bytes: AtomicU64::new(0),
            disk_bytes: AtomicU64::new(disk_bytes.map_err(StoreError::io("look at", dir.path()))?),
            in_flight: Mutex::new(Vec::new()),
            readable: Arc::new(Readable::new(generation.bodies.clone())),
            room: Room::new(dir.clone()),
            holds_too_much: AtomicBool::new(false),
            keeps_removed_bodies: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            damage: Damage::default(),
            pins,
            next_generation: AtomicU64::new(generation.number + 1),
        });
        let weak = Arc::downgrade(&shared);
        dir.fault().listen(Box::new(move || {
            if let Some(shared) = weak.upgrade() {
                shared.fail_all();
            }
        }));
        let writer = Writer::new(shared.clone(), generation);
        let writer = Thread::spawn("store-state", dir.fault().clone(), move || writer.run())
            .map_err(StoreError::io("start a thread for", dir.path()))?;
        let handle = Handle { shared, writer: Mutex::new(Some(writer)) };
        Ok((Self(Arc::new(handle)), rows))
    }

    /// Queues the effects of the log entries up to `applied_index` as one atomic write: the changed rows, the added and
    /// removed bodies, and the matching header row.
    ///
    /// Returns before anything is on disk, but blocks while too much is queued. Fails if the store has failed, or if a
    /// key is longer than 8 KiB.
    pub fn write(
        &self,
        rows: Vec<RowChange>,
        bodies: Vec<BodyChange>,
        header_row: Row,
        applied_index: u64,
    ) -> io::Result<()> {
        let shared = &self.0.shared;
        let fault = shared.dir.fault();
        fault.check()?;
        for RowChange { key, value, .. } in &rows {
            check_row(key, value.as_ref().map_or(0, |value| value.len()))
                .map_err(|cause| fault.fail("write a state row", &cause))?;
        }
        for (hash, bytes) in &bodies {
            check_row(hash, bytes.as_ref().map_or(0, |bytes| bytes.len()))
                .map_err(|cause| fault.fail("write a body", &cause))?;
        }
        shared.readable.add(&bodies, applied_index);
        let (bytes, weight) =
            (weight(&rows, &bodies, 1) as u64, weight(&rows, &bodies, BODY_WEIGHT));
        shared.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        let job = Job::Write { rows, bodies, header: header_row, applied_index, bytes, weight };
        let pushed = shared.queue.push_bounded(job, weight, QUEUE_BYTES_MAX);
        pushed.map_err(|_| shared.closed())
    }

    /// Whether so much is queued that [`StateStore::write`] would block.
    pub fn is_full(&self) -> bool {
        self.0.shared.queue.is_full(QUEUE_BYTES_MAX)
    }

    /// Blocks until the next [`StateStore::write`] will not.
    pub(crate) fn wait_for_room(&self) {
        self.0.shared.queue.wait_for_room(QUEUE_BYTES_MAX);
    }

    /// Whether the queue is half full, so that bulk work should wait.
    pub(crate) fn is_behind(&self) -> bool {
        self.0.shared.queue.is_full(QUEUE_BYTES_MAX / 2)
    }

    /// Total size in bytes of the rows and bodies that wait for the disk. Excludes the few that are already collected
    /// for the next checkpoint.
    pub fn unsynced_bytes(&self) -> u64 {
        self.0.shared.queued_bytes.load(Ordering::Relaxed)
    }

    /// How long [`StateStore::write`] has been waiting for the disk; zero if it is not waiting.
    pub fn full_for(&self) -> Duration {
        self.0.shared.queue.full_for()
    }

    /// Returns the registry of pins. Callers must report each newly published state to it, and must pin a state before
    /// they read its bodies.
    pub fn pins(&self) -> &Pins {
        &self.0.shared.pins
    }

    /// Reads a body that a pinned state refers to, and verifies its hash. Blocks for disk IO.
    ///
    /// An `InvalidData` error means that this node's copy of the body is damaged or missing. Everything else stays
    /// readable.
    pub fn body(&self, hash: &Hash) -> io::Result<Arc<[u8]>> {
        let shared = &self.0.shared;
        shared.dir.fault().check()?;
        let read = shared.readable.read(hash);
        let body = read.and_then(|body| body.ok_or_else(|| shared.readable.missing(hash).into()));
        shared.damage.note(hash, &body);
        body
    }

    /// Whether this node's copy of the body was found damaged when it was last read.
    pub fn is_damaged(&self, hash: &Hash) -> bool {
        self.0.shared.damage.is_known(hash)
    }

    /// Returns the hashes of the bodies that were found damaged on this node when last read.
    pub fn damaged(&self) -> Vec<Hash> {
        self.0.shared.damage.known()
    }

    /// Rewrites a body if this node's copy is known to be damaged. The body is durable when `done` is called with
    /// success.
    pub fn mend_body(&self, bytes: Arc<[u8]>, done: Done) {
        let hash = *blake3::hash(&bytes).as_bytes();
        if self.is_damaged(&hash) {
            self.0.shared.submit(Job::Mend(hash, bytes, done))
        } else {
            done(Ok(()))
        }
    }

    /// Calls `listener` with a description of each damaged body that is found. The listener must not block.
    pub fn on_damage(&self, listener: Box<dyn Fn(&str) + Send + Sync>) {
        self.0.shared.damage.listen(listener);
    }

    /// The last applied index that is durable in this database. The log may be purged up to it.
    pub fn synced_index(&self) -> u64 {
        self.0.shared.synced_index.load(Ordering::Acquire)
    }

    /// Requests a checkpoint of all earlier writes. They are durable when `done` is called with success.
    ///
    /// `StorageFull` means that the checkpoint is put off until there is room. The store stays usable.
    pub fn sync(&self, done: Done) {
        self.0.shared.submit(Job::Sync(done));
    }

    /// How many checkpoints were made since the state was opened.
    pub fn checkpoints(&self) -> u64 {
        self.0.shared.checkpoints.load(Ordering::Relaxed)
    }

    /// How many rewrites were completed since the state was opened.
    pub(crate) fn rewrites(&self) -> u64 {
        self.0.shared.rewrites.load(Ordering::Relaxed)
    }

    /// The size of the database on disk in bytes, as of the last checkpoint. Excludes large bodies.
    pub fn disk_bytes(&self) -> u64 {
        self.0.shared.disk_bytes.load(Ordering::Relaxed)
    }

    /// Reclaims disk space by copying `state` to a new database in the background, while writes continue. Gives up
    /// before the free disk space falls below `spare_bytes`.
    ///
    /// Does nothing if a rewrite is in progress, if no row or body has changed since the last one began, or if `state`
    /// does not match the last write to this store.
    pub fn rewrite(&self, state: Box<dyn Contents>, spare_bytes: u64) {
        self.rewrite_on(Terms { spare_bytes, ..Terms::default() }, state);
    }

    /// Like [`StateStore::rewrite`], but does nothing unless the rewrite pays and its space can be reserved.
    pub(crate) fn rewrite_on(&self, terms: Terms, state: Box<dyn Contents>) {
        if self.0.shared.rewrite_pays(terms) {
            self.0.shared.submit(Job::Rewrite(state, terms));
        }
    }

    /// The free space of the store's disk.
    pub(crate) fn room(&self) -> &Room {
        &self.0.shared.room
    }

    /// Reserves space for a snapshot, or fails with `StorageFull`. Blocks for disk IO.
    pub(crate) fn reserve(&self, bytes: u64) -> io::Result<Reservation> {
        Ok(self.room().reserve(Work::Snapshot, bytes)??)
    }

    /// Whether a checkpoint that waits for space holds so much memory that the node must take no more entries.
    pub(crate) fn holds_too_much(&self) -> bool {
        self.0.shared.holds_too_much.load(Ordering::Relaxed)
    }

    /// Starts building a new state, to be filled and then installed. Blocks for a few syncs.
    ///
    /// The build fails with `StorageFull` before it fills the disk.
    pub fn build(&self) -> io::Result<Building> {
        let shared = &self.0.shared;
        shared.dir.fault().check()?;
        let number = shared.next_generation.fetch_add(1, Ordering::Relaxed);
        Building::begin(&shared.dir, number, building::leaving(shared.dir.clone(), 0))
    }

    /// Replaces the whole stored state with the state as of `applied_index`. The new state consists of the header
    /// row, the `rows` that follow it in key order, and the bodies already added to `building`.
    ///
    /// The new state is synced, read back and compared with the input. Then one rename activates it, so a crash or an
    /// error leaves either the old state or the new one. If `rows` yields an error, the old state stays in use. Blocks
    /// until done. The caller must not write to the store during this call.
    pub fn install(
        &self,
        mut building: Building,
        rows: impl Iterator<Item = io::Result<Row>>,
        header_row: Row,
        applied_index: u64,
    ) -> io::Result<()> {
        let shared = &self.0.shared;
        shared.dir.fault().check()?;
        for row in [Ok(header_row)].into_iter().chain(rows) {
            let (key, value) = row?;
            building.put_row(&key, &value)?;
        }
        building.verify()?;
        let generation = building.finish(applied_index)?;
        let (send, receive) = std::sync::mpsc::channel();
        let done: Done = Box::new(move |outcome| {
            // The receiver below stops waiting only after a fault, so a failed send can be ignored.
            let _ = send.send(outcome);
        });
        shared.submit(Job::Swap(Box::new(generation), done));
        loop {
            match receive.recv_timeout(LOOK_EVERY) {
                Ok(outcome) => return outcome,
                Err(RecvTimeoutError::Timeout) => shared.dir.fault().check()?,
                Err(RecvTimeoutError::Disconnected) => return Err(shared.closed()),
            }
        }
    }

    /// Like [`StateStore::shutdown`], but drops a backlog of more than one checkpoint. The log has its entries.
    /// Also closes the database, and fails if its last sync or any earlier one has failed.
    pub(crate) fn stop(&self) -> io::Result<()> {
        self.0.shared.is_stopping.store(true, Ordering::Relaxed);
        self.shutdown();
        self.0.shared.readable.close();
        self.0.shared.dir.fault().check()
    }

    /// Writes a final checkpoint, if it fits, and ends the thread. Later calls fail. Blocks.
    ///
    /// The database is closed when the last clone is dropped.
    pub fn shutdown(&self) {
        self.0.shutdown();
    }
}

impl Handle {
    fn shutdown(&self) {
        self.shared.queue.close();
        if let Some(writer) = locked(&self.writer).take() {
            writer.join(self.shared.dir.fault());
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shutdown();
    }
}

impl Shared {
    fn rewrite_pays(&self, terms: Terms) -> bool {
        self.disk_bytes.load(Ordering::Relaxed) > terms.above_bytes
            || self.keeps_removed_bodies.load(Ordering::Relaxed)
    }

    fn submit(&self, job: Job) {
        if let Err(job) = self.queue.push(job) {
            job.finish(Err(self.closed()));
        } else if self.dir.fault().text().is_some() {
            self.fail_all();
        }
    }

    fn closed(&self) -> io::Error {
        let text = self.dir.fault().text();
        io::Error::other(text.unwrap_or_else(|| "the state store is closed".to_owned()))
    }

    /// Passes `outcome` to every callback that is waiting for the current checkpoint.
    fn finish(&self, outcome: &io::Result<()>) {
        finish_all(&self.in_flight, outcome, self.dir.fault());
    }

    /// Fails all waiting jobs from the calling thread, because the writer thread may be stuck inside sled.
    fn fail_all(&self) {
        self.queue.close();
        let queued = self.queue.take(Some(Duration::ZERO)).jobs;
        self.finish(&Err(self.closed()));
        for job in queued {
            job.finish(Err(self.closed()));
        }
    }
}

impl Job {
    fn finish(self, outcome: io::Result<()>) {
        match self {
            Self::Write { .. } | Self::Rewrite(..) => {}
            Self::Sync(done) | Self::Swap(_, done) | Self::Mend(_, _, done) => done(outcome),
        }
    }
}

/// Estimates the bytes that a write takes in the queue, counting each body byte `body_weight` times.
fn weight(rows: &[RowChange], bodies: &[BodyChange], body_weight: usize) -> usize {
    let of_body = |(hash, bytes): &BodyChange| {
        row_weight(hash, None) + bytes.as_ref().map_or(0, |bytes| bytes.len() * body_weight)
    };
    let of_row = |row: &RowChange| row_weight(&row.key, row.value.as_deref());
    rows.iter().map(of_row).sum::<usize>() + bodies.iter().map(of_body).sum::<usize>()
}
