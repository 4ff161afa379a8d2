//! Decides when voters that run on copies of their data directories continue as a new cluster.
//! For the reasons, see `docs/internals/design.md#forks`.
//!
//! A voter is *unmoved* unless it runs on a copy that is still unconfirmed. If the unmoved voters cannot elect a
//! leader, no node can confirm that the copies are safe. The voter with the most up-to-date log then waits until all
//! voters answer, and decides on a *fork*. That voter announces the fork in each peer handshake, and the other voters
//! follow. `serve::fork` then applies the fork to the directory.
//!
//! Safety does not depend on the voters agreeing. Each decision has its own cluster id and lists one directory per
//! voter, and only the fork's founder has the initial state. The delays in this module have only two purposes: a fork
//! should not lose data, and should not needlessly take a node away from its old cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_machine::level;
use holdfast_proto::peer;
use uuid::Uuid;

use super::{describe, greet_all};
use crate::liveness::majority;
use crate::raft::roster::Trust;
use crate::request::node::Node;
use crate::runtime::{self, Instant};
use crate::store::boot_count::{Fork, Guest};

/// Pause between two checks.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// If all voters run on copies, they must answer for this long before a fork, so that the originals have time to start.
const STEADY_COPIES: Duration = Duration::from_secs(1);
/// Replaces `STEADY_COPIES` if a voter runs on its original directory. The fork takes that voter from the old cluster.
const STEADY_UNMOVED: Duration = Duration::from_secs(5);
/// The delay before this node logs what it is waiting for.
const TELL_AFTER: Duration = Duration::from_secs(2);

/// A running process that identifies itself as a member. It may run on the original directory or on a copy.
#[derive(Clone, Debug, Default)]
struct Present {
    id: u64,
    nonce: u64,
    endpoint: String,
    /// The process's rejoin status.
    standing: peer::Standing,
}

#[derive(Debug, PartialEq, Eq)]
enum Plan {
    /// No fork is needed: no voter runs on an unconfirmed copy, or a leader exists or can be elected to confirm it.
    Nothing,
    Wait(String),
    Found,
}

/// Waits until a fork that includes this node has been decided.
pub(crate) async fn decided(node: &Node) -> Fork {
    let roster = node.peers.roster();
    // The current plan, the time of its last change, and whether the plan was logged.
    let (mut plan, mut since, mut is_told) = (Plan::Nothing, runtime::now(), false);
    loop {
        if let Some(fork) = roster.forks.take_invitation().filter(|fork| accepts(node, fork)) {
            return fork;
        }
        let is_due = roster.forks.take_met_copy() || roster.is_in_doubt() || plan != Plan::Nothing;
        let present = if is_due { gather(node).await } else { Vec::new() };
        let next = look(node, &present);
        if next != plan {
            (plan, since, is_told) = (next, runtime::now(), false);
        }
        let waits = match &plan {
            Plan::Nothing => None,
            Plan::Wait(waits) => Some(waits.clone()),
            Plan::Found if is_steady(&present, since) => return decide(node, &present),
            Plan::Found => Some(about_to_found(roster.own().node_id)),
        };
        if let Some(waits) = waits.as_ref().filter(|_| !is_told && since.elapsed() > TELL_AFTER) {
            tracing::warn!("{waits}; see holdfast status");
            is_told = true;
        }
        roster.forks.set_waits(waits);
        runtime::sleep(LOOK_EVERY).await;
    }
}

/// Whether this node may join `fork`. A node on a copied directory may do so even if it was absent when the fork was
/// decided. It then stays in doubt (unable to vote) until the new cluster vouches for it.
fn accepts(node: &Node, fork: &Fork) -> bool {
    let (own, standing) = (node.peers.own(), describe(node));
    let term = standing.progress.map_or(0, |progress| progress.term);
    (standing.in_doubt || fork.has_guest(own.node_id, own.ticket))
        && fork.follows(term, node.applied.index())
}

/// This node, followed by all other nodes that answer as members.
async fn gather(node: &Node) -> Vec<Present> {
    let (own, roster) = (node.peers.own(), node.peers.roster());
    let answers = greet_all(&node.peers).await.into_iter().filter(|(_, answer)| {
        let incarnation = roster.member(answer.node_id).map(|member| member.incarnation);
        let is_member =
            answer.cluster_id == own.cluster_id && incarnation == Some(answer.incarnation);
        is_member && answer.level >= level::PEER_MIN
    });
    let others = answers.map(|(endpoint, answer)| Present {
        id: answer.node_id,
        nonce: answer.nonce,
        endpoint,
        standing: answer.standing.unwrap_or_default(),
    });
    let (endpoint, standing) = (own.peer_endpoint.clone(), describe(node));
    let this = Present { id: own.node_id, nonce: own.nonce, endpoint, standing };
    std::iter::once(this).chain(others).collect()
}

