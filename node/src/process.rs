//! What the program that runs a node counts for its metrics.

use std::sync::atomic::{AtomicU64, Ordering};

static LOG_LINES_DROPPED: AtomicU64 = AtomicU64::new(0);

/// Counts a log line that could not be written, for `holdfast_log_lines_dropped_total`.
pub fn count_dropped_log_line() {
    LOG_LINES_DROPPED.fetch_add(1, Ordering::Relaxed);
}

/// How many log lines this process has dropped.
pub fn log_lines_dropped() -> u64 {
    LOG_LINES_DROPPED.load(Ordering::Relaxed)
}
