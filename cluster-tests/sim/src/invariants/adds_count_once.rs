//! An add in a commit counts once, however often it was sent, and its caller is told the sum at its revision.
// guarantee: state-commits, exactly-once

use std::collections::BTreeMap;

use holdfast_machine::commits::Action;
use holdfast_machine::{Command, Reply, values};

use crate::clients::NAMESPACE;
use crate::clients::counters::{TOTAL, object_id};
use crate::{Answer, History};

pub(super) fn check(history: &History) -> Vec<String> {
    let (mut told, mut unknown, mut broken) = (BTreeMap::new(), 0, Vec::new());
    for call in &history.calls {
        let Command::Commit(commit) = &call.command else { continue };
        if !matches!(commit.steps[0].action, Action::Add { .. }) {
            continue;
        }
        match &call.answer {
            Answer::Reply { revision, reply: Reply::Commit(reply) } if reply.sums.len() == 1 => {
                if told.insert(*revision, reply.sums[0]).is_some() {
                    broken.push(format!("two adds have the revision {revision}"));
                }
            }
            Answer::Reply { reply, .. } => broken.push(format!("an add was told {reply:?}")),
            Answer::Unknown => unknown += 1,
            Answer::Refused(_) | Answer::NotApplied => {}
        }
    }
    // Each add of an unknown outcome may explain one skipped number.
    let mut last = 0;
    for (revision, &sum) in &told {
        unknown -= sum - last - 1;
        if sum <= last || unknown < 0 {
            broken.push(format!(
                "the add at {revision} was told {sum}, and the one before it {last}"
            ));
            return broken;
        }
        last = sum;
    }
    for (node, state) in &history.ended.states {
        let found =
            object_id(state).and_then(|id| values::get(state, NAMESPACE, id, TOTAL).unwrap());
        let total: i64 = found.map_or(0, |it| str::from_utf8(it.value).unwrap().parse().unwrap());
        let is_current = told.keys().all(|revision| *revision <= state.header().revision);
        if is_current && !(last..=last + unknown).contains(&total) {
            broken.push(format!(
                "n{node} has the total {total} in the end, and the last sum was {last}"
            ));
        }
    }
    broken
}
