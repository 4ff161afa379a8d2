//! The store of a simulated node, in memory, with what a disk may do to it.
//!
//! The model is that of `store`: one writer for the log, which makes whatever waits durable with
//! one sync, and one for the state's rows, which makes a checkpoint now and then. A sync takes time,
//! and what no sync has covered is at the mercy of a crash: some first part of it is there
//! afterwards, perhaps none, perhaps all; the write at its end may be torn, so that only its first
//! entries are there. What a sync has covered is there.
//!
//! Invariant, as of the real store: after a crash the log is a prefix of what was written, which
//! contains everything that was acknowledged; rows and bodies are those of one applied index.

mod log;
mod state;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::runtime::{self, locked};
pub(crate) use crate::store::boot_count::HeardOf;
use crate::store::boot_count::{BootRecord, Heard};
pub(crate) use crate::store::pins::{Pin, Pins};
pub(crate) use log::LogStore;
pub(crate) use state::{Building, StateStore};

/// What a sync of a disk in order takes.
const SYNC: Range<Duration> = Duration::from_micros(100)..Duration::from_millis(3);
/// One sync in so many takes much longer: the disk was busy.
const STALL_ONE_IN: u32 = 500;
const STALL: Range<Duration> = Duration::from_millis(20)..Duration::from_millis(400);

/// Called once with the outcome of a durable write; see `store`.
pub(crate) type Done = Box<dyn FnOnce(io::Result<()>) + Send>;
/// Key and value of a row.
pub(crate) type Row = (Arc<[u8]>, Arc<[u8]>);
/// A change of a row: its key, and its new value unless it was removed.
pub(crate) struct RowChange {
    pub(crate) key: Arc<[u8]>,
    pub(crate) value: Option<Arc<[u8]>>,
    pub(crate) is_new: bool,
}
/// What a body is found by.
pub(crate) type Hash = [u8; 32];
/// A body that comes, or without bytes goes.
pub(crate) type BodyChange = (Hash, Option<Arc<[u8]>>);
/// Nothing here keeps a store from opening.
pub(crate) type StoreError = std::convert::Infallible;
/// Recording a boot never fails either.
pub(crate) type DirError = std::convert::Infallible;

/// Failed syncs are not simulated.
pub(crate) mod sync {
    pub(crate) fn failed() -> Option<String> {
        None
    }
}

/// What is on one node's disk; clones share it. It outlives the node's processes.
#[derive(Clone)]
pub(crate) struct DataDir(Arc<Mutex<Platter>>);

struct Platter {
    random: SmallRng,
    log: LogImage,
    /// Written, and not yet covered by a sync; the oldest first.
    unsynced: VecDeque<Work>,
    rows: BTreeMap<Arc<[u8]>, Arc<[u8]>>,
    bodies: BTreeMap<Hash, Arc<[u8]>>,
    applied_index: u64,
    /// The checkpoint that is being written.
    checkpoint: Option<Pending>,
    /// Multiplies what syncs take.
    slowness: u32,
    /// No sync ends before this time of the simulation.
    stalled_until: Duration,
    /// Drawn when the disk was new.
    incarnation: u64,
    /// Whether another disk has been where this one is, so that it may lack what that one had.
    may_lack: bool,
    /// Both durable at once: the real store returns only then.
    boot: BootRecord,
    heard: Heard,
}

impl DataDir {
    /// An empty disk, known by this incarnation.
    pub(crate) fn new(seed: u64, incarnation: u64) -> DataDir {
        DataDir(Arc::new(Mutex::new(Platter {
            random: SmallRng::seed_from_u64(seed),
            log: LogImage::default(),
            unsynced: VecDeque::new(),
            rows: BTreeMap::new(),
            bodies: BTreeMap::new(),
            applied_index: 0,
            checkpoint: None,
            slowness: 1,
            stalled_until: Duration::ZERO,
            incarnation,
            may_lack: false,
            boot: BootRecord::default(),
            heard: Heard::default(),
        })))
    }

    /// The same disk for a machine that had another one.
    pub(super) fn in_place_of_another(self) -> DataDir {
        self.lock().may_lack = true;
        self
    }

