//! A model of how one key behaves when calls run one at a time.
//!
//! # The model
//! A key is either absent or has a value. The model also records which call wrote the value, and at which revision.
//! Answers carry the cluster's revision, which rises with every change. In a valid order of calls, revisions therefore
//! never fall, and each change has a higher revision than all earlier calls. If the call that wrote the value got no
//! answer, the value's revision is unknown until a later answer reveals it.
//!
//! # What it leaves out
//! The cluster may reject a `Set` that races with another session's write. The model remembers only the last writer. If
//! that writer is in the same session as the rejected `Set`, the model cannot identify the competing write. The check
//! then only requires that some write of another session overlaps the `Set` in time.

use crate::call::{Answer, Call, Held, Op, Value};

/// The state of a key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Key {
    present: Option<Present>,
    /// The highest revision reported so far. Later changes have higher revisions.
    floor: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Present {
    value: Value,
    /// The revision that wrote the value. `None` means that no answer has reported it yet, but that it exceeds `floor`.
    mod_revision: Option<u64>,
    writer: Writer,
}

/// The call that wrote a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Writer {
    client: usize,
    acknowledged_us: u64,
}

impl Key {
    /// Returns the key's state after a call that returned `answer`, or `None` if that answer is impossible. `raced`
    /// says whether a write of another session overlaps the call.
    #[must_use]
    pub fn answered(&self, call: &Call, answer: &Answer, raced: bool) -> Option<Key> {
        if answer.revision().is_some_and(|revision| revision < self.floor) {
            return None;
        }
        match (&call.op, answer) {
            (Op::Get, Answer::Absent) => self.present.is_none().then(|| self.clone()),
            (Op::Get, Answer::Found { held, revision }) => self.holds(held, *revision),
            (Op::Set { value }, Answer::Written { mod_revision, revision }) => {
                self.overwritten(call, value, *mod_revision, *revision)
            }
            (Op::Set { .. }, Answer::Lost { held: Some(held), revision }) => {
                self.lost_race(call, raced)?.holds(held, *revision)
            }
            (Op::SetIf { value, if_revision }, Answer::Written { mod_revision, revision }) => {
                self.compared(*if_revision)?.overwritten(call, value, *mod_revision, *revision)
            }
            (Op::SetIf { if_revision, .. }, Answer::Lost { held, revision }) => match held {
                None => (*if_revision != 0).then(|| self.absent_at(*revision))?,
                Some(held) => {
                    (held.mod_revision != *if_revision).then(|| self.holds(held, *revision))?
                }
            },
            (Op::Create { value }, Answer::Written { mod_revision, revision }) => {
                self.absent_at(self.floor)?.written(call, value, *mod_revision, *revision)
            }
            (Op::Create { .. }, Answer::Lost { held: Some(held), revision }) => {
                self.holds(held, *revision)
            }
            (Op::Delete, Answer::Deleted(was_there)) => (self.present.is_some() == *was_there)
                .then_some(Key { present: None, floor: self.floor }),
            (Op::Get | Op::Delete | Op::Set { .. } | Op::Create { .. }, _)
            | (Op::SetIf { .. }, Answer::Absent | Answer::Found { .. } | Answer::Deleted(_)) => {
                None
            }
        }
    }

    /// Returns the key's state after an unanswered call takes effect. The state may be unchanged.
    #[must_use]
    pub fn unanswered(&self, call: &Call) -> Key {
        let overwrite = |key: &Key, value: &Value| {
            if key.present.as_ref().is_some_and(|present| present.value == *value) {
                return self.clone();
            }
            let present = Present::new(call, value, None);
            Key { present: Some(present), floor: key.floor }
        };
        match &call.op {
            Op::Get => self.clone(),
            Op::Set { value } => overwrite(self, value),
            Op::SetIf { value, if_revision } => self
                .compared(*if_revision)
                .map_or_else(|| self.clone(), |key| overwrite(&key, value)),
            Op::Create { value } if self.present.is_none() => overwrite(self, value),
            Op::Create { .. } => self.clone(),
            Op::Delete => Key { present: None, floor: self.floor },
        }
    }

    /// Whether an unanswered call would fully overwrite the key, so that the result does not depend on the earlier
    /// state.
    pub(crate) fn would_be_overwritten(&self, call: &Call) -> bool {
        match &call.op {
            Op::Set { value } => {
                self.present.as_ref().is_none_or(|present| present.value != *value)
            }
            Op::Delete => true,
            Op::Get | Op::SetIf { .. } | Op::Create { .. } => false,
        }
    }

    /// Checks an answer that says the key had `held` at `revision`. Returns the new state, or `None` if impossible.
    fn holds(&self, held: &Held, revision: u64) -> Option<Key> {
        let present = self.present.as_ref().filter(|present| present.value == held.value)?;
        let is_it = match present.mod_revision {
            Some(known) => known == held.mod_revision,
            None => held.mod_revision > self.floor,
        };
        let present = Present { mod_revision: Some(held.mod_revision), ..present.clone() };
        let floor = self.floor.max(revision);
        (is_it && held.mod_revision <= revision).then_some(Key { present: Some(present), floor })
    }

    fn absent_at(&self, revision: u64) -> Option<Key> {
        let floor = self.floor.max(revision);
        self.present.is_none().then_some(Key { present: None, floor })
    }

    /// Returns the state after an applied `Set`. The `Set` changes nothing if the key already has that value.
    fn overwritten(
        &self,
        call: &Call,
        value: &Value,
        mod_revision: u64,
        revision: u64,
    ) -> Option<Key> {
        let held = Held { value: value.clone(), mod_revision };
        let same = self.holds(&held, revision);
        same.or_else(|| self.written(call, value, mod_revision, revision))
    }

    /// Returns the state after this call wrote a value at this revision.
    fn written(&self, call: &Call, value: &Value, mod_revision: u64, revision: u64) -> Option<Key> {
        let is_there = self.present.as_ref().is_some_and(|present| present.value == *value);
        let is_change = !is_there && mod_revision > self.floor && mod_revision <= revision;
        let present = Present::new(call, value, Some(mod_revision));
        is_change.then_some(Key { present: Some(present), floor: revision })
    }

    /// Returns the state in which the key's revision equals `if_revision` (0: absent), or `None` if that is impossible.
    fn compared(&self, if_revision: u64) -> Option<Key> {
        let Some(present) = &self.present else {
            return (if_revision == 0).then(|| self.clone());
        };
        match present.mod_revision {
            Some(known) => (known == if_revision).then(|| self.clone()),
            None => (if_revision > self.floor).then(|| {
                let present = Present { mod_revision: Some(if_revision), ..present.clone() };
                Key { present: Some(present), floor: if_revision }
            }),
        }
    }

    /// Returns the unchanged state if a race could explain why this `Set` was rejected. If another session wrote
    /// the current value, that write must not have been acknowledged before the `Set` began. If the same session wrote
    /// the current value, some write of another session must overlap the `Set` in time.
    fn lost_race(&self, call: &Call, raced: bool) -> Option<&Key> {
        let writer = self.present.as_ref()?.writer;
        let is_race = match writer.client == call.client {
            true => raced,
            false => writer.acknowledged_us >= call.invoked_us,
        };
        is_race.then_some(self)
    }
}

impl Present {
    fn new(call: &Call, value: &Value, mod_revision: Option<u64>) -> Present {
        let writer = Writer { client: call.client, acknowledged_us: call.returned_us() };
        Present { value: value.clone(), mod_revision, writer }
    }
}
