//! The data directory: whose it is, who uses it, and which databases in it are valid.
//!
//! Invariants:
//! - One process at a time: LOCK is held by flock(2) as long as a clone of [`DataDir`] lives, so a
//!   killed process leaves no lock behind.
//! - A database directory counts only once CURRENT names it; what CURRENT does not name is the
//!   rest of something unfinished and is removed at the next open.
//! - A directory that Holdfast did not make is never cleaned up, and neither is one in which a node
//!   has lived and whose IDENTITY is gone.
//! - A copy is noticed: IDENTITY records the [`Place`] of the directory, and IDENTITY and LIFE record
//!   their own. Two nodes with one identity could vote twice, and an older copy has forgotten votes.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use rustix::fs::FlockOperation;

use super::boots::{self, Lives};
use super::error::{DirError, bad, unwritable};
use super::identity::{self, Identity, Written};
use super::place::{self, Place};
use super::record::{self, Record, RecordError};
use crate::store::{Fault, OnFault, locked, sync};

/// The newest format of CURRENT, dated 2026-12: rows and small bodies share one sled database.
const FORMAT: u32 = 3;
/// The format of CURRENT while nothing is stored, so that any release can use the directory.
const FIRST_FORMAT: u32 = 1;
const CURRENT: &str = "CURRENT";
const LOCK: &str = "LOCK";
const LOG: &str = "raft-log";
const OLD_LOG: &str = "log";
const STATE_PREFIX: &str = "state-";
/// Small files that were being written.
const UNFINISHED: [&str; 5] = ["IDENTITY.new", "TRUST.new", "CURRENT.new", "LIFE.new", "HEARD.new"];

/// A locked data directory; clones share the lock, which ends with the last of them.
#[derive(Clone)]
pub struct DataDir(Arc<Inner>);

struct Inner {
    path: PathBuf,
    /// Open as long as the directory is ours.
    _lock: File,
    fault: Fault,
    written: Mutex<Option<Written>>,
    lives: Lives,
    layout: Mutex<Layout>,
}

/// What CURRENT says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Layout {
    /// Which log was made; it must be there.
    pub(crate) log: LogFormat,
    /// The generation of the state in use; zero if none was made yet.
    pub(crate) generation: u64,
    /// Whether an older release wrote the stores (see `legacy`).
    pub(crate) is_legacy: bool,
}

/// What the log is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogFormat {
    /// None was made yet.
    None,
    /// A sled database, as the first release makes it.
    Sled,
    /// Files of ours.
    Files,
}

impl LogFormat {
    const NAMES: [(Self, &str); 3] =
        [(Self::None, "no"), (Self::Sled, "yes"), (Self::Files, "files")];

    /// As CURRENT spells it.
    fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(format, _)| *format == self).expect("all are listed").1
    }

    fn parse(name: &str) -> Option<Self> {
        Self::NAMES.iter().find(|(_, known)| *known == name).map(|(format, _)| *format)
    }
}

impl Layout {
    /// Whether no node has kept anything here.
    fn is_empty(self) -> bool {
        self.log == LogFormat::None && self.generation == 0
    }
}

impl DataDir {
    /// Makes the directory if there is none, locks it and reads what it says about itself.
    ///
    /// `on_fault` is called once if a store in it fails later.  Blocks for some syncs.
    pub fn open(path: impl AsRef<Path>, on_fault: OnFault) -> Result<Self, DirError> {
        let path = path.as_ref();
        create(path)?;
        let path = path.canonicalize().map_err(unwritable(path, "find the directory"))?;
        let lock = lock(&path)?;
        let written = Written::read(&path)?;
        let layout = match read_layout(&path.join(CURRENT))? {
            Some(layout) => layout,
            None => first_layout(&path, written.is_some())?,
        };
        let lives = Lives::read(&path)?;
        if written.is_some() || !layout.is_empty() {
            remove_leftovers(&path, layout).map_err(unwritable(&path, "remove leftovers"))?;
        }
        Ok(Self(Arc::new(Inner {
            path,
            _lock: lock,
            fault: Fault::new(on_fault),
            written: Mutex::new(written),
            lives,
            layout: Mutex::new(layout),
        })))
    }

    /// Where it is, absolute.
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// The first failure of any store in this directory.
    pub fn fault(&self) -> &Fault {
        &self.0.fault
    }

    /// Whose directory it is; `None` if it is new.
    pub fn identity(&self) -> Option<Identity> {
        locked(&self.0.written).map(|written| written.identity)
    }

    /// Makes the directory that of `identity`, durably; format and place are filled in.
    ///
    /// # Errors
    /// If it cannot be written, or the directory is not new and says not whose it was.
    pub fn write_identity(&self, identity: Identity) -> Result<(), DirError> {
        self.write(identity, false)
    }

    /// As [`DataDir::write_identity`], for the first node of a cluster that has yet to begin.
    ///
    /// # Errors
    /// As [`DataDir::write_identity`].
    pub fn write_founder(&self, identity: Identity) -> Result<(), DirError> {
        self.write(identity, true)
    }

