//! A secret that identifies one installation of a master, so that the cluster can tell a restart from a second copy.
//!
//! A restarted master presents the secret that opened its earlier lease, and so gets a new lease at once. Another
//! installation with the same name must wait until the lease ends. Programs with the same secret could end each other's
//! lease. So two running programs must never share a secret, even if they use one directory or copies of it.
//!
//! The secret file contains the machine id, device and inode with which it was created. A running program holds an
//! exclusive lock (`flock(2)`) on the file. If another program has locked the file, or if those three values no longer
//! match, the program gets a new secret.
//!
//! The file is human-readable text: magic and version, five fields, and a checksum of the preceding content. The
//! program never edits it in place, but writes, locks and syncs a temporary file and renames that over the old file.
//!
//! Two machines with the same machine id, device number and inode number cannot be told apart. This happens with a
//! virtual machine and its running clone, so give a clone its own `/etc/machine-id`.

use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{FlockOperation, flock};
use rustix::io::retry_on_intr;

/// Length of a secret, in bytes.
const SECRET_BYTES: usize = 32;
/// Maximum file size to read, in bytes. A valid file has about 250 bytes.
const FILE_BYTES_MAX: u64 = 4096;
/// Maximum attempts to open and lock the secret file, which another program may replace between those two steps.
const TRIES_MAX: u32 = 16;
const MAGIC: &str = "holdfast-instance 1";

/// The secret of one running installation of a master. Clones of this struct share the secret. The secret's file stays
/// locked until the last clone is dropped.
#[derive(Clone)]
pub struct Instance {
    secret: [u8; SECRET_BYTES],
    origin: Origin,
    /// Held open so that the file stays locked.
    _file: Option<Arc<File>>,
}

/// The origin of an instance's secret. The origin decides whether the program can take over its earlier lease at once,
/// or has to wait until that lease expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The secret was generated at random, and is not stored.
    Random,
    /// The program passed the secret to `Instance::from_bytes`.
    Given,
    /// The secret was read from the file, and is the same as when the program last ran.
    Kept,
    /// The secret is new, because the file did not exist.
    Created,
    /// The secret is new, because the file was copied, restored or moved to other storage.
    Copied,
    /// The secret is new, because the file was damaged.
    Damaged,
    /// The secret is random and not stored, because the file could not be locked. Either another running program holds
    /// the lock, or the file system does not support locks.
    Unlocked,
}

/// Why a secret file could not be used.
#[derive(Debug, thiserror::Error)]
pub enum InstanceError {
    /// A file system operation failed.
    #[error("{act} {}: {source}", path.display())]
    Io {
        /// The operation that failed, such as "open" or "read".
        act: &'static str,
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// On every attempt, another program replaced the secret file before this program had locked it.
    #[error("other programs keep replacing {}", path.display())]
    Unsteady {
        /// The file.
        path: PathBuf,
    },
}

impl Instance {
    /// Creates a random secret that is not stored. After a restart, the program must wait for its old lease to expire.
    #[must_use]
    pub fn random() -> Instance {
        Instance { secret: rand::random(), origin: Origin::Random, _file: None }
    }

    /// Uses a secret that the caller stores itself. The caller must ensure that no two running programs share a secret.
    #[must_use]
    pub fn from_bytes(secret: [u8; SECRET_BYTES]) -> Instance {
        Instance { secret, origin: Origin::Given, _file: None }
    }

    /// Returns the secret in this file. Creates a missing file, but not a missing directory. [`Instance::origin`] tells
    /// where the secret came from. Blocks briefly on the file system, and never waits for the lock of another program.
    ///
    /// # Errors
    /// If the file cannot be read or replaced.
    pub fn from_file(path: impl AsRef<Path>) -> Result<Instance, InstanceError> {
        Instance::from_file_on(path.as_ref(), &machine_id())
    }

    /// Returns where the secret came from, for example whether it was kept from the previous run.
    #[must_use]
    pub fn origin(&self) -> Origin {
        self.origin
    }

