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

mod candidacy;
pub(crate) mod distances;
pub(crate) mod followed;
mod forks;
mod keys;
mod memory;
pub(crate) mod reports;
#[cfg(all(test, not(feature = "sim")))]
mod tests;
mod unlisted;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock, RwLockReadGuard, RwLockWriteGuard};

use holdfast_machine::level;
use holdfast_proto::peer;

use super::peer::Own;
use super::replication::notices::Notices;
use super::storage::machine::{Applied, snapshot_meta};
use super::types::Member;
use crate::runtime::watch;
use crate::store::DataDir;
use crate::store::boot_count::Had;
use candidacy::Candidacy;
use distances::Distances;
use followed::Followed;
pub(crate) use memory::Start;
use memory::forgotten;

/// How many endpoints are remembered for a member beside the one that the membership records.
const ELSEWHERE_MAX: usize = 3;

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
    synced: OnceLock<memory::Synced>,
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

/// How far this node trusts its own memory; `standing` says why.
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

/// What a call between nodes asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asks {
    /// To stand for election.
    Stand,
    /// A vote.
    Vote,
    /// To store entries or a state.
    Store,
    /// Anything that promises nothing.
    Other,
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

/// Who calls, and whom it means.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) cluster_id: String,
    pub(crate) node_id: u64,
    pub(crate) incarnation: u64,
    /// Its number is 0 from a node in doubt, and in releases that do not count their starts.
    pub(crate) start: Start,
    /// Node and incarnation; none from releases that name no target.
    pub(crate) to: Option<(u64, u64)>,
}

/// Why a caller is sent away. The first word is stable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unwelcome {
    #[error("foreign-cluster: n{node} belongs to cluster {ours}, the caller to {theirs:?}")]
    OtherCluster { node: u64, ours: String, theirs: String },
    #[error("other-node: this is n{own}, but the call is for n{meant}")]
    NotMeant { own: u64, meant: u64 },
    #[error("other-node: the call is for another data directory of n{own}")]
    OtherLife { own: u64 },
    #[error(
        "old-release: the call does not name its target node; this cluster needs a newer release"
    )]
    NoTarget,
    #[error(
        "in-doubt: n{0} runs on a moved directory and does not vote until the others have a leader"
    )]
    InDoubt(u64),
    #[error("removed: n{0} is not a member of this cluster; join it again with an empty directory")]
    NotMember(u64),
    #[error(
        "wiped-directory: n{node} was set up with incarnation {known:016x}, but the caller has \
         {found:016x}; remove n{node} and join again with an empty directory"
    )]
    OtherDirectory { node: u64, known: u64, found: u64 },
    #[error("outdated-directory: n{node} has lost data: {what}")]
    Forgetful { node: u64, what: String },
    #[error(
        "copied-directory: n{node} is alive at {endpoint}; the caller runs on a copy of its \
         directory and must stop"
    )]
    Copy { node: u64, endpoint: String },
}

