//! Metrics of the log's group commits.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use crate::liveness::patience::Peak;

/// How long each sync of the log took, and how many entries it covered. Clones share the histograms.
#[derive(Clone, Debug)]
pub struct GroupCommits {
    /// The duration of each sync, in seconds.
    pub sync_seconds: Histogram,
    /// The number of entries made durable by each sync; 0 if the sync covered only a vote or a truncation.
    pub sync_entries: Histogram,
    /// A moving average of the sync duration, in nanoseconds; 0 before the first sync.
    recent_ns: Arc<AtomicU64>,
    pub(super) peak: Peak,
}

impl Default for GroupCommits {
    fn default() -> Self {
        Self {
            // The buckets range from 100 µs (a fast NVMe) to 3.3 s (a failing disk).
            sync_seconds: Histogram::new(exponential_buckets(0.0001, 2.0, 16)),
            sync_entries: Histogram::new(
                [0.0].into_iter().chain(exponential_buckets(1.0, 2.0, 11)),
            ),
            recent_ns: Arc::default(),
            peak: Peak::default(),
        }
    }
}

impl GroupCommits {
    pub(crate) fn observe(&self, entries: usize, took: Duration) {
        self.sync_seconds.observe(took.as_secs_f64());
        self.peak.note(took);
        // The cast to `f64` is exact, because one sync never covers as many as 2^53 entries.
        self.sync_entries.observe(entries as f64);
        // Only the writer thread calls this, so the load and the store cannot race. The new sample has weight 1/16.
        let mean = self.recent().map_or(took, |mean| (mean * 15 + took) / 16);
        self.recent_ns.store(u64::try_from(mean.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// The mean duration of recent syncs; `None` if there has been no sync yet.
    pub(crate) fn recent(&self) -> Option<Duration> {
        Some(self.recent_ns.load(Ordering::Relaxed)).filter(|ns| *ns > 0).map(Duration::from_nanos)
    }
}
