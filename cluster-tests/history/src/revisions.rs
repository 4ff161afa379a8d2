//! Checks revisions against real time, across all keys.
//!
//! An answer describes the state at its revision. That revision must be at least as high as every revision seen before
//! the call began. A change's revision must be strictly higher.

use std::collections::{BTreeMap, BTreeSet};

use crate::call::{Answer, Call, Held, Outcome};
use crate::error::{Error, Rule};

/// Checks that revisions agree with the order of calls in time, and that each revision wrote one value under one key.
///
/// # Errors
/// [`Rule::RealTime`] if a later call has too low a revision; [`Rule::OneWrite`] if two writes share a revision.
pub fn check_revisions(calls: &[Call]) -> Result<(), Error> {
    let mut answers: Vec<(&Call, u64, &Answer)> = Vec::new();
    for call in calls {
        if let Outcome::Returned { at_us, answer } = &call.outcome {
            answers.push((call, *at_us, answer));
        }
    }
    check_time(&answers, &Writers::of(calls))?;
    check_writes(&answers)
}

/// Tracks which calls may have written which values. A call's answer alone does not show this. If a `Set` repeats the
/// key's current value, its answer also says "written", and carries the revision of the original write.
struct Writers<'a> {
    /// For each key and revision, the number of calls whose answer reported a write at that revision.
    told: BTreeMap<(&'a str, u64), usize>,
    /// Keys and values of unanswered calls.
    open: BTreeSet<(&'a str, &'a [u8])>,
}

impl<'a> Writers<'a> {
    fn of(calls: &'a [Call]) -> Writers<'a> {
        let mut writers = Writers { told: BTreeMap::new(), open: BTreeSet::new() };
        for call in calls {
            let Some(value) = call.value() else { continue };
            match &call.outcome {
                Outcome::Returned { answer: Answer::Written { mod_revision, .. }, .. } => {
                    *writers.told.entry((&call.key, *mod_revision)).or_default() += 1;
                }
                Outcome::Unknown => {
                    writers.open.insert((&call.key, value));
                }
                Outcome::Returned { .. } | Outcome::NotApplied => {}
            }
        }
        writers
    }

    /// Whether it is certain that this call made the change whose revision its answer reports.
    fn is_change(&self, call: &Call) -> bool {
        let (Some(Answer::Written { mod_revision, revision }), Some(value)) =
            (call.answer(), call.value())
        else {
            return false;
        };
        mod_revision == revision
            && self.told.get(&(&*call.key, *revision)) == Some(&1)
            && !self.open.contains(&(&*call.key, &**value))
    }
}

fn check_time(answers: &[(&Call, u64, &Answer)], writers: &Writers<'_>) -> Result<(), Error> {
    let mut by_begin = answers.to_vec();
    by_begin.sort_by_key(|(call, ..)| call.invoked_us);
    let mut by_end = answers.to_vec();
    by_end.sort_by_key(|(_, at_us, _)| *at_us);
    let mut ended = by_end.into_iter().peekable();
    let mut seen: Option<(u64, &Call)> = None;
    for (call, _, answer) in by_begin {
        while let Some((before, _, told)) = ended.next_if(|(_, at, _)| *at < call.invoked_us) {
            if told.revision() > seen.map(|(revision, _)| revision) {
                seen = told.revision().map(|revision| (revision, before));
            }
        }
        let (Some(revision), Some((floor, before))) = (answer.revision(), seen) else { continue };
        if revision < floor || (revision == floor && writers.is_change(call)) {
            let what = format!("{call:?} began after {before:?} had ended");
            return Err(Error::broken(Rule::RealTime, what));
        }
    }
    Ok(())
}

fn check_writes(answers: &[(&Call, u64, &Answer)]) -> Result<(), Error> {
    let mut writes: BTreeMap<u64, (&Call, &[u8])> = BTreeMap::new();
    for (call, ..) in answers {
        let Some((value, mod_revision)) = held(call) else { continue };
        let (first, written) = writes.entry(mod_revision).or_insert((call, value));
        if first.key != call.key || *written != value {
            let what = format!("revision {mod_revision} in {first:?} and in {call:?}");
            return Err(Error::broken(Rule::OneWrite, what));
        }
    }
    Ok(())
}

/// Returns the value that the key had according to the call's answer, and the revision that wrote that value.
pub(crate) fn held(call: &Call) -> Option<(&[u8], u64)> {
    match call.answer()? {
        Answer::Found { held: Held { value, mod_revision }, .. }
        | Answer::Lost { held: Some(Held { value, mod_revision }), .. } => {
            Some((value, *mod_revision))
        }
        Answer::Written { mod_revision, .. } => Some((call.value()?, *mod_revision)),
        Answer::Lost { held: None, .. } | Answer::Absent | Answer::Deleted(_) => None,
    }
}

#[cfg(test)]
mod tests {
    //! Tests that a violation of each rule is caught.

