//! The data directory: its identity, its lock, and which of its databases are valid.
//!
//! Invariants:
//! - Only one process uses the directory at a time. LOCK is held with flock(2) while any clone of [`DataDir`] exists,
//!   so a killed process leaves no lock behind.
//! - A database directory is valid only once CURRENT names it. Any other database directory is left over from
//!   unfinished work, and is removed at the next open.
//! - Holdfast never cleans up a directory that it did not create. Nor does it clean up a used directory whose IDENTITY
//!   is missing.
//! - Copies are dangerous: two nodes with one identity could vote twice, and an older copy has forgotten votes. A copy
//!   is detected because it has another [`FileId`] (identity in the file system). IDENTITY records that of the
//!   directory. The files IDENTITY and LIFE also record their own.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use rustix::fs::FlockOperation;

use super::boots::{self, Boots};
use super::error::{DirError, unwritable};
use super::file_id::{self, FileId};
use super::identity::{self, Identity, Written};
use super::layout::{self, CURRENT, LOG, Layout, OLD_LOG, STATE_PREFIX, is_database, names};
use super::{ballast, private, readable, trust};
use crate::store::{Fault, OnFault, locked, sync};

const LOCK: &str = "LOCK";

/// A locked data directory. Clones share the lock, which is released when the last one is dropped.
#[derive(Clone)]
pub struct DataDir(Arc<Inner>);

struct Inner {
    path: PathBuf,
    _lock: Locked,
    fault: Fault,
    written: Mutex<Option<Written>>,
    boots: Boots,
    layout: Mutex<Layout>,
}

impl DataDir {
    /// Creates the directory if needed, locks it and reads its metadata.
    ///
    /// `on_fault` is called once if one of the directory's stores fails later. This function blocks for a few syncs.
    pub fn open(path: impl AsRef<Path>, on_fault: OnFault) -> Result<Self, DirError> {
        let path = path.as_ref();
        create(path)?;
        let path = path.canonicalize().map_err(unwritable(path, "find the directory"))?;
        let lock = lock(&path)?;
        let written = Written::read(&path)?;
        let layout = match layout::read(&path.join(CURRENT))? {
            Some(layout) => layout,
            None => layout::create(&path, written.is_some())?,
        };
        let boots = Boots::read(&path)?;
        if written.is_some() || !layout.is_empty() {
            layout::remove_leftovers(&path, layout)
                .map_err(unwritable(&path, "remove leftovers"))?;
            readable::check(&path)?;
        }
        Ok(Self(Arc::new(Inner {
            path,
            _lock: lock,
            fault: Fault::new(on_fault),
            written: Mutex::new(written),
            boots,
            layout: Mutex::new(layout),
        })))
    }

    /// The absolute path.
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// The first failure of any store in this directory.
    pub fn fault(&self) -> &Fault {
        &self.0.fault
    }

    /// The identity of the directory's node; `None` if the directory is new.
    pub fn identity(&self) -> Option<Identity> {
        locked(&self.0.written).map(|written| written.identity)
    }

    /// Durably writes `identity` to IDENTITY, with the current format version and the directory's `FileId`.
    ///
    /// # Errors
    /// If IDENTITY cannot be written, or the directory has been used but has no identity.
    pub fn write_identity(&self, identity: Identity) -> Result<(), DirError> {
        self.write(identity, false)
    }

    /// Like [`DataDir::write_identity`], but also marks the node as the founder of a cluster that has never run.
    ///
    /// # Errors
    /// The same as [`DataDir::write_identity`].
    pub fn write_founder(&self, identity: Identity) -> Result<(), DirError> {
        self.write(identity, true)
    }

    /// Like [`DataDir::write_identity`], but for a new directory into which the caller has just written a log and a
    /// state. No node can start in the directory before this call.
    ///
    /// # Errors
    /// If IDENTITY cannot be written.
    pub fn write_restored(&self, identity: Identity) -> Result<(), DirError> {
        // Remove the initial empty state. Errors are ignored, because the store may be removing that state too, and the
        // first start removes whatever is left.
        let _ = self.remove_leftovers();
        self.write_unchecked(identity, false)
    }

    /// Deletes the log, the state, TRUST and CURRENT from a directory in which IDENTITY was never written.
    pub(crate) fn remove_stores(&self) -> io::Result<()> {
        assert!(self.identity().is_none(), "the stores of a node are never removed");
        for name in names(&self.0.path)?.into_iter().filter(|name| is_database(name)) {
            fs::remove_dir_all(self.0.path.join(name))?;
        }
        if self.0.path.join(trust::NAME).exists() {
            fs::remove_file(self.0.path.join(trust::NAME))?;
        }
        fs::remove_file(self.0.path.join(CURRENT))
    }

