//! Checks the disk and the quota periodically, raises alarms, and transfers leadership to a node with free space.

mod waste;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use holdfast_machine::disk_space;
use holdfast_machine::grouped;
use holdfast_proto::peer;
use holdfast_proto::v1::AlarmKind;

use super::disk_stall::{ask_voters, keeps_up};
use super::members;
use crate::request::leadership::Leader;
use crate::request::node::Node;
use crate::request::quota::{NoRoom, QuotaLevel, Space, Used};
use crate::runtime;
use crate::store::{StateStore, reclaim};

/// Interval between disk checks. Even writes at 100 MB/s fill far less than the default reserve in one interval.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Timeout for reading the local disk's free space. Except on network file systems, the kernel answers from memory, so
/// the timeout mostly allows for a busy machine.
const LOOK_MAX: Duration = Duration::from_secs(2);
/// Timeout for a leadership transfer between nearby nodes.
const HAND_OVER_MAX: Duration = Duration::from_secs(1);

/// Checks the free disk space periodically. Also checks at once when the leader changes, or when this node has accepted
/// a large volume of writes since the last check.
pub(crate) async fn watch(node: Arc<Node>) {
    reclaim::respect_floor(node.config.disk_floor_bytes);
    warn_of_small_disk(&node).await;
    node.tasks.spawn(keep_ballast(node.store.clone()));
    let mut lead = node.lead.clone();
    let mut quota = QuotaLevel::default();
    let mut refused = 0;
    loop {
        lead.mark_unchanged();
        look_at_disks(&node).await;
        (quota, refused) = look_at_quota(&node, quota, refused);
        runtime::select! {
            changed = lead.changed() => if changed.is_err() { return },
            () = node.quota.look_is_due() => {}
            () = runtime::next_period(LOOK_EVERY) => {}
        }
    }
}

/// Allocates the ballast (disk space set aside for a full disk) whenever it is incomplete and there is space for it.
async fn keep_ballast(store: StateStore) {
    loop {
        let store = store.clone();
        let kept = match store.room().has_ballast() {
            true => Ok(()),
            false => runtime::blocking(move || store.room().keep_ballast()).await,
        };
        match kept {
            Ok(()) => {}
            // Another process took the space first.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {}
            Err(error) => {
                tracing::warn!("cannot allocate the ballast for a start on a full disk: {error}");
                return;
            }
        }
        runtime::next_period(LOOK_EVERY).await;
    }
}

/// Warns if the disk is smaller than a full quota needs.
async fn warn_of_small_disk(node: &Node) {
    // Ignore a disk that does not respond: the periodic disk check raises an alarm for that.
    let Ok(own) = node.look_at_disk().await else { return };
    let quota = node.quota.quota_bytes();
    let needed = disk_space::for_quota(quota, node.applied.state().body_bytes(), own.floor_bytes);
    let needed = needed.saturating_sub(node.disk_used_bytes());
    if own.free_bytes < needed {
        let [free, needed, quota] = [own.free_bytes, needed, quota].map(grouped);
        tracing::warn!(
            "the disk is too small for the quota: {free} bytes are free, and a quota of {quota} \
             needs {needed}; use a larger disk, or lower --quota-bytes"
        );
    }
}

impl Node {
    /// Roughly the disk space that the data directory takes.
    pub(crate) fn disk_used_bytes(&self) -> u64 {
        let ballast = if self.store.room().has_ballast() { disk_space::BALLAST_BYTES } else { 0 };
        let state = self.applied.state();
        let stored = (self.store.disk_bytes() + state.large_body_bytes()).max(state.bytes());
        stored + self.log.bytes_in(0..u64::MAX) + ballast
    }

    /// Measures the space on the data directory's disk. Fails if the disk does not respond in time.
    pub(crate) async fn look_at_disk(&self) -> io::Result<Space> {
        let deadline = runtime::now() + LOOK_MAX;
        let silent = || io::Error::new(io::ErrorKind::TimedOut, "the disk does not answer");
        // The permit ensures that a hung disk blocks at most one thread.
        let looking = Arc::clone(self.quota.looking()).acquire_owned();
        let looking = runtime::until(deadline, looking).await.ok_or_else(silent)?;
        let looking = looking.map_err(io::Error::other)?;
        // Read the unwritten size first. Bytes written before `statvfs` runs are then counted twice instead of missed.
        let unwritten = disk_space::queued(self.store.unsynced_bytes());
        let (path, store) = (self.dir.path().to_owned(), self.store.clone());
        let look = runtime::blocking(move || {
            let found = store
                .room()
                .lend_to_log()
                .and_then(|()| Ok(rustix::io::retry_on_intr(|| rustix::fs::statvfs(&path))?));
            drop(looking);
            found
        });
        let found = runtime::until(deadline, look).await.ok_or_else(silent)??;
        let free_bytes = found.f_bavail.saturating_mul(found.f_frsize).saturating_sub(unwritten);
        // Some file systems, such as btrfs, have no inode table and report zero inodes.
        let free_inodes = if found.f_files == 0 { u64::MAX } else { found.f_favail };
        let needed_bytes = self.store.room().shortage().map_or(0, |it| it.needed_bytes);
        Ok(self.quota.note_free(self.peers.own().node_id, free_bytes, free_inodes, needed_bytes))
    }