    /// A copy for the same machine, of what a crash would leave now.
    pub(super) fn copy(&self) -> DataDir {
        let mut platter = self.lock();
        let seed = platter.random.random();
        let copy = Platter {
            random: SmallRng::seed_from_u64(seed),
            log: platter.log.clone(),
            unsynced: platter.unsynced.clone(),
            rows: platter.rows.clone(),
            bodies: platter.bodies.clone(),
            applied_index: platter.applied_index,
            checkpoint: platter.checkpoint.clone(),
            slowness: 1,
            stalled_until: Duration::ZERO,
            incarnation: platter.incarnation,
            may_lack: true,
            boot: BootRecord { is_copy: true, ..platter.boot.clone() },
            heard: platter.heard.clone(),
        };
        drop(platter);
        let copy = DataDir(Arc::new(Mutex::new(copy)));
        copy.crash();
        copy
    }

    pub(super) fn may_lack(&self) -> bool {
        self.lock().may_lack
    }

    /// What no crash takes of the entry at this index.
    pub(super) fn entry(&self, index: u64) -> Kept {
        let platter = self.lock();
        let is_purged = platter.log.purged.as_ref().is_some_and(|(purged, _)| *purged >= index);
        match platter.log.entries.get(&index) {
            Some(entry) => Kept::Entry(entry.clone()),
            None if is_purged || platter.applied_index >= index => Kept::InTheState,
            None => Kept::Nothing,
        }
    }

    /// The index of the last entry that was ever written here, synced or not.
    pub(super) fn last_index(&self) -> u64 {
        let platter = self.lock();
        let unsynced = platter.unsynced.iter().filter_map(|work| match work {
            Work::Append(entries) => entries.last().map(|(index, _)| *index),
            Work::Vote(_) | Work::Committed(_) | Work::Truncate(_) | Work::Purge(..) => None,
        });
        let synced = platter.log.entries.last_key_value().map(|(index, _)| *index);
        unsynced.chain(synced).max().unwrap_or(0).max(platter.applied_index)
    }

    /// Counts another boot of this disk; see `store`.
    pub(crate) fn begin_boot(&self) -> Result<u64, DirError> {
        Ok(self.lock().boot.begin())
    }

    pub(crate) fn incarnation(&self) -> u64 {
        self.lock().incarnation
    }

    /// Whether this is a copy, and nobody has accepted that yet.
    pub(crate) fn is_copy(&self) -> bool {
        self.lock().boot.is_copy
    }

    /// Accepts a copy if it was `moved`; see `store`. Whoever starts a node looks at `is_copy`.
    pub(crate) fn check_place(&self, moved: bool) -> Result<(), DirError> {
        self.lock().boot.is_copy &= !moved;
        Ok(())
    }

    /// Notes for good that this disk has forgotten what its node promised; see `store`.
    pub(crate) fn set_forgot(&self, why: &str) -> Result<(), DirError> {
        self.lock().boot.forget(why);
        Ok(())
    }

    /// Why its node may never vote or acknowledge again.
    pub(crate) fn forgot(&self) -> Option<String> {
        self.lock().boot.forgot.clone()
    }

    /// The latest that was heard of a node.
    pub(crate) fn heard(&self, node: u64) -> Option<HeardOf> {
        self.lock().heard.of(node)
    }

    /// Remembers what was heard of a node, if it is news; see `store`.
    pub(crate) fn hear(&self, node: u64, heard: HeardOf) -> io::Result<()> {
        let all = &mut self.lock().heard;
        if all.is_news(node, &heard) {
            all.0.insert(node, heard);
        }
        Ok(())
    }

    /// For messages only.
    pub(crate) fn state_dir(&self) -> std::path::PathBuf {
        "state".into()
    }

    /// Remembers what was heard of several nodes; see `store`.
    pub(crate) fn hear_all(&self, heard: &[(u64, HeardOf)]) -> std::io::Result<()> {
        heard.iter().try_for_each(|(node, heard)| self.hear(*node, *heard))
    }

    /// Makes every sync take so many times as long from now on.
    pub(crate) fn set_slowness(&self, slowness: u32) {
        self.lock().slowness = slowness;
    }

    /// Lets no sync that begins from now on end within this time.
    pub(crate) fn stall(&self, lasts: Duration) {
        self.lock().stalled_until = runtime::since_start() + lasts;
    }

