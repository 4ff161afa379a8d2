//! What the leader can conclude from a request's conditions when the state may not grow.
//!
//! # Model
//!
//! Requests in flight may change any value before a request is applied. A commit that expects a value's revision is
//! different: it finds exactly the value that the leader has seen, or writes nothing. So what it deletes or shortens of
//! such values is certain, and counts against its growth.
//!
//! A request whose condition fails adds nothing, so it needs no quota. But "this value is absent" may hold again when
//! the request is applied. So the leader *forecloses* the request: it replaces each failing condition by one that never
//! holds. The request then goes through the log, which stores its outcome for retries.
//!
//! # Invariants
//!
//! - A foreclosed request writes nothing, in any later state.
//! - A new row may take the place of a deleted one, so moving a value to a name of the same length needs no quota.
//!   Beyond that, only names and values count as freed, because the estimate of a row's other bytes is too high.

use std::collections::{BTreeMap, BTreeSet};

use crate::apply::connectors::Command;
use crate::apply::entry::Request;
use crate::apply::fences::{self, Data};
use crate::base::fault::Fault;
use crate::base::rows::State;
use crate::base::table;
use crate::connectors::commits::{self, Action, Object, Step};
use crate::connectors::keyed::{self, Revisions};
use crate::connectors::{stm, values};

/// A revision that no value ever has.
const NEVER: u64 = u64::MAX;

/// What a commit is certain to free, and the number of rows that it adds.
#[derive(Default)]
struct Freed {
    text_bytes: usize,
    rows: usize,
    new_rows: usize,
}

impl State {
    /// Whether a condition of a commit or of a sessionless write fails in this state.
    pub fn fails(&self, request: &Request) -> bool {
        self.foreclose(&mut request.clone())
    }

    /// Makes a request fail for good if one of its conditions fails in this state, and returns whether it has.
    ///
    /// The state must include all writes that reached the leader before the request.
    pub fn foreclose(&self, request: &mut Request) -> bool {
        let foreclosed = if let Command::Commit(commit)
        | Command::Fences(fences::Command {
            write: fences::Write::Commit(commit),
            ..
        }) = &mut request.command
        {
            self.foreclose_commit(commit)
        } else if let Command::Keyed(command) = &mut request.command {
            match &mut command.write {
                keyed::Write::Commit(keyed) => self.foreclose_commit(&mut keyed.commit),
                keyed::Write::Value(value)
                | keyed::Write::Claimed { value, .. }
                | keyed::Write::Expiring { value, .. }
                | keyed::Write::Keeping { value, .. } => self.foreclose_value(value),
                keyed::Write::Lock(_) | keyed::Write::Prefix(_) => Ok(false),
            }
        } else if let Some(Data::Stm(commit)) = request.command.data() {
            self.is_outdated(commit)
        } else {
            Ok(false)
        };
        foreclosed.unwrap_or(false)
    }

    fn foreclose_commit(&self, commit: &mut commits::Command) -> Result<bool, Fault> {
        let mut fails = false;
        for step in &mut commit.steps {
            let Action::Expect(expected) = step.action else { continue };
            let present = self.value_of(&commit.namespace, step)?;
            if present.map_or(0, |(_, found)| found.mod_revision) != expected {
                (step.action, fails) = (Action::Expect(NEVER), true);
            }
        }
        Ok(fails)
    }

    fn foreclose_value(&self, value: &mut keyed::Value) -> Result<bool, Fault> {
        let present = self.keyed_value(value)?.map(|found| found.mod_revision);
        let conditions = &mut value.conditions;
        let fails = !conditions.is_one_of(present) || !conditions.is_none_of(present);
        if fails {
            conditions.one_of = Some(Revisions::Listed(Vec::new()));
        }
        Ok(fails)
    }

