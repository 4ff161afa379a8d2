//! Changing who belongs to the cluster, on the leader: one change at a time.
//!
//! A node joins as learner and is made a voter once it has caught up; both steps are repeated
//! safely, by whoever leads. A change that would leave the voters that answer without a majority
//! is refused.

mod keys;
mod lead;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use holdfast_machine::trust::SecretHash;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{ChangeMembers, Instant as _};

use crate::raft::roster::distances::DIAL_TRIPS;
use crate::raft::types::{LogId, Member, Membership, Raft, TypeConfig};
use crate::request::leadership::{Epoch, Lead, Leader};
use crate::request::node::Node;
use crate::runtime::{self, Instant, watch};
pub(crate) use lead::silent;

/// A learner counts as caught up when it is at most this many entries behind.
const CAUGHT_UP_ENTRIES: u64 = 1000;
/// How often the leader looks whether a learner has caught up, or a change can be completed.
const COMPLETE_EVERY: Duration = Duration::from_millis(50);
/// How long a node may take to answer at the address that it gives.
const DIAL_BACK_MAX: Duration = Duration::from_secs(2);
/// The longest host name (RFC 1035, section 2.3.4).
const HOST_BYTES_MAX: usize = 255;
/// A voter that has not answered for so long does not count as alive.
const ALIVE_MAX: Duration = Duration::from_secs(2);

/// Why a change of the membership was not made.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Refused {
    #[error("this node is not the leader")]
    NotLeader(Option<u64>),
    #[error("node id {node} belongs to another data directory (incarnation {incarnation:016x})")]
    OtherIncarnation { node: u64, incarnation: u64 },
    #[error("this directory is a copy of that of n{node}, which is running at {endpoint}")]
    Copy { node: u64, endpoint: String },
    #[error("n{0} is not a member")]
    Unknown(u64),
    #[error("n{0} was removed from this cluster; node ids are never reused")]
    IdUsedBefore(u64),
    #[error("only {alive} of the {voters} remaining voters answer; a quorum needs {needed}")]
    QuorumAtRisk { alive: usize, voters: usize, needed: usize },
    #[error("another membership change is in progress")]
    InProgress,
    #[error("{0:?} is not an endpoint of the form host:port")]
    BadEndpoint(String),
    #[error("{endpoint} is the address of n{node}; if n{node} is gone for good, remove it first")]
    EndpointTaken { endpoint: String, node: u64 },
    #[error("{found} answers at {endpoint}, not the joining node")]
    OtherThere { endpoint: String, found: String },
    #[error("the joining node cannot be reached at its peer address: {0}")]
    NotThere(String),
    #[error("the node at {0} runs a release that is too old for this cluster")]
    OldRelease(String),
    #[error("the key of the joining node is not invited, or belongs to another data directory")]
    NotInvited,
    /// The seed does not admit the name of the joining node now.
    #[error("{0}")]
    Name(String),
    /// A member that is needed does not answer, or is behind.
    #[error("{0}")]
    Away(String),
    #[error("{0}")]
    Failed(String),
}

/// A node that asks to be taken in.
#[derive(Clone, Debug)]
pub(crate) struct Joiner {
    /// None: the cluster chooses.
    pub(crate) node_id: Option<u64>,
    /// The nonce of the joining process.
    pub(crate) member: Member,
    /// The hash of the secret that it has shown, which may be the seed's.
    pub(crate) secret: Option<SecretHash>,
}

