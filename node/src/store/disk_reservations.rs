//! Shares the free space of a node's disk among the work that needs much of it, and remembers what waits.
//!
//! Work reserves space before it writes, because a write that fails stops the node. If the free space is not enough,
//! the work may borrow from the ballast. [`space`] has the amounts.
//!
//! Invariant: the same free bytes are never reserved twice.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use holdfast_machine::disk_space::{self, BALLAST_BYTES};

use super::dir::ballast;
use super::shortage::Shortage;
use super::shortage::Work;
use super::{DataDir, locked};

/// Work that has not asked again for this long no longer counts as waiting. A leader may give up its snapshot.
const WAIT_LASTS: Duration = Duration::from_secs(10);
/// The log may use one part in this many of the free space before the disk is measured again.
const CREDIT_SHARE: u64 = 16;

/// The free space of one data directory.
pub(crate) struct Room {
    dir: DataDir,
    /// Held while space is measured and then reserved, or the ballast changes.
    deciding: Mutex<()>,
    reserved: Arc<AtomicU64>,
    /// Bytes that the log may take without a new measurement.
    log_credit: AtomicU64,
    waits: Mutex<BTreeMap<Work, (Shortage, Instant)>>,
    has_ballast: AtomicBool,
    /// Lets a test pretend that no more than this is free.
    #[cfg(test)]
    pub(crate) free_bytes_max: AtomicU64,
}

/// Space that other work must leave free until this value is dropped.
#[derive(Debug, Default)]
pub(crate) struct Reservation {
    bytes: u64,
    reserved: Arc<AtomicU64>,
}

impl Room {
    pub(super) fn new(dir: DataDir) -> Room {
        Room {
            deciding: Mutex::default(),
            reserved: Arc::default(),
            log_credit: AtomicU64::new(0),
            waits: Mutex::default(),
            has_ballast: AtomicBool::new(ballast::is_complete(dir.path())),
            dir,
            #[cfg(test)]
            free_bytes_max: AtomicU64::new(u64::MAX),
        }
    }

    /// Reserves `bytes`, or notes that the work waits for them. Blocks for disk IO.
    pub(crate) fn reserve(
        &self,
        work: Work,
        bytes: u64,
    ) -> io::Result<Result<Reservation, Shortage>> {
        // Half of the ballast stays for a start. Only a rewrite may take that, because it gives more back.
        let (leaves, ballast_stays) = match work {
            Work::Checkpoint => (disk_space::STATE_LEAVES, BALLAST_BYTES / 4 * 3),
            Work::Rewrite => (disk_space::STATE_LEAVES, 0),
            Work::Snapshot => (disk_space::STATE_LEAVES, BALLAST_BYTES / 2),
            Work::Log => (disk_space::LOG_LEAVES, BALLAST_BYTES / 2),
        };
        let _deciding = locked(&self.deciding);
        let needed_bytes = bytes.saturating_add(leaves);
        let free_bytes = self.borrow(needed_bytes, ballast_stays)?;
        if free_bytes < needed_bytes {
            let shortage = Shortage { work, needed_bytes, free_bytes };
            // Nothing waits for a rewrite.
            if work != Work::Rewrite
                && locked(&self.waits).insert(work, (shortage, Instant::now())).is_none()
            {
                tracing::warn!("waiting for space: {shortage}");
            }
            return Ok(Err(shortage));
        }
        self.end_wait(work);
        if work == Work::Log {
            self.log_credit.store((free_bytes - needed_bytes) / CREDIT_SHARE, Ordering::Relaxed);
        }
        self.reserved.fetch_add(bytes, Ordering::Relaxed);
        Ok(Ok(Reservation { bytes, reserved: Arc::clone(&self.reserved) }))
    }

    /// The bytes that the state may take without borrowing. Blocks for disk IO.
    pub(crate) fn for_state(&self) -> io::Result<u64> {
        Ok(self.free_bytes()?.saturating_sub(disk_space::STATE_LEAVES))
    }

    /// Counts `bytes` against the last measurement. If that does not cover them, the log must reserve them.
    pub(crate) fn take_log_credit(&self, bytes: u64) -> bool {
        let take = |credit: u64| credit.checked_sub(bytes);
        self.log_credit.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }

    /// The waiting work that needs the most space.
    pub(crate) fn shortage(&self) -> Option<Shortage> {
        let waits = locked(&self.waits);
        let recent = waits.values().filter(|(_, asked)| asked.elapsed() < WAIT_LASTS);
        recent.map(|(shortage, _)| *shortage).max_by_key(|shortage| shortage.needed_bytes)
    }

    pub(super) fn end_wait(&self, work: Work) {
        locked(&self.waits).remove(&work);
    }

    /// Lends ballast to the log before the leader has to refuse deletes. Blocks for disk IO.
    pub(crate) fn lend_to_log(&self) -> io::Result<()> {
        // A hung disk may keep the lock, and must not keep its free space from being read.
        let Ok(_deciding) = self.deciding.try_lock() else { return Ok(()) };
        self.borrow(disk_space::STATE_LEAVES, BALLAST_BYTES / 2).map(drop)
    }

    /// Whether the ballast is complete.
    pub(crate) fn has_ballast(&self) -> bool {
        self.has_ballast.load(Ordering::Relaxed)
    }

    /// See [`DataDir::keep_ballast`]. Takes no space that work has reserved or waits for.
    pub(crate) fn keep_ballast(&self) -> io::Result<()> {
        let _deciding = locked(&self.deciding);
        if self.reserved.load(Ordering::Relaxed) == 0 && self.shortage().is_none() {
            self.has_ballast.store(self.dir.keep_ballast()?, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Returns the free bytes, after freeing ballast if that brings them up to `needed_bytes`.
    fn borrow(&self, needed_bytes: u64, ballast_stays: u64) -> io::Result<u64> {
        let free_bytes = self.free_bytes()?;
        if free_bytes >= needed_bytes
            || !ballast::lend(self.dir.path(), needed_bytes - free_bytes, ballast_stays)?
        {
            return Ok(free_bytes);
        }
        self.has_ballast.store(false, Ordering::Relaxed);
        self.free_bytes()
    }

    fn free_bytes(&self) -> io::Result<u64> {
        // In this order, bytes that are written meanwhile are counted twice instead of missed.
        let reserved = self.reserved.load(Ordering::Relaxed);
        let free_bytes = self.dir.free_bytes()?.saturating_sub(reserved);
        #[cfg(test)]
        let free_bytes = free_bytes.min(self.free_bytes_max.load(Ordering::Relaxed));
        let credit = free_bytes.saturating_sub(disk_space::LOG_LEAVES) / CREDIT_SHARE;
        self.log_credit.fetch_min(credit, Ordering::Relaxed);
        Ok(free_bytes)
    }
}

impl Reservation {
    /// Gives up a part, because the work has written that much.
    pub(super) fn spend(&mut self, bytes: u64) {
        let spent = bytes.min(self.bytes);
        self.bytes -= spent;
        self.reserved.fetch_sub(spent, Ordering::Relaxed);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.spend(u64::MAX);
    }
}
