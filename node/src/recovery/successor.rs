//! Creates a single-node cluster that continues the state of another cluster.
//!
//! The new node gets the state as if it had installed a snapshot: its log is purged up to that state. The node's
//! addresses are not known yet, so the node records them at its first start, like a node that has moved.
//!
//! New revisions, ids and fences count up from the current Unix time in microseconds.
//! For the reasons, see `docs/internals/design.md#counters-after-a-restore`.
//!
//! Invariant: IDENTITY is written last. So if a crash leaves the directory unfinished, no node starts in it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use holdfast_machine::{State, Succession, objects, trust};
use uuid::{Builder, Uuid};

use super::owner::Owner;
use crate::monitoring::withheld::Withheld;
use crate::raft::types::Member;
use crate::runtime;
use crate::security::{Security, certificates};
use crate::serve::{ServeError, found};
use crate::store::{
    Building, DataDir, Identity, LogStore, Network, StateStore, TrustFile, with_ownership,
};

const NODE_ID: u64 = 1;
/// Files that an "empty" directory may contain. They come from the file system, or from a node that refused to start.
const NOTHING: [&str; 3] = ["lost+found", "LOCK", "CURRENT"];
/// Tolerated clock skew: how far the data's timestamp may be ahead of this machine's clock, in milliseconds.
const SKEW_MS_MAX: u64 = 60_000;

/// The first node of a restored or recovered cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Founded {
    /// The id of the new cluster.
    pub cluster_id: String,
    /// The first revision of the new cluster.
    pub revision: u64,
    /// The absolute path of the data directory.
    pub data_dir: PathBuf,
    /// Whether the new cluster has the CA and the credentials of the old cluster.
    pub is_secured: bool,
    /// Whether empty nodes join with the old cluster's seed.
    pub is_seeded: bool,
    /// The names of the credentials taken over from the old cluster.
    pub credentials: Vec<String>,
    /// The id of the user who owns the node's files.
    pub user: u32,
    /// What the new cluster withholds for the old cluster's holders.
    pub withheld: Withheld,
}

/// What to do if the data's timestamp is later than this machine's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clock {
    /// Refuse to create the cluster, because this machine's clock may be behind.
    Checked,
    /// Create the cluster anyway. Assume that the data was written on a machine whose clock was ahead.
    Trusted,
}

/// Facts about the backup or the surviving directory from which the new cluster takes its state.
pub(super) struct Origin {
    /// The id of the source's cluster.
    pub(super) cluster_id: String,
    /// The latest timestamp in the source, in milliseconds since 1970.
    pub(super) unix_ms: u64,
    /// Whether the old cluster allowed unencrypted connections on non-loopback addresses. Backups do not record this.
    pub(super) is_insecure: bool,
    /// The old cluster. Nodes and clients must refuse the old cluster once they have contacted the new cluster.
    pub(super) replaces: Option<Uuid>,
    /// The surviving node's key. The new node reuses it, because old nodes of a secured cluster trust only known keys.
    pub(super) key: Option<Vec<u8>>,
}

/// A callback that is called with each object body of the old cluster's state.
pub(super) type Put<'a> = &'a mut dyn FnMut(&[u8]) -> io::Result<()>;

/// The locked directory of the new cluster, which starts out empty. If this value is dropped before IDENTITY is
/// written, the directory is emptied again.
pub(super) struct Target(DataDir);

impl Target {
    /// Locks the empty directory and runs `work`. Then chowns the directory to `owner`, even if `work` failed.
    pub(super) fn fill(
        path: &Path,
        owner: Option<Owner>,
        work: impl FnOnce(Target) -> Result<Founded, ServeError>,
    ) -> Result<Founded, ServeError> {
        // Check before opening, because opening writes to the directory. Then check again under the lock.
        check_empty(path)?;
        let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
        let parents: Vec<&Path> = path.ancestors().skip(1).take_while(is_missing).collect();
        let dir = DataDir::open(path, Arc::new(|_: &str| {}))?;
        check_empty(path)?;
        dir.check_original(false)?;
        let founded = work(Target(dir));
        let Some(owner) = owner else { return founded };
        let given = parents.into_iter().chain([path]).try_for_each(|dir| owner.give_dir(dir));
        let given = given.and_then(|()| owner.give_files(path));
        founded.and_then(|founded| given.map(|()| Founded { user: owner.user(), ..founded }))
    }

