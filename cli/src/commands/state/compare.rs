//! `holdfast state import --overwrite` and `--dry-run`: compares a file with the namespace, and writes what differs.
//!
//! The file is held in memory, and one export of the namespace is read past it. Objects match by name and class.
//!
//! Invariants:
//! - Nothing is deleted, and masters and change sources are never written.
//! - Equal values without a lifetime are not written. A lifetime is always written, because remaining times never
//!   match; that keeps an equal value's revision. So the command can be repeated.
//! - A missing object gets the file's id only if the file is an export of this cluster and this namespace.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io::BufReader;
use std::path::Path;
use std::time::Duration;

use holdfast_client::{Error, Reason, Row, Written};
use serde_json::json;
use tokio::task::JoinSet;

use super::limits::{Expire, LIFETIME_MIN, Line};
use super::source::{Source, is_being_removed};
use super::transfer::{self, damaged, mistyped};
use super::{lasting, old_ids};
use crate::cluster::Connection;
use crate::files::export_file::{Head, Reader};
use crate::files::lines::{Bad, Lines};
use crate::files::value_file;
use crate::output::{Code, Exit, Failure, Outcome, Output, shell};
use crate::words::ObjectName;

/// Number of writes in flight. They share log entries, and take 32 MiB at most.
const WRITES_MAX: usize = 32;

/// What the command was asked to do.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mode {
    pub(super) overwrite: bool,
    pub(super) dry_run: bool,
    /// Whether the user has named the namespace, with the flag or the variable.
    pub(super) has_namespace: bool,
}

/// The content of a file.
#[derive(Default)]
struct Plan {
    /// The first line of an export.
    head: Option<Head>,
    /// Whether the file was exported from the cluster and the namespace that it goes to.
    is_from_here: bool,
    objects: Vec<Object>,
    /// The index of each of the `objects`.
    places: HashMap<ObjectName, usize>,
    /// The masters, change sources and objects of an export with their lines, by each of their keys.
    identities: HashMap<Key, (u64, Identity)>,
    /// The first line that an import without `--overwrite` would refuse, and why.
    conflict: Option<(u64, String)>,
    /// The error for the first line that breaks a limit.
    refusal: Option<Failure>,
}

/// An object of the file.
struct Object {
    name: ObjectName,
    values: BTreeMap<String, Wanted>,
    /// Its id in an export.
    exported_id: Option<i64>,
    /// Its id in the cluster before the import.
    found_id: Option<i64>,
    /// Its id after the import; `None` while it awaits a new one.
    id: Option<i64>,
}

/// A value of the file.
struct Wanted {
    line: u64,
    bytes: Vec<u8>,
    remaining: Option<Duration>,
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
    if is_by_hand {
        plan.read_values(file, &name).map_err(|bad| mistyped(&name, &bad))?;
    } else {
        plan.read_export(file, &name, mode).map_err(|bad| damaged(&name, &bad))?;
    }
    plan.refusal.take().map_or(Ok(()), Err)?;
    let namespace = connection.client.namespace();
    let is_guess = mode.overwrite && !mode.has_namespace;
    if let Some(from) = plan.namespace().filter(|from| is_guess && *from != namespace) {
        let [there, here] = [from, namespace].map(|it| shell::option("--namespace", it));
        let what = format!("{name} was exported from namespace {from}, not {namespace}");
        return Err(Failure::new(Code::Usage, what).help(format!(
            "nothing was imported; say which one to overwrite: {there}, or {here}"
        )));
    }
    output.note(&format!("into namespace {namespace}"));
    if is_being_removed(connection).await? {
        return Err(Failure::new(Code::Refused, format!("namespace {namespace} is being removed"))
            .help("nothing was imported; holdfast namespace list shows what is left")
            .field("reason", Reason::BeingRemoved));
    }
    plan.compare(&Source::cluster(connection, false), mode).await?;
    if let Some((line, why)) = plan.conflict.as_ref().filter(|_| !mode.overwrite) {
        let what = format!("line {line} of {name} contradicts what is in the cluster");
        let help =
            "nothing was imported; --overwrite matches objects by name, and replaces their values";
        return Err(Failure::new(Code::ImportConflict, what)
            .cause(why)
            .help(help)
            .field("line", line));
    }
    if mode.dry_run {
        connection.call(connection.client.check_fences()).await?;
    } else {
        plan.write(connection, output)
            .await
            .map_err(|failure| failure.and_help(transfer::GO_ON))?;
    }
    plan.report(namespace, mode, output);
    Ok(Exit::Done)
}

