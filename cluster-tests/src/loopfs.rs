//! A loop-mounted ext4 or XFS file system whose power a test can cut.
//!
//! A power cut is simulated by the file system's shutdown ioctl, without a log flush. After the ioctl, no unsynced data
//! reaches the backing file, and every write or sync fails. The next mount finds what a machine would find after a
//! power cut. The kernel's xfstests cut the power in the same way.
//!
//! Invariants:
//! - The backing file is never on tmpfs, which writes nothing to a disk.
//! - Dropping a file system removes its mounts and loop devices, even if the test fails. Creating a file system removes
//!   the leftovers of killed test processes.
//!
//! This module needs root and a kernel that allows mounts; [`usable`] says what is missing. The module does not
//! simulate torn sectors, or disks that lie about their caches.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};

/// How long a mount point may stay busy after the processes on it were killed.
const UNMOUNT_WITHIN: Duration = crate::HANG;
/// Image size for the trial that checks whether power cuts work here. It fits ext4 with a 16 MiB journal.
const TRIAL_BYTES: u64 = 64 << 20;
/// Maximum number of power cuts in a trial. One may not be enough: an unsynced file can survive a cut by chance.
const TRIALS_MAX: usize = 5;
/// `f_type` of tmpfs, statfs(2).
const TMPFS_MAGIC: u64 = 0x0102_1994;
/// Name prefix of the directories that this module creates: `loopfs-<pid>-<count>`.
const PREFIX: &str = "loopfs-";
/// Name of an [`Overlay`]'s mount point. It is a sibling of the mount point of the `LoopFs` that has the upper layer.
const OVERLAY: &str = "overlay";

/// The default number of inodes. It exceeds the number of files that any test creates by storing large values.
const INODES: u32 = 32_768;

/// Shuts down the file systems at the given mount points: `_IOR('X', 125, u32)` with `EXT4_GOING_FLAGS_NOLOGFLUSH`
/// (linux/fs/ext4/ext4.h). XFS uses the same numbers. One process handles all file systems, so that they stop within
/// microseconds of each other. A script makes the ioctl so that this crate needs no `unsafe` code.
const SHUTDOWN_PYTHON: &str = "\
import fcntl, os, struct, sys
fds = [os.open(path, os.O_RDONLY) for path in sys.argv[1:]]
for fd in fds: fcntl.ioctl(fd, 0x8004587D, struct.pack('I', 2))";
/// The shutdown script in Perl, for machines without Python.
const SHUTDOWN_PERL: &str = "\
my @fs = map { open(my $f, '<', $_) or die \"open $_: $!\"; $f } @ARGV;
foreach my $f (@fs) { my $flag = pack('I', 2); ioctl($f, 0x8004587D, $flag) or die \"ioctl: $!\" }";

/// A file system in a file, mounted as long as this value lives.
#[derive(Debug)]
pub struct LoopFs {
    /// The file system type, as mount(8) names it.
    kind: &'static str,
    dir: PathBuf,
    is_mounted: bool,
}

/// Tries to create and mount a file system below `base`, and to cut its power. Returns `base` on success. On failure,
/// this function [`skip`](crate::skip())s the test and returns `None`.
pub fn usable(base: &str) -> Result<Option<&Path>> {
    match trial(Path::new(base)) {
        Ok(()) => Ok(Some(Path::new(base))),
        Err(error) => crate::skip(&format!("{error:#}")).map(|()| None),
    }
}

/// Cuts the power of all these file systems at once.
///
/// # Errors
/// Fails if the shutdown ioctl cannot be called, or if the kernel refuses it.
pub fn cut(file_systems: &[LoopFs]) -> Result<()> {
    let mounts = file_systems.iter().map(LoopFs::path);
    if run("python3", ["-c", ""]).is_ok() {
        let args = ["-c", SHUTDOWN_PYTHON].map(PathBuf::from).into_iter().chain(mounts);
        run("python3", args).context("shut the file systems down")?;
    } else {
        let args = ["-e", SHUTDOWN_PERL].map(PathBuf::from).into_iter().chain(mounts);
        run("perl", args).context("shut the file systems down (python3 would do, too)")?;
    }
    Ok(())
}

/// Unmounts these file systems and remounts them in reverse order, so that their device numbers are swapped. This
/// simulates a boot that detects the disks in a different order.
///
/// # Errors
/// Fails for the same reasons as [`LoopFs::reboot`].
pub fn reboot_in_other_order(file_systems: &mut [LoopFs]) -> Result<()> {
    for file_system in file_systems.iter_mut() {
        file_system.unmount()?;
    }
    file_systems.iter_mut().rev().try_for_each(LoopFs::mount)
}

/// An overlay file system, mounted as long as this value lives. Only its upper layer is on a [`LoopFs`], so directories
/// get new inode numbers at each mount.
#[derive(Debug)]
pub struct Overlay {
    path: PathBuf,
}

impl Overlay {
    /// Mounts the overlay. Anything that was written to an earlier overlay on `upper` is kept.
    ///
    /// # Errors
    /// Fails if the overlay's directories cannot be created or the mount fails.
    pub fn mount(upper: &LoopFs) -> Result<Overlay> {
        let path = upper.dir.join(OVERLAY);
        let (lower, changes) = (upper.dir.join("lower"), upper.path().join("upper"));
        let work = upper.path().join("work");
        for dir in [&path, &lower, &changes, &work] {
            fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
        }
        let layers = format!(
            "lowerdir={},upperdir={},workdir={},xino=off",
            lower.display(),
            changes.display(),
            work.display()
        );
        let args = ["-t", "overlay", "overlay", "-o", &layers].map(PathBuf::from);
        run("mount", args.into_iter().chain([path.clone()]))?;
        Ok(Overlay { path })
    }

    /// The mount point.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.path.clone()
    }
}