impl Node {
    /// Takes a node in and returns its id. Asking again with the same incarnation changes nothing
    /// but its endpoints.
    pub(crate) async fn join(&self, joiner: Joiner, deadline: Instant) -> Result<u64, Refused> {
        for endpoint in [&joiner.member.peer_endpoint, &joiner.member.client_endpoint] {
            check_endpoint(endpoint)?;
        }
        if let Err(elsewhere) = self.must_lead() {
            // What is told is of use here as well: there may be no leader before the members find
            // each other.
            self.note_moved(&joiner.member, deadline).await;
            return Err(elsewhere);
        }
        let _change = self.changing.lock().await;
        self.must_lead()?;
        let members = self.peers.roster().members();
        let same = members.iter().find(|(_, m)| m.incarnation == joiner.member.incarnation);
        self.must_be_invited(&joiner, same.map(|(_, member)| member))?;
        let node_id = match (joiner.node_id, same) {
            (Some(asked), Some((id, _))) if asked != *id => {
                return Err(Refused::OtherIncarnation {
                    node: asked,
                    incarnation: joiner.member.incarnation,
                });
            }
            (_, Some((id, old))) => {
                if same_place(old, &joiner.member) {
                    return Ok(*id);
                }
                if old.peer_endpoint != joiner.member.peer_endpoint {
                    let nonce = self.must_be_there(&joiner.member, deadline).await?;
                    self.must_be_gone(*id, old, Some(nonce), deadline).await?;
                }
                *id
            }
            (Some(asked), None) => {
                if let Some(old) = members.get(&asked) {
                    let incarnation = old.incarnation;
                    return Err(Refused::OtherIncarnation { node: asked, incarnation });
                }
                if removed_ids(&members).contains(&asked) {
                    return Err(Refused::IdUsedBefore(asked));
                }
                asked
            }
            (None, None) => free_id(&members),
        };
        let mut member = joiner.member;
        if let Some(old) = members.get(&node_id) {
            member.removed.clone_from(&old.removed);
            member.key.clone_from(&old.key);
        } else {
            must_be_free(&members, &member.peer_endpoint)?;
            self.must_be_there(&member, deadline).await?;
        }
        let renamed =
            members.get(&node_id).filter(|old| old.client_endpoint != member.client_endpoint);
        let nodes = BTreeMap::from([(node_id, member)]);
        self.change(ChangeMembers::SetNodes(nodes), deadline).await?;
        if let Some(old) = renamed {
            self.revoke_name(old, deadline).await?;
        }
        Ok(node_id)
    }

    /// Takes a node out: first its vote, then the node.
    pub(crate) async fn remove(&self, node_id: u64, deadline: Instant) -> Result<(), Refused> {
        let _change = self.changing.lock().await;
        self.must_lead()?;
        // A leader that was just elected may not have heard from every live voter yet.
        if self.must_keep_quorum(&self.raft.voter_ids().collect(), node_id).is_err() {
            let near = Duration::from_millis(self.config.election_max_ms);
            runtime::sleep(self.peers.roster().distances.patience_for_any(near, 1)).await;
            self.must_lead()?;
        }
        self.take_out(node_id, deadline).await
    }

    /// Hands over the lead if this node is the one to be removed, and returns the new leader once that is
    /// ready. A leader can remove itself, but writes then wait for an election.
    pub(crate) async fn hand_over_if_leaving(
        &self,
        leaving: u64,
        deadline: Instant,
    ) -> Option<Member> {
        if leaving != self.peers.own().node_id {
            return None;
        }
        self.must_keep_quorum(&self.raft.voter_ids().collect(), leaving).ok()?;
        let election = self.hand_over_deadline(Duration::from_millis(self.config.election_max_ms));
        self.move_lead(None, deadline.min(election)).await.ok()?;
        self.read(false, deadline).await.ok()?;
        let Leader::Other(heir) = self.lead.borrow().leader else { return None };
        self.peers.roster().member(heir)
    }

