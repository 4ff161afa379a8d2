//! A write under a list of fences takes effect only while every one of those grants holds, in whichever namespace.
// guarantee: fenced-writes, fenced-locks

use std::collections::BTreeMap;

use holdfast_machine::fences::{self, Fence};
use holdfast_machine::{Command, Event, Reply, changesources, locks, stm, values};

use crate::History;

/// What is granted: a change source by its id, or a lock by its name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Right<'a> {
    Source(i64),
    Lock(&'a str),
}

pub(super) fn check(history: &History) -> Vec<String> {
    // The revisions at which each right changed hands, with the new token. The locks in lists have one slot.
    let mut changes: BTreeMap<Right<'_>, BTreeMap<u64, Option<u64>>> = BTreeMap::new();
    for (revision, events) in history.events() {
        for event in events {
            let (right, token) = match event {
                Event::ChangeSource(changesources::Event { id, owner, .. }) => {
                    (Right::Source(*id), owner.map(|(_, token)| token))
                }
                Event::Lock(locks::Event { name, holder, .. }) => {
                    (Right::Lock(name), holder.map(|(_, token)| token))
                }
                _ => continue,
            };
            changes.entry(right).or_default().insert(revision, token);
        }
    }
    let mut broken = Vec::new();
    for (call, reply, revision) in history.replies() {
        let Command::Fences(command) = &call.command else { continue };
        let mod_revision = match *reply {
            Reply::Fences(fences::Reply::State(values::Reply::Written {
                written: true,
                mod_revision,
                ..
            })) => mod_revision,
            Reply::Fences(fences::Reply::Stm(stm::Reply::Committed)) => revision,
            _ => continue,
        };
        for fence in &command.fences {
            let (right, token) = match fence {
                Fence::Claim(claim) | Fence::ClaimIn { claim, .. } => {
                    (Right::Source(claim.changesource), claim.token)
                }
                Fence::Lock { name, token } | Fence::LockIn { name, token, .. } => {
                    (Right::Lock(name), *token)
                }
            };
            let mut later = changes.get(&right).into_iter().flat_map(|it| it.range(token + 1..));
            if let Some((over, _)) = later.find(|(_, next)| **next != Some(token))
                && *over < mod_revision
            {
                broken.push(format!(
                    "c{} wrote under {fence:?} at revision {mod_revision}, which was over at {over}",
                    call.client
                ));
            }
        }
    }
    broken
}
