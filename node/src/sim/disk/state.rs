//! The state store of a simulated node: holds rows and object bodies, and writes them to its disk in checkpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;

use super::{BodyChange, DataDir, Done, Hash, Pending, Pins, Row, RowChange, StoreError};
use crate::runtime::{self, locked};

/// The interval between checkpoints of the rows.
const CHECKPOINT_EVERY: Duration = Duration::from_millis(500);

/// Removed bodies, each with the index at which it was removed.
type Leaving = BTreeMap<Hash, (Arc<[u8]>, u64)>;

/// The simulated state store, which holds the rows and object bodies of a running node.
#[derive(Clone)]
pub(crate) struct StateStore(Arc<OpenRows>);

struct OpenRows {
    dir: DataDir,
    pending: Mutex<Pending>,
    pins: Pins,
    /// Bodies that no row refers to, kept for readers of earlier states.
    leaving: Mutex<Leaving>,
    waiting: Mutex<Vec<Done>>,
    synced_index: AtomicU64,
    urgent: Notify,
}

impl StateStore {
    /// Mirrors the constant in `store`. The simulation itself uses no files.
    pub(crate) const FILE_BYTES_MIN: u64 = 128 << 10;

    pub(crate) fn open(dir: &DataDir) -> Result<(StateStore, Vec<Row>), StoreError> {
        let (rows, applied_index) = {
            let platter = dir.lock();
            let rows = platter.rows.iter().map(|(key, value)| (key.clone(), value.clone()));
            (rows.collect(), platter.applied_index)
        };
        let pins = Pins::default();
        pins.publish(applied_index);
        let open = Arc::new(OpenRows {
            dir: dir.clone(),
            pending: Mutex::default(),
            pins,
            leaving: Mutex::default(),
            waiting: Mutex::default(),
            synced_index: AtomicU64::new(applied_index),
            urgent: Notify::new(),
        });
        runtime::spawn(Arc::clone(&open).write());
        Ok((StateStore(open), rows))
    }

    pub(crate) fn write(
        &self,
        batch: Vec<RowChange>,
        bodies: Vec<BodyChange>,
        header_row: Row,
        applied_index: u64,
    ) -> io::Result<()> {
        self.0.leave(bodies.iter().filter(|(_, bytes)| bytes.is_none()), applied_index);
        let mut pending = locked(&self.0.pending);
        let header = RowChange { key: header_row.0, value: Some(header_row.1), is_new: false };
        for RowChange { key, value, .. } in batch.into_iter().chain([header]) {
            pending.rows.insert(key, value);
        }
        pending.bodies.extend(bodies);
        pending.applied_index = applied_index;
        Ok(())
    }

    /// Always false: the simulated write queue is unbounded, so a write never blocks.
    pub(crate) fn is_full(&self) -> bool {
        false
    }

    pub(crate) fn full_for(&self) -> Duration {
        Duration::ZERO
    }

    pub(crate) fn wait_for_room(&self) {}

    /// Stands for the time that a large entry or a full queue takes on a real node.
    pub(crate) async fn stall(&self) {
        let left = self.0.dir.lock().applies_from.saturating_sub(runtime::since_start());
        if !left.is_zero() {
            runtime::sleep(left).await;
        }
    }

    /// Always false, for the same reason.
    pub(crate) fn is_behind(&self) -> bool {
        false
    }

    /// Returns the readers' pins. A pin keeps the object bodies of an older state from being deleted; see `store`.
    pub(crate) fn pins(&self) -> &Pins {
        &self.0.pins
    }

    /// Reads an object body by its hash. The caller must have pinned a state that refers to the body.
    pub(crate) fn body(&self, hash: &Hash) -> io::Result<Arc<[u8]>> {
        let bytes = self.0.body(hash).ok_or_else(|| io::Error::other("a body is not there"))?;
        assert_eq!(blake3::hash(&bytes).as_bytes(), hash, "a body has its hash");
        Ok(bytes)
    }

    /// A simulated disk is never full.
    pub(crate) fn reserve(&self, _bytes: u64) -> io::Result<Reservation> {
        Ok(Reservation)
    }

    /// Starts building a new state; see `store`.
    pub(crate) fn build(&self) -> io::Result<Building> {
        Ok(Building::default())
    }

    /// The last applied index that survives a crash.
    pub(crate) fn synced_index(&self) -> u64 {
        self.0.synced_index.load(Ordering::Relaxed)
    }