    /// Creates the cluster. `bodies` must supply every body of the old state.
    pub(super) fn found(
        self,
        old: State,
        origin: Origin,
        clock: Clock,
        bodies: impl FnOnce(Put<'_>) -> Result<(), ServeError>,
    ) -> Result<Founded, ServeError> {
        let (dir, wall_ms) = (&self.0, runtime::wall_ms());
        let origin_ms = if clock == Clock::Checked { origin.unix_ms } else { 0 };
        let floor = floor(wall_ms, origin_ms, old.header().revision)?;
        let failed = |error: io::Error| unwritable(dir.path(), &error);
        let identity = Identity::new(None, NODE_ID);
        let is_secured = trust::authority(&old).map_err(|fault| inconsistent(&fault))?.is_some();
        let network = match (is_secured, origin.is_insecure) {
            (true, _) => Network::Secured,
            (false, true) => Network::Insecure,
            (false, false) => Network::Loopback,
        };
        let key = self.protect(network, origin.key)?;
        let member =
            Member { incarnation: identity.incarnation, key, promote: true, ..Member::default() };
        let members = &found::alone(NODE_ID, member).map_err(failed)?;
        let old_id = Some(origin.cluster_id.as_str());
        let succession = Succession { old_id, floor, random: rand::random(), wall_ms, members };
        let state = old.into_successor(succession).map_err(|fault| inconsistent(&fault))?;
        if let Some(broken) = state.audit().map_err(|fault| inconsistent(&fault))?.first() {
            return Err(inconsistent(broken));
        }
        let credentials = trust::credentials(&state).map_err(|fault| inconsistent(&fault))?;
        let seed = trust::seed(&state).map_err(|fault| inconsistent(&fault))?;
        let withheld = Withheld::of(&state).map_err(|fault| inconsistent(&fault))?;
        let (store, _) = StateStore::open(dir)?;
        let mut building = store.build().map_err(failed)?;
        self.take_bodies(&state, &mut building, bodies)?;
        let (log, _) = LogStore::open(dir)?;
        found::install(&state, NODE_ID, building, &store, &log).map_err(failed)?;
        let cluster_id = origin.replaces.map_or_else(Uuid::now_v7, |old| id_after(old, wall_ms));
        dir.write_restored(Identity { cluster_id: Some(cluster_id.into_bytes()), ..identity })?;
        Ok(Founded {
            cluster_id: cluster_id.to_string(),
            revision: state.header().revision,
            data_dir: dir.path().to_owned(),
            is_secured,
            is_seeded: seed.hash.is_some(),
            credentials: credentials.into_iter().map(|credential| credential.name).collect(),
            user: rustix::process::geteuid().as_raw(),
            withheld,
        })
    }

    /// Writes the TRUST file, and returns the key's fingerprint for the membership. The old admin's credential file may
    /// have been lost with the old disks, so a secured cluster creates an admin credential at its first start.
    fn protect(&self, network: Network, key: Option<Vec<u8>>) -> Result<String, ServeError> {
        let (key, is_secured) =
            (key.unwrap_or_else(certificates::new_key), network == Network::Secured);
        let trust = TrustFile { network, key, owes_admin: is_secured, members: BTreeMap::new() };
        let security = Security::new(trust, None, false).map_err(|error| inconsistent(&error))?;
        security.save(&self.0)?;
        Ok(if is_secured { security.key } else { String::new() })
    }

    /// Keeps the bodies that the new state refers to. Bodies of unfinished uploads are dropped.
    fn take_bodies(
        &self,
        state: &State,
        building: &mut Building,
        bodies: impl FnOnce(Put<'_>) -> Result<(), ServeError>,
    ) -> Result<(), ServeError> {
        let named = objects::chunks(state).map(|chunk| chunk.map(|(hash, _)| hash.0));
        let named: BTreeSet<_> =
            named.collect::<Result<_, _>>().map_err(|fault| inconsistent(&fault))?;
        // Save a write error of the target separately, so that it is not reported as a read error of the source.
        let mut own_error = None;
        let read = bodies(&mut |body| {
            if named.contains(blake3::hash(body).as_bytes()) {
                building
                    .put_body(body)
                    .inspect_err(|error| own_error = Some(unwritable(self.0.path(), error)))?;
            }
            Ok(())
        });
        own_error.map_or(read, Err)?;
        match *building.bodies() == named {
            true => Ok(()),
            false => Err(inconsistent(&"the body of a stored object is missing")),
        }
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        if self.0.identity().is_none() {
            // If removal fails, the next attempt reports the leftover files, and no node starts in the directory.
            let _ = self.0.remove_stores();
        }
    }
}

/// The number at which the new cluster's revisions, ids and fences start.
fn floor(now_ms: u64, origin_ms: u64, revision: u64) -> Result<u64, ServeError> {
    let floor = now_ms.saturating_mul(1000);
    if now_ms + SKEW_MS_MAX < origin_ms || floor <= revision {
        return Err(ServeError::new(
            "clock-behind",
            "the clock of this machine is behind the data",
            "the new cluster derives its ids and fences from the clock, and could repeat old ones",
            "set the clock, and run the command again; if the clock of the old cluster was ahead, add \
             --trust-clock",
        ));
    }
    Ok(floor)
}

/// Creates a cluster id that is recognisable as a [successor](holdfast_proto::succeeds) of the old id.
fn id_after(old: Uuid, now_ms: u64) -> Uuid {
    let old_ms = old.as_u64_pair().0 >> 16;
    let new = Builder::from_unix_timestamp_millis(now_ms.max(old_ms + 1), &rand::random());
    Uuid::from_u64_pair(new.as_uuid().as_u64_pair().0, old.as_u64_pair().1)
}

fn check_empty(path: &Path) -> Result<(), ServeError> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(|error| unwritable(path, &error))?,
    };
    for entry in entries {
        let name = entry.map_err(|error| unwritable(path, &error))?.file_name();
        if !NOTHING.iter().any(|nothing| name == *nothing) {
            return Err(ServeError::new(
                "not-empty",
                format!("the directory {} is not empty", path.display()),
                format!("it contains {}, and a new cluster overwrites nothing", name.display()),
                "move its content aside, or name another directory",
            ));
        }
    }
    Ok(())
}

