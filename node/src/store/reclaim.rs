//! Gives the space of removed files back in small steps.
//!
//! A file's blocks are freed when its last name and its last handle are gone. On a disk that discards freed blocks, all
//! syncs wait meanwhile: about 0.1 s for 300 MiB. The nodes purge their logs and rewrite their states at about the same
//! entry, so the whole cluster would pause. Instead, the name goes at once, and one thread shrinks the open file.
//!
//! Invariants:
//! - A file is shrunk only after the removal of its last name is synced. So no start finds a shortened file, even after a
//!   power cut, and a hard link keeps its contents.
//! - A disk that is near its floor gets its space back at once.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use super::sync;

/// The bytes that one step frees: as many as a file of the log has.
const STEP_BYTES: u64 = 8 << 20;
/// The least pause after a step. Some file systems discard later, so the step's own time does not show its cost.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// Files that may wait: twice as many as the log usually keeps. Further ones are freed at once.
const FILES_MAX: usize = 64;
/// With less free space than this above the floor, work may soon wait for it.
const ROOM_BYTES_MIN: u64 = 768 << 20;

/// The free space below which the node refuses data. Like the thread, it belongs to the process.
static FLOOR_BYTES: AtomicU64 = AtomicU64::new(0);

/// Notes the configured floor. If a process runs several nodes, the highest one counts.
pub(crate) fn respect_floor(floor_bytes: u64) {
    FLOOR_BYTES.fetch_max(floor_bytes, Ordering::Relaxed);
}

/// Closes a file that no other thread reads. `removed` was the path of that file, or of its directory.
pub(super) fn gradually(file: File, removed: &Path) {
    static WAITING: LazyLock<mpsc::SyncSender<(File, PathBuf)>> = LazyLock::new(start);
    if has_room(&file) {
        // A file that the thread cannot take is closed here, which frees it too.
        drop(WAITING.try_send((file, removed.to_owned())));
    }
}

/// Starts the thread. It ends with the process, whose exit frees the remaining files.
fn start() -> mpsc::SyncSender<(File, PathBuf)> {
    let (waiting, files) = mpsc::sync_channel::<(File, PathBuf)>(FILES_MAX);
    let run = move || {
        for (file, removed) in files {
            let pause = |took: Duration| thread::sleep(took.max(PAUSE_MIN));
            if let Err(error) = shrink(file, &removed, has_room, pause) {
                tracing::debug!(%error, "a removed file is freed at once");
            }
        }
    };
    if let Err(error) = thread::Builder::new().name("store-reclaim".to_owned()).spawn(run) {
        tracing::warn!(%error, "cannot start a thread; removing a large file may delay writes");
    }
    waiting
}

/// Frees a file from its end while `may_wait` holds, and then the rest. Calls `pause` with the time of each step.
fn shrink(
    file: File,
    removed: &Path,
    may_wait: impl Fn(&File) -> bool,
    mut pause: impl FnMut(Duration),
) -> io::Result<()> {
    let about = file.metadata()?;
    let mut bytes = about.len();
    if bytes > STEP_BYTES {
        sync::parent(removed)?;
    }
    while about.nlink() == 0 && may_wait(&file) {
        let began = Instant::now();
        if bytes <= STEP_BYTES {
            drop(file);
            pause(began.elapsed());
            break;
        }
        bytes -= STEP_BYTES;
        file.set_len(bytes)?;
        pause(began.elapsed());
    }
    Ok(())
}

/// Whether the disk of this file is far from its floor.
pub(super) fn has_room(file: &File) -> bool {
    has_room_above(file, FLOOR_BYTES.load(Ordering::Relaxed))
}

fn has_room_above(file: &File, floor_bytes: u64) -> bool {
    let least = floor_bytes.saturating_add(ROOM_BYTES_MIN);
    rustix::io::retry_on_intr(|| rustix::fs::fstatvfs(file))
        .is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) >= least)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file below the target directory. In a container's `/tmp`, FUSE may keep a hidden name for it.
    fn unnamed_file() -> File {
        // Only integration tests are told `CARGO_TARGET_TMPDIR`.
        let program = std::env::current_exe().expect("this program");
        let profile = program.ancestors().find(|dir| dir.join(".cargo-lock").is_file());
        let dir = profile.expect("a target directory").with_file_name("tmp");
        std::fs::create_dir_all(&dir).expect("create");
        tempfile::tempfile_in(dir).expect("a file without a name")
    }

    fn len(file: &File) -> u64 {
        file.metadata().expect("it is open").len()
    }

    /// The length of a file at each pause. A second handle keeps the last step's bytes.
    fn lengths(file: &File, bytes: u64, may_wait: impl Fn(&File) -> bool) -> Vec<u64> {
        file.set_len(bytes).expect("a sparse file");
        let mut lengths = Vec::new();
        let removed = std::env::temp_dir().join("removed");
        shrink(file.try_clone().expect("a handle"), &removed, may_wait, |_| {
            lengths.push(len(file))
        })
        .expect("shrink");
        lengths
    }

    #[test]
    fn no_step_frees_more_than_the_limit() {
        let file = unnamed_file();
        assert_eq!(lengths(&file, STEP_BYTES, |_| true), [STEP_BYTES]);
        assert_eq!(lengths(&file, 2 * STEP_BYTES + 1, |_| true), [STEP_BYTES + 1, 1, 1]);
    }

    #[test]
    fn the_pauses_end_when_the_space_is_needed() {
        let file = unnamed_file();
        let found = lengths(&file, 9 * STEP_BYTES, |file| len(file) > 8 * STEP_BYTES);
        assert_eq!(found, [8 * STEP_BYTES]);
    }

    #[test]
    fn a_large_disk_has_no_room_below_its_floor() {
        let file = unnamed_file();
        let disk = rustix::fs::fstatvfs(&file).expect("its disk");
        assert!(!has_room_above(&file, disk.f_blocks * disk.f_frsize));
    }

    #[test]
    fn a_file_stays_whole_unless_its_removal_is_synced() {
        let (file, dir) = (unnamed_file(), tempfile::tempdir().expect("a directory"));
        file.set_len(2 * STEP_BYTES).expect("a sparse file");
        let removed = dir.path().join("missing/removed");
        shrink(file.try_clone().expect("a handle"), &removed, |_| true, drop).expect_err("no sync");
        assert_eq!(len(&file), 2 * STEP_BYTES);
    }

    #[test]
    fn a_file_that_has_another_name_stays_whole() {
        let named = tempfile::NamedTempFile::new().expect("a file");
        assert!(lengths(named.as_file(), 2 * STEP_BYTES, |_| true).is_empty());
        assert_eq!(len(named.as_file()), 2 * STEP_BYTES);
    }
}
