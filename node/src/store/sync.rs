//! Turns sled's flush into a real sync, verifies that the flush really syncs, and records the first failed sync.
//!
//! On Linux, sled 0.34.7 ends a flush with `sync_file_range`. That call starts write-back, but neither flushes the
//! disk's cache nor writes metadata (see sync_file_range(2), "Warning"). As a result, no sled database could be opened
//! after a power cut. This file defines the symbol `sync_file_range` as fdatasync(2), and the linker prefers this
//! definition over libc's. sled orders its own writes with the same call, so the definition also makes sled's recovery
//! correct.
//!
//! Invariants:
//! - The first failed sync is recorded here for the whole process, whichever thread made it. The kernel reports a lost
//!   page only once per open file, so a later sync would not see the failure.
//! - [`prove`] fails at startup if the linker did not choose our definition of `sync_file_range`.
//!
//! This is the only file in the workspace with `unsafe` code.
#![expect(unsafe_code, reason = "defines a libc symbol and calls libc without a wrapper")]

use std::ffi::{c_int, c_long, c_uint};
use std::fs::{self, File};
use std::io;
use std::ops::{Deref, Range};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{LazyLock, OnceLock};
use std::time::{Duration, Instant};

use super::{StoreError, panics};

static FAILED: OnceLock<String> = OnceLock::new();
/// Number of syncs made by sled.
static CALLS: AtomicU64 = AtomicU64::new(0);
/// Number of syncs made by Holdfast's own code.
static OWN_CALLS: AtomicU64 = AtomicU64::new(0);
static UNSAFE_NO_SYNC: AtomicBool = AtomicBool::new(false);
/// The time that [`FINISHED_MS`] counts from.
static BEGAN: LazyLock<Instant> = LazyLock::new(Instant::now);
/// When the last sync finished.
static FINISHED_MS: AtomicU64 = AtomicU64::new(0);

/// The syscall number of sync_file_range(2), from the kernel's tables in `linux/arch/*/entry/syscalls`.
#[cfg(target_arch = "x86_64")]
const SYS_SYNC_FILE_RANGE: c_long = 277;
/// The syscall number of sync_file_range(2) in the kernel's generic table, which ARM64 and RISC-V use.
#[cfg(any(target_arch = "aarch64", target_arch = "riscv64"))]
const SYS_SYNC_FILE_RANGE: c_long = 84;

// SAFETY: these are the C library's own declarations (fdatasync(2), syscall(2), errno(3)).
unsafe extern "C" {
    fn fdatasync(fd: c_int) -> c_int;
    fn syscall(number: c_long, ...) -> c_long;
    fn __errno_location() -> *mut c_int;
}

/// Replaces libc's function of this name in every binary that links this crate. Syncs all data of `fd`, regardless of
/// the range and flags. On failure, sets `errno` as libc does.
// SAFETY: the signature is that of sync_file_range(2) on 64-bit Linux, where `off64_t` is `i64`.
#[unsafe(no_mangle)]
pub extern "C" fn sync_file_range(fd: c_int, offset: i64, bytes: i64, flags: c_uint) -> c_int {
    CALLS.fetch_add(1, Ordering::SeqCst);
    if UNSAFE_NO_SYNC.load(Ordering::Relaxed) {
        // SAFETY: sync_file_range(2) takes four integers and touches no memory of ours.
        let outcome = unsafe { syscall(SYS_SYNC_FILE_RANGE, fd, offset, bytes, flags) };
        if outcome < 0 {
            return -1;
        }
        note_finished();
        return 0;
    }
    match real_sync(fd) {
        Ok(()) => 0,
        Err(error) => {
            record("fdatasync", &error);
            // SAFETY: __errno_location returns the valid address of this thread's errno.
            unsafe { *__errno_location() = error.raw_os_error().unwrap_or(0) };
            -1
        }
    }
}