impl Plan {
    /// The namespace that the file was exported from.
    fn namespace(&self) -> Option<&str> {
        self.head.as_ref().map(|head| head.namespace.as_str())
    }

    fn read_values(&mut self, file: impl std::io::BufRead, name: &str) -> Result<(), Bad> {
        let mut lines = Lines::new(file);
        while let Some(value) = value_file::next(&mut lines)? {
            self.note_limits(Line { file: name, number: value.line }.check_value(&value));
            let place = self.place_of(value.object);
            self.want(place, value.key, value.line, value.json.into_bytes(), None)?;
        }
        Ok(())
    }

    fn read_export(
        &mut self,
        file: impl std::io::BufRead,
        name: &str,
        mode: Mode,
    ) -> Result<(), Bad> {
        let (mut rows, mut places) = (Reader::begin(file)?, HashMap::new());
        self.head = Some(rows.head().clone());
        while let Some((line, row)) = rows.next()? {
            let at = Line { file: name, number: line };
            self.note_limits(if mode.overwrite {
                at.check_texts(&row)
            } else {
                at.check_row(&row)
            });
            if let Some(identity) = Identity::of(&row) {
                self.identities.extend(identity.keys().map(|key| (key, (line, identity.clone()))));
            }
            let remaining = row.remaining();
            match row {
                Row::Master { .. } | Row::ChangeSource { .. } => {}
                Row::Object { id, name, class_name } => {
                    let place = self.place_of(ObjectName { class: class_name, name });
                    self.objects[place].exported_id = Some(id);
                    places.insert(id, place);
                }
                Row::Value { object, name, bytes }
                | Row::ExpiringValue { object, name, bytes, .. } => {
                    let unknown =
                        || Bad { line, what: format!("no earlier line has the object {object}") };
                    let place = *places.get(&object).ok_or_else(unknown)?;
                    self.want(place, name, line, bytes, remaining)?;
                }
            }
        }
        Ok(())
    }

    fn note_limits(&mut self, checked: Outcome<()>) {
        self.refusal = self.refusal.take().or(checked.err());
    }

    fn place_of(&mut self, object: ObjectName) -> usize {
        *self.places.entry(object).or_insert_with_key(|object| {
            let (name, values) = (object.clone(), BTreeMap::new());
            self.objects.push(Object { name, values, exported_id: None, found_id: None, id: None });
            self.objects.len() - 1
        })
    }

    fn want(
        &mut self,
        place: usize,
        key: String,
        line: u64,
        bytes: Vec<u8>,
        remaining: Option<Duration>,
    ) -> Result<(), Bad> {
        let values = &mut self.objects[place].values;
        if let Some(earlier) = values.get(&key).filter(|earlier| earlier.bytes != bytes) {
            return Err(transfer::repeated_key(line, earlier.line));
        }
        values.entry(key).or_insert(Wanted {
            line,
            bytes,
            remaining,
            action: Some(Action::Create),
        });
        Ok(())
    }