fn unwritable(path: &Path, error: &io::Error) -> ServeError {
    let what = format!("cannot write the new cluster to {}", path.display());
    let help = "check that the directory is writable and that its disk has space";
    ServeError::new("data-dir-unwritable", what, with_ownership(path, error), help)
}

fn inconsistent(cause: &dyn ToString) -> ServeError {
    let help = "use another backup, or the directory of another node";
    ServeError::new("bad-backup", "the old state contradicts itself", cause.to_string(), help)
}

#[cfg(test)]
mod tests {
    use holdfast_proto::succeeds;

    use super::*;

    #[test]
    fn a_recovered_id_succeeds_the_old_one_whatever_the_clock_says() {
        let old = Uuid::now_v7();
        for now_ms in [0, runtime::wall_ms()] {
            let (new, old) = (id_after(old, now_ms).to_string(), old.to_string());
            assert!(succeeds(&new, &old) && !succeeds(&old, &new) && !succeeds(&old, &old));
        }
        let formed_later = Builder::from_unix_timestamp_millis(1 << 47, &rand::random());
        assert!(!succeeds(&formed_later.as_uuid().to_string(), &old.to_string()));
        assert!(!succeeds("b", "a") && !succeeds(&old.to_string(), ""));
    }

    #[test]
    fn a_clock_behind_the_data_is_refused() {
        assert_eq!(floor(5, 5 + SKEW_MS_MAX, 4_999).ok(), Some(5_000));
        assert!(floor(5, 6 + SKEW_MS_MAX, 0).is_err() && floor(5, 5, 5_000).is_err());
    }
}
