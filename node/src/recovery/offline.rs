//! Reads the data directory of a stopped node.
//!
//! A node does not know which of its last entries reached a majority, so any of them may have been acknowledged. This
//! module therefore applies the *whole* log to the stored state. It does so in memory only.
//!
//! Invariant: damage in the log or in an object's body is reported in the directory's `Survey`, and no data is dropped
//! unless the caller's [`Salvage`] allows it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use holdfast_machine::objects;
use uuid::Uuid;

use super::losses::{Losses, Salvage};
use super::owner::Owner;
use super::replay::replay;
use super::successor::{Clock, Founded, Origin, Target};
use crate::raft::storage::machine::{load_state, snapshot_meta};
use crate::raft::storage::replay::Replayed;
use crate::runtime;
use crate::serve::{RECOVERED_AS, ServeError, is_of_system};
use crate::store::backup::{self, Head};
use crate::store::{DataDir, DirError, Hash, Network, StateStore};

/// A summary of what a directory contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Survey {
    /// The directory's absolute path.
    pub data_dir: PathBuf,
    /// The id of the directory's cluster.
    pub cluster_id: String,
    /// The id of the directory's node.
    pub node_id: u64,
    /// The term of the last entry. Of two directories, the one with the higher term is more up to date. If the terms
    /// are equal, the higher index decides (Raft, section 5.4.1).
    pub term: u64,
    /// The index of the last entry.
    pub index: u64,
    /// The revision after the last entry.
    pub revision: u64,
    /// The time of the last entry that has a timestamp, in milliseconds since 1970; `None` if no entry has one.
    pub unix_ms: Option<u64>,
    /// The client endpoints of the members, by node id.
    pub members: BTreeMap<u64, String>,
    /// The cluster that was recovered from this directory, if there is one.
    pub recovered_as: Option<String>,
    /// The data lost to damage.
    pub losses: Losses,
}

impl Survey {
    /// Whether the cluster `cluster_id` was recovered from this directory's cluster.
    pub fn is_replaced_by(&self, cluster_id: &str) -> bool {
        holdfast_proto::succeeds(cluster_id, &self.cluster_id)
    }
}

/// The opened and locked directory of a stopped node.
pub struct Survivor {
    dir: DataDir,
    cluster_id: Uuid,
    store: StateStore,
    replayed: Replayed,
    survey: Survey,
}

impl Survivor {
    /// Opens a data directory, or a copy of one, and runs `work` on it. Reads the body of every stored object once. A
    /// directory from an older release is migrated to the current format, as when a node starts.
    ///
    /// # Errors
    /// `data-dir-in-use` while the directory's node runs, `no-cluster-here`, `store-damaged` if the stored state cannot
    /// be read, or the errors of `work`.
    pub fn open<T>(
        path: &Path,
        work: impl FnOnce(Survivor) -> Result<T, ServeError>,
    ) -> Result<T, ServeError> {
        keep_owner(path, || work(Survivor::of(lock(path)?, path)?))
    }

    /// Like [`Survivor::open`], but leaves a directory from an older release usable by that release. The directory is
    /// copied to the new path that `scratch` returns, and the copy is migrated.
    ///
    /// # Errors
    /// The errors of [`Survivor::open`], or `local-files` if the copy fails.
    pub fn read<T>(
        path: &Path,
        scratch: impl FnOnce() -> io::Result<PathBuf>,
        work: impl FnOnce(Survivor) -> Result<T, ServeError>,
    ) -> Result<T, ServeError> {
        keep_owner(path, || work(Survivor::unmigrated(path, scratch)?))
    }