    /// As [`DataDir::write_identity`], for a new directory whose stores the caller has just filled. No node
    /// starts in it before.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn write_restored(&self, identity: Identity) -> Result<(), DirError> {
        // The empty state that came first. Its store may be removing it, too; else the first start does.
        let _ = self.remove_leftovers();
        self.write_unchecked(identity, false)
    }

    /// Makes a directory new again whose stores never got an identity.
    pub(crate) fn remove_stores(&self) -> io::Result<()> {
        assert!(self.identity().is_none(), "the stores of a node are never removed");
        for name in names(&self.0.path)?.into_iter().filter(|name| is_database(name)) {
            fs::remove_dir_all(self.0.path.join(name))?;
        }
        if self.0.path.join(super::trust::NAME).exists() {
            fs::remove_file(self.0.path.join(super::trust::NAME))?;
        }
        fs::remove_file(self.0.path.join(CURRENT))
    }

    /// Whether this node was made by [`DataDir::write_founder`] and has yet to begin its cluster.
    pub fn founds(&self) -> bool {
        locked(&self.0.written).is_some_and(|written| written.founds)
    }

    /// Notes that the cluster has begun: from now on this directory founds nothing.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn set_founded(&self) -> Result<(), DirError> {
        match self.identity() {
            Some(identity) if self.founds() => self.write(identity, false),
            Some(_) | None => Ok(()),
        }
    }

    /// Checks that the directory is the one its identity was written in, and that what is in it was
    /// written there; without an identity, that no node has lived in it.
    ///
    /// With `moved` a copy is accepted, and its place written anew.
    ///
    /// # Errors
    /// If it is a copy, or cannot be looked at.
    pub fn check_place(&self, moved: bool) -> Result<(), DirError> {
        let Some(written) = *locked(&self.0.written) else { return self.check_new() };
        let Identity { node_id, place, .. } = written.identity;
        let path = self.0.path.clone();
        let look = || unwritable(&self.0.path, "look at the directory");
        let found = self.place()?;
        let copied = if !place.is_same(&found, &path).map_err(look())? {
            Some(DirError::Copied { path, node_id, written: place, found })
        } else {
            let foreign = self.foreign_file(&written).map_err(look())?;
            foreign.map(|name| DirError::Restored { path, node_id, name })
        };
        match copied {
            Some(error) if !moved => Err(error),
            Some(_) => {
                // After a crash between the two it is still a copy.
                self.0.lives.accept(&self.0.path)?;
                self.write(written.identity, written.founds)
            }
            // The device has another number, or commit ea948bb wrote the file.
            None if place != found || written.file.is_none() => {
                self.write(written.identity, written.founds)
            }
            None => Ok(()),
        }
    }

    /// Whether opening its stores makes it unusable for the release that wrote it.
    pub(crate) fn needs_migration(&self) -> bool {
        self.layout().is_legacy
    }

    /// How many bytes the file system of this directory has left for an ordinary user.
    pub fn free_bytes(&self) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(&self.0.path)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    /// The directory of the state in use, for messages.
    pub(crate) fn state_dir(&self) -> PathBuf {
        self.state_path(self.layout().generation)
    }

    pub(crate) fn log_path(&self) -> PathBuf {
        self.0.path.join(LOG)
    }

    /// Where the first release has its log.
    pub(crate) fn old_log_path(&self) -> PathBuf {
        self.0.path.join(OLD_LOG)
    }

    pub(crate) fn state_path(&self, generation: u64) -> PathBuf {
        self.0.path.join(format!("{STATE_PREFIX}{generation}"))
    }

    pub(crate) fn layout(&self) -> Layout {
        *locked(&self.0.layout)
    }

    /// Changes CURRENT durably; this is the moment at which a database begins to count.
    pub(crate) fn set_layout(&self, change: impl FnOnce(&mut Layout)) -> io::Result<()> {
        let mut layout = locked(&self.0.layout);
        let mut next = *layout;
        change(&mut next);
        write_layout(&self.0.path, next)?;
        *layout = next;
        Ok(())
    }

    /// Removes the databases that CURRENT does not name. No store may be building one.
    pub(crate) fn remove_leftovers(&self) -> io::Result<()> {
        remove_leftovers(&self.0.path, self.layout())
    }

    pub(crate) fn lives(&self) -> &Lives {
        &self.0.lives
    }

    fn place(&self) -> Result<Place, DirError> {
        let path = &self.0.path;
        Place::of(path).map_err(unwritable(path, "look at the directory"))
    }

    fn write(&self, identity: Identity, founds: bool) -> Result<(), DirError> {
        if self.identity().is_none() {
            self.check_new()?;
        }
        self.write_unchecked(identity, founds)
    }

    fn write_unchecked(&self, identity: Identity, founds: bool) -> Result<(), DirError> {
        let identity = Identity { format: identity::FORMAT, place: self.place()?, ..identity };
        let written = Written { identity, file: None, founds }.write(&self.0.path);
        let written = written.map_err(unwritable(&self.0.path, "write IDENTITY"))?;
        *locked(&self.0.written) = Some(written);
        Ok(())
    }

    /// A file that was not written where it lies, if there is one.
    fn foreign_file(&self, written: &Written) -> io::Result<Option<&'static str>> {
        let path = &self.0.path;
        if !place::is_in_place(written.file, &path.join(identity::NAME))? {
            return Ok(Some(identity::NAME));
        }
        Ok(self.0.lives.is_copy(path)?.then_some(boots::LIFE))
    }

    /// Refuses a directory without IDENTITY in which a node has lived.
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