fn look(node: &Node, present: &[Present]) -> Plan {
    if let Some(fork) = &node.peers.own().fork
        && node.peers.roster().trust() == Trust::Votes
    {
        return Plan::Wait(format!(
            "the new cluster waits for its first state from n{}",
            fork.founder
        ));
    }
    let is_clock_behind =
        || runtime::wall_ms().saturating_mul(1000) <= node.applied.state().header().revision;
    match plan(present) {
        Plan::Found if is_clock_behind() => Plan::Wait(format!(
            "the clock of n{} is behind the data, and new ids come from the clock; set it",
            node.peers.own().node_id
        )),
        plan @ (Plan::Nothing | Plan::Wait(_) | Plan::Found) => plan,
    }
}

/// Decides whether this node, the first in `present`, should found a fork, wait, or do nothing.
fn plan(present: &[Present]) -> Plan {
    // A node that is starting counts as absent.
    let standings: BTreeMap<u64, &peer::Standing> = (present.iter().rev())
        .filter(|it| it.standing.ticket != 0)
        .map(|it| (it.id, &it.standing))
        .collect();
    let Some(own) = present.first() else { return Plan::Nothing };
    let voters = standings.get(&own.id).map(|own| voters_of(own)).unwrap_or_default();
    let ids = |holds: &dyn Fn(u64) -> bool| -> Vec<u64> {
        voters.iter().copied().filter(|id| holds(*id)).collect()
    };
    let copies = ids(&|id| standings.get(&id).is_some_and(|it| it.in_doubt));
    if copies.is_empty() || has_leader(&standings) || can_elect(&standings) {
        return Plan::Nothing;
    }
    let answers = |id| present.iter().filter(move |it| it.id == id);
    let missing = ids(&|id| !standings.contains_key(&id));
    let twins = ids(&|id| answers(id).map(|it| it.nonce).collect::<BTreeSet<_>>().len() > 1);
    let wait = |what: &str, ids: &[u64]| {
        Plan::Wait(format!("the moved directories ({}) wait {what} {}", names(&copies), names(ids)))
    };
    if !missing.is_empty() {
        return wait("for", &missing);
    } else if !twins.is_empty() {
        return wait("until only one process runs as", &twins);
    }
    let can_found =
        standings.iter().filter(|(id, it)| voters.contains(id) && voters_of(it).contains(id));
    match can_found.max_by_key(|(id, it)| (last(it), std::cmp::Reverse(**id))) {
        Some((best, _)) if *best != own.id => Plan::Wait(about_to_found(*best)),
        Some(_) => Plan::Found,
        None => Plan::Nothing,
    }
}

/// Whether any node leads a quorum, or follows a leader that is not in `standings`.
fn has_leader(standings: &BTreeMap<u64, &peer::Standing>) -> bool {
    let is_powerless = |id| standings.get(&id).is_some_and(|it| !it.in_doubt && it.leader_id == 0);
    standings.values().any(|it| it.leader_id != 0 && !is_powerless(it.leader_id))
}

/// Whether some node, judging by its own log, can win an election without the nodes that run on unconfirmed copies.
fn can_elect(standings: &BTreeMap<u64, &peer::Standing>) -> bool {
    standings.iter().any(|(id, candidate)| {
        let grants = |voter: u64| {
            standings.get(&voter).is_some_and(|it| !it.in_doubt && last(it) <= last(candidate))
        };
        let sets = candidate.voters.iter().map(|set| &set.node_ids);
        !candidate.in_doubt
            && voters_of(candidate).contains(id)
            && majority::is_quorum(sets, grants)
    })
}

fn is_steady(present: &[Present], since: Instant) -> bool {
    let are_copies = present.iter().all(|it| it.standing.in_doubt);
    since.elapsed() >= if are_copies { STEADY_COPIES } else { STEADY_UNMOVED }
}