    fn unmigrated(
        path: &Path,
        scratch: impl FnOnce() -> io::Result<PathBuf>,
    ) -> Result<Survivor, ServeError> {
        let dir = lock(path)?;
        if !dir.needs_migration() {
            return Survivor::of(dir, path);
        }
        let copy = scratch().and_then(|copy| copy_dir(dir.path(), &copy).map(|()| copy));
        let copy = copy.map_err(|error| {
            let what = format!("cannot copy {}, which an older release wrote", path.display());
            let help = "make space for a copy: beside the backup, or for recover in $TMPDIR";
            ServeError::new("local-files", what, error.to_string(), help)
        })?;
        let mut survivor = Survivor::of(lock(&copy)?, path)?;
        dir.path().clone_into(&mut survivor.survey.data_dir);
        Ok(survivor)
    }

    /// Reads an opened directory. Errors refer to the directory as `path`.
    fn of(dir: DataDir, path: &Path) -> Result<Survivor, ServeError> {
        let empty = || empty(path);
        let identity = dir.identity().ok_or_else(empty)?;
        let cluster_id = Uuid::from_bytes(identity.cluster_id.ok_or_else(empty)?);
        let (store, rows) = StateStore::open(&dir)?;
        let state = load_state(rows).map_err(|fault| damaged(path, &fault))?;
        let (replayed, lost_entries) = replay(state, &dir, |error| damaged(path, &error))?;
        let losses =
            Losses::find(&replayed.state, lost_entries, |hash| replayed.body(&store, hash))
                .map_err(|error| damaged(path, &error))?;
        let meta = snapshot_meta(&replayed.state).map_err(|error| damaged(path, &error))?;
        let last = meta.last_log_id.ok_or_else(empty)?;
        let members = meta.last_membership.nodes();
        let survey = Survey {
            data_dir: dir.path().to_owned(),
            cluster_id: cluster_id.to_string(),
            node_id: identity.node_id,
            term: last.leader_id.term,
            index: last.index,
            revision: replayed.state.header().revision,
            unix_ms: replayed.unix_ms,
            members: members.map(|(id, member)| (*id, member.client_endpoint.clone())).collect(),
            recovered_as: dir.forgot().and_then(|why| Some(why.strip_prefix(RECOVERED_AS)?.into())),
            losses,
        };
        Ok(Survivor { dir, cluster_id, store, replayed, survey })
    }

    /// A summary of the directory.
    pub fn survey(&self) -> &Survey {
        &self.survey
    }

    /// Copies into `salvage` this directory's intact copies of the bodies that another directory has lost (`losses`).
    pub fn lend(&self, losses: &Losses, salvage: &mut Salvage) {
        // This directory may have lost the body too, or may never have had it.
        let copy = |hash: &Hash| Some((*hash, self.body(hash).ok()?));
        salvage.spares.extend(losses.bodies.iter().filter_map(copy));
    }

    /// Replaces damaged bodies with the copies in `salvage`, and drops data that is still damaged. Returns the losses.
    ///
    /// # Errors
    /// `store-damaged` if data is lost and `salvage` does not allow losses.
    pub fn salvage(&mut self, salvage: Salvage) -> Result<Losses, ServeError> {
        let (path, state) = (&self.survey.data_dir, &mut self.replayed.state);
        let losses = self.survey.losses.accept(path, &salvage)?;
        if !losses.bodies.is_empty() {
            losses.remove_from(state).map_err(|fault| damaged(path, &fault))?;
        }
        self.replayed.bodies.extend(salvage.spares);
        Ok(losses)
    }