/// Makes `path` and what is missing above it, and syncs each directory that got a new name.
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
        record::sync_parent(path).map_err(unwritable(path, "sync the directory above"))?;
    }
    Ok(())
}

/// Takes the lock and writes our pid into it; also the check that the directory can be written.
fn lock(path: &Path) -> Result<File, DirError> {
    let mut options = OpenOptions::new();
    options.create(true).truncate(false).read(true).write(true);
    let mut file = options.open(path.join(LOCK)).map_err(unwritable(path, "open LOCK"))?;
    let locked = rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive);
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
    super::ballast::make_room(path).map_err(unwritable(path, "free the ballast"))?;
    let written = file
        .set_len(0)
        .and_then(|()| file.rewind())
        .and_then(|()| file.write_all(format!("{}\n", std::process::id()).as_bytes()))
        .and_then(|()| sync::all(&file));
    written.map_err(unwritable(path, "write LOCK"))?;
    Ok(file)
}

fn read_layout(file: &Path) -> Result<Option<Layout>, DirError> {
    let Some(record) = Record::read_up_to(file, "current", FORMAT)? else { return Ok(None) };
    let parse = || -> Result<Layout, RecordError> {
        let log = LogFormat::parse(record.text("log")?).ok_or(RecordError::Field("log"))?;
        let layout = Layout { log, generation: record.number("state")?, is_legacy: false };
        Ok(Layout { is_legacy: record.version < FORMAT && !layout.is_empty(), ..layout })
    };
    parse().map(Some).map_err(bad(file))
}

fn write_layout(path: &Path, layout: Layout) -> io::Result<()> {
    let format = if layout.is_empty() || layout.is_legacy { FIRST_FORMAT } else { FORMAT };
    let fields = [("log", layout.log.name().to_owned()), ("state", layout.generation.to_string())];
    Record::new(format, &fields).write(&path.join(CURRENT), "current")
}

/// Turns an empty directory into a data directory.
fn first_layout(path: &Path, has_identity: bool) -> Result<Layout, DirError> {
    if has_identity {
        let file = path.join(CURRENT);
        return Err(DirError::BadIdentity { file, cause: "it is missing".to_owned() });
    }
    for name in names(path).map_err(unwritable(path, "list the directory"))? {
        if is_database(&name) {
            // sled has a file of this name in each database.
            let is_database = |path: &Path| path.join("conf").is_file();
            let found = path.join(&name);
            let is_ours = name == LOG || is_database(&found) || is_database(&found.join("bodies"));
            let path = path.to_owned();
            return Err(match is_ours {
                true => DirError::NoIdentity { path, name },
                false => DirError::Foreign { path, name },
            });
        }
    }
    let layout = Layout { log: LogFormat::None, generation: 0, is_legacy: false };
    write_layout(path, layout).map_err(unwritable(path, "write CURRENT"))?;
    Ok(layout)
}

/// Removes what a crash left behind: databases that CURRENT does not name, files not yet renamed.
fn remove_leftovers(path: &Path, layout: Layout) -> io::Result<()> {
    for name in names(path)? {
        let is_log = (name == LOG && layout.log != LogFormat::Files)
            || (name == OLD_LOG && layout.log != LogFormat::Sled);
        let is_state = generation(&name).is_some_and(|found| found != layout.generation);
        if is_log || is_state || name == "raft-log.new" || name.starts_with(".sync-proof-") {
            tracing::info!(name, "removing data that is no longer in use");
            fs::remove_dir_all(path.join(name))?;
        } else if UNFINISHED.contains(&name.as_str()) {
            fs::remove_file(path.join(name))?;
        }
    }
    record::sync_dir(path)
}

fn names(path: &Path) -> io::Result<Vec<String>> {
    let entries = fs::read_dir(path)?.collect::<io::Result<Vec<_>>>()?;
    Ok(entries.iter().filter_map(|entry| entry.file_name().into_string().ok()).collect())
}

/// Whether a node calls its log or a state so.
pub(crate) fn is_database(name: &str) -> bool {
    name == LOG || name == OLD_LOG || generation(name).is_some()
}

/// The number in `state-<number>`, if `name` is exactly that.
fn generation(name: &str) -> Option<u64> {
    let generation = name.strip_prefix(STATE_PREFIX)?.parse().ok()?;
    (name == format!("{STATE_PREFIX}{generation}")).then_some(generation)
}
