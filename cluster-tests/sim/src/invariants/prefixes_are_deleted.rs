//! A delete by prefix takes all values up to its revision, spares the newer ones, and tells their number.
// guarantee: prefix-deletes

use holdfast_machine::{Command, Reply, values};

use crate::clients::NAMESPACE;
use crate::clients::counters::{NOTES, TOTAL, object_id};
use crate::{Answer, History};

pub(super) fn check(history: &History) -> Vec<String> {
    let last = history.ended.states.values().max_by_key(|it| it.header().revision);
    let Some((state, id)) = last.and_then(|state| Some((state, object_id(state)?))) else {
        return Vec::new();
    };
    // The notes up to `surely` are deleted, and those above `perhaps` are not.
    let (mut surely, mut perhaps, mut deleted) = (0, 0, 0);
    for call in &history.calls {
        let Command::State(values::Command::DeletePrefix { step, .. }) = &call.command else {
            continue;
        };
        match &call.answer {
            Answer::Reply { reply: Reply::State(values::Reply::PrefixDeleted(told)), .. } => {
                surely = surely.max(told.up_to_revision);
                deleted += told.deleted;
            }
            Answer::Unknown if step.up_to_revision == 0 => perhaps = u64::MAX,
            Answer::Unknown => perhaps = perhaps.max(step.up_to_revision),
            _ => {}
        }
    }
    let notes = values::list_prefix(state, NAMESPACE, id, NOTES, "", 0).unwrap().unwrap().items;
    let stale = notes.iter().filter(|note| note.mod_revision <= surely);
    let mut broken = Vec::from_iter(
        stale.map(|note| format!("{} has outlived a delete up to {surely}", note.name)),
    );
    for (call, _, revision) in history.replies() {
        if let Command::Commit(commit) = &call.command
            && let Some(step) = commit.steps.iter().find(|step| step.name.starts_with(NOTES))
            && (surely.max(perhaps).saturating_add(1)..=state.header().revision).contains(&revision)
            && !notes.iter().any(|note| note.name == step.name)
        {
            broken.push(format!("{} of revision {revision} was not spared", step.name));
        }
    }
    let total = values::get(state, NAMESPACE, id, TOTAL).unwrap().map(|it| it.value);
    let total: u64 = total.map_or(0, |it| str::from_utf8(it).unwrap().parse().unwrap());
    let counted = deleted + notes.len() as u64;
    if counted > total || (perhaps == 0 && counted < total) {
        broken
            .push(format!("of {total} notes, {deleted} were deleted and {} are left", notes.len()));
    }
    broken
}
