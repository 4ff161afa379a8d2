//! Disk space and inodes that a node reserves, so that it can start on a full disk and get out of it.
//!
//! The ballast is a directory of empty files with blocks allocated beyond their end (fallocate(2),
//! `FALLOC_FL_KEEP_SIZE`). Creating the ballast writes no data, and a copy of the data directory omits the blocks. The
//! ballast is large enough for two starts, because whatever filled the disk may also consume the space released for the
//! first start. A running node borrows from it too; see `store::disk_reservations`.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use holdfast_machine::disk_space;
use rustix::fs::FallocateFlags;

use super::private;
use crate::store::sync;

const NAME: &str = "ballast";
const FILES: u64 = disk_space::BALLAST_BYTES / FILE_BYTES;
const FILE_BYTES: u64 = 4 << 20;
/// Deleting this many ballast files frees enough bytes and inodes for one start of the node. A start needs space for a
/// log file, a segment or two of the state, the sync check, and the first deletes.
const START_FILES: u64 = 8;

/// See [`DataDir::keep_ballast`](crate::store::DataDir::keep_ballast).
pub(super) fn keep(dir: &Path) -> io::Result<bool> {
    allocate(dir, free_files(dir)?.saturating_sub(2 * START_FILES))
}

/// Deletes ballast files until the disk has room for the node to start. The caller must hold the directory's lock.
pub(super) fn make_room(dir: &Path) -> io::Result<()> {
    free(dir, START_FILES.saturating_sub(free_files(dir)?))
}

/// Frees at least `bytes`, unless less than `stays_bytes` of the ballast would remain. Returns whether it did.
pub(crate) fn lend(dir: &Path, bytes: u64, stays_bytes: u64) -> io::Result<bool> {
    let allocated = paths(dir).filter(|path| is_allocated(path)).count() as u64;
    let wanted = bytes.div_ceil(FILE_BYTES);
    if allocated < wanted + stays_bytes / FILE_BYTES {
        return Ok(false);
    }
    free(dir, wanted).map(|()| true)
}

pub(crate) fn is_complete(dir: &Path) -> bool {
    paths(dir).all(|path| is_allocated(&path))
}

fn free(dir: &Path, files: u64) -> io::Result<()> {
    let freed = release(dir, files)?;
    if freed > 0 {
        tracing::warn!("the disk is full: freed {} MiB of ballast", (freed * FILE_BYTES) >> 20);
        // Sync now, because ext4 reuses freed blocks only after the deletion is durable.
        sync::dir(&dir.join(NAME))?;
    }
    Ok(())
}

/// How many more ballast files would fit on the disk.
fn free_files(dir: &Path) -> io::Result<u64> {
    let stat = rustix::io::retry_on_intr(|| rustix::fs::statvfs(dir))?;
    // Some file systems, such as btrfs, report a total of 0 inodes. Treat that as unlimited.
    let inodes = if stat.f_files == 0 { u64::MAX } else { stat.f_favail };
    Ok(inodes.min(stat.f_bavail.saturating_mul(stat.f_frsize) / FILE_BYTES))
}

/// Allocates up to `most` of the missing files, and returns whether the ballast is now complete.
fn allocate(dir: &Path, most: u64) -> io::Result<bool> {
    let missing: Vec<PathBuf> = paths(dir).filter(|path| !is_allocated(path)).collect();
    for (_, path) in (0..most).zip(&missing) {
        if !dir.join(NAME).is_dir() {
            private::create_dir(&dir.join(NAME))?;
        }
        let file = File::create(path)?;
        rustix::io::retry_on_intr(|| {
            rustix::fs::fallocate(&file, FallocateFlags::KEEP_SIZE, 0, FILE_BYTES)
        })?;
        // Check the result, because on ZFS fallocate(2) reports success but allocates nothing.
        if !is_allocated(path) {
            return Err(io::ErrorKind::Unsupported.into());
        }
    }
    Ok(missing.len() as u64 <= most)
}

/// Removes up to `most` files, and returns how many it removed.
fn release(dir: &Path, most: u64) -> io::Result<u64> {
    let mut removed = 0;
    for (_, path) in (0..most).zip(paths(dir).filter(|path| is_allocated(path))) {
        fs::remove_file(path)?;
        removed += 1;
    }
    Ok(removed)
}

fn paths(dir: &Path) -> impl Iterator<Item = PathBuf> {
    (0..FILES).map(|nth| dir.join(NAME).join(nth.to_string()))
}

fn is_allocated(path: &Path) -> bool {
    // stat(2) counts blocks of 512 bytes.
    path.metadata().is_ok_and(|found| found.blocks() * 512 >= FILE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allocated(dir: &Path) -> u64 {
        paths(dir).filter(|path| is_allocated(path)).count() as u64
    }

    // guarantee: bounded-resources
    #[test]
    fn it_grows_and_shrinks_by_files_and_a_copy_is_allocated_again() {
        let temp = tempfile::tempdir().expect("a directory");
        let dir = temp.path();
        assert_eq!(release(dir, 1).expect("there is none"), 0);
        assert!(!allocate(dir, FILES - 1).expect("allocate"));
        assert_eq!(allocated(dir), FILES - 1);
        assert!(allocate(dir, 1).expect("allocate"));
        let stays = (FILES - 3) * FILE_BYTES;
        assert!(!lend(dir, 3 * FILE_BYTES + 1, stays).expect("lend"));
        assert!(lend(dir, 3 * FILE_BYTES, stays).expect("lend"));
        assert_eq!(allocated(dir), FILES - 3);

        let last = paths(dir).last().expect("there are some");
        assert_eq!(fs::read(&last).expect("read"), b"");
        fs::remove_file(&last).and_then(|()| fs::write(&last, b"")).expect("a copy");
        assert!(!allocate(dir, 3).expect("allocate"));
        assert!(allocate(dir, 1).expect("allocate"));
        assert_eq!(release(dir, FILES + 1).expect("release"), FILES);
    }
}
