//! `holdfast state import --overwrite` and `--dry-run`: compares a file with the namespace, and writes what differs.
//!
//! The file is held in memory, and one export of the namespace is read past it. Objects match by name and class.
//!
//! Invariants:
//! - Nothing is deleted, and masters and change sources are never written.
//! - Values that are equal are not written, so the command can be repeated.

use std::collections::{BTreeMap, HashMap};
use std::io::BufReader;
use std::path::Path;

use holdfast_client::{Error, Row, Written};
use serde_json::json;
use tokio::task::JoinSet;

use super::source::Source;
use super::transfer::{self, damaged};
use crate::cluster::Connection;
use crate::files::export_file::Reader;
use crate::files::lines::{Bad, Lines};
use crate::files::value_file;
use crate::output::{Code, Exit, Failure, Outcome, Output};
use crate::words::ObjectName;

/// Number of writes in flight. They share log entries, and take 32 MiB at most.
const WRITES_MAX: usize = 32;

/// What the command was asked to do.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mode {
    pub(super) overwrite: bool,
    pub(super) dry_run: bool,
}

/// The content of a file.
#[derive(Default)]
struct Plan {
    objects: Vec<(ObjectName, BTreeMap<String, Wanted>)>,
    /// The index of each of the `objects`.
    places: HashMap<ObjectName, usize>,
    /// The masters, change sources and objects of an export with their lines, by each of their keys.
    identities: HashMap<Key, (u64, Identity)>,
    /// The first line that an import without `--overwrite` would refuse, and why.
    conflict: Option<(u64, String)>,
}

/// A value of the file.
struct Wanted {
    line: u64,
    bytes: Vec<u8>,
    /// `None` if the cluster has this value already.
    action: Option<Action>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Create,
    Replace,
}

/// What an import with ids requires to be the same in the file and in the cluster.
#[derive(Clone, PartialEq, Eq)]
struct Identity {
    kind: &'static str,
    id: i64,
    class: String,
    name: String,
    group: Option<String>,
}