    use super::*;
    use crate::call::{Op, Value};

    fn value(text: &str) -> Value {
        text.as_bytes().into()
    }

    fn set(key: &str, (invoked_us, at_us): (u64, u64), mod_revision: u64, revision: u64) -> Call {
        let answer = Answer::Written { mod_revision, revision };
        let outcome = Outcome::Returned { at_us, answer };
        Call { client: 1, key: key.into(), invoked_us, op: Op::Set { value: value(key) }, outcome }
    }

    fn found(key: &str, (invoked_us, at_us): (u64, u64), mod_revision: u64, revision: u64) -> Call {
        let held = Held { value: value(key), mod_revision };
        let outcome = Outcome::Returned { at_us, answer: Answer::Found { held, revision } };
        Call { client: 2, key: key.into(), invoked_us, op: Op::Get, outcome }
    }

    fn rule(calls: &[Call]) -> Option<Rule> {
        check_revisions(calls).err().and_then(|error| error.rule())
    }

    #[test]
    fn revisions_that_rise_with_time_pass() {
        let calls = [
            set("a", (0, 10), 5, 5),
            found("a", (11, 20), 5, 5),
            // This call writes the same value again, so nothing changes.
            set("a", (11, 20), 5, 5),
            set("b", (5, 30), 4, 4),
            set("c", (15, 40), 6, 6),
            found("a", (35, 50), 5, 6),
        ];
        assert_eq!(check_revisions(&calls), Ok(()));
    }

    #[test]
    fn revision_from_before_the_call_is_caught() {
        assert_eq!(
            rule(&[set("a", (0, 10), 5, 5), found("b", (11, 20), 3, 4)]),
            Some(Rule::RealTime)
        );
        assert_eq!(rule(&[set("a", (0, 10), 5, 5), found("b", (10, 20), 3, 4)]), None);
        assert_eq!(
            rule(&[set("a", (0, 10), 5, 5), set("b", (11, 20), 4, 4)]),
            Some(Rule::RealTime)
        );
        // A write must not reuse revision 5, even though only a read has reported that revision so far.
        let read = found("c", (0, 10), 3, 5);
        assert_eq!(rule(&[read, set("b", (11, 20), 5, 5)]), Some(Rule::RealTime));
    }

    /// The last `Set` writes the value that the key already has, so it is not the call that changed the key.
    #[test]
    fn set_that_changed_nothing_has_the_revision_of_the_change() {
        let read = found("b", (11, 20), 3, 5);
        let again = set("a", (21, 30), 5, 5);
        assert_eq!(
            check_revisions(&[set("a", (0, 12), 5, 5), read.clone(), again.clone()]),
            Ok(())
        );
        let unanswered = Call { outcome: Outcome::Unknown, ..set("a", (0, 12), 5, 5) };
        assert_eq!(check_revisions(&[unanswered, read.clone(), again.clone()]), Ok(()));
        assert_eq!(rule(&[read, again]), Some(Rule::RealTime));
    }

    #[test]
    fn revision_that_wrote_two_things_is_caught() {
        let two_keys = [set("a", (0, 10), 5, 5), set("b", (0, 10), 5, 5)];
        assert_eq!(rule(&two_keys), Some(Rule::OneWrite));
        let mut two_values = [set("a", (0, 10), 5, 5), set("a", (0, 10), 5, 5)];
        two_values[1].op = Op::Set { value: value("x") };
        assert_eq!(rule(&two_values), Some(Rule::OneWrite));
    }
}