    pub(crate) fn sync(&self, done: Done) {
        locked(&self.0.waiting).push(done);
        self.0.urgent.notify_one();
    }

    /// Replaces all rows with a snapshot, atomically and durably.
    pub(crate) fn install(
        &self,
        building: Building,
        rows: impl Iterator<Item = io::Result<Row>>,
        header_row: Row,
        applied_index: u64,
    ) -> io::Result<()> {
        let rows = rows.chain([Ok(header_row)]).collect::<io::Result<_>>()?;
        // Keep all bodies of the old state in memory, because readers that pinned that state may still need them.
        self.0.leave_all(applied_index);
        *locked(&self.0.pending) = Pending::default();
        let mut platter = self.0.dir.lock();
        platter.rows = rows;
        platter.bodies = building.bodies;
        platter.applied_index = applied_index;
        platter.checkpoint = None;
        drop(platter);
        self.0.synced_index.store(applied_index, Ordering::Relaxed);
        Ok(())
    }
}

/// A state under construction; see `store`.
#[derive(Default)]
pub(crate) struct Building {
    bodies: BTreeMap<Hash, Arc<[u8]>>,
    hashes: BTreeSet<Hash>,
}

/// Disk space for a build; see `store`.
pub(crate) struct Reservation;

impl Building {
    pub(crate) fn hold(&mut self, _: Reservation) {}

    pub(crate) fn put_body(&mut self, bytes: &[u8]) -> io::Result<Hash> {
        let hash = *blake3::hash(bytes).as_bytes();
        self.bodies.insert(hash, bytes.into());
        self.hashes.insert(hash);
        Ok(hash)
    }

    pub(crate) fn bodies(&self) -> &BTreeSet<Hash> {
        &self.hashes
    }
}

impl OpenRows {
    /// Keeps removed bodies in memory until no reader needs them.
    fn leave<'a>(&self, bodies: impl Iterator<Item = &'a BodyChange>, applied_index: u64) {
        for (hash, _) in bodies {
            if let Some(bytes) = self.body(hash) {
                locked(&self.leaving).insert(*hash, (bytes, applied_index));
            }
        }
        locked(&self.leaving).retain(|_, (_, at)| !self.pins.are_behind(*at));
    }

    fn leave_all(&self, applied_index: u64) {
        let mut all: BTreeSet<Hash> = locked(&self.pending).bodies.keys().copied().collect();
        {
            let platter = self.dir.lock();
            let checkpoint = platter.checkpoint.iter().flat_map(|pending| pending.bodies.keys());
            all.extend(platter.bodies.keys().chain(checkpoint));
        }
        let all: Vec<BodyChange> = all.into_iter().map(|hash| (hash, None)).collect();
        self.leave(all.iter(), applied_index);
    }

    fn body(&self, hash: &Hash) -> Option<Arc<[u8]>> {
        if let Some(bytes) = locked(&self.pending).bodies.get(hash).cloned().flatten() {
            return Some(bytes);
        }
        let on_disk = {
            let platter = self.dir.lock();
            let waits = platter.checkpoint.as_ref().and_then(|pending| pending.bodies.get(hash));
            waits.cloned().flatten().or_else(|| platter.bodies.get(hash).cloned())
        };
        on_disk.or_else(|| locked(&self.leaving).get(hash).map(|(bytes, _)| bytes.clone()))
    }

    /// The writer task, which writes a checkpoint whenever one is due or requested.
    async fn write(self: Arc<OpenRows>) {
        loop {
            let due = runtime::now() + CHECKPOINT_EVERY;
            // Wait until a checkpoint is due or is requested. The checkpoint is written in both cases.
            let _ = runtime::until(due, self.urgent.notified()).await;
            let waiting = std::mem::take(&mut *locked(&self.waiting));
            let pending = std::mem::take(&mut *locked(&self.pending));
            if !pending.rows.is_empty() {
                self.dir.lock().checkpoint = Some(pending);
                self.dir.sync().await;
                let mut platter = self.dir.lock();
                // The checkpoint is `None` if an installed snapshot has replaced it in the meantime.
                if let Some(checkpoint) = platter.checkpoint.take() {
                    platter.take_checkpoint(checkpoint);
                    self.synced_index.store(platter.applied_index, Ordering::Relaxed);
                }
            }
            for done in waiting {
                done(Ok(()));
            }
        }
    }
}