    pub(crate) fn secret(&self) -> &[u8] {
        &self.secret
    }

    fn from_file_on(path: &Path, machine: &str) -> Result<Instance, InstanceError> {
        for _ in 0..TRIES_MAX {
            let file = open(path)?;
            if retry_on_intr(|| flock(&file, FlockOperation::NonBlockingLockExclusive)).is_err() {
                return Ok(Instance { origin: Origin::Unlocked, ..Instance::random() });
            }
            let file_id = FileId::of(&file, machine).map_err(|e| failed("look at", path, e))?;
            // Another program may have replaced the file after we opened it and before we locked it.
            if !file_id.is_at(path) {
                continue;
            }
            let origin = match read(&file).map_err(|e| failed("read", path, e))? {
                Found::Nothing => Origin::Created,
                Found::Damaged => Origin::Damaged,
                Found::Secret(found, _) if found != file_id => Origin::Copied,
                Found::Secret(_, secret) => {
                    let file = Some(Arc::new(file));
                    return Ok(Instance { secret, origin: Origin::Kept, _file: file });
                }
            };
            // The old file stays locked until the new one has replaced it.
            let secret = rand::random();
            let replacement = replace(path, machine, &secret)?;
            drop(file);
            return Ok(Instance { secret, origin, _file: Some(Arc::new(replacement)) });
        }
        Err(InstanceError::Unsteady { path: path.to_owned() })
    }
}

impl fmt::Debug for Instance {
    /// Formats the instance without revealing its secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Instance").field("origin", &self.origin).finish_non_exhaustive()
    }
}

/// The identity of a file. A copy of the file has a different identity.
#[derive(Debug, Clone, PartialEq, Eq)]
struct FileId {
    machine: String,
    device: u64,
    inode: u64,
}

impl FileId {
    fn of(file: &File, machine: &str) -> io::Result<FileId> {
        let metadata = file.metadata()?;
        Ok(FileId { machine: machine.to_owned(), device: metadata.dev(), inode: metadata.ino() })
    }

    fn is_at(&self, path: &Path) -> bool {
        std::fs::metadata(path)
            .is_ok_and(|present| present.dev() == self.device && present.ino() == self.inode)
    }
}

enum Found {
    Nothing,
    Damaged,
    Secret(FileId, [u8; SECRET_BYTES]),
}

fn read(file: &File) -> io::Result<Found> {
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    if bytes.is_empty() {
        return Ok(Found::Nothing);
    }
    Ok(std::str::from_utf8(&bytes).ok().and_then(parse).unwrap_or(Found::Damaged))
}

fn format(file_id: &FileId, secret: &[u8; SECRET_BYTES]) -> String {
    let secret: String = secret.iter().map(|byte| format!("{byte:02x}")).collect();
    let FileId { machine, device, inode } = file_id;
    let body =
        format!("{MAGIC}\nmachine {machine}\ndevice {device}\ninode {inode}\nsecret {secret}\n");
    let checksum = crc32fast::hash(body.as_bytes());
    format!("{body}crc32 {checksum:08x}\n")
}

/// Parses a secret file. Returns `None` unless the text is exactly what [`format`] produces.
fn parse(text: &str) -> Option<Found> {
    let mut lines = text.lines();
    if lines.next()? != MAGIC {
        return None;
    }
    let mut field = |name: &str| lines.next()?.strip_prefix(name)?.strip_prefix(' ');
    let file_id = FileId {
        machine: field("machine")?.to_owned(),
        device: field("device")?.parse().ok()?,
        inode: field("inode")?.parse().ok()?,
    };
    let digits = field("secret")?;
    if digits.len() != 2 * SECRET_BYTES || !digits.is_ascii() {
        return None;
    }
    let mut secret = [0; SECRET_BYTES];
    for (i, byte) in secret.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&digits[2 * i..2 * i + 2], 16).ok()?;
    }
    (format(&file_id, &secret) == text).then_some(Found::Secret(file_id, secret))
}