    /// Takes a node out, or goes on with that. The caller sees to it that nobody else changes the members.
    async fn take_out(&self, node_id: u64, deadline: Instant) -> Result<(), Refused> {
        let voters: BTreeSet<u64> = self.raft.voter_ids().collect();
        let members = self.peers.roster().members();
        let leaving = members.get(&node_id).ok_or(Refused::Unknown(node_id))?;
        if voters.contains(&node_id) {
            self.must_keep_quorum(&voters, node_id)?;
        }
        self.dismiss(leaving, deadline).await?;
        // What is marked with the one that leaves has to stay with another one.
        let marks: BTreeSet<u64> = leaving.removed.iter().copied().chain([node_id]).collect();
        let others = || members.iter().filter(|(id, _)| **id != node_id);
        let keeper = others().next().filter(|_| !marks.is_subset(&removed_ids(others())));
        if let Some((keeper, member)) = keeper {
            let mut member = member.clone();
            member.removed.extend(marks);
            let nodes = BTreeMap::from([(*keeper, member)]);
            self.change(ChangeMembers::SetNodes(nodes), deadline).await?;
        }
        if voters.contains(&node_id) {
            let out = BTreeSet::from([node_id]);
            self.change(ChangeMembers::RemoveVoters(out), deadline).await?;
        }
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([node_id])), deadline).await
    }

    fn must_lead(&self) -> Result<Arc<Epoch>, Refused> {
        match &self.lead.borrow().leader {
            Leader::Me(epoch) => Ok(Arc::clone(epoch)),
            Leader::Other(id) => Err(Refused::NotLeader(Some(*id))),
            Leader::None => Err(Refused::NotLeader(None)),
        }
    }

    /// Remembers where a member says that it is now, while another node leads or none.
    async fn note_moved(&self, moved: &Member, deadline: Instant) {
        let members = self.peers.roster().members();
        let known = members.iter().find(|(_, member)| member.incarnation == moved.incarnation);
        let Some((id, known)) = known.filter(|(_, m)| m.peer_endpoint != moved.peer_endpoint)
        else {
            return;
        };
        if self.must_be_gone(*id, known, None, deadline).await.is_ok() {
            self.peers.roster().note_endpoint(*id, moved.incarnation, &moved.peer_endpoint);
        }
    }

    /// Dials a node back: what it says of its address is true only if it answers there. Returns the
    /// nonce of its process.
    async fn must_be_there(&self, member: &Member, deadline: Instant) -> Result<u64, Refused> {
        let endpoint = member.peer_endpoint.clone();
        let deadline = deadline.min(runtime::now() + DIAL_BACK_MAX);
        let hello = self.peers.ask_who(&endpoint, deadline).await.map_err(Refused::NotThere)?;
        if hello.incarnation != member.incarnation
            || !(member.key.is_empty() || hello.key == member.key)
        {
            let found = match hello.node_id {
                0 => "a node that belongs to no cluster".to_owned(),
                id if hello.cluster_id == self.peers.own().cluster_id => format!("n{id}"),
                id => format!("n{id} of cluster {}", hello.cluster_id),
            };
            return Err(Refused::OtherThere { endpoint, found });
        }
        if hello.level < self.applied.state().header().level {
            return Err(Refused::OldRelease(endpoint));
        }
        Ok(hello.nonce)
    }

    /// A known directory at a new place: fine unless another process with it is alive at the old
    /// place. Both may lead to the same one, such as an address and a name for it.
    async fn must_be_gone(
        &self,
        id: u64,
        old: &Member,
        nonce: Option<u64>,
        deadline: Instant,
    ) -> Result<(), Refused> {
        let deadline = deadline.min(self.peers.roster().distances.deadline(
            id,
            Duration::from_secs(1),
            DIAL_TRIPS,
        ));
        let Ok(hello) = self.peers.ask_who(&old.peer_endpoint, deadline).await else {
            return Ok(());
        };
        let is_it = hello.node_id == id && hello.incarnation == old.incarnation;
        if is_it && Some(hello.nonce) != nonce {
            return Err(Refused::Copy { node: id, endpoint: old.peer_endpoint.clone() });
        }
        Ok(())
    }

    fn must_keep_quorum(&self, voters: &BTreeSet<u64>, out: u64) -> Result<(), Refused> {
        let silent = answered(&self.raft);
        let remaining: Vec<u64> = voters.iter().copied().filter(|voter| *voter != out).collect();
        let needed = remaining.len() / 2 + 1;
        let own = self.peers.own().node_id;
        let alive = remaining
            .iter()
            .filter(|voter| **voter == own || silent.get(voter).is_some_and(|s| *s < ALIVE_MAX))
            .count();
        if alive < needed {
            return Err(Refused::QuorumAtRisk { alive, voters: remaining.len(), needed });
        }
        Ok(())
    }

    async fn change(
        &self,
        change: ChangeMembers<u64, Member>,
        deadline: Instant,
    ) -> Result<(), Refused> {
        match runtime::until(deadline, self.raft.change_membership(change, true)).await {
            None => {
                Err(Refused::Failed("the membership change was not committed in time".to_owned()))
            }
            Some(Ok(_)) => Ok(()),
            Some(Err(error)) => Err(refused(error)),
        }
    }
}

fn refused(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> Refused {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            Refused::NotLeader(forward.leader_id)
        }
        RaftError::APIError(ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::InProgress(_),
        )) => Refused::InProgress,
        RaftError::APIError(_) | RaftError::Fatal(_) => Refused::Failed(error.to_string()),
    }
}

/// The ids that nodes had which were removed. A new node never gets one of them: it would vote
/// and count with an empty log where the old one had acknowledged writes.
fn removed_ids<'a>(members: impl IntoIterator<Item = (&'a u64, &'a Member)>) -> BTreeSet<u64> {
    members.into_iter().flat_map(|(_, member)| member.removed.iter().copied()).collect()
}

fn free_id(members: &BTreeMap<u64, Member>) -> u64 {
    let highest = members.keys().copied().chain(removed_ids(members)).max();
    highest.map_or(1, |highest| highest + 1)
}

fn same_place(old: &Member, new: &Member) -> bool {
    old.peer_endpoint == new.peer_endpoint && old.client_endpoint == new.client_endpoint
}