fn real_sync(fd: c_int) -> io::Result<()> {
    #[cfg(test)]
    inject::next()?;
    loop {
        // SAFETY: fdatasync(2) takes an integer; a bad descriptor returns an error and touches no memory.
        if unsafe { fdatasync(fd) } == 0 {
            note_finished();
            return Ok(());
        }
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
}

/// Reads part of a file, writes it back and syncs it.
///
/// A sync alone is not enough. If an earlier process failed to sync some data, the kernel may keep that data in memory
/// and treat it as written. Another sync then succeeds without writing it, and the next power cut loses the data
/// (fsync(2), "Notes"; LWN, "PostgreSQL's fsync() surprise").
pub(super) fn rewrite(file: &File, range: Range<u64>) -> io::Result<()> {
    const PART_BYTES: u64 = 1 << 20;
    let mut at = range.start;
    while at < range.end {
        let mut part = vec![0; (range.end - at).min(PART_BYTES) as usize];
        file.read_exact_at(&mut part, at)?;
        file.write_all_at(&part, at)?;
        at += part.len() as u64;
    }
    data(file)
}

/// The first failed sync of this process, if any. Never cleared.
pub fn failed() -> Option<String> {
    FAILED.get().cloned()
}

fn note_finished() {
    let now = u64::try_from(BEGAN.elapsed().as_millis()).unwrap_or(u64::MAX);
    FINISHED_MS.fetch_max(now, Ordering::Relaxed);
}

/// The time since this process last finished a sync of any database or file, to the millisecond.
pub fn last_finished() -> Duration {
    BEGAN.elapsed().saturating_sub(Duration::from_millis(FINISHED_MS.load(Ordering::Relaxed)))
}

/// The number of database and file syncs since the process started.
pub fn count() -> u64 {
    CALLS.load(Ordering::SeqCst) + OWN_CALLS.load(Ordering::Relaxed)
}

/// Disables durability: flushes revert to sled's original behaviour, and the store's own syncs are skipped.
///
/// For tests and benchmarks only: a power cut then loses acknowledged writes, and may leave a directory that cannot be
/// opened. Call this before opening anything.
pub fn set_unsafe_no_sync(on: bool) {
    UNSAFE_NO_SYNC.store(on, Ordering::Relaxed);
}

/// Whether [`set_unsafe_no_sync`] is on.
pub fn is_unsafe_no_sync() -> bool {
    UNSAFE_NO_SYNC.load(Ordering::Relaxed)
}

/// Uses a scratch database in `dir` to check that sled's flushes go through this module.
///
/// Call this once at startup, before opening other databases, because the check relies on the process-wide sync count.
/// Blocks for a few syncs.
pub fn prove(dir: &Path) -> Result<(), StoreError> {
    let scratch = dir.join(format!(".sync-proof-{}", std::process::id()));
    let outcome = flush_scratch(&scratch);
    if scratch.exists() {
        fs::remove_dir_all(&scratch).map_err(StoreError::io("remove", &scratch))?;
    }
    match outcome.map_err(StoreError::io("flush a scratch database in", &scratch))? {
        0 => Err(StoreError::SyncNotReal { path: dir.to_owned() }),
        _ => failed().map_or(Ok(()), |text| Err(StoreError::Fault(text))),
    }
}

/// Writes and flushes a new database; returns how many syncs the flush made.
fn flush_scratch(path: &Path) -> io::Result<u64> {
    let config = sled::Config::new().path(path).segment_size(1 << 16).flush_every_ms(None);
    // Use a small cache. With the default of 1 GiB, sled logs an error in a container that has less memory.
    let db = config.cache_capacity(1 << 20).open().map(Sled::new).map_err(io::Error::from)?;
    let before = CALLS.load(Ordering::SeqCst);
    db.insert(b"proof", b"this row must be synced").map_err(io::Error::from)?;
    db.flush().map_err(io::Error::from)?;
    Ok(CALLS.load(Ordering::SeqCst) - before)
}

/// An open sled database. sled 0.34.7 syncs when it closes, and panics if that fails. Dropping this value records such
/// a failure like that of any other sync.
pub(super) struct Sled(Option<sled::Db>);

impl Sled {
    pub(super) fn new(db: sled::Db) -> Sled {
        Sled(Some(db))
    }
}

impl Deref for Sled {
    type Target = sled::Db;

    fn deref(&self) -> &sled::Db {
        self.0.as_ref().expect("only `drop` takes it")
    }
}

impl Drop for Sled {
    fn drop(&mut self) {
        if let Err(text) = panics::catch(|| drop(self.0.take())) {
            // The panic's text has the error in its debug form: `Os { code: 5, … }`.
            let code = text
                .split_once("code: ")
                .and_then(|(_, rest)| rest.split(',').next()?.parse().ok());
            let error = code.map_or_else(|| io::Error::other(text), io::Error::from_raw_os_error);
            record("the closing sync of a database", &error);
        }
    }
}

/// Makes a file's data durable, along with the metadata needed to find it, but not its timestamps.
pub(super) fn data(file: &File) -> io::Result<()> {
    real("fdatasync", || file.sync_data())
}

/// Makes a file and all its metadata durable. For a directory, makes the names in it durable.
pub(super) fn all(file: &File) -> io::Result<()> {
    real("fsync", || file.sync_all())
}

/// Syncs a directory, so that the names in it survive a power cut.
pub(super) fn dir(path: &Path) -> io::Result<()> {
    all(&File::open(path)?)
}

/// Syncs the directory that holds `path`.
pub(super) fn parent(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => dir(Path::new(".")),
        Some(parent) => dir(parent),
        None => Ok(()),
    }
}

fn real(action: &str, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    if is_unsafe_no_sync() {
        return Ok(());
    }
    OWN_CALLS.fetch_add(1, Ordering::Relaxed);
    #[cfg(test)]
    let sync = || inject::next().and_then(|()| sync());
    sync().inspect_err(|error| record(action, error))?;
    note_finished();
    Ok(())
}

/// Records a failed sync permanently, for the whole process.
pub(super) fn record(action: &str, error: &io::Error) {
    let _first_wins = FAILED.set(format!("{action} failed: {error}"));
}

