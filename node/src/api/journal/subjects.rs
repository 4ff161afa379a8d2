//! What a command writes, in words and without its values.

use holdfast_machine::fences::Data;
use holdfast_machine::keyed::{self, CommitOutcome, Outcome, PrefixOutcome, ValueOutcome};
use holdfast_machine::removal::Target;
use holdfast_machine::{
    Command, Reply, State, changesources, commits, masters, objects, stm, values,
};

/// What one command writes.
pub(super) struct Subjects {
    pub(super) namespace: String,
    pub(super) all: Vec<Subject>,
}

/// One change. A name that it does not have is empty.
pub(super) struct Subject {
    pub(super) action: &'static str,
    /// A state object as `class/name`, a master or a change source.
    pub(super) object: String,
    /// A key, a prefix, a variable, or the id of a stored object or an upload.
    pub(super) key: String,
}

/// The gRPC name of a command that destroys or replaces data in bulk.
pub(super) fn bulk_call(command: &Command) -> Option<&'static str> {
    if let Command::Keyed(keyed::Command { write: keyed::Write::Prefix(_), .. }) = command {
        return Some("DeleteStatePrefix");
    }
    Some(match command.data()? {
        Data::State(values::Command::DeletePrefix { .. }) => "DeleteStatePrefix",
        Data::Import(_) => "Import",
        Data::Removal(removal) => match removal.target {
            Target::Object { force: false, .. } => "RemoveObject",
            Target::Object { force: true, .. } => "RemoveObject by force",
            Target::ChangeSource(_) => "RemoveChangeSource",
            Target::Master(_) => "RemoveMaster",
            Target::Namespace => "RemoveNamespace",
        },
        Data::State(_) | Data::Stm(_) | Data::Objects(_) | Data::Commit(_) => return None,
    })
}

/// `None` for a command that writes no data, such as one of sessions, leases or locks. `state` gives ids their names.
pub(super) fn of(command: &Command, state: &State) -> Option<Subjects> {
    if let Command::Keyed(command) = command {
        return of_keyed(&command.write, state);
    }
    let data = command.data()?;
    let names = Names { state, namespace: data.namespace() };
    let all = match data {
        Data::State(command) => vec![names.value(command)?],
        Data::Commit(commit) => names.commit(commit),
        Data::Stm(commit) => commit.writes.iter().map(variable).collect(),
        Data::Objects(command) => stored(command),
        Data::Import(_) => vec![subject("import", String::new(), "")],
        Data::Removal(removal) => vec![names.removal(removal.target)],
    };
    Some(Subjects { namespace: names.namespace.to_owned(), all })
}

/// Whether a write that was not refused has been applied. One that has lost or whose condition has failed has not.
pub(super) fn has_written(reply: &Reply) -> bool {
    use values::Reply::{Created, Deleted, Written};
    let reply = reply.clone().unfenced();
    if let Reply::Keyed(keyed::Reply { outcome, is_repeat }) = &reply {
        return !is_repeat
            && matches!(
                outcome,
                Outcome::Value(ValueOutcome::Written { .. } | ValueOutcome::Deleted)
                    | Outcome::Commit(CommitOutcome::Committed | CommitOutcome::Added(_))
                    | Outcome::Prefix(PrefixOutcome::Progress(_))
            );
    }
    let has_lost = matches!(
        reply,
        Reply::State(
            Written { written: false, .. } | Created { created: false, .. } | Deleted(false)
        ) | Reply::Stm(stm::Reply::Conflict { .. })
    );
    !has_lost && !matches!(reply, Reply::Commit(it) if !it.failed.is_empty())
}

fn of_keyed(write: &keyed::Write, state: &State) -> Option<Subjects> {
    use keyed::Write::{Claimed, Commit, Expiring, Keeping, Lock, Prefix, Value};
    let (namespace, all) = match write {
        Value(it)
        | Claimed { value: it, .. }
        | Expiring { value: it, .. }
        | Keeping { value: it, .. } => {
            let action = if it.deletes { "delete" } else { "put" };
            (&it.namespace, vec![subject(action, joined(&it.class_name, &it.object), &it.name)])
        }
        Commit(keyed::Commit { commit, .. }) => {
            (&commit.namespace, Names { state, namespace: &commit.namespace }.commit(commit))
        }
        Prefix(it) => {
            let object = joined(&it.class_name, &it.object);
            (&it.namespace, vec![subject("delete prefix", object, &it.prefix)])
        }
        Lock(_) => return None,
    };
    Some(Subjects { namespace: namespace.clone(), all })
}