/// No newcomer gets a member's address, also if that member is down: it would be taken for both.
fn must_be_free(members: &BTreeMap<u64, Member>, endpoint: &str) -> Result<(), Refused> {
    match members.iter().find(|(_, member)| member.peer_endpoint == endpoint) {
        Some((node, _)) => {
            Err(Refused::EndpointTaken { endpoint: endpoint.to_owned(), node: *node })
        }
        None => Ok(()),
    }
}

pub(crate) fn check_endpoint(endpoint: &str) -> Result<(), Refused> {
    let valid = endpoint.rsplit_once(':').is_some_and(|(host, port)| {
        (1..=HOST_BYTES_MAX).contains(&host.len()) && port.parse::<u16>().is_ok_and(|port| port > 0)
    });
    if valid { Ok(()) } else { Err(Refused::BadEndpoint(format!("{endpoint:.300}"))) }
}

/// How long ago each node last answered that has answered this leader.
fn answered(raft: &Raft) -> BTreeMap<u64, Duration> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let Some(heartbeat) = &metrics.heartbeat else { return BTreeMap::new() };
    heartbeat.iter().filter_map(|(id, seen)| seen.map(|seen| (*id, seen.elapsed()))).collect()
}

/// The voter other than this node that has most of the log, among those that are fit for the lead.
pub(crate) fn best_heir(raft: &Raft, is_fit: impl Fn(u64) -> bool) -> Option<u64> {
    let voters: BTreeSet<u64> = raft.voter_ids().collect();
    let silent = answered(raft);
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let replication = metrics.replication.as_ref()?;
    replication
        .iter()
        .filter(|(id, _)| **id != metrics.id && voters.contains(id) && is_fit(**id))
        .filter(|(id, _)| silent.get(id).is_some_and(|silent| *silent < ALIVE_MAX))
        .max_by_key(|(_, matched)| **matched)
        .map(|(id, _)| *id)
}

/// Completes what is left to do with the membership: makes voters of learners that want to be and have caught up,
/// and finishes a change or a removal in the middle of which its leader has ended. Until then, the voters of before
/// the change count as well, and the loss of one more could leave them without a majority.
///
/// Runs for the node's life; idle unless this node leads.
pub(crate) async fn complete(node: Arc<Node>, mut lead: watch::Receiver<Lead>) {
    // Tells of membership changes, also of one that happens while a look is taken.
    let mut metrics = node.raft.server_metrics();
    loop {
        let leads = matches!(lead.borrow_and_update().leader, Leader::Me(_));
        if leads && !matches!(look(&node.raft), Left::Nothing | Left::Wait) {
            let _change = node.changing.lock().await;
            let deadline = runtime::now() + Duration::from_secs(5);
            // Without a new voter, openraft goes on to the voters that the last change was for.
            let add = |voters: &[u64]| {
                let voters = voters.iter().copied().collect();
                node.change(ChangeMembers::AddVoterIds(voters), deadline)
            };
            // Looked up again: what was waited for may have been its removal, or the rest of the change.
            let (changed, what) = match look(&node.raft) {
                Left::Nothing | Left::Wait => continue,
                Left::Change => (add(&[]).await, "the last change of the members".to_owned()),
                Left::Learner(id) => (add(&[id]).await, format!("the change of n{id} to a voter")),
                Left::Removal(id) => {
                    (node.take_out(id, deadline).await, format!("the removal of n{id}"))
                }
            };
            match changed {
                Ok(()) => tracing::info!("{what} is complete"),
                Err(refused) => tracing::info!("{what} is not complete yet: {refused}"),
            }
        }
        if leads && look(&node.raft) != Left::Nothing {
            runtime::sleep(COMPLETE_EVERY).await;
        } else {
            runtime::select! {
                changed = lead.changed() => if changed.is_err() { return },
                changed = metrics.changed() => if changed.is_err() { return },
            }
        }
    }
}

/// What is left to do with the membership.
#[derive(Debug, PartialEq, Eq)]
enum Left {
    /// Nothing, before it changes.
    Nothing,
    /// All learners that want to be voters are behind, or nothing was heard of them yet.
    Wait,
    /// The voters of before a change count as well.
    Change,
    /// This one has caught up.
    Learner(u64),
    /// This one has no vote any more, and is to go.
    Removal(u64),
}

/// Of the membership that the changes are told of, which is there first: the directory of peers and
/// the progress of replication follow it, and may be a moment behind.
fn look(raft: &Raft) -> Left {
    let membership = Arc::clone(&raft.server_metrics().borrow_watched().membership_config);
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    left(membership.membership(), metrics.last_log_index, metrics.replication.as_ref())
}

