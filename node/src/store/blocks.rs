//! How file systems allocate a file's blocks.
//!
//! XFS allocates up to twice the length of a growing file ("speculative preallocation"), and reports the surplus as used.
//! No copy of the file needs those blocks, and no copy frees them, because the copy gets its own. So they stay out of
//! the model of disk space.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;

use rustix::fs::{FallocateFlags, FsWord, fallocate, fstatfs};
use rustix::io::retry_on_intr;

/// `f_type` of ext4 and of XFS, statfs(2).
const EXT4_MAGIC: FsWord = 0xEF53;
const XFS_MAGIC: FsWord = 0x5846_5342;
/// An offset that no database reaches.
const FAR_BYTES: u64 = 1 << 40;

/// The disk space that a file's contents take. Neither holes nor blocks beyond its end count.
pub(super) fn used_bytes(about: &Metadata) -> u64 {
    about.len().min(about.blocks() * 512)
}

/// Stops XFS from allocating ahead of a file, until the file is next truncated. Changes neither length nor contents.
///
/// XFS allocates ahead only behind a file's last block, so one block far beyond the end prevents it.
pub(super) fn keep_tight(file: &File) -> io::Result<()> {
    if retry_on_intr(|| fstatfs(file))?.f_type == XFS_MAGIC {
        retry_on_intr(|| fallocate(file, FallocateFlags::KEEP_SIZE, FAR_BYTES, 1))?;
    }
    Ok(())
}

/// Whether a write to this file is known to use the blocks of the data that it replaces. On btrfs, for example, only the
/// first write uses the allocated blocks, and the next one needs free space.
pub(super) fn overwrites_in_place(file: &File) -> bool {
    retry_on_intr(|| fstatfs(file)).is_ok_and(|disk| [EXT4_MAGIC, XFS_MAGIC].contains(&disk.f_type))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn blocks_beyond_the_end_are_not_used() -> io::Result<()> {
        let mut file = tempfile::tempfile()?;
        file.write_all(b"contents")?;
        fallocate(&file, FallocateFlags::KEEP_SIZE, 0, 1 << 20)?;
        assert_eq!(used_bytes(&file.metadata()?), 8);
        Ok(())
    }
}
