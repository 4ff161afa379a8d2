//! A commit of several values takes effect whole, once, and only if its expectations hold.
//!
//! Watchers see all of its writes at one revision, which is the one that its caller is told. So an item that commits
//! move between two objects is never lost or doubled.
// guarantee: state-commits

use std::collections::{BTreeMap, BTreeSet};

use holdfast_machine::commits::{Action, Object, Step};
use holdfast_machine::{Command, Event, Reply, values};

use crate::clients::movers::{ITEMS, SHELVES, revisions, shelf_id};
use crate::{Answer, History};

/// What one commit writes: each shelf and item, with the value unless it is deleted.
type Writes<'a> = BTreeSet<(&'a str, &'a str, Option<&'a [u8]>)>;

pub(super) fn check(history: &History) -> Vec<String> {
    let Some(last) = history.ended.states.values().max_by_key(|it| it.header().revision) else {
        return Vec::new();
    };
    let shelves = SHELVES.into_iter().filter_map(|shelf| Some((shelf_id(last, shelf)?, shelf)));
    let mut seen = watched(history, &shelves.collect());
    let (mut broken, mut winners) = (Vec::new(), BTreeMap::new());
    for call in &history.calls {
        let Command::Commit(commit) = &call.command else { continue };
        // `adds_count_once` checks the commits that move nothing.
        if expected(&commit.steps).is_empty() {
            continue;
        }
        let (who, writes) = (format!("the commit of c{}", call.client), writes(&commit.steps));
        let at = match &call.answer {
            Answer::Reply { revision, reply: Reply::Commit(reply) } if reply.failed.is_empty() => {
                *revision
            }
            Answer::Reply { revision, .. } => {
                if expected(&commit.steps).iter().any(|(_, expected)| expected > revision) {
                    broken.push(format!("{who} failed at {revision}, before what it had read"));
                }
                continue;
            }
            Answer::Unknown => match seen.iter().find(|(_, seen)| **seen == writes) {
                Some((revision, _)) => *revision,
                None => continue,
            },
            Answer::Refused(_) | Answer::NotApplied => continue,
        };
        let found = seen.remove(&at).unwrap_or_default();
        if history.is_watched(at) && found != writes {
            broken.push(format!("{who} wrote {writes:?} at {at}, and watchers saw {found:?}"));
        }
        if let Some(other) = winners.insert(expected(&commit.steps), at) {
            broken.push(format!("the commits at {other} and {at} expected the same revisions"));
        }
    }
    broken.extend(seen.iter().map(|(at, writes)| format!("no commit wrote {writes:?} at {at}")));
    for (node, state) in &history.ended.states {
        for item in ITEMS {
            let was_created = winners.contains_key(&vec![(item, 0); 2]);
            let copies = revisions(state, item).into_iter().filter(|it| *it != 0).count();
            if copies > 1 || (was_created && copies == 0) {
                broken.push(format!("n{node} has {item} {copies} times in the end"));
            }
        }
    }
    broken
}

/// The writes to the shelves that watchers saw, by revision.
fn watched<'a>(
    history: &'a History,
    shelves: &BTreeMap<i64, &'a str>,
) -> BTreeMap<u64, Writes<'a>> {
    let write = |event: &'a Event| match event {
        Event::State(values::Event::Put { object, name, value, .. }) => {
            Some((*shelves.get(object)?, name.as_str(), Some(&**value)))
        }
        Event::State(values::Event::Deleted { object, name, .. }) => {
            Some((*shelves.get(object)?, name.as_str(), None))
        }
        _ => None,
    };
    let all = history.events().into_iter();
    let all = all.map(|(at, events)| (at, events.iter().filter_map(write).collect::<Writes<'_>>()));
    all.filter(|(_, writes)| !writes.is_empty()).collect()
}

fn writes(steps: &[Step]) -> Writes<'_> {
    let writes = steps.iter().filter_map(|step| {
        let Object::Named { name: shelf, .. } = &step.object else { return None };
        let value = match &step.action {
            Action::Put { value, .. } => Some(&**value),
            Action::Delete => None,
            Action::Expect(_) | Action::Add { .. } | Action::PutKeeping { .. } => return None,
        };
        Some((shelf.as_str(), step.name.as_str(), value))
    });
    writes.collect()
}

/// The item and the revision of each expectation.
fn expected(steps: &[Step]) -> Vec<(&str, u64)> {
    let expected = steps.iter().filter_map(|step| match step.action {
        Action::Expect(revision) => Some((step.name.as_str(), revision)),
        _ => None,
    });
    expected.collect()
}