fn open(path: &Path) -> Result<File, InstanceError> {
    // Storing a new secret renames a regular file over this path, so the path must not be a device or a pipe.
    if path.metadata().is_ok_and(|found| !found.is_file()) {
        return Err(failed("open", path, std::io::Error::other("it is not a regular file")));
    }
    OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)
        .map_err(|e| failed("open", path, e))
}

/// Atomically replaces the file at `path` with one that contains `secret`. Returns the new file, open and locked.
fn replace(path: &Path, machine: &str, secret: &[u8; 32]) -> Result<File, InstanceError> {
    // If the path is a symlink, replace the target and keep the link.
    let path = &path.canonicalize().map_err(|e| failed("write", path, e))?;
    let mut aside = path.as_os_str().to_owned();
    aside.push(format!(".new-{:016x}", rand::random::<u64>()));
    let aside = PathBuf::from(aside);
    let written = write_aside(&aside, machine, secret).and_then(|file| {
        std::fs::rename(&aside, path)?;
        sync_directory(path)?;
        Ok(file)
    });
    written.map_err(|e| {
        // Ignore a failure to remove the temporary file: it is harmless, and the error `e` matters more.
        let _ = std::fs::remove_file(&aside);
        failed("write", path, e)
    })
}

fn write_aside(aside: &Path, machine: &str, secret: &[u8; 32]) -> io::Result<File> {
    let mut file =
        OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(aside)?;
    retry_on_intr(|| flock(&file, FlockOperation::NonBlockingLockExclusive))?;
    let file_id = FileId::of(&file, machine)?;
    file.write_all(format(&file_id, secret).as_bytes())?;
    file.sync_all()?;
    Ok(file)
}

fn sync_directory(path: &Path) -> io::Result<()> {
    let directory = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        Some(_) | None => Path::new("."),
    };
    File::open(directory)?.sync_all()
}

/// Identifies this machine by its machine id (see `machine-id(5)`), or else by its boot id. If both are missing,
/// returns a one-off value that matches no secret file, so the stored secret is not reused.
fn machine_id() -> String {
    ["/etc/machine-id", "/proc/sys/kernel/random/boot_id"]
        .iter()
        .filter_map(|path| std::fs::read_to_string(path).ok())
        .map(|id| id.trim().to_owned())
        .find(|id| !id.is_empty())
        .unwrap_or_else(|| format!("unknown-{:016x}", rand::random::<u64>()))
}

fn failed(act: &'static str, path: &Path, source: io::Error) -> InstanceError {
    InstanceError::Io { act, path: path.to_owned(), source }
}

#[cfg(test)]
mod tests {
    //! Tests that two running programs never hold the same secret.

    use super::*;

    type TestResult = Result<(), Box<dyn std::error::Error>>;

    fn secret(instance: &Instance) -> [u8; SECRET_BYTES] {
        instance.secret
    }

    // guarantee: one-lease-per-master
    #[test]
    fn restart_keeps_the_secret() -> TestResult {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("instance");
        let first = Instance::from_file(&path)?;
        assert_eq!(first.origin(), Origin::Created);
        let first_secret = secret(&first);
        drop(first);
        let second = Instance::from_file(&path)?;
        assert_eq!(second.origin(), Origin::Kept);
        assert_eq!(secret(&second), first_secret);
        assert_eq!(std::fs::metadata(&path)?.mode() & 0o777, 0o600);
        assert_eq!(std::fs::read_dir(dir.path())?.count(), 1, "nothing is left aside");
        Ok(())
    }

