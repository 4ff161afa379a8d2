//! The open log of a simulated node, and its writer.

use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use holdfast_machine::plant::{self, Plant};
use tokio::sync::Notify;

use super::{DataDir, Done, LogImage, LogStart, StoreError, Work};
use crate::liveness::patience::Peak;
use crate::runtime::{self, Instant, locked};

/// An open log.
#[derive(Clone)]
pub(crate) struct LogStore(Arc<OpenLog>);

struct OpenLog {
    dir: DataDir,
    /// The log as readers see it, including writes that are not yet synced.
    image: Mutex<LogImage>,
    /// The callbacks that wait for a sync, and since when, oldest first.
    waiting: Mutex<Vec<(Instant, Done)>>,
    peak: Peak,
    urgent: Notify,
}

impl LogStore {
    pub(crate) fn open(dir: &DataDir) -> Result<(LogStore, LogStart), StoreError> {
        let image = dir.lock().log.clone();
        let start = image.start();
        let open = Arc::new(OpenLog {
            dir: dir.clone(),
            image: Mutex::new(image),
            waiting: Mutex::default(),
            peak: Peak::default(),
            urgent: Notify::new(),
        });
        runtime::spawn(Arc::clone(&open).write());
        Ok((LogStore(open), start))
    }

    pub(crate) fn append(&self, entries: Vec<(u64, Bytes)>, done: Done) {
        self.submit(Work::Append(entries), Some(done));
    }

    pub(crate) fn bytes_in(&self, range: Range<u64>) -> u64 {
        let image = locked(&self.0.image);
        image.entries.range(range).map(|(_, entry)| entry.len() as u64).sum()
    }

    pub(crate) fn save_vote(&self, vote: Vec<u8>, done: Done) {
        self.submit(Work::Vote(vote), Some(done));
    }

    pub(crate) fn save_committed(&self, committed: Vec<u8>) {
        self.submit(Work::Committed(committed), None);
    }

    pub(crate) fn truncate_from(&self, index: u64, done: Done) {
        self.submit(Work::Truncate(index), Some(done));
    }

    pub(crate) fn purge_to(&self, index: u64, purged: Vec<u8>, done: Done) {
        self.submit(Work::Purge(index, purged), Some(done));
    }

    pub(crate) fn read(&self, range: Range<u64>, bytes_max: u64) -> io::Result<Vec<(u64, Bytes)>> {
        let image = locked(&self.0.image);
        let mut budget = bytes_max;
        let mut found = Vec::new();
        if range.start >= range.end {
            return Ok(found);
        }
        for (index, entry) in image.entries.range(range) {
            let bytes = entry.len() as u64;
            if bytes > budget && !found.is_empty() {
                break;
            }
            budget = budget.saturating_sub(bytes);
            found.push((*index, entry.clone()));
        }
        Ok(found)
    }

    pub(crate) fn sync_time(&self) -> Option<Duration> {
        None
    }

    pub(crate) fn sync_peak(&self) -> &Peak {
        &self.0.peak
    }

    pub(crate) fn unsynced_for(&self) -> Duration {
        locked(&self.0.waiting).first().map_or(Duration::ZERO, |(since, _)| since.elapsed())
    }

    pub(crate) fn since_any_sync(&self) -> Duration {
        runtime::since_start().saturating_sub(self.0.dir.lock().synced_at)
    }

    pub(crate) fn in_memory_from(&self) -> u64 {
        0
    }

    fn submit(&self, work: Work, done: Option<Done>) {
        let open = &self.0;
        locked(&open.image).apply(&work);
        open.dir.lock().unsynced.push_back(work);
        let Some(done) = done else { return };
        if plant::is(Plant::AcknowledgeBeforeSync) {
            return done(Ok(()));
        }
        locked(&open.waiting).push((runtime::now(), done));
        open.urgent.notify_one();
    }
}

impl OpenLog {
    /// Runs the writer task, which syncs all queued writes together (group commit), until the process dies.
    async fn write(self: Arc<OpenLog>) {
        loop {
            self.urgent.notified().await;
            let covered = self.dir.lock().unsynced.len();
            let (callbacks, began) = (locked(&self.waiting).len(), runtime::now());
            if callbacks == 0 {
                continue;
            }
            self.dir.sync().await;
            self.peak.note(began.elapsed());
            {
                let mut platter = self.dir.lock();
                for _ in 0..covered {
                    let work = platter.unsynced.pop_front().expect("only this task takes them");
                    platter.log.apply(&work);
                }
            }
            let synced: Vec<_> = locked(&self.waiting).drain(..callbacks).collect();
            for (_, done) in synced {
                done(Ok(()));
            }
        }
    }
}
