//! The other members: who they are, where they are now, and what they were heard to have.
//!
//! The model: an address says nothing about who listens there. A member is known by its id and its
//! incarnation, which is its data directory; a start of that directory by its number and a nonce.
//! The membership records an endpoint for each member, and nodes tell each other where they really
//! are, so that a member is found again also while there is no leader to record anything. What is
//! told is tried, never trusted: who answers says who it is.
//!
//! Invariants:
//! - Nothing that a node says counts before it was recognised as the member that was meant.
//! - The newest start of a member is durable here before anything counts that this start says. So a
//!   directory that was put back to an earlier state is noticed, as long as one of those who counted on
//!   it can be asked.
//! - A node that hears that it has forgotten something believes it, and stops for good.
//! - A node in doubt leaves no trace and accuses nobody, so trying a copy does not harm the originals.
//!
//! What nobody can see is a disk that was put back in place while those who heard from the node are
//! away (docs/operations.md).

mod callers;
mod candidacy;
pub(crate) mod distances;
pub(crate) mod followed;
mod forks;
mod greeting;
mod keys;
mod memory;
pub(crate) mod reports;
#[cfg(all(test, not(feature = "sim")))]
mod tests;
mod unlisted;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock, RwLockReadGuard, RwLockWriteGuard};

use holdfast_proto::peer;

use super::peer::Own;
use super::replication::notices::Notices;
use super::storage::machine::Applied;
use super::types::Member;
use crate::runtime::watch;
use crate::store::DataDir;
use crate::store::boot_count::Had;
pub(crate) use callers::{Asks, Caller, Unwelcome};
use candidacy::Candidacy;
use distances::Distances;
use followed::Followed;
pub(crate) use memory::Start;

/// How many endpoints are remembered for a member beside the one that the membership records.
const ELSEWHERE_MAX: usize = 3;

type Synced = Box<dyn Fn() -> Option<peer::Progress> + Send + Sync>;

/// All other members, and this node.
pub(crate) struct Roster {
    own: Own,
    dir: DataDir,
    known: RwLock<BTreeMap<u64, Known>>,
    /// Nodes of this cluster that were met, but are not in the membership that this node has.
    unlisted: Mutex<BTreeMap<u64, Member>>,
    /// The keys of members, as others have told them.
    vouched: Mutex<keys::Vouched>,
    /// How far the log went when this process opened it.
    began_at: OnceLock<peer::Progress>,
    /// How far the log is synced, while this node leads.
    synced: OnceLock<Synced>,
    /// The applied state, which says who was removed.
    applied: OnceLock<Arc<Applied>>,
    /// Whether all members read level 2, and who names no target is refused.
    is_strict: AtomicBool,
    trust: RwLock<Trust>,
    /// The cluster that was recovered from this one, once it has answered at a member's address.
    pub(crate) successor: OnceLock<String>,
    /// What was last logged of who answers in a member's place.
    told: Mutex<BTreeMap<u64, String>>,
    /// Rises with each new start of a member that was heard of.
    renewed: watch::Sender<u64>,
    /// Who is known to follow this node, and since when.
    pub(crate) followed: Followed,
    pub(crate) notices: Notices,
    pub(crate) distances: Distances,
    pub(crate) candidacy: Candidacy,
    pub(crate) forks: forks::Forks,
}

/// How far this node trusts its own data directory; `tasks::rejoin` explains why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// It neither votes nor stores anything.
    None,
    /// It stores what a leader sends.
    Follows,
    /// It votes, but does not stand for election: it lacks the first state of its fork.
    Votes,
    /// It votes, and stands for election.
    Full,
}

/// What this node knows of a member.
#[derive(Clone, Debug, Default)]
struct Known {
    member: Member,
    /// Where it was met or is said to be, the newest first.
    elsewhere: Vec<String>,
    /// What it has told this process that it has on disk, as a follower or as the leader.
    had: Option<Had>,
}

impl Roster {
    pub(crate) fn new(own: Own, dir: DataDir) -> Roster {
        Roster {
            own,
            dir,
            known: RwLock::default(),
            unlisted: Mutex::default(),
            vouched: Mutex::default(),
            began_at: OnceLock::new(),
            synced: OnceLock::new(),
            applied: OnceLock::new(),
            is_strict: AtomicBool::new(false),
            successor: OnceLock::new(),
            trust: RwLock::new(Trust::Full),
            told: Mutex::default(),
            renewed: watch::channel(0).0,
            followed: Followed::default(),
            notices: Notices::default(),
            distances: Distances::default(),
            candidacy: Candidacy::default(),
            forks: forks::Forks::default(),
        }
    }

    pub(crate) fn own(&self) -> &Own {
        &self.own
    }