    // guarantee: one-lease-per-master
    #[test]
    fn second_holder_gets_another_secret() -> TestResult {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("instance");
        let first = Instance::from_file(&path)?;
        let clone = first.clone();
        let second = Instance::from_file(&path)?;
        assert_eq!(second.origin(), Origin::Unlocked);
        assert_ne!(secret(&first), secret(&second));
        // The clone keeps the file locked after the original `Instance` is dropped.
        drop(first);
        assert_eq!(Instance::from_file(&path)?.origin(), Origin::Unlocked);
        let kept = secret(&clone);
        drop(clone);
        assert_eq!(secret(&Instance::from_file(&path)?), kept);
        Ok(())
    }

    // guarantee: one-lease-per-master
    #[test]
    fn copied_file_gets_another_secret() -> TestResult {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("instance");
        let copy = dir.path().join("copy");
        let first = Instance::from_file(&path)?;
        std::fs::copy(&path, &copy)?;
        let second = Instance::from_file(&copy)?;
        assert_eq!(second.origin(), Origin::Copied);
        assert_ne!(secret(&first), secret(&second));
        // The copied file now has its own secret, and keeps it across restarts.
        let own = secret(&second);
        drop(second);
        let third = Instance::from_file(&copy)?;
        assert_eq!((third.origin(), secret(&third)), (Origin::Kept, own));
        Ok(())
    }

    // guarantee: one-lease-per-master
    #[test]
    fn renamed_file_keeps_its_secret_and_a_copy_in_its_place_does_not() -> TestResult {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("instance");
        let moved = dir.path().join("moved");
        let first = secret(&Instance::from_file(&path)?);
        std::fs::rename(&path, &moved)?;
        assert_eq!(secret(&Instance::from_file(&moved)?), first);
        std::fs::copy(&moved, &path)?;
        let restored = Instance::from_file(&path)?;
        assert_eq!(restored.origin(), Origin::Copied);
        assert_ne!(secret(&restored), first);
        Ok(())
    }

    // guarantee: one-lease-per-master
    #[test]
    fn other_machine_gets_another_secret() -> TestResult {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("instance");
        let here = secret(&Instance::from_file_on(&path, "here")?);
        let there = Instance::from_file_on(&path, "there")?;
        assert_eq!(there.origin(), Origin::Copied);
        assert_ne!(secret(&there), here);
        Ok(())
    }

    #[test]
    fn any_damaged_byte_gives_a_new_secret() -> TestResult {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("instance");
        drop(Instance::from_file(&path)?);
        let sound = std::fs::read(&path)?;
        for at in 0..sound.len() {
            let mut damaged = sound.clone();
            damaged[at] ^= 1;
            let text = String::from_utf8(damaged);
            let found = text.ok().as_deref().and_then(parse);
            assert!(found.is_none(), "damage at byte {at} went unnoticed");
        }
        std::fs::write(&path, &sound[..sound.len() - 1])?;
        assert_eq!(Instance::from_file(&path)?.origin(), Origin::Damaged);
        Ok(())
    }

    #[test]
    fn debug_text_hides_the_secret() -> TestResult {
        let text = format!("{:?}", Instance::from_bytes([0xab; 32]));
        assert!(!text.contains("171") && !text.contains("ab, ab"), "{text}");
        Ok(())
    }

    #[test]
    fn missing_directory_is_named() {
        let error = Instance::from_file("/nonexistent/instance").expect_err("no such directory");
        assert!(error.to_string().starts_with("open /nonexistent/instance: "), "{error}");
    }

    #[test]
    fn only_a_regular_file_is_replaced() -> Result<(), Box<dyn std::error::Error>> {
        let dir = tempfile::tempdir()?;
        let (pipe, link) = (dir.path().join("pipe"), dir.path().join("link"));
        // Not mkfifo(1): until its exec, a child would hold the locks of the tests that run beside this one.
        rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU)?;
        assert!(Instance::from_file(&pipe).is_err() && !pipe.is_file());
        std::os::unix::fs::symlink("file", &link)?;
        assert_eq!(Instance::from_file(&link)?.origin(), Origin::Created);
        assert!(link.is_symlink());
        assert_eq!(Instance::from_file(&link)?.origin(), Origin::Kept);
        Ok(())
    }
}