/// What is unique among the rows of one kind.
#[derive(PartialEq, Eq, Hash)]
enum Key {
    Id(&'static str, i64),
    Name(&'static str, String, String),
}

/// Runs the import.
pub(super) async fn import(
    connection: &Connection,
    from: &Path,
    mode: Mode,
    output: Output,
) -> Outcome<Exit> {
    let (name, file, is_by_hand) = transfer::open(from)?;
    let (mut plan, file) = (Plan::default(), BufReader::new(file));
    let read = if is_by_hand { plan.read_values(file) } else { plan.read_export(file) };
    read.map_err(|bad| damaged(&name, &bad))?;
    plan.compare(&Source::cluster(connection, false)).await?;
    if let Some((line, why)) = plan.conflict.as_ref().filter(|_| !mode.overwrite) {
        let what = format!("line {line} of {name} contradicts what is in the cluster");
        let help =
            "nothing was imported; --overwrite matches objects by name, and replaces their values";
        return Err(Failure::new(Code::ImportConflict, what)
            .cause(why)
            .help(help)
            .field("line", line));
    }
    if !mode.dry_run {
        plan.write(connection).await.map_err(|failure| failure.and_help(transfer::GO_ON))?;
    }
    plan.report(mode, output);
    Ok(Exit::Done)
}

impl Plan {
    fn read_values(&mut self, file: impl std::io::BufRead) -> Result<(), Bad> {
        let mut lines = Lines::new(file);
        while let Some(value) = value_file::next(&mut lines)? {
            let place = self.place_of(value.object);
            self.want(place, value.key, value.line, value.json.into_bytes())?;
        }
        Ok(())
    }

    fn read_export(&mut self, file: impl std::io::BufRead) -> Result<(), Bad> {
        let (mut rows, mut places) = (Reader::begin(file)?, HashMap::new());
        while let Some((line, row)) = rows.next()? {
            if let Some(identity) = Identity::of(&row) {
                self.identities.extend(identity.keys().map(|key| (key, (line, identity.clone()))));
            }
            match row {
                Row::Master { .. } | Row::ChangeSource { .. } => {}
                Row::Object { id, name, class_name } => {
                    places.insert(id, self.place_of(ObjectName { class: class_name, name }));
                }
                Row::Value { object, name, bytes } => {
                    let unknown =
                        || Bad { line, what: format!("no earlier line has the object {object}") };
                    self.want(*places.get(&object).ok_or_else(unknown)?, name, line, bytes)?;
                }
            }
        }
        Ok(())
    }

    fn place_of(&mut self, object: ObjectName) -> usize {
        *self.places.entry(object).or_insert_with_key(|object| {
            self.objects.push((object.clone(), BTreeMap::new()));
            self.objects.len() - 1
        })
    }

    fn want(&mut self, place: usize, key: String, line: u64, bytes: Vec<u8>) -> Result<(), Bad> {
        let values = &mut self.objects[place].1;
        if let Some(earlier) = values.get(&key).filter(|earlier| earlier.bytes != bytes) {
            return Err(Bad {
                line,
                what: format!("line {} has another value for this key", earlier.line),
            });
        }
        values.entry(key).or_insert(Wanted { line, bytes, action: Some(Action::Create) });
        Ok(())
    }

    /// Sets the action of each value, and finds the first conflict.
    async fn compare(&mut self, cluster: &Source) -> Outcome<()> {
        let ((_, mut rows), mut places) = (cluster.rows().await?, HashMap::new());
        while let Some(part) = rows.next().await? {
            for row in part {
                if let Some(found) = Identity::of(&row) {
                    self.compare_identity(&found);
                }
                match row {
                    Row::Master { .. } | Row::ChangeSource { .. } => {}
                    Row::Object { id, name, class_name } => {
                        let place = self.places.get(&ObjectName { class: class_name, name });
                        places.extend(place.map(|place| (id, *place)));
                    }
                    Row::Value { object, name, bytes } => {
                        if let Some(place) = places.get(&object) {
                            self.compare_value(*place, &name, &bytes);
                        }
                    }
                }
            }
        }
        Ok(())
    }

    fn compare_identity(&mut self, found: &Identity) {
        for key in found.keys() {
            if let Some((line, wanted)) = self.identities.get(&key).filter(|(_, it)| it != found) {
                let conflict = (*line, format!("the file has {wanted}, the cluster has {found}"));
                self.note_conflict(conflict);
            }
        }
    }

    fn compare_value(&mut self, place: usize, key: &str, found: &[u8]) {
        let (object, values) = &mut self.objects[place];
        let Some(wanted) = values.get_mut(key) else { return };
        wanted.action = (wanted.bytes != found).then_some(Action::Replace);
        if wanted.action.is_some() {
            let conflict =
                (wanted.line, format!("the cluster has another value for {key} of {object}"));
            self.note_conflict(conflict);
        }
    }

    fn note_conflict(&mut self, conflict: (u64, String)) {
        if self.conflict.as_ref().is_none_or(|first| conflict.0 < first.0) {
            self.conflict = Some(conflict);
        }
    }

    async fn write(&mut self, connection: &Connection) -> Outcome<()> {
        let (state, mut writes) = (connection.client.state(), JoinSet::new());
        for (object, values) in &mut self.objects {
            // An object whose values are all there exists.
            if !values.is_empty() && values.values().all(|wanted| wanted.action.is_none()) {
                continue;
            }
            let id = connection.call(state.get_object_id(&object.name, &object.class)).await?;
            for (key, wanted) in values.iter_mut().filter(|(_, wanted)| wanted.action.is_some()) {
                wait_until_fewer(WRITES_MAX, &mut writes, connection).await?;
                let (state, key, line) = (connection.client.state(), key.clone(), wanted.line);
                let bytes = std::mem::take(&mut wanted.bytes);
                writes.spawn(async move { (line, state.set(id, &key, bytes).await) });
            }
        }
        wait_until_fewer(1, &mut writes, connection).await
    }

    fn report(&self, mode: Mode, output: Output) {
        let values = self.objects.iter().flat_map(|(object, values)| {
            values.iter().map(move |(key, wanted)| (wanted.action, object, key))
        });
        let count = |action| values.clone().filter(|(its, ..)| *its == action).count();
        let [created, replaced, unchanged] =
            [Some(Action::Create), Some(Action::Replace), None].map(count);
        let changes = values.clone().filter_map(|(action, object, key)| {
            Some((if action? == Action::Create { "create" } else { "replace" }, object, key))
        });
        let listed = changes.clone().filter(|_| mode.dry_run);
        let lines = listed.map(|(action, object, key)| format!("{action:7}  {object}  {key}"));
        let verb = if mode.dry_run { "would import" } else { "imported" };
        let sum = format!(
            "{verb}  {created} new values, {replaced} replaced, {unchanged} were there already"
        );
        output.answer_lines(lines.chain([sum]), || {
            let changes = changes.clone().map(|(action, object, key)| {
                json!({ "action": action, "object": object.to_string(), "key": key })
            });
            json!({
                "schema": "holdfast.import.values/v1",
                "dry_run": mode.dry_run,
                "created": created,
                "replaced": replaced,
                "unchanged": unchanged,
                "changes": changes.collect::<Vec<_>>(),
            })
        });
    }
}

/// Waits until fewer than `count` writes are in flight. Fails with the first write that has not taken effect.
async fn wait_until_fewer(
    count: usize,
    writes: &mut JoinSet<(u64, Result<Written, Error>)>,
    connection: &Connection,
) -> Outcome<()> {
    while writes.len() >= count
        && let Some(ended) = writes.join_next().await
    {
        let (line, written) = ended?;
        let at_line = |failure: Failure| Failure {
            what: format!("line {line}: {}", failure.what),
            ..failure
        };
        if !connection.ok(written).await.map_err(at_line)?.written {
            let lost = Failure::new(
                Code::ImportConflict,
                "another program wrote this value at the same time",
            );
            return Err(at_line(lost.field("line", line)));
        }
    }
    Ok(())
}

impl Identity {
    fn of(row: &Row) -> Option<Identity> {
        let (kind, id, class, name, group) = match row {
            Row::Master { id, name, .. } => ("master", id, "", name, None),
            Row::ChangeSource { id, name, group } => ("change source", id, "", name, group.clone()),
            Row::Object { id, name, class_name } => ("object", id, class_name.as_str(), name, None),
            Row::Value { .. } => return None,
        };
        Some(Identity { kind, id: *id, class: class.to_owned(), name: name.clone(), group })
    }

    fn keys(&self) -> [Key; 2] {
        [Key::Id(self.kind, self.id), Key::Name(self.kind, self.class.clone(), self.name.clone())]
    }
}

impl std::fmt::Display for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Identity { kind, id, class, name, group } = self;
        let slash = if class.is_empty() { "" } else { "/" };
        write!(f, "{kind} {id} named {class}{slash}{name}")?;
        group.iter().try_for_each(|group| write!(f, " in group {group}"))
    }
}