    /// Answers the RPC `Peer.Space`, with which another node asks about this node's disk.
    pub(crate) async fn space_for_peer(&self) -> io::Result<peer::SpaceResponse> {
        let space = self.look_at_disk().await?;
        Ok(peer::SpaceResponse {
            free_bytes: space.free_bytes,
            floor_bytes: space.floor_bytes,
            low: space.is_low,
            needed_bytes: space.needed_bytes,
            free_inodes: space.free_inodes,
            floor_inodes: space.floor_inodes,
            ..self.speed_for_peer()
        })
    }
}

async fn look_at_disks(node: &Arc<Node>) {
    let finished = node.quota.finished();
    let unread =
        |kind, error| node.alarms.raise(kind, format!("cannot read the free disk space: {error}"));
    let own = match node.look_at_disk().await {
        Err(error) if error.kind() == io::ErrorKind::TimedOut => {
            return unread(AlarmKind::DiskSilent, error);
        }
        answered => answered,
    };
    node.alarms.clear(AlarmKind::DiskSilent);
    let own = match own {
        Ok(own) => own,
        Err(error) => {
            unread(AlarmKind::DiskUnreadable, error);
            return node.alarms.clear(AlarmKind::DiskLow);
        }
    };
    if let Some(shortage) = node.store.room().shortage() {
        node.alarms.raise(AlarmKind::DiskLow, shortage.to_string());
    } else if own.is_low {
        let text = match own.no_room() {
            NoRoom::Inodes { actual, allowed, .. } => {
                let (free, floor) = (grouped(actual), grouped(allowed));
                format!("{free} inodes are free on the disk; the floor is {floor}")
            }
            NoRoom::Disk { .. }
            | NoRoom::Backlog { .. }
            | NoRoom::Quota { .. }
            | NoRoom::Memory { .. } => {
                let (free, floor) = (grouped(own.free_bytes), grouped(own.floor_bytes));
                format!("{free} bytes are free on the disk; the floor is {floor}")
            }
        };
        node.alarms.raise(AlarmKind::DiskLow, text);
    } else {
        node.alarms.clear(AlarmKind::DiskLow);
    }
    node.alarms.clear(AlarmKind::DiskUnreadable);
    waste::look(node, &own);
    if !node.is_leader() {
        return node.quota.note_voters(None, finished);
    }
    let answers = ask_voters(node).await;
    if own.is_low && hand_over(node, &answers).await {
        return node.quota.note_voters(None, finished);
    }
    let spaces: Vec<Space> =
        answers.iter().map(|(voter, answer)| space(*voter, answer)).chain([own]).collect();
    node.quota.note_voters(Some((&spaces, node.raft.voter_ids().count())), finished);
}

fn space(node: u64, answer: &peer::SpaceResponse) -> Space {
    Space {
        node,
        free_bytes: answer.free_bytes,
        floor_bytes: answer.floor_bytes,
        free_inodes: answer.free_inodes,
        floor_inodes: answer.floor_inodes,
        is_low: answer.low,
        needed_bytes: answer.needed_bytes,
    }
}

/// Transfers leadership to a voter with free space, if any. Returns false if this node remains leader.
async fn hand_over(node: &Node, answers: &[(u64, peer::SpaceResponse)]) -> bool {
    let has_room = |id| answers.iter().any(|(node, answer)| *node == id && has_room(answer));
    let Some(heir) = members::best_heir(&node.raft, has_room) else { return false };
    let deadline = node.hand_over_deadline(HAND_OVER_MAX);
    match node.move_lead(Some(heir), deadline).await {
        Ok(()) => {
            tracing::info!("handed the lead to n{heir}, which has free disk space");
            true
        }
        Err(refused) => {
            tracing::warn!("cannot hand over the lead, although disk space is low: {refused}");
            false
        }
    }
}

/// Whether a voter can take over as leader: its disk must have enough free space and must not be slow. A voter with a
/// slow disk would give up the leadership again.
fn has_room(answer: &peer::SpaceResponse) -> bool {
    !answer.low && keeps_up(answer)
}

/// Updates the quota alarms. Only the leader raises them, because the state has the same size on all nodes.
fn look_at_quota(node: &Node, before: QuotaLevel, refused: u64) -> (QuotaLevel, u64) {
    let (refused_now, _) = node.quota.refused();
    let level = match node.lead.borrow().leader {
        Leader::Me(_) => {
            let (used, limit, text) = node.quota.nearest(Used::of(&node.applied.state()));
            let level = before.next(used, limit, refused_now > refused);
            if level.is_full {
                node.alarms.raise(
                    AlarmKind::QuotaFull,
                    format!("{text}; writes that add data are refused"),
                );
            } else if level.is_near {
                node.alarms.raise(AlarmKind::QuotaNear, text);
            }
            level
        }
        Leader::None | Leader::Other(_) => QuotaLevel::default(),
    };
    if !level.is_full {
        node.alarms.clear(AlarmKind::QuotaFull);
    }
    if level.is_full || !level.is_near {
        node.alarms.clear(AlarmKind::QuotaNear);
    }
    (level, refused_now)
}