fn decide(node: &Node, present: &[Present]) -> Fork {
    let own = node.peers.own();
    let old = Uuid::try_parse(&own.cluster_id).expect("it was made from the bytes of a UUID");
    let (from, to) = (own.cluster_id.clone(), Fork::id_from(old).to_string());
    let mut fork =
        Fork { from, to, founder: own.node_id, term: 0, index: 0, guests: BTreeMap::new() };
    for Present { id, endpoint, standing, .. } in present {
        let (term, index) = last(standing);
        fork.term = fork.term.max(standing.progress.map_or(0, |it| it.term).max(term) + 1);
        fork.index = fork.index.max(index + 1);
        let guest = Guest { ticket: standing.ticket, peer_endpoint: endpoint.clone() };
        fork.guests.entry(*id).or_insert(guest);
    }
    fork
}

fn voters_of(standing: &peer::Standing) -> BTreeSet<u64> {
    standing.voters.iter().flat_map(|set| set.node_ids.iter().copied()).collect()
}

/// The term and the index of a node's last entry.
fn last(standing: &peer::Standing) -> (u64, u64) {
    standing.progress.and_then(|it| it.last).map_or((0, 0), |last| (last.term, last.index))
}

fn about_to_found(id: u64) -> String {
    format!("all voters are present, and n{id} is about to continue with them as a new cluster")
}

fn names(ids: &[u64]) -> String {
    ids.iter().map(|id| format!("n{id}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds one voter per character, with equal logs: `c` runs on a copy, `u` on its original, and `-` is absent.
    fn voters(kinds: &str) -> Vec<Present> {
        let node_ids: Vec<u64> = (1..).take(kinds.len()).collect();
        let present = |(id, kind)| {
            let standing = peer::Standing {
                in_doubt: kind == 'c',
                ticket: id,
                voters: vec![peer::Voters { node_ids: node_ids.clone() }],
                ..Default::default()
            };
            Present { id, standing, ..Present::default() }
        };
        (1..).zip(kinds.chars()).filter(|(_, kind)| *kind != '-').map(present).collect()
    }

    fn of(present: &mut [Present], id: usize) -> &mut peer::Standing {
        &mut present[id - 1].standing
    }

    fn ends_at(term: u64, index: u64) -> Option<peer::Progress> {
        Some(peer::Progress { term, last: Some(peer::LogId { term, index }) })
    }

    fn waits(present: &[Present], end: &str) -> bool {
        matches!(plan(present), Plan::Wait(text) if text.ends_with(end))
    }

    // guarantee: committed-entries-stay
    #[test]
    fn all_voters_fork_unless_the_unmoved_ones_are_a_quorum() {
        for kinds in ["ccc", "ccu", "ucc", "cu", "uc", "ccuu", "cccuu"] {
            assert_eq!(plan(&voters(kinds)), Plan::Found, "{kinds}");
        }
        for kinds in ["cuu", "uuu", "u--", "ccuuu", "c-uuu"] {
            assert_eq!(plan(&voters(kinds)), Plan::Nothing, "{kinds}");
        }
        assert!(waits(&voters("cc-"), "(n1, n2) wait for n3") && waits(&voters("uc-"), "for n3"));
    }

    #[test]
    fn the_best_log_founds() {
        let mut present = voters("ccc");
        (of(&mut present, 1).progress, of(&mut present, 3).progress) =
            (ends_at(2, 90), ends_at(3, 9));
        assert_eq!(plan(&present), Plan::Wait(about_to_found(3)));
        present.reverse();
        assert_eq!(plan(&present), Plan::Found);
    }

    #[test]
    fn unmoved_voters_that_disagree_on_the_members_cannot_vouch() {
        let mut present = voters("cuu");
        of(&mut present, 1).progress = ends_at(1, 9);
        of(&mut present, 2).voters[0].node_ids = vec![1, 2];
        of(&mut present, 3).voters[0].node_ids = vec![1, 2];
        assert_eq!(plan(&present), Plan::Found);
    }

    #[test]
    fn no_node_is_taken_from_originals_that_may_run() {
        let mut present = voters("cccuu");
        for (leader, expected) in [(1, Plan::Nothing), (4, Plan::Nothing), (5, Plan::Found)] {
            of(&mut present, 4).leader_id = leader;
            assert_eq!(plan(&present), expected, "n4 follows n{leader}");
        }
        let mut present = voters("ccu");
        present.push(Present { nonce: 7, ..present[1].clone() });
        assert!(waits(&present, "only one process runs as n2"));
    }
}