    /// Whether a commit compares a variable with a revision that it had once at most, and never will again.
    fn is_outdated(&self, commit: &stm::Command) -> Result<bool, Fault> {
        for stm::Comparison { key, mod_revision, .. } in &commit.comparisons {
            let present = stm::get(self, &commit.namespace, key)?.map(|found| found.mod_revision);
            let is_past = mod_revision.is_some_and(|it| (1..=self.header().revision).contains(&it));
            if is_past && present != *mod_revision {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The bytes that a command is certain to free if it writes anything, as [`State::growth`] counts them.
    pub(super) fn freed_by(&self, command: &Command) -> Result<u64, Fault> {
        let Freed { text_bytes, rows, new_rows } = match (command, command.data()) {
            (Command::Keyed(keyed::Command { write: keyed::Write::Commit(keyed), .. }), _) => {
                self.freed_values(&keyed.commit)?
            }
            (_, Some(Data::Commit(commit))) => self.freed_values(commit)?,
            (_, Some(Data::Stm(commit))) => self.freed_variables(commit)?,
            (_, _) => return Ok(0),
        };
        Ok(table::of_rows(rows.min(new_rows), text_bytes))
    }

    fn freed_values(&self, commit: &commits::Command) -> Result<Freed, Fault> {
        let (mut freed, mut expected) = (Freed::default(), BTreeSet::new());
        // The last write of each present value: the bytes that it leaves, or `None` for a delete.
        let mut written = BTreeMap::new();
        for step in &commit.steps {
            let Some((id, found)) = self.value_of(&commit.namespace, step)? else {
                freed.new_rows += match &step.action {
                    Action::Put { expire_ms, .. }
                    | Action::PutKeeping { expire_ms, .. }
                    | Action::Add { expire_ms, .. } => 1 + usize::from(expire_ms.is_some()),
                    Action::Expect(_) | Action::Delete => 0,
                };
                continue;
            };
            let item = (id, step.name.as_str());
            let left = match &step.action {
                Action::Expect(revision) => {
                    expected.extend((*revision == found.mod_revision).then_some(item));
                    continue;
                }
                Action::Put { value, .. } | Action::PutKeeping { value, .. } => Some(value.len()),
                Action::Add { .. } => Some(found.value.len()),
                Action::Delete => None,
            };
            written.insert(item, (found, left));
        }
        for ((_, name), (found, left)) in written.iter().filter(|it| expected.contains(it.0)) {
            // A lifetime has a second row, in the index of deadlines.
            let rows =
                if left.is_some() { 0 } else { 1 + usize::from(found.remaining_ms.is_some()) };
            freed.rows += rows;
            freed.text_bytes += rows * (commit.namespace.len() + name.len())
                + found.value.len().saturating_sub(left.unwrap_or(0));
        }
        Ok(freed)
    }

    fn freed_variables(&self, commit: &stm::Command) -> Result<Freed, Fault> {
        // A version alone proves nothing, because a variable that is created again repeats its versions.
        let compared: BTreeMap<_, _> =
            commit.comparisons.iter().map(|it| (&it.key, it.mod_revision)).collect();
        let mut freed = Freed::default();
        for write in &commit.writes {
            let Some(found) = stm::get(self, &commit.namespace, write.key())? else {
                freed.new_rows += usize::from(matches!(write, stm::Write::Put { .. }));
                continue;
            };
            if compared.get(write.key()) != Some(&Some(found.mod_revision)) {
                continue;
            }
            freed.text_bytes += match write {
                stm::Write::Put { value, .. } => found.value.len().saturating_sub(value.len()),
                stm::Write::Delete { key } => {
                    freed.rows += 1;
                    commit.row_key(key).len() + found.value.len()
                }
            };
        }
        Ok(freed)
    }

    /// The present value that a step names, and the id of its object.
    pub(super) fn value_of(
        &self,
        namespace: &str,
        step: &Step,
    ) -> Result<Option<(i64, values::Found<'_>)>, Fault> {
        let id = match &step.object {
            Object::Named { name, class_name } => {
                values::object_id(self, namespace, name, class_name)?
            }
            Object::Id(id) => Some(*id),
        };
        let Some(id) = id else { return Ok(None) };
        Ok(values::get(self, namespace, id, &step.name)?.map(|found| (id, found)))
    }

    /// The present value that a sessionless write names.
    pub(super) fn keyed_value(
        &self,
        value: &keyed::Value,
    ) -> Result<Option<values::Found<'_>>, Fault> {
        let keyed::Value { namespace, object, class_name, name, .. } = value;
        let id = values::object_id(self, namespace, object, class_name)?;
        id.map_or(Ok(None), |id| values::get(self, namespace, id, name))
    }
}