impl Drop for Overlay {
    fn drop(&mut self) {
        if let Err(error) = run("umount", [&self.path]).and_then(|_| forget_mounts(&self.path)) {
            eprintln!("{error:#}");
        }
    }
}

impl LoopFs {
    /// Creates and mounts a file system of the given size in a new directory below `base`.
    ///
    /// # Errors
    /// Fails if a tool such as mkfs is missing, or if the image cannot be created or mounted.
    pub fn create(base: &Path, bytes: u64) -> Result<LoopFs> {
        LoopFs::create_for(base, bytes, INODES)
    }

    /// Creates a file system like [`LoopFs::create`], with the given number of inodes.
    pub fn create_for(base: &Path, bytes: u64, inodes: u32) -> Result<LoopFs> {
        // Initialise everything now, so that no kernel thread writes to the image later. A small journal and few inodes
        // keep the initialisation fast.
        let inodes = inodes.to_string();
        let args = ["-q", "-F", "-N", &inodes, "-J", "size=16", "-m", "0"];
        let args: Vec<&str> =
            args.into_iter().chain(["-E", "lazy_itable_init=0,lazy_journal_init=0"]).collect();
        LoopFs::make(base, bytes, "ext4", &args)
    }

    /// Creates a file system like [`LoopFs::create`], but uses XFS. XFS needs at least 300 MiB.
    pub fn create_xfs(base: &Path, bytes: u64) -> Result<LoopFs> {
        LoopFs::make(base, bytes, "xfs", &["-q", "-f"])
    }

    fn make(base: &Path, bytes: u64, kind: &'static str, args: &[&str]) -> Result<LoopFs> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        sweep(base);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let dir = base.join(format!("{PREFIX}{}-{count}", std::process::id()));
        let mut made = LoopFs { kind, dir, is_mounted: false };
        fs::create_dir_all(made.path())
            .with_context(|| format!("create {}", made.dir.display()))?;
        let below = u64::try_from(rustix::fs::statfs(&made.dir)?.f_type)?;
        ensure!(below != TMPFS_MAGIC, "{} is on tmpfs, which has no disk", base.display());
        fs::File::create(made.image())?.set_len(bytes)?;
        let args = args.iter().map(PathBuf::from).chain([made.image()]);
        run(&format!("mkfs.{kind}"), args)?;
        made.mount()?;
        Ok(made)
    }

    /// Saves a copy of the file system for [`LoopFs::put_back`]. All files on the file system must be closed first.
    ///
    /// # Errors
    /// Fails for the same reasons as [`LoopFs::reboot`], or if there is no space for a copy.
    pub fn keep(&mut self) -> Result<()> {
        self.unmount()?;
        copy(&self.image(), &self.kept())?;
        self.mount()
    }

    /// Restores the saved copy. As with a disk snapshot, programs cannot detect the restore.
    ///
    /// # Errors
    /// Fails for the same reasons as [`LoopFs::keep`].
    pub fn put_back(&mut self) -> Result<()> {
        self.unmount()?;
        // Use a new file, because another mount namespace may keep the old image mounted.
        std::fs::remove_file(self.image())?;
        copy(&self.kept(), &self.image())?;
        self.mount()
    }

    /// The mount point.
    pub fn path(&self) -> PathBuf {
        self.dir.join("mount")
    }

    /// Unmounts and remounts the file system, as after a reboot. No process may have a file open on it.
    ///
    /// # Errors
    /// Fails if the mount point stays busy, or if the image cannot be mounted again.
    pub fn reboot(&mut self) -> Result<()> {
        self.unmount()?;
        self.mount()
    }

    /// Makes the file system read-only.
    ///
    /// # Errors
    /// Fails if a file on this file system is open for writing.
    pub fn read_only(&mut self) -> Result<()> {
        let args = ["-o", "remount,ro"].map(PathBuf::from);
        run("mount", args.into_iter().chain([self.path()])).map(drop)
    }

