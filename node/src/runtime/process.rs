//! Process-level helpers for the program that runs a node: sizing threads, counting dropped log lines, and restarting.

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{env, io};

static LOG_LINES_DROPPED: AtomicU64 = AtomicU64::new(0);

/// The number of threads for the client port: one for each core, except one that is left for disk writes.
pub fn client_threads() -> usize {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    processors.saturating_sub(1).max(1)
}

/// Counts a log line that could not be written, for `holdfast_log_lines_dropped_total`.
pub fn count_dropped_log_line() {
    LOG_LINES_DROPPED.fetch_add(1, Ordering::Relaxed);
}

/// How many log lines this process has dropped.
pub fn log_lines_dropped() -> u64 {
    LOG_LINES_DROPPED.load(Ordering::Relaxed)
}

/// Restarts this process in place, with the same arguments and pid. Returns only on failure.
pub fn restart() -> io::Error {
    // The executed path determines the process name, so prefer the executable's real path. If the executable was
    // replaced since this process started, the reported path does not exist. Then use `/proc/self/exe`.
    let program = env::current_exe().ok().filter(|path| path.exists());
    let mut command = Command::new(program.unwrap_or_else(|| "/proc/self/exe".into()));
    let mut args = env::args_os();
    if let Some(name) = args.next() {
        command.arg0(name);
    }
    command.args(args).exec()
}
