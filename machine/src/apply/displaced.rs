//! Measures what a request deletes or replaces.
//!
//! The digest reads each row that goes, so a small request can be as much work as a huge one. The leader and the code
//! that applies entries therefore add these bytes to a request's size. The contents of stored objects do not count,
//! because apply never reads them.

use crate::apply::connectors::Command;
use crate::apply::entry::Request;
use crate::apply::fences::Data;
use crate::base::fault::Fault;
use crate::base::limits::{REMOVED_ROWS_PER_REQUEST_MAX, VALUE_BYTES_MAX};
use crate::base::rows::State;
use crate::connectors::commits::{self, Action};
use crate::connectors::removal::{self, Target};
use crate::connectors::{keyed, stm, values};

impl State {
    /// The size of the values and variables that the request would delete or replace in this state, in bytes.
    ///
    /// Returns 0 if a row cannot be read. Apply then reports the fault.
    pub fn displaced_bytes(&self, request: &Request) -> usize {
        self.displaced_by(&request.command).unwrap_or(0)
    }

    fn displaced_by(&self, command: &Command) -> Result<usize, Fault> {
        let bytes = |found: Option<values::Found<'_>>| found.map_or(0, |it| it.value.len());
        if let Command::Keyed(command) = command {
            return match &command.write {
                keyed::Write::Value(value)
                | keyed::Write::Claimed { value, .. }
                | keyed::Write::Expiring { value, .. }
                | keyed::Write::Keeping { value, .. } => self.keyed_value(value).map(bytes),
                keyed::Write::Commit(keyed) => self.displaced_values(&keyed.commit),
                keyed::Write::Prefix(delete) => {
                    let keyed::Prefix { namespace, object, class_name, .. } = delete;
                    let id = values::object_id(self, namespace, object, class_name)?;
                    id.map_or(Ok(0), |id| delete.step(0).work_bytes(self.view(), (namespace, id)))
                }
                keyed::Write::Lock(_) => Ok(0),
            };
        }
        match command.data() {
            Some(Data::State(values::Command::DeletePrefix { namespace, object, step })) => {
                step.work_bytes(self.view(), (namespace, *object))
            }
            Some(Data::State(command)) => command.item().map_or(Ok(0), |(namespace, id, name)| {
                values::get(self, namespace, id, name).map(bytes)
            }),
            Some(Data::Commit(commit)) => self.displaced_values(commit),
            Some(Data::Stm(commit)) => {
                let get = |write: &stm::Write| stm::get(self, &commit.namespace, write.key());
                commit.writes.iter().map(|it| Ok(get(it)?.map_or(0, |it| it.value.len()))).sum()
            }
            Some(Data::Removal(removal)) => self.removed_first(removal),
            Some(Data::Import(_) | Data::Objects(_)) | None => Ok(0),
        }
    }

    fn displaced_values(&self, commit: &commits::Command) -> Result<usize, Fault> {
        let writes = commit.steps.iter().filter(|step| !matches!(step.action, Action::Expect(_)));
        let present = writes.map(|step| self.value_of(&commit.namespace, step));
        present.map(|it| Ok(it?.map_or(0, |(_, found)| found.value.len()))).sum()
    }

    /// A removal leaves most rows to ticks, but the request's own share may include a large value.
    fn removed_first(&self, removal: &removal::Command) -> Result<usize, Fault> {
        let removal::Command { namespace, target } = removal;
        Ok(match *target {
            Target::Object { id, .. } => {
                let rows = REMOVED_ROWS_PER_REQUEST_MAX.try_into().unwrap_or(usize::MAX);
                let first = values::list(self, namespace, id, "", rows)?;
                first.iter().flat_map(|page| &page.items).map(|item| item.value.len()).sum()
            }
            Target::Namespace => VALUE_BYTES_MAX,
            Target::ChangeSource(_) | Target::Master(_) => 0,
        })
    }
}