    /// Whether this node was created by [`DataDir::write_founder`] and has yet to start its cluster for the first time.
    pub fn founds(&self) -> bool {
        locked(&self.0.written).is_some_and(|written| written.founds)
    }

    /// Records that the cluster has had its first start, so that this directory never founds a cluster again.
    ///
    /// # Errors
    /// If IDENTITY cannot be written.
    pub fn set_founded(&self) -> Result<(), DirError> {
        match self.identity() {
            Some(identity) if self.founds() => self.write(identity, false),
            Some(_) | None => Ok(()),
        }
    }

    /// Checks that the directory and its files are the originals, not copies. If the directory has no identity, checks
    /// that no node has used it.
    ///
    /// If `moved` is set, a copy passes the check, and is recorded as the original from now on.
    ///
    /// # Errors
    /// If the directory is a copy, or cannot be inspected.
    pub fn check_original(&self, moved: bool) -> Result<(), DirError> {
        let Some(written) = *locked(&self.0.written) else { return self.check_new() };
        let Identity { node_id, dir_id, .. } = written.identity;
        let path = self.0.path.clone();
        let look = || unwritable(&self.0.path, "look at the directory");
        let found = self.file_id()?;
        let copied = if !dir_id.is_same(&found, &path).map_err(look())? {
            Some(DirError::Copied { path, node_id, written: dir_id, found })
        } else {
            let foreign = self.foreign_file(&written).map_err(look())?;
            foreign.map(|name| DirError::Restored { path, node_id, name })
        };
        match copied {
            Some(error) if !moved => Err(error),
            Some(_) => {
                // After a crash between these two writes, the directory still counts as a copy.
                self.0.boots.accept(&self.0.path)?;
                self.write(written.identity, written.founds)
            }
            // Refresh IDENTITY: the device number has changed, or release 0.1.0 wrote the file.
            None if dir_id != found || written.file.is_none() => {
                self.write(written.identity, written.founds)
            }
            None => Ok(()),
        }
    }

    /// Whether opening the stores will migrate them. The older release that wrote them can then no longer use them.
    pub(crate) fn needs_migration(&self) -> bool {
        self.layout().format < layout::FORMAT
    }

    /// The free bytes on this directory's file system that an unprivileged user may use.
    pub fn free_bytes(&self) -> io::Result<u64> {
        let stat = rustix::io::retry_on_intr(|| rustix::fs::statvfs(&self.0.path))?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    /// Allocates the missing ballast files, which reserve space for starting on a full disk. Leaves enough space free
    /// for two starts. Returns whether the ballast is complete. Blocks for disk IO.
    ///
    /// # Errors
    /// `Unsupported` if the file system cannot allocate space without writing it.
    pub fn keep_ballast(&self) -> io::Result<bool> {
        ballast::keep(self.path())
    }

    /// Removes all permissions for other users. Older releases and copying tools may have left such permissions.
    pub(crate) fn make_private(&self) {
        // Skip a directory without IDENTITY: files there may have Holdfast's file names but belong to someone else.
        if self.identity().is_some()
            && let Err(error) = private::tighten_node(self.path())
        {
            tracing::warn!(
                "other users may be able to read this node's data: {error}; give all files in {} to \
                 the node's user",
                self.path().display()
            );
        }
    }

    /// The directory of the current state, for messages.
    pub(crate) fn state_dir(&self) -> PathBuf {
        self.state_path(self.layout().generation)
    }

    pub(crate) fn log_path(&self) -> PathBuf {
        self.0.path.join(LOG)
    }

    /// The path at which the first Holdfast release stored its Raft log.
    pub(crate) fn old_log_path(&self) -> PathBuf {
        self.0.path.join(OLD_LOG)
    }

    pub(crate) fn state_path(&self, generation: u64) -> PathBuf {
        self.0.path.join(format!("{STATE_PREFIX}{generation}"))
    }

    pub(crate) fn layout(&self) -> Layout {
        *locked(&self.0.layout)
    }

    /// Durably updates CURRENT. A database becomes valid at the moment of this update.
    pub(crate) fn set_layout(&self, change: impl FnOnce(&mut Layout)) -> io::Result<()> {
        let mut layout = locked(&self.0.layout);
        let mut next = *layout;
        change(&mut next);
        layout::write(&self.0.path, next)?;
        *layout = next;
        Ok(())
    }

    /// Removes the databases that CURRENT does not name. Do not call this while a store is building a database.
    pub(crate) fn remove_leftovers(&self) -> io::Result<()> {
        layout::remove_leftovers(&self.0.path, self.layout())
    }

    pub(super) fn boots(&self) -> &Boots {
        &self.0.boots
    }

    fn file_id(&self) -> Result<FileId, DirError> {
        let path = &self.0.path;
        FileId::of(path).map_err(unwritable(path, "look at the directory"))
    }

    fn write(&self, identity: Identity, founds: bool) -> Result<(), DirError> {
        if self.identity().is_none() {
            self.check_new()?;
        }
        self.write_unchecked(identity, founds)
    }

    fn write_unchecked(&self, identity: Identity, founds: bool) -> Result<(), DirError> {
        let identity = Identity { format: identity::FORMAT, dir_id: self.file_id()?, ..identity };
        let written = Written { identity, file: None, founds }.write(&self.0.path);
        let written = written.map_err(unwritable(&self.0.path, "write IDENTITY"))?;
        *locked(&self.0.written) = Some(written);
        Ok(())
    }

    /// Checks whether IDENTITY or LIFE was copied into this directory. If so, returns the name of the copied file.
    fn foreign_file(&self, written: &Written) -> io::Result<Option<&'static str>> {
        let path = &self.0.path;
        if !file_id::is_original(written.file, &path.join(identity::NAME))? {
            return Ok(Some(identity::NAME));
        }
        Ok(self.0.boots.is_copy(path)?.then_some(boots::LIFE))
    }