    /// Sets the id of each object and the action of each value, and finds the first conflict.
    async fn compare(&mut self, cluster: &Source, mode: Mode) -> Outcome<()> {
        let ((here, mut rows), mut places) = (cluster.rows().await?, HashMap::new());
        let is_here =
            |from: &Head| from.cluster_id == here.cluster_id && from.namespace == here.namespace;
        self.is_from_here = self.head.as_ref().is_some_and(is_here);
        let mut taken = HashSet::new();
        while let Some(part) = rows.next().await? {
            for row in part {
                if let Some(found) = Identity::of(&row) {
                    self.compare_identity(&found);
                }
                let remaining = row.remaining();
                match row {
                    Row::Master { .. } | Row::ChangeSource { .. } => {}
                    Row::Object { id, name, class_name } => {
                        let place = self.places.get(&ObjectName { class: class_name, name });
                        places.extend(place.map(|place| (id, *place)));
                        taken.insert(id);
                    }
                    Row::Value { object, name, bytes }
                    | Row::ExpiringValue { object, name, bytes, .. } => {
                        if let Some(place) = places.get(&object) {
                            self.compare_value(*place, &name, (&bytes, remaining), mode);
                        }
                    }
                }
            }
        }
        for (id, place) in places {
            self.objects[place].found_id = Some(id);
        }
        for object in &mut self.objects {
            let old_id = object.exported_id.filter(|id| self.is_from_here && !taken.contains(id));
            object.id = object.found_id.or(old_id);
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

    fn compare_value(
        &mut self,
        place: usize,
        key: &str,
        (found, remaining): (&[u8], Option<Duration>),
        mode: Mode,
    ) {
        let Object { name: object, values, .. } = &mut self.objects[place];
        let Some(wanted) = values.get_mut(key) else { return };
        let sets_lifetime = mode.overwrite && wanted.remaining.or(remaining).is_some();
        wanted.action = (sets_lifetime || wanted.bytes != found).then_some(Action::Replace);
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

    async fn write(&mut self, connection: &Connection, output: Output) -> Outcome<()> {
        let (state, mut writes) = (connection.client.state(), JoinSet::new());
        for object in &mut self.objects {
            let (name, values) = (&object.name, &mut object.values);
            match (object.found_id, object.id) {
                (Some(_), _) if values.values().all(|wanted| wanted.action.is_none()) => continue,
                (None, Some(id)) => old_ids::bring_back(connection, name, id, output).await?,
                _ => {}
            }
            let id = connection.call(state.get_object_id(&name.name, &name.class)).await?;
            object.id = Some(id);
            for (key, wanted) in values.iter_mut().filter(|(_, wanted)| wanted.action.is_some()) {
                wait_until_fewer(WRITES_MAX, &mut writes, connection).await?;
                let (state, key, line) = (connection.client.state(), key.clone(), wanted.line);
                let state = lasting(
                    state,
                    wanted.remaining.map(|time| Expire::After(time.max(LIFETIME_MIN))),
                );
                let bytes = std::mem::take(&mut wanted.bytes);
                writes.spawn(async move { (line, state.set(id, &key, bytes).await) });
            }
        }
        wait_until_fewer(1, &mut writes, connection).await
    }

    /// The objects that a running program may know under another id.
    fn renumbered(&self) -> Vec<String> {
        let has_new_id = |object: &&Object| match self.is_from_here {
            true => object.id != object.exported_id,
            false => object.found_id.is_none(),
        };
        self.objects.iter().filter(has_new_id).map(|object| object.name.to_string()).collect()
    }

    fn report(&self, namespace: &str, mode: Mode, output: Output) {
        let renumbered = if mode.overwrite { self.renumbered() } else { Vec::new() };
        if let [first, others @ ..] = renumbered.as_slice() {
            let more = match others.len() {
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            output.note(&format!("note: new id for {first}{more}; a running program with an older id must look the name up again"));
        }
        let values = self.objects.iter().flat_map(|Object { name: object, values, .. }| {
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
                "namespace": namespace,
                "from_namespace": self.namespace(),
                "new_ids": renumbered,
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
            Row::Value { .. } | Row::ExpiringValue { .. } => return None,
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