/// `replication` says up to where each node's log is known to match the leader's, which ends with
/// the entry `last`.
fn left(
    membership: &Membership,
    last: Option<u64>,
    replication: Option<&BTreeMap<u64, Option<LogId>>>,
) -> Left {
    if is_changing(membership) {
        return Left::Change;
    }
    let has_caught_up = |learner: &u64| {
        let matched = replication.and_then(|matched| matched.get(learner).copied().flatten());
        matched.zip(last).is_some_and(|(matched, last)| matched.index + CAUGHT_UP_ENTRIES >= last)
    };
    let removed = removed_ids(membership.nodes());
    if let Some(id) = membership.learner_ids().find(|id| removed.contains(id)) {
        return Left::Removal(id);
    }
    let mut willing = membership
        .learner_ids()
        .filter(|id| membership.get_node(id).is_some_and(|member| member.promote))
        .peekable();
    if willing.peek().is_none() {
        return Left::Nothing;
    }
    willing.find(has_caught_up).map_or(Left::Wait, Left::Learner)
}

/// Whether the voters of before a change count as well.
pub(crate) fn is_changing(membership: &Membership) -> bool {
    membership.get_joint_config().len() > 1
}

#[cfg(test)]
mod tests {
    use super::*;

    /// n1 is the voter; the others are learners, each of which wants to be one or not.
    fn membership(learners: &[(u64, bool)]) -> Membership {
        let member = |promote| Member { promote, ..Member::default() };
        let learners = learners.iter().map(|(id, promote)| (*id, member(*promote)));
        let members: BTreeMap<u64, Member> =
            [(1, member(true))].into_iter().chain(learners).collect();
        Membership::new(vec![BTreeSet::from([1])], members).expect("n1 is a member")
    }

    fn replication(matched: &[(u64, Option<u64>)]) -> BTreeMap<u64, Option<LogId>> {
        let log_id = |index| LogId::new_term_index(1, index);
        matched.iter().map(|(id, index)| (*id, index.map(log_id))).collect()
    }

    // A learner that had joined stayed one for good if the leader looked before all it knows of the
    // nodes had followed the membership: it saw none, and did not look again.
    #[test]
    fn learner_of_which_only_the_membership_tells_yet_is_looked_at_again() {
        let joined = membership(&[(2, true)]);
        assert_eq!(left(&joined, None, None), Left::Wait);
        assert_eq!(left(&joined, Some(5), None), Left::Wait);
        for known in [replication(&[(1, Some(5))]), replication(&[(1, Some(5)), (2, None)])] {
            assert_eq!(left(&joined, Some(5), Some(&known)), Left::Wait);
        }
    }

    #[test]
    fn learner_has_caught_up_within_the_last_entries() {
        let joined = membership(&[(2, true), (3, true)]);
        let (last, near) = (5 + CAUGHT_UP_ENTRIES, replication(&[(2, None), (3, Some(5))]));
        assert_eq!(left(&joined, Some(last), Some(&near)), Left::Learner(3));
        assert_eq!(left(&joined, Some(last + 1), Some(&near)), Left::Wait);
    }

    #[test]
    fn nobody_is_waited_for_where_nobody_wants_to_be_a_voter() {
        let level = replication(&[(1, Some(5)), (2, Some(5))]);
        assert_eq!(left(&membership(&[]), Some(5), Some(&level)), Left::Nothing);
        assert_eq!(left(&membership(&[(2, false)]), Some(5), Some(&level)), Left::Nothing);
    }

    // A leader ended in the middle of taking in n4. The voters of before, n2 and n3, went on counting as well,
    // and when n3 was lost, n2 and n4 could elect nobody.
    #[test]
    fn change_of_an_earlier_leader_is_left_to_do() {
        let members = (2..5).map(|id| (id, Member { promote: true, ..Member::default() }));
        let members: BTreeMap<u64, Member> = members.collect();
        let voters = vec![BTreeSet::from([2, 3]), BTreeSet::from([2, 3, 4])];
        let changing = Membership::new(voters, members).expect("all are members");
        assert_eq!(left(&changing, None, None), Left::Change);
    }

    #[test]
    fn learner_whose_removal_was_begun_is_no_voter_again() {
        let member = |removed: &[u64]| Member {
            promote: true,
            removed: removed.iter().copied().collect(),
            ..Member::default()
        };
        let members = BTreeMap::from([(1, member(&[2])), (2, member(&[]))]);
        let left_over = Membership::new(vec![BTreeSet::from([1])], members).expect("n1 is one");
        let level = replication(&[(1, Some(5)), (2, Some(5))]);
        assert_eq!(left(&left_over, Some(5), Some(&level)), Left::Removal(2));
    }
}