    /// Refuses a directory that has no IDENTITY although a node has used it.
    fn check_new(&self) -> Result<(), DirError> {
        let path = &self.0.path;
        let is_used = !self.layout().is_empty();
        let is_trace = |name: &String| {
            is_database(name) || name == boots::LIFE || (is_used && name == CURRENT)
        };
        let names = names(path).map_err(unwritable(path, "list the directory"))?;
        match names.into_iter().find(is_trace) {
            Some(name) => Err(DirError::NoIdentity { path: path.clone(), name }),
            None => Ok(()),
        }
    }
}

impl std::fmt::Debug for DataDir {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("DataDir").field(&self.0.path).finish()
    }
}

/// Creates `path` and its missing parents, and syncs each directory that got a new entry.
fn create(path: &Path) -> Result<(), DirError> {
    if path.is_dir() {
        return Ok(());
    }
    let missing: Vec<&Path> = path
        .ancestors()
        .take_while(|path| !path.as_os_str().is_empty() && !path.exists())
        .collect();
    for path in missing.into_iter().rev() {
        match fs::create_dir(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(unwritable(path, "create the directory")(error));
            }
            Ok(()) | Err(_) => {}
        }
        sync::parent(path).map_err(unwritable(path, "sync the directory above"))?;
    }
    Ok(())
}

/// The open and locked file LOCK.
struct Locked(File);

impl Drop for Locked {
    fn drop(&mut self) {
        // Closing is not enough: a child that another thread is starting shares the file until its exec.
        let _ = rustix::fs::flock(&self.0, FlockOperation::Unlock);
    }
}

/// Takes the lock and writes our pid into it. This also checks that the directory is writable.
fn lock(path: &Path) -> Result<Locked, DirError> {
    let mut options = OpenOptions::new();
    options.create(true).truncate(false).read(true).write(true);
    let mut file = options.open(path.join(LOCK)).map_err(unwritable(path, "open LOCK"))?;
    let locked = rustix::io::retry_on_intr(|| {
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)
    });
    let mut text = String::new();
    let read = file.read_to_string(&mut text);
    match locked {
        Ok(()) => {}
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let pid = read.ok().and_then(|_| text.trim().parse().ok());
            return Err(DirError::InUse { path: path.to_owned(), pid });
        }
        Err(error) => return Err(unwritable(path, "lock LOCK")(error.into())),
    }
    ballast::make_room(path).map_err(unwritable(path, "free the ballast"))?;
    let written = file
        .set_len(0)
        .and_then(|()| file.rewind())
        .and_then(|()| file.write_all(format!("{}\n", std::process::id()).as_bytes()))
        .and_then(|()| sync::all(&file));
    written.map_err(unwritable(path, "write LOCK"))?;
    Ok(Locked(file))
}