    /// Writes a backup. Call [`Survivor::salvage`] first. `emit` receives the next bytes of the file, the number of
    /// bytes processed so far, and the total number of bytes.
    ///
    /// # Errors
    /// The errors of `emit`, or `InvalidData` if a body has been damaged since the directory was opened and checked.
    pub fn backup(
        &self,
        mut emit: impl FnMut(&[u8], u64, u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let (state, unix_ms) = (&self.replayed.state, self.survey.unix_ms);
        let head =
            Head::of(&self.survey.cluster_id, state, unix_ms.unwrap_or_else(runtime::wall_ms));
        let mut emit = |data: Vec<u8>, done| emit(&data, done, head.state_bytes);
        backup::write(&head, state, |hash| self.body(hash), &mut emit)
    }

    /// Creates the replacement cluster in an empty directory. Call [`Survivor::salvage`] first. The old directory keeps
    /// its data, but no node can start in it again.
    ///
    /// # Errors
    /// The same as [`restore`](super::restore).
    pub fn recover(self, into: &Path, clock: Clock) -> Result<Founded, ServeError> {
        let state = &self.replayed.state;
        // A damaged key must not prevent the recovery. If the key is damaged, the new node gets a new key.
        let trust = match self.dir.trust() {
            Err(error) if error.is_denied() => return Err(error.into()),
            trust => trust.ok(),
        };
        let origin = Origin {
            cluster_id: self.survey.cluster_id.clone(),
            unix_ms: self.survey.unix_ms.unwrap_or(0),
            // Older releases have no TRUST file, and do not protect their connections.
            is_insecure: trust.as_ref().is_some_and(|trust| {
                trust.as_ref().is_none_or(|trust| trust.network == Network::Insecure)
            }),
            replaces: Some(self.cluster_id),
            key: trust.flatten().map(|trust| trust.key),
        };
        let owner = Owner::of(into).or_else(|| owner(self.dir.path()));
        let founded = Target::fill(into, owner, |target| {
            target.found(state.clone(), origin, clock, |put| {
                objects::chunks(state)
                    .try_for_each(|chunk| put(&self.body(&chunk.map_err(io::Error::other)?.0.0)?))
                    .map_err(|error| damaged(self.dir.path(), &error))
            })
        })?;
        self.dir.set_forgot(&format!("{RECOVERED_AS}{}", founded.cluster_id))?;
        Ok(founded)
    }

    fn body(&self, hash: &Hash) -> io::Result<Arc<[u8]>> {
        self.replayed.body(&self.store, hash)
    }
}

/// Runs `work`. Then makes the node's user the owner of any files created by root, so that the node can still start.
fn keep_owner<T>(
    path: &Path,
    work: impl FnOnce() -> Result<T, ServeError>,
) -> Result<T, ServeError> {
    let Some(owner) = owner(path) else { return work() };
    let done = work();
    let given = owner.give_files(path);
    done.and_then(|done| given.map(|()| done))
}

/// Returns the user that the node runs as, which is the owner of the IDENTITY file. The directory's owner is not used,
/// because the directory may be the root of a volume and belong to another user.
fn owner(path: &Path) -> Option<Owner> {
    Owner::of(&path.join("IDENTITY"))
}

fn lock(path: &Path) -> Result<DataDir, ServeError> {
    // Check first, because opening would create the directory.
    if path.join("IDENTITY").try_exists().is_ok_and(|exists| !exists) {
        return Err(empty(path));
    }
    DataDir::open(path, Arc::new(|_: &str| {})).map_err(|error| {
        if let DirError::BadIdentity { file, .. } = &error
            && ["HEARD", "LIFE"].iter().any(|name| file.ends_with(name))
        {
            let help = "a backup or a recovery does not need that file: move it away and repeat the \
                        command";
            return ServeError::new(error.code(), error.to_string(), error.cause(), help);
        }
        error.into()
    })
}

fn copy_dir(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        let (from, to) = (from.join(&name), to.join(&name));
        if from.is_file() {
            fs::copy(from, to)?;
        } else if from.is_dir() && name != "lost+found" {
            copy_dir(&from, &to)?;
        }
    }
    Ok(())
}

fn empty(path: &Path) -> ServeError {
    let what = format!("{} has no data of a cluster", path.display());
    ServeError::new("no-cluster-here", what, "", "name the data directory of a stopped node")
}

fn damaged(path: &Path, error: &dyn ToString) -> ServeError {
    if is_of_system(&error.to_string()) {
        return ServeError::inaccessible(&error.to_string());
    }
    let what = format!("the data in {} cannot be used", path.display());
    let help = "use the directory of another node, or restore a backup";
    ServeError::new("store-damaged", what, error.to_string(), help)
}
