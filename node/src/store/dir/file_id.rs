//! Tells an original file or directory from its copies, even after a reboot or after the disk has been moved.
//!
//! A [`FileId`] is compared by three properties:
//! - The *birth time* (statx(2), `btime`), which the kernel sets when the file is created and no tool can change. ext4,
//!   XFS and btrfs store it, and overlayfs reports the upper layer's birth time.
//! - The *inode number*, on file systems where it is stable. If the layers of an overlayfs are on several file systems,
//!   its directories get new inode numbers at each mount (kernel documentation, filesystems/overlayfs.rst, "Inode
//!   properties"). FUSE may renumber them too.
//! - On btrfs, the *volume*, which distinguishes a snapshot from its source subvolume.
//!
//! Invariants:
//! - Device numbers are never compared. They depend on the order in which disks are detected, and btrfs and overlayfs
//!   assign them at each mount.
//! - If none of the three properties can be compared, two `FileId` values count as the same file.
//!
//! A snapshot or clone of a whole disk is not detected as a copy, because it keeps all three properties.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

/// `f_type` of btrfs, statfs(2).
const BTRFS: u32 = 0x9123_683E;
/// `f_type` of the file systems with stable inode numbers: btrfs, bcachefs, ext2 to ext4, F2FS, tmpfs, XFS and ZFS.
const KEEP_INODES: [u32; 7] =
    [BTRFS, 0xCA45_1A4E, 0x0000_EF53, 0xF2F5_2010, 0x0102_1994, 0x5846_5342, 0x2FC1_2FC1];

/// The identity of a file or directory on disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FileId {
    /// The device that holds the file. Stored because IDENTITY does not parse without it, but never compared.
    pub device: u64,
    /// The inode number, which may be reused after the file is removed.
    pub inode: u64,
    /// When the file was created, in wall-clock nanoseconds since 1970; 0 if the file system reports no birth time.
    pub born_ns: u64,
    /// The btrfs subvolume that holds the file. The value is `f_fsid`, which btrfs derives from ids on disk. The value
    /// is 0 on other file systems, because some of them derive `f_fsid` from the device number.
    pub volume: u64,
}

impl FileId {
    /// Reads the on-disk identity of the file or directory at `path`.
    pub(crate) fn of(path: &Path) -> io::Result<FileId> {
        let volume = if has_type(path, &[BTRFS])? {
            rustix::io::retry_on_intr(|| rustix::fs::statvfs(path))?.f_fsid
        } else {
            0
        };
        Ok(FileId { volume, ..FileId::from(&fs::metadata(path)?) })
    }

    /// Whether `path` is still the file recorded in `self`, not a copy. `found` is the current `FileId` of `path`.
    pub(crate) fn is_same(&self, found: &FileId, path: &Path) -> io::Result<bool> {
        Ok(self.matches(found, has_type(path, &KEEP_INODES)?))
    }

    fn matches(&self, found: &FileId, keeps_inodes: bool) -> bool {
        let can_be = |written, found| written == 0 || found == 0 || written == found;
        can_be(self.born_ns, found.born_ns)
            && can_be(self.volume, found.volume)
            && (!keeps_inodes || self.inode == found.inode)
    }
}

impl From<&Metadata> for FileId {
    fn from(metadata: &Metadata) -> FileId {
        let born = metadata.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let born_ns = born.and_then(|born| u64::try_from(born.as_nanos()).ok()).unwrap_or(0);
        FileId { device: metadata.dev(), inode: metadata.ino(), born_ns, volume: 0 }
    }
}

impl std::fmt::Display for FileId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "inode {}, made at {} ns", self.inode, self.born_ns)?;
        match self.volume {
            0 => Ok(()),
            volume => write!(f, ", volume {volume:016x}"),
        }
    }
}

/// Whether `path` is still the file whose identity was recorded as `written`. True if no identity was recorded.
pub(crate) fn is_original(written: Option<FileId>, path: &Path) -> io::Result<bool> {
    written.map_or(Ok(true), |written| written.is_same(&FileId::of(path)?, path))
}

/// Whether the file system of `path` has one of the given types.
fn has_type(path: &Path, types: &[u32]) -> io::Result<bool> {
    let found = rustix::io::retry_on_intr(|| rustix::fs::statfs(path))?.f_type;
    // The kernel's file system type numbers fit in 32 bits, but are stored in a 64-bit integer on most machines.
    Ok(types.iter().any(|known| i128::from(*known) == i128::from(found)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: FileId =
        FileId { device: 64513, inode: 12, born_ns: 1_700_000_000_000_000_001, volume: 7 };

    #[test]
    fn another_device_number_is_the_same_place() {
        let rebooted = FileId { device: 64514, ..HERE };
        assert!(HERE.matches(&rebooted, true) && HERE.matches(&rebooted, false));
    }

    #[test]
    fn another_birth_time_is_another_place() {
        let copy = FileId { born_ns: HERE.born_ns + 1, ..HERE };
        assert!(!HERE.matches(&copy, true) && !HERE.matches(&copy, false));
    }

    #[test]
    fn inode_numbers_count_where_they_are_kept() {
        let other = FileId { inode: 13, ..HERE };
        assert!(!HERE.matches(&other, true));
        assert!(HERE.matches(&other, false), "overlayfs gives directories new ones");
    }

    #[test]
    fn a_snapshot_is_another_place() {
        let snapshot = FileId { volume: 8, ..HERE };
        assert!(!HERE.matches(&snapshot, true) && !HERE.matches(&snapshot, false));
    }

    #[test]
    fn where_nothing_can_be_told_nothing_is_refused() {
        let silent = FileId { born_ns: 0, inode: 13, volume: 0, ..HERE };
        assert!(HERE.matches(&silent, false) && silent.matches(&HERE, false));
    }

    #[test]
    fn a_place_is_read_from_the_file_system() {
        let temp = tempfile::tempdir().expect("a directory");
        let file_id = FileId::of(temp.path()).expect("look");
        assert!(file_id.inode > 0);
        assert!(file_id.is_same(&file_id, temp.path()).expect("look"));
    }
}