    /// What the end of the process or of the power makes of what was not synced. Call it once the
    /// process is dead.
    pub(crate) fn crash(&self) {
        let mut platter = self.lock();
        let platter = &mut *platter;
        let unsynced = std::mem::take(&mut platter.unsynced);
        let survive = match platter.random.random_range(0..3) {
            0 => 0,
            1 => unsynced.len(),
            _ => platter.random.random_range(0..=unsynced.len()),
        };
        let mut unsynced = unsynced.into_iter();
        for work in unsynced.by_ref().take(survive) {
            platter.log.apply(&work);
        }
        if let Some(Work::Append(mut entries)) = unsynced.next() {
            let torn_at = platter.random.random_range(0..=entries.len());
            entries.truncate(torn_at);
            platter.log.apply(&Work::Append(entries));
        }
        if let Some(checkpoint) = platter.checkpoint.take()
            && platter.random.random_bool(0.5)
        {
            platter.take_checkpoint(checkpoint);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Platter> {
        locked(&self.0)
    }

    fn sync_time(&self) -> Duration {
        let mut platter = self.lock();
        let range = if platter.random.random_ratio(1, STALL_ONE_IN) { STALL } else { SYNC };
        let stalled = platter.stalled_until.saturating_sub(runtime::since_start());
        stalled + platter.random.random_range(range) * platter.slowness
    }
}

impl Platter {
    fn take_checkpoint(&mut self, checkpoint: Pending) {
        for (key, value) in checkpoint.rows {
            match value {
                Some(value) => drop(self.rows.insert(key, value)),
                None => drop(self.rows.remove(&key)),
            }
        }
        for (hash, bytes) in checkpoint.bodies {
            match bytes {
                Some(bytes) => drop(self.bodies.insert(hash, bytes)),
                None => drop(self.bodies.remove(&hash)),
            }
        }
        self.applied_index = checkpoint.applied_index;
    }
}

/// What a disk has of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kept {
    Nothing,
    Entry(Bytes),
    /// No longer as an entry, but what came of it.
    InTheState,
}

/// A log as it is after some writes.
#[derive(Clone, Default)]
struct LogImage {
    vote: Option<Vec<u8>>,
    committed: Option<Vec<u8>>,
    purged: Option<(u64, Vec<u8>)>,
    entries: BTreeMap<u64, Bytes>,
}

/// One write to the log.
#[derive(Clone)]
enum Work {
    Append(Vec<(u64, Bytes)>),
    Vote(Vec<u8>),
    Committed(Vec<u8>),
    Truncate(u64),
    Purge(u64, Vec<u8>),
}

impl LogImage {
    fn apply(&mut self, work: &Work) {
        match work {
            Work::Append(entries) => {
                for (index, entry) in entries {
                    let next = self.entries.last_key_value().map(|(last, _)| last + 1);
                    let purged = self.purged.as_ref().map(|(purged, _)| purged + 1);
                    let expected = next.or(purged).unwrap_or(*index);
                    assert_eq!(*index, expected, "entries follow the log");
                    self.entries.insert(*index, entry.clone());
                }
            }
            Work::Vote(vote) => self.vote = Some(vote.clone()),
            Work::Committed(committed) => self.committed = Some(committed.clone()),
            Work::Truncate(index) => drop(self.entries.split_off(index)),
            Work::Purge(index, purged) => {
                self.entries = self.entries.split_off(&(index + 1));
                self.purged = Some((*index, purged.clone()));
            }
        }
    }

    fn start(&self) -> LogStart {
        let last = self.entries.last_key_value();
        LogStart {
            vote: self.vote.clone(),
            committed: self.committed.clone(),
            purged: self.purged.as_ref().map(|(_, purged)| purged.clone()),
            last_index: last.map(|(index, _)| *index),
            last_entry: last.map(|(_, entry)| entry.clone()),
        }
    }
}

/// What the log held when it was opened; see `store`.
pub(crate) struct LogStart {
    pub(crate) vote: Option<Vec<u8>>,
    pub(crate) committed: Option<Vec<u8>>,
    pub(crate) purged: Option<Vec<u8>>,
    pub(crate) last_index: Option<u64>,
    pub(crate) last_entry: Option<Bytes>,
}

/// What the next checkpoint will write.
#[derive(Clone, Default)]
struct Pending {
    rows: BTreeMap<Arc<[u8]>, Option<Arc<[u8]>>>,
    bodies: BTreeMap<Hash, Option<Arc<[u8]>>>,
    applied_index: u64,
}
