//! Reads whom a [move](super::moves) of a change source would meet: its owner, and the masters that wait for it.
//!
//! A lease answers moves for one claim at a time, and its row does not name the change source. So until the lease has
//! confirmed a claim, it counts as answering only if it owns and awaits nothing else.

use std::collections::BTreeSet;

use crate::base::fault::Fault;
use crate::base::rows::State;
use crate::base::table::View;
use crate::connectors::ownership::changesources::{self, ChangeSource, Claimant};
use crate::connectors::ownership::move_rows::{CONFIRMED, MOVES};
use crate::connectors::ownership::{groups, leases, masters, queues};

/// The masters that own or await one change source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contest {
    /// The change source's id.
    pub changesource: i64,
    /// The change source's name.
    pub name: String,
    /// The token of the owner's claim.
    pub token: u64,
    /// The master that has the claim.
    pub owner: Contender,
    /// Whether the owner has confirmed its claim. If not, a move frees the claim at once.
    pub is_confirmed: bool,
    /// The masters with a live lease that wait, in the order of the queue.
    pub waiters: Vec<Contender>,
    /// The lease to which a move of this claim leads; `None` if no move has begun.
    pub target: Option<u64>,
}

/// A master in a [`Contest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contender {
    /// The master's name.
    pub name: String,
    /// `None` for a claim without a lease.
    pub lease: Option<u64>,
    /// How long the lease lasts after a renewal; 0 without a lease.
    pub ttl_ms: u64,
    /// Time until the lease expires by the cluster clock; 0 without a lease.
    pub remaining_ms: u64,
    /// Whether the master has confirmed this claim, or will do so before it works.
    pub answers_moves: bool,
}

/// The contests of a namespace's owned change sources, sorted by id. A group appears once, under its head.
pub fn list(state: &State, namespace: &str) -> Result<Vec<Contest>, Fault> {
    let (mut contests, mut seen_groups) = (Vec::new(), BTreeSet::new());
    for source in changesources::after(state, namespace, 0) {
        let source = source?;
        if source.group.clone().is_none_or(|group| seen_groups.insert(group)) {
            contests.extend(contest(state.view(), namespace, source)?);
        }
    }
    Ok(contests)
}

/// The contest of one change source; `None` if it is free, or does not exist.
pub fn get(state: &State, namespace: &str, changesource: i64) -> Result<Option<Contest>, Fault> {
    let Some(source) = changesources::get(state, namespace, changesource)? else { return Ok(None) };
    contest(state.view(), namespace, source)
}

fn contest(
    view: View<'_>,
    namespace: &str,
    ChangeSource { id, name, claimant, group }: ChangeSource,
) -> Result<Option<Contest>, Fault> {
    let Some(Claimant { master_name, token, lease, .. }) = claimant else { return Ok(None) };
    let head = groups::head(view, namespace, id, group.as_deref())?;
    let (owner, is_confirmed) = match lease {
        Some(lease) => {
            let members = groups::members(view, namespace, id, group.as_deref())?.len();
            let mut owner = contender(view, namespace, lease, members)?;
            let confirmed = CONFIRMED.get(view, lease)?;
            let is_confirmed = confirmed == Some(token);
            owner.answers_moves = is_confirmed || (confirmed == Some(0) && owner.answers_moves);
            (owner, is_confirmed)
        }
        None => (Contender { name: master_name, ..Contender::default() }, false),
    };
    let queue = queues::SOURCES.waiting(view, namespace, &head)?.into_iter();
    let waiters = queue.map(|it| contender(view, namespace, it, 1)).collect::<Result<_, _>>()?;
    let last = MOVES.get(view, (namespace, head))?;
    let target = last.filter(|it| it.token == token).map(|it| it.target);
    Ok(Some(Contest { changesource: id, name, token, owner, is_confirmed, waiters, target }))
}

/// Describes a live lease. `share` is the number of its claims and places in queues that belong to this contest.
fn contender(view: View<'_>, namespace: &str, id: u64, share: usize) -> Result<Contender, Fault> {
    let lease = leases::named(view, id)?;
    let master = masters::read(view, namespace, lease.master)?
        .ok_or(Fault::Contradiction { what: "no master for lease", id })?;
    let answers_moves = CONFIRMED.contains(view, id)
        && master.claims as usize + queues::SOURCES.awaited(view, id)?.len() == share;
    Ok(Contender {
        name: master.name,
        lease: Some(id),
        ttl_ms: lease.ttl_ms,
        remaining_ms: master.remaining_ms,
        answers_moves,
    })
}