    /// Says what this node has on disk, before it says anything else to anybody.
    pub(crate) fn begin(&self, began_at: peer::Progress, applied: &Arc<Applied>) {
        // A second call would come from a second life in one process, which there is not.
        let _ = self.began_at.set(began_at);
        let _ = self.applied.set(Arc::clone(applied));
    }

    /// From now on, nodes that check no target neither count nor are listened to.
    pub(crate) fn be_strict(&self) {
        self.is_strict.store(true, Ordering::Relaxed);
    }

    pub(crate) fn set_trust(&self, trust: Trust) {
        let trust = if self.dir.forgot().is_some() { Trust::None } else { trust };
        *self.trust.write().expect("no code panics while it holds this lock") = trust;
    }

    /// This node has lost something that it had promised to keep: from now on it votes for nobody and stores
    /// nothing, also after its next start.
    pub(crate) fn forget(&self, what: &str) {
        if let Err(error) = self.dir.set_forgot(what) {
            tracing::error!("cannot record that this directory has lost data: {error}");
        }
        self.set_trust(Trust::None);
    }

    pub(crate) fn trust(&self) -> Trust {
        *self.trust.read().expect("no code panics while it holds this lock")
    }

    /// Whether this node may vote, and stand for election.
    pub(crate) fn is_trusted(&self) -> bool {
        self.trust() == Trust::Full
    }

    /// Whether this node may not vote.
    pub(crate) fn is_in_doubt(&self) -> bool {
        matches!(self.trust(), Trust::None | Trust::Follows)
    }

    pub(crate) fn is_strict(&self) -> bool {
        self.is_strict.load(Ordering::Relaxed)
    }

    /// Takes over a new membership; what is known of those who stay is kept.
    pub(crate) fn set_members<'a>(&self, members: impl Iterator<Item = (&'a u64, &'a Member)>) {
        let mut known = self.write();
        let mut next = BTreeMap::new();
        for (id, member) in members {
            let mut entry = match known.remove(id) {
                Some(old) if old.member.incarnation == member.incarnation => old,
                Some(_) | None => Known::default(),
            };
            entry.member = member.clone();
            next.insert(*id, entry);
        }
        *known = next;
    }

    /// Adds a member that consensus knows already, and the rest of the node not yet.
    pub(crate) fn add_member(&self, id: u64, member: &Member) {
        let new = || Known { member: member.clone(), ..Known::default() };
        self.write().entry(id).or_insert_with(new);
    }

    pub(crate) fn member(&self, id: u64) -> Option<Member> {
        self.read().get(&id).map(|known| known.member.clone())
    }

    /// All members, this node among them.
    pub(crate) fn members(&self) -> BTreeMap<u64, Member> {
        self.read().iter().map(|(id, known)| (*id, known.member.clone())).collect()
    }

    /// The ids of all members but this node.
    pub(crate) fn others(&self) -> Vec<u64> {
        self.read().keys().copied().filter(|id| *id != self.own.node_id).collect()
    }

    /// Where a member may be, the likeliest endpoint first; empty if it is not a member.
    pub(crate) fn endpoints(&self, id: u64) -> Vec<String> {
        let known = self.read();
        let Some(known) = known.get(&id) else { return Vec::new() };
        let mut endpoints = known.elsewhere.clone();
        if !endpoints.contains(&known.member.peer_endpoint) {
            endpoints.push(known.member.peer_endpoint.clone());
        }
        endpoints
    }

    /// Every endpoint at which some member may be, with the one that was there last; not this node's own.
    pub(crate) fn places(&self) -> Vec<(String, u64)> {
        let mut places = BTreeMap::new();
        for id in self.members().into_keys() {
            for endpoint in self.endpoints(id) {
                places.entry(endpoint).or_insert(id);
            }
        }
        places.remove(&self.own.peer_endpoint);
        places.into_iter().collect()
    }

    /// Remembers where a member is, or is said to be. Nothing if this is another directory's node.
    pub(crate) fn note_endpoint(&self, id: u64, incarnation: u64, endpoint: &str) {
        let mut known = self.write();
        let Some(known) = known.get_mut(&id) else {
            return self.note_unlisted(id, incarnation, endpoint);
        };
        let is_it = known.member.incarnation == incarnation && id != self.own.node_id;
        if !is_it || endpoint.is_empty() || known.elsewhere.first().is_some_and(|e| e == endpoint) {
            return;
        }
        known.elsewhere.retain(|other| other != endpoint);
        known.elsewhere.insert(0, endpoint.to_owned());
        known.elsewhere.truncate(ELSEWHERE_MAX);
    }

    fn read(&self) -> RwLockReadGuard<'_, BTreeMap<u64, Known>> {
        self.known.read().expect("no code panics while it holds this lock")
    }

    fn write(&self) -> RwLockWriteGuard<'_, BTreeMap<u64, Known>> {
        self.known.write().expect("no code panics while it holds this lock")
    }
}