/// Why what a node says does not count.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Stranger {
    #[error("{endpoint} belongs to cluster {theirs}, not to {ours}")]
    OtherCluster { endpoint: String, theirs: String, ours: String },
    #[error("n{found} answers at {endpoint} instead of n{meant}")]
    OtherNode { endpoint: String, found: u64, meant: u64 },
    #[error("the node at {endpoint} is starting, or belongs to no cluster yet")]
    Newcomer { endpoint: String },
    #[error("n{node} at {endpoint} runs on another data directory than it joined with")]
    OtherDirectory { endpoint: String, node: u64 },
    #[error("n{node} has lost data: {what}; remove it and join it again as a new node")]
    Forgetful { node: u64, what: String },
    #[error("n{node} runs a release that is too old for this cluster")]
    OldRelease { node: u64 },
    #[error("n{node} is starting")]
    Starting { node: u64 },
    #[error("n{node} runs on a moved directory, and does not take part yet")]
    InDoubt { node: u64 },
    #[error("n{node} knows that this node has lost data")]
    Witness { node: u64 },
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

    /// Remembers who has answered at an endpoint where a member was expected, whoever that is.
    pub(crate) fn meet(&self, expected: u64, endpoint: &str, answer: &peer::HelloResponse) {
        self.note_invitation(&answer.fork);
        if answer.cluster_id == self.own.cluster_id {
            self.note_endpoint(answer.node_id, answer.incarnation, endpoint);
        }
        if answer.cluster_id != self.own.cluster_id || answer.node_id != expected {
            self.tell(expected, &self.stranger(expected, endpoint, answer));
        }
    }

    /// Logs who has answered in the place of a member, once for each answer.
    pub(crate) fn tell(&self, expected: u64, stranger: &Stranger) {
        let text = stranger.to_string();
        let mut told = self.told.lock().expect("no code panics while it holds this lock");
        if told.get(&expected) == Some(&text) {
            return;
        }
        match stranger {
            Stranger::OtherNode { found, .. } if *found == self.own.node_id => tracing::warn!(
                "{text}, and n{found} is this node: n{expected} does not count until it is found; \
                 earlier releases counted such answers as those of n{expected}, so writes that they \
                 acknowledged may be on this node only"
            ),
            // Every node that joins is met like this, and every one that starts again.
            Stranger::Newcomer { .. } => tracing::info!("{text}; its answers are ignored"),
            Stranger::InDoubt { .. } => tracing::info!("{text}"),
            Stranger::Starting { .. } | Stranger::Witness { .. } => tracing::debug!("{text}"),
            Stranger::OtherNode { .. }
            | Stranger::OtherCluster { .. }
            | Stranger::OtherDirectory { .. }
            | Stranger::Forgetful { .. }
            | Stranger::OldRelease { .. } => tracing::warn!("{text}; its answers are ignored"),
        }
        told.insert(expected, text);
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

    /// How this node greets another one, of which it may know something.
    pub(crate) fn greeting(&self, to: Option<u64>) -> peer::HelloRequest {
        let own = self.own.clone();
        let from = peer::Introduction {
            cluster_id: own.cluster_id,
            node_id: own.node_id,
            incarnation: own.incarnation,
            nonce: own.nonce,
            starts: self.start().starts,
            peer_endpoint: own.peer_endpoint,
        };
        let heard = to.and_then(|to| self.testimony(to));
        peer::HelloRequest { from: Some(from), heard, fork: self.invitation() }
    }

    /// What this node answers to a greeting.
    pub(crate) fn answer(&self, greeting: &peer::HelloRequest) -> peer::HelloResponse {
        let from = greeting.from.clone().unwrap_or_default();
        let is_ours = from.cluster_id == self.own.cluster_id;
        let whereabouts = |(id, known): (&u64, &Known)| peer::Whereabouts {
            node_id: *id,
            incarnation: known.member.incarnation,
            key: known.member.key.clone(),
            peer_endpoint: match known.elsewhere.first() {
                Some(endpoint) => endpoint.clone(),
                None => known.member.peer_endpoint.clone(),
            },
        };
        let members = match is_ours {
            true => self.read().iter().map(whereabouts).collect(),
            false => Vec::new(),
        };
        peer::HelloResponse {
            cluster_id: self.own.cluster_id.clone(),
            node_id: self.own.node_id,
            incarnation: self.own.incarnation,
            nonce: self.own.nonce,
            level: level::KNOWN,
            starts: self.own.starts,
            began_at: self.began_at.get().copied().filter(|_| self.trust() != Trust::None),
            heard: if is_ours { self.testimony(from.node_id) } else { None },
            members,
            removed: is_ours && self.removed().contains(&from.node_id),
            removed_ids: self.removed().into_iter().filter(|_| is_ours).collect(),
            key: String::new(),
            standing: Some(peer::Standing { in_doubt: self.is_in_doubt(), ..Default::default() }),
            fork: self.invitation(),
        }
    }

    /// Decides whether an answer from an endpoint is that of the member that was meant, and remembers
    /// what it says. Blocks for the disk when a member has started anew.
    pub(crate) fn recognise(
        &self,
        meant: u64,
        endpoint: &str,
        answer: &peer::HelloResponse,
    ) -> Result<(), Stranger> {
        if answer.cluster_id != self.own.cluster_id || answer.node_id != meant {
            self.meet(meant, endpoint, answer);
            return Err(self.stranger(meant, endpoint, answer));
        }
        let endpoint = endpoint.to_owned();
        let expected = self.member(meant).map(|member| member.incarnation);
        if expected.is_some_and(|expected| expected != answer.incarnation) {
            return Err(Stranger::OtherDirectory { endpoint, node: meant });
        }
        if answer.level < 2 {
            return match self.is_strict() {
                true => Err(Stranger::OldRelease { node: meant }),
                false => Ok(()),
            };
        }
        answer.members.iter().for_each(|member| self.note_elsewhere(member));
        let is_in_doubt = answer.standing.as_ref().is_some_and(|standing| standing.in_doubt);
        if is_in_doubt {
            self.forks.met_copy();
        }
        if answer.began_at.is_none() {
            let node = meant;
            return Err(if is_in_doubt {
                Stranger::InDoubt { node }
            } else {
                Stranger::Starting { node }
            });
        }
        // Before any call: a leader whose disk went back must not get this member's vote, or cut its log.
        if let Some(lost) = self.loss_in_answer(answer) {
            self.forget(&lost);
            return Err(Stranger::Witness { node: meant });
        }
        let now = Start { starts: answer.starts, nonce: answer.nonce };
        let heard = self.heard(meant);
        if let Some(what) = heard.and_then(|heard| forgotten(now, answer.began_at, &heard)) {
            return Err(Stranger::Forgetful { node: meant, what });
        }
        self.hear(meant, answer.incarnation, now);
        self.note_endpoint(meant, answer.incarnation, &endpoint);
        Ok(())
    }

    /// Who has answered in the place of a member.
    fn stranger(&self, meant: u64, endpoint: &str, answer: &peer::HelloResponse) -> Stranger {
        let (endpoint, theirs) = (endpoint.to_owned(), answer.cluster_id.clone());
        if theirs.is_empty() {
            Stranger::Newcomer { endpoint }
        } else if theirs != self.own.cluster_id {
            if holdfast_proto::succeeds(&theirs, &self.own.cluster_id) {
                self.successor.get_or_init(|| theirs.clone());
            }
            Stranger::OtherCluster { endpoint, theirs, ours: self.own.cluster_id.clone() }
        } else {
            Stranger::OtherNode { endpoint, found: answer.node_id, meant }
        }
    }

    /// Whether a call is for this node, and from a member; `leads` if this node leads, and so knows
    /// them all.
    pub(crate) fn admit(&self, caller: &Caller, asks: Asks, leads: bool) -> Result<(), Unwelcome> {
        let own = self.own.node_id;
        let is_allowed = match asks {
            Asks::Stand => self.is_trusted(),
            Asks::Vote => !self.is_in_doubt(),
            Asks::Store => self.trust() != Trust::None,
            Asks::Other => true,
        };
        if !is_allowed {
            return Err(Unwelcome::InDoubt(own));
        }
        match caller.to {
            Some((meant, _)) if meant != own => Err(Unwelcome::NotMeant { own, meant }),
            Some((_, incarnation)) if incarnation != self.own.incarnation => {
                Err(Unwelcome::OtherLife { own })
            }
            Some(_) => self.admit_member(caller, leads),
            None => match self.admit_member(caller, leads) {
                Ok(()) if self.is_strict() => Err(Unwelcome::NoTarget),
                admitted => admitted,
            },
        }
    }

    /// Whether a call is from this node's cluster.
    pub(crate) fn admit_cluster(&self, theirs: &str) -> Result<(), Unwelcome> {
        let (node, ours) = (self.own.node_id, self.own.cluster_id.clone());
        match ours == theirs {
            true => Ok(()),
            false => Err(Unwelcome::OtherCluster { node, ours, theirs: theirs.to_owned() }),
        }
    }

    /// Whether a call is from a member, whomever it is for.
    pub(crate) fn admit_member(&self, caller: &Caller, leads: bool) -> Result<(), Unwelcome> {
        self.admit_cluster(&caller.cluster_id)?;
        let node = caller.node_id;
        let Some(member) = self.member(node) else {
            // A node that is behind may not know a newer member.
            return if leads { Err(Unwelcome::NotMember(node)) } else { Ok(()) };
        };
        let (known, found) = (member.incarnation, caller.incarnation);
        if known != found {
            return Err(Unwelcome::OtherDirectory { node, known, found });
        }
        let heard = self.heard(node).filter(|_| caller.start.starts > 0);
        match heard.and_then(|heard| forgotten(caller.start, None, &heard)) {
            Some(what) => Err(Unwelcome::Forgetful { node, what }),
            None => Ok(()),
        }
    }

    /// A member is said to be somewhere: worth a try once it is not found where it was.
    fn note_elsewhere(&self, told: &peer::Whereabouts) {
        let mut known = self.write();
        let Some(known) = known.get_mut(&told.node_id) else { return };
        let endpoint = &told.peer_endpoint;
        let is_new = *endpoint != known.member.peer_endpoint && !known.elsewhere.contains(endpoint);
        let is_other = told.node_id != self.own.node_id && !endpoint.is_empty();
        if is_new && is_other && known.member.incarnation == told.incarnation {
            known.elsewhere.truncate(ELSEWHERE_MAX - 1);
            known.elsewhere.push(endpoint.clone());
        }
    }

    /// The ids of nodes that were removed, by what was applied here.
    fn removed(&self) -> BTreeSet<u64> {
        let Some(applied) = self.applied.get() else { return BTreeSet::new() };
        // A membership that cannot be read is a fault, which the state machine finds by itself.
        let Ok(meta) = snapshot_meta(&applied.state()) else { return BTreeSet::new() };
        let members = meta.last_membership.membership();
        let removed = members.nodes().flat_map(|(_, member)| member.removed.iter().copied());
        removed.filter(|id| members.get_node(id).is_none()).collect()
    }

    fn read(&self) -> RwLockReadGuard<'_, BTreeMap<u64, Known>> {
        self.known.read().expect("no code panics while it holds this lock")
    }

    fn write(&self) -> RwLockWriteGuard<'_, BTreeMap<u64, Known>> {
        self.known.write().expect("no code panics while it holds this lock")
    }
}