/// Looks ids up. An id without a readable row stands for itself; the write meets the same fault, and reports it.
struct Names<'a> {
    state: &'a State,
    namespace: &'a str,
}

impl Names<'_> {
    fn value(&self, command: &values::Command) -> Option<Subject> {
        use values::Command::{Create, Delete, DeletePrefix, Edit, Expiring, GetObjectId, Set};
        let (action, object, key) = match command {
            GetObjectId { .. } => return None,
            Set { object, name, .. }
            | Create { object, name, .. }
            | Edit { object, name, .. }
            | Expiring { object, name, .. } => ("put", object, name),
            Delete { object, name, .. } => ("delete", object, name),
            DeletePrefix { object, step, .. } => ("delete prefix", object, &step.prefix),
        };
        Some(subject(action, self.object(*object), key))
    }

    fn commit(&self, commit: &commits::Command) -> Vec<Subject> {
        use commits::Action::{Add, Delete, Expect, Put, PutKeeping};
        let step = |step: &commits::Step| {
            let action = match step.action {
                Expect(_) => return None,
                Put { .. } | PutKeeping { .. } | Add { .. } => "put",
                Delete => "delete",
            };
            let object = match &step.object {
                commits::Object::Named { name, class_name } => joined(class_name, name),
                commits::Object::Id(id) => self.object(*id),
            };
            Some(subject(action, object, &step.name))
        };
        commit.steps.iter().filter_map(step).collect()
    }

    fn removal(&self, target: Target) -> Subject {
        let Names { state, namespace } = *self;
        let or_id = |name: Option<String>, id: i64| name.unwrap_or_else(|| id.to_string());
        let (action, name) = match target {
            Target::Object { id, .. } => ("drop", self.object(id)),
            Target::ChangeSource(id) => {
                let found = changesources::get(state, namespace, id).ok().flatten();
                ("remove change source", or_id(found.map(|it| it.name), id))
            }
            Target::Master(id) => {
                let found = masters::get(state, namespace, id).ok().flatten();
                ("remove master", or_id(found.map(|it| it.name), id))
            }
            Target::Namespace => ("remove namespace", String::new()),
        };
        subject(action, name, "")
    }

    fn object(&self, id: i64) -> String {
        let found = values::object(self.state, self.namespace, id).ok().flatten();
        found.map_or_else(|| id.to_string(), |it| joined(&it.class_name, &it.name))
    }
}

fn variable(write: &stm::Write) -> Subject {
    let action = match write {
        stm::Write::Put { .. } => "put variable",
        stm::Write::Delete { .. } => "delete variable",
    };
    subject(action, String::new(), write.key().escape_ascii())
}

fn stored(command: &objects::Command) -> Vec<Subject> {
    use objects::Command::{
        AbandonUpload, CommitUpload, LeaseIds, OpenUpload, Remove, Save, StageChunk, StageObjects,
    };
    let by_id = |action, id: u64| subject(action, String::new(), id);
    match command {
        Save { objects, .. } => {
            objects.iter().map(|it| by_id("save object", it.record.id)).collect()
        }
        StageObjects { objects, .. } => {
            objects.iter().map(|it| by_id("upload object", it.record.id)).collect()
        }
        CommitUpload { upload, .. } => vec![by_id("commit upload", *upload)],
        Remove { ids, .. } => ids.iter().map(|id| by_id("remove object", *id)).collect(),
        LeaseIds { .. } | OpenUpload { .. } | StageChunk { .. } | AbandonUpload { .. } => {
            Vec::new()
        }
    }
}

fn subject(action: &'static str, object: String, key: impl ToString) -> Subject {
    Subject { action, object, key: key.to_string() }
}

fn joined(class_name: &str, name: &str) -> String {
    format!("{class_name}/{name}")
}