    /// Blocks every write and sync, like a hung disk, until the returned guard is dropped. Drop the guard before the
    /// cluster, because a process blocked on its disk cannot be killed.
    ///
    /// # Errors
    /// Fails if fsfreeze(8) is missing, or if the system refuses to freeze the file system.
    pub fn freeze(&self) -> Result<Frozen> {
        let path = self.path();
        run("fsfreeze", [Path::new("-f"), &path])?;
        Ok(Frozen { path })
    }

    fn image(&self) -> PathBuf {
        self.dir.join("image")
    }

    fn kept(&self) -> PathBuf {
        self.dir.join("kept")
    }

    fn mount(&mut self) -> Result<()> {
        let args = ["-t", self.kind, "-o", "loop"].map(PathBuf::from);
        run("mount", args.into_iter().chain([self.image(), self.path()]))?;
        self.is_mounted = true;
        Ok(())
    }

    fn unmount(&mut self) -> Result<()> {
        let deadline = Instant::now() + UNMOUNT_WITHIN;
        while self.is_mounted {
            match run("umount", [self.path()]) {
                Ok(_) => self.is_mounted = false,
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(_) => sleep(Duration::from_millis(20)),
            }
        }
        forget_mounts(&self.path())
    }
}

/// A frozen file system, on which writes block.
#[derive(Debug)]
pub struct Frozen {
    path: PathBuf,
}

impl Drop for Frozen {
    fn drop(&mut self) {
        if let Err(error) = run("fsfreeze", [Path::new("-u"), &self.path]) {
            eprintln!("{error:#}");
        }
    }
}

impl Drop for LoopFs {
    fn drop(&mut self) {
        if let Err(error) = self.unmount() {
            eprintln!("{error:#}; detaching it instead");
            remove(&self.dir);
        } else {
            // A leftover empty directory is harmless.
            let _stays = fs::remove_dir_all(&self.dir);
        }
    }
}

fn trial(base: &Path) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "mounting a file system needs root");
    let mut file_systems = [LoopFs::create(base, TRIAL_BYTES)?];
    let mount = file_systems[0].path();
    ensure!(
        fs::metadata(&mount)?.dev() != fs::metadata(base)?.dev(),
        "nothing is mounted at {} after mount(8)",
        mount.display()
    );
    let (synced, unsynced) = (mount.join("synced"), mount.join("unsynced"));
    fs::write(&synced, "kept")?;
    fs::File::open(&synced)?.sync_all()?;
    fs::File::open(&mount)?.sync_all()?;
    // Retry, because a journal commit may save the file before the cut. Commits happen every 5 s, and on any sync(2).
    for _ in 0..TRIALS_MAX {
        fs::write(&unsynced, "lost")?;
        cut(&file_systems)?;
        file_systems[0].reboot()?;
        ensure!(fs::read(&synced)? == b"kept", "a synced file did not survive a cut");
        if !unsynced.exists() {
            return Ok(());
        }
        fs::remove_file(&unsynced)?;
        fs::File::open(&mount)?.sync_all()?;
    }
    bail!("an unsynced file survived {TRIALS_MAX} cuts: the power was not cut")
}

/// Removes the mounts and directories that dead test processes left below `base`.
fn sweep(base: &Path) {
    let Ok(entries) = fs::read_dir(base) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name();
        let owner = name.to_str().and_then(|name| name.strip_prefix(PREFIX)?.split_once('-'));
        if owner.is_some_and(|(pid, _)| !Path::new("/proc").join(pid).exists()) {
            remove(&entry.path());
        }
    }
}

/// Detaches whatever is mounted in `dir`, even if the mount is in use, and deletes the remaining files.
fn remove(dir: &Path) {
    let _was_not_frozen = run("fsfreeze", [Path::new("-u"), &dir.join("mount")]);
    let _was_not_mounted = run("umount", [Path::new("-l"), &dir.join(OVERLAY)]);
    let _was_not_mounted = run("umount", [Path::new("-l"), &dir.join("mount")]);
    let _stays = fs::remove_dir_all(dir);
}

/// Detaches the copies of a mount in other mount namespaces, by removing and recreating the mount point. Such a copy
/// keeps the file system alive, so the next mount would see cached data instead of what is on disk.
fn forget_mounts(point: &Path) -> Result<()> {
    let renewed = fs::remove_dir(point).and_then(|()| fs::create_dir(point));
    renewed.with_context(|| format!("renew {}", point.display()))
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    run("cp", [Path::new("--sparse=always"), from, to]).map(drop)
}

fn run<S: AsRef<OsStr>>(program: &str, args: impl IntoIterator<Item = S>) -> Result<Output> {
    // mkfs and losetup are not on every user's path.
    let path = std::env::var("PATH").unwrap_or_default() + ":/usr/sbin:/sbin";
    let output = Command::new(program)
        .args(args)
        .env("PATH", path)
        .output()
        .with_context(|| format!("run {program}"))?;
    if !output.status.success() {
        bail!("{program}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(output)
}