/// Injects sync failures, for tests only.
#[cfg(test)]
pub(super) mod inject {
    use std::io;
    use std::sync::atomic::{AtomicBool, Ordering};

    const EIO: i32 = 5;
    static NEXT_FAILS: AtomicBool = AtomicBool::new(false);

    /// Makes the next sync fail. Call this only in a child process, because the failure affects the whole process.
    pub(in crate::store) fn fail_next() {
        NEXT_FAILS.store(true, Ordering::SeqCst);
    }

    pub(super) fn next() -> io::Result<()> {
        let fails = NEXT_FAILS.swap(false, Ordering::SeqCst);
        if fails { Err(io::Error::from_raw_os_error(EIO)) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::sync::mpsc::{self, Receiver};
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    use super::*;
    use crate::store::{DataDir, Done, LogStore, StateStore};

    const SOON: Duration = Duration::from_secs(60);
    const IN_CHILD: &str = "HOLDFAST_TEST_FAILING_SYNC";

    /// Runs a test's `body` in a child process, because a failed sync permanently affects the whole process.
    fn in_child(test: &str, body: impl FnOnce()) {
        if std::env::var_os(IN_CHILD).is_some() {
            return body();
        }
        let test = format!("{}::{test}", module_path!().split_once("::").expect("a module").1);
        let output = Command::new(std::env::current_exe().expect("a test binary"))
            .args(["--exact", &test, "--nocapture"])
            .env(IN_CHILD, "1")
            .output()
            .expect("run the child");
        let text = String::from_utf8_lossy(&output.stdout);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && text.contains("1 passed"), "{text}{errors}");
    }

    fn answer() -> (Done, Receiver<io::Result<()>>) {
        let (send, receive) = mpsc::channel();
        (Box::new(move |answer| drop(send.send(answer))), receive)
    }

    type Faults = Arc<Mutex<Vec<String>>>;

    fn open(path: &Path) -> (DataDir, Faults) {
        let faults = Faults::default();
        let seen = faults.clone();
        let on_fault = Arc::new(move |text: &str| seen.lock().expect("lock").push(text.to_owned()));
        (DataDir::open(path, on_fault).expect("open"), faults)
    }

    // guarantee: durable-writes
    #[test]
    fn after_a_failed_sync_no_store_acknowledges_anything() {
        in_child("after_a_failed_sync_no_store_acknowledges_anything", || {
            let temp = tempfile::tempdir().expect("a directory");
            let (dir, faults) = open(temp.path());
            let (log, _) = LogStore::open(&dir).expect("open");
            let (state, _) = StateStore::open(&dir).expect("open");
            let (done, written) = answer();
            log.append(vec![(0, "one".into())], done);
            written.recv_timeout(SOON).expect("an answer").expect("success");

            inject::fail_next();
            let (done, written) = answer();
            log.append(vec![(1, "two".into())], done);
            let error = written.recv_timeout(SOON).expect("an answer").expect_err("failed");
            assert!(error.to_string().contains("Input/output error"), "{error}");
            assert!(failed().expect("recorded").contains("fdatasync failed"));
            assert_eq!(faults.lock().expect("lock").len(), 1, "told once");

            let row = (Arc::from([0_u8]), Arc::from([1_u8]));
            state.write(Vec::new(), Vec::new(), row, 1).expect_err("the state refuses too");
            let calls: [&dyn Fn(Done); 5] = [
                &|done| log.append(vec![(2, "three".into())], done),
                &|done| log.save_vote(b"vote".to_vec(), done),
                &|done| log.truncate_from(1, done),
                &|done| log.purge_to(0, Vec::new(), done),
                &|done| state.sync(done),
            ];
            for call in calls {
                let (done, written) = answer();
                call(done);
                written.recv_timeout(SOON).expect("an answer").expect_err("failed for good");
            }
            log.read(0..2, u64::MAX).expect_err("reading as well");
            log.shutdown();
            state.shutdown();
            drop((log, state));
            assert_eq!(faults.lock().expect("lock").len(), 1, "told once");
        });
    }

    #[test]
    fn a_sync_that_fails_in_the_background_is_noticed_without_a_call() {
        in_child("a_sync_that_fails_in_the_background_is_noticed_without_a_call", || {
            let temp = tempfile::tempdir().expect("a directory");
            let (dir, faults) = open(temp.path());
            let (state, _) = StateStore::open(&dir).expect("open");
            record("fdatasync", &io::Error::from_raw_os_error(5));
            let waited = std::time::Instant::now();
            while faults.lock().expect("lock").is_empty() {
                assert!(waited.elapsed() < SOON, "nobody was told");
                std::thread::yield_now();
            }
            drop(state);
        });
    }

    #[test]
    fn the_proof_passes_and_leaves_nothing() {
        let temp = tempfile::tempdir().expect("a directory");
        prove(temp.path()).expect("this binary syncs for real");
        assert_eq!(fs::read_dir(temp.path()).expect("list").count(), 0);
    }
}
