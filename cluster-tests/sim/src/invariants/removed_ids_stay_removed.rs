//! An id is issued once, exists until it or its namespace is removed, and is then never found again.
// guarantee: safe-removal

use std::mem::discriminant;
use std::time::Duration;

use holdfast_history::{IdCall, Saw};
use holdfast_machine::removal::Target;
use holdfast_machine::{Command, RefusalKind};

use crate::clients::{REMOVERS_FROM, removers};
use crate::{Answer, Call, History};

pub(super) fn check(history: &History) -> Vec<String> {
    let calls = history.calls.iter().filter(|call| call.client > REMOVERS_FROM);
    let seen: Vec<_> = calls.filter_map(|call| Some((call, learned(call)?))).collect();
    let kinds =
        [Target::Object { id: 0, force: false }, Target::ChangeSource(0), Target::Master(0)];
    let check = |kind: Target| {
        let of_kind = seen.iter().filter(|(_, (it, _))| discriminant(it) == discriminant(&kind));
        let mut calls: Vec<_> =
            of_kind.map(|(call, (it, saw))| id_call(call, id(*it), *saw)).collect();
        let wholes = seen.iter().filter(|(_, (it, _))| *it == Target::Namespace);
        let swept: Vec<_> = wholes.flat_map(|(call, (_, saw))| sweep(&calls, call, *saw)).collect();
        calls.extend(swept);
        holdfast_history::check_ids(&calls).err().map(|error| format!("{kind:?}: {error}"))
    };
    kinds.into_iter().filter_map(check).collect()
}

/// What a call learned, and about what.
fn learned(call: &Call) -> Option<(Target, Saw)> {
    let removes = matches!(call.command, Command::Removal(_));
    let target = removers::target_of(&call.command);
    Some(match &call.answer {
        Answer::Reply { .. } if removes => (target?, Saw::Removed),
        Answer::Reply { reply, .. } => (target.or(removers::found(reply))?, Saw::Present),
        Answer::Refused(why) if why.kind() == RefusalKind::NotFound => (target?, Saw::Absent),
        Answer::Unknown if removes => (target?, Saw::PerhapsRemoved),
        Answer::Refused(_) | Answer::Unknown | Answer::NotApplied => return None,
    })
}

/// What the removal of the namespace says about ids. It may have removed any, and has removed all
/// that were known at its start.
fn sweep(calls: &[IdCall], removal: &Call, saw: Saw) -> Vec<IdCall> {
    let mut swept = Vec::new();
    for known in calls.iter().filter(|call| call.saw == Saw::Present) {
        // An unanswered lookup may have made the id long before any caller saw it.
        swept.push(id_call(removal, known.id, Saw::PerhapsRemoved));
        if saw == Saw::Removed && known.returned_us < micros(removal.began) {
            swept.push(id_call(removal, known.id, Saw::Absent));
        }
    }
    swept
}

fn id(target: Target) -> i64 {
    match target {
        Target::Object { id, .. } | Target::ChangeSource(id) | Target::Master(id) => id,
        Target::Namespace => unreachable!("a namespace has no id"),
    }
}

fn id_call(call: &Call, id: i64, saw: Saw) -> IdCall {
    let (invoked_us, returned_us) = (micros(call.began), micros(call.ended));
    IdCall { name: String::new(), id, invoked_us, returned_us, saw }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap()
}
