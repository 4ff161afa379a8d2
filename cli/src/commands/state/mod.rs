//! `holdfast state`: reads and writes the values of objects.

mod args;
mod buildbot_sql;
mod compare;
mod exclusive;
mod follow;
mod limits;
mod old_ids;
mod source;
mod transfer;
mod txn;
pub(super) mod value;

use std::path::Path;

use holdfast_client::{Created, State, Written};
use holdfast_report::schema;
use serde_json::{Value, json};

use self::follow::Printer;
use super::fence::FenceArgs;
use super::{remove, stray, watch};
use crate::cluster::{CallArgs, Connection};
use crate::output::long_list::LongList;
use crate::output::{Code, Exit, Failure, Outcome, Output, bytes_json, bytes_text, with_schema};
use crate::words::{ObjectName, millis};
use exclusive::{Exclusive, ExclusiveArgs};
use limits::Expire;
use source::Source;
use value::{Newline, read_unchecked, read_value, shown};

pub(crate) use args::{StateArgs, StateVerb};

/// One key of one object, which a subcommand reads or writes.
struct ObjectKey<'a> {
    connection: &'a Connection,
    object: &'a ObjectName,
    key: &'a str,
    fence: &'a FenceArgs,
    expire: Option<Expire>,
    output: Output,
}

/// Runs `holdfast state …`.
pub(crate) async fn run(args: &StateArgs, output: Output) -> Outcome<Exit> {
    if let StateVerb::Get { from, .. }
    | StateVerb::List { from, .. }
    | StateVerb::Export { from, .. } = &args.verb
        && let Some(backup) = &from.from_backup
    {
        return read(&Source::backup(backup, &args.call, output).await?, &args.verb, output).await;
    }
    // With a timeout, the connection does not require a node to listen yet.
    let follows = matches!(args.verb, StateVerb::Follow { .. });
    let timeout = args.call.timeout.or(follows.then(|| args.call.timeout()));
    let connection = Connection::open(&CallArgs { timeout, ..args.call.clone() }, output).await?;
    let done = carry_out(&connection, args, output).await;
    connection.close().await;
    done
}

/// Carries out a verb that only reads.
async fn read(source: &Source, verb: &StateVerb, output: Output) -> Outcome<Exit> {
    if let StateVerb::Get { object, key, newline, .. } = verb {
        get(source, object, key, *newline, output).await
    } else if let StateVerb::Export { to_buildbot_sql: Some(url), overwrite, .. } = verb {
        buildbot_sql::export(source, url, *overwrite, output).await
    } else if let StateVerb::Export { file, object, .. } = verb {
        transfer::export(source, object.as_ref(), file.as_deref(), output).await
    } else if let StateVerb::List { object: Some(object), prefix, .. } = verb {
        list(source, object, prefix.as_deref().unwrap_or_default(), output).await
    } else {
        list_objects(source, output).await
    }
}

async fn carry_out(connection: &Connection, args: &StateArgs, output: Output) -> Outcome<Exit> {
    let verb = &args.verb;
    let key_of =
        |object, key, fence, expire| ObjectKey { connection, object, key, fence, expire, output };
    match verb {
        StateVerb::Get { from, .. }
        | StateVerb::List { from, .. }
        | StateVerb::Export { from, .. } => {
            read(&Source::cluster(connection, from.read.local), verb, output).await
        }
        StateVerb::Set { object, key, value, if_revision, expire, fence, raw, newline } => {
            let value = read_value(value, *raw, *newline)?;
            key_of(object, key, fence, *expire).set(value, *if_revision).await
        }
        StateVerb::Create { object, key, value, exclusive, expire, fence, raw, newline } => {
            let key = key_of(object, key, fence, expire.map(Expire::After));
            key.create(value.as_deref(), exclusive, *raw, *newline).await
        }
        StateVerb::Add { object, key, number, expire, fence } => {
            key_of(object, key, fence, expire.map(Expire::After)).add(*number).await
        }
        StateVerb::Append { object, key, text, expire, fence, newline } => {
            let key = key_of(object, key, fence, expire.map(Expire::After));
            key.append(read_unchecked(text, false, *newline)?).await
        }
        StateVerb::Del { object, key: Some(key), if_revision, fence, .. } => {
            key_of(object, key, fence, None).delete(*if_revision).await
        }
        StateVerb::Del { object, key: None, prefix, fence, .. } => {
            key_of(object, prefix.as_deref().unwrap_or_default(), fence, None).delete_prefix().await
        }
        StateVerb::Txn { steps, fence } => txn::run(connection, fence, steps, output).await,
        StateVerb::Follow { object, after, progress } => {
            follow::run(connection, object, after.as_deref(), Printer::new(output, *progress)).await
        }
        StateVerb::Drop { object, force, fence } => {
            let id = Source::cluster(connection, false).existing(object).await?;
            let removal = fence.apply(connection).await?.client.removal();
            match force {
                true => connection.call(removal.force_remove_object(id)).await?,
                false => connection.call(removal.remove_object(id)).await?,
            }
            remove::done(
                connection,
                output,
                ("holdfast.state.drop/v1", "object"),
                &object.to_string(),
                id,
            );
            Ok(Exit::Done)
        }
        StateVerb::Watch { object, key, from_revision } => {
            // Watch by name instead of looking up an id, so that the object need not exist yet.
            let prefix = format!("state/{object}/{key}");
            watch::watch(connection, &prefix, *from_revision, output).await
        }
        StateVerb::Import { from_buildbot_sql: Some(url), fence, .. } => {
            buildbot_sql::import(&importing(connection, fence).await?, url, output).await
        }
        StateVerb::Import { file, from_buildbot_sql: None, overwrite, dry_run, fence } => {
            // Argument validation ensures that there is either a file or a database.
            let file = file.as_deref().unwrap_or(Path::new("-"));
            let (connection, has_namespace) =
                (&importing(connection, fence).await?, !args.call.namespace.is_empty());
            let mode = compare::Mode { overwrite: *overwrite, dry_run: *dry_run, has_namespace };
            match mode.overwrite || mode.dry_run {
                true => compare::import(connection, file, mode, output).await,
                false => transfer::import(connection, file, output).await,
            }
        }
    }
}

/// An import takes any namespace, so that data can move to another cluster under its old name.
async fn importing(connection: &Connection, fence: &FenceArgs) -> Outcome<Connection> {
    let mut unchecked = connection.clone();
    unchecked.client = connection.client.with_unchecked_namespace();
    fence.apply(&unchecked).await
}

impl ObjectKey<'_> {
    async fn set(&self, value: Vec<u8>, if_revision: Option<u64>) -> Outcome<Exit> {
        let ObjectKey { connection, key, .. } = *self;
        let (state, id) = self.writable().await?;
        let written = match if_revision {
            None => connection.call(state.set(id, key, value)).await?,
            Some(at) => connection.call(state.set_if(id, key, value, at)).await?,
        };
        let json = shared(self.object).set(
            key,
            written.written,
            written.mod_revision,
            written.value.as_deref(),
        );
        self.output.answer_verbatim(set_text(&written), || with_schema(schema::STATE_SET, json));
        Ok(if written.written { Exit::Done } else { Exit::No })
    }

    async fn create(
        &self,
        value: Option<&str>,
        args: &ExclusiveArgs,
        raw: bool,
        newline: Newline,
    ) -> Outcome<Exit> {
        let created = if let Some(command) = &args.exec {
            let (state, id) = self.writable().await?;
            let ObjectKey { connection, key, output, .. } = *self;
            let exclusive = Exclusive { connection, key, command, args, raw, newline, output };
            match exclusive.create(&state, id).await? {
                Ok(created) => created,
                Err(interrupted) => return Ok(interrupted),
            }
        } else {
            let value = read_value(value.unwrap_or("-"), raw, newline)?;
            let (state, id) = self.writable().await?;
            self.connection.call(state.create(id, self.key, value)).await?
        };
        let json = json!({
            "created": created.created,
            "mod_revision": created.mod_revision.to_string(),
            "value": bytes_json(&created.value),
        });
        self.answer(&create_text(&created), "holdfast.state.create/v1", json);
        Ok(if created.created { Exit::Done } else { Exit::No })
    }

    async fn add(&self, number: i64) -> Outcome<Exit> {
        let (state, id) = self.writable().await?;
        let sum = self.connection.call(state.add(id, self.key, number)).await?.to_string();
        self.answer(&sum, "holdfast.state.add/v1", json!({ "sum": sum }));
        Ok(Exit::Done)
    }

    async fn append(&self, bytes: Vec<u8>) -> Outcome<Exit> {
        let (state, id) = self.writable().await?;
        let length = self.connection.call(state.append(id, self.key, bytes)).await?;
        let text = format!("appended  {length} bytes");
        self.answer(&text, "holdfast.state.append/v1", json!({ "length": length }));
        Ok(Exit::Done)
    }

    async fn delete(&self, if_revision: Option<u64>) -> Outcome<Exit> {
        let state = self.fence.state(self.connection).await?;
        let id = Source::cluster(self.connection, false).existing(self.object).await?;
        let (is_deleted, kept) = match if_revision {
            None => (self.connection.call(state.delete(id, self.key)).await?, 0),
            Some(at) => {
                let outcome = self.connection.call(state.delete_if(id, self.key, at)).await?;
                (outcome.deleted, outcome.mod_revision)
            }
        };
        if kept > 0 {
            let json = json!({ "deleted": false, "mod_revision": kept.to_string() });
            self.answer(&format!("lost  revision {kept}"), schema::STATE_DEL, json);
            return Ok(Exit::No);
        }
        if !is_deleted {
            return Err(absent(self.object, self.key));
        }
        let json = shared(self.object).deleted(self.key);
        self.output.answer_verbatim("deleted", || with_schema(schema::STATE_DEL, json));
        Ok(Exit::Done)
    }

    /// Deletes all keys that begin with this one.
    async fn delete_prefix(&self) -> Outcome<Exit> {
        let state = self.fence.state(self.connection).await?;
        let id = Source::cluster(self.connection, false).existing(self.object).await?;
        let deleted = self.connection.call(state.delete_prefix(id, self.key)).await?;
        let text = format!("deleted  {deleted} {}", if deleted == 1 { "key" } else { "keys" });
        let json = shared(self.object).deleted_prefix(self.key, deleted);
        self.output.answer_verbatim(text, || with_schema(schema::STATE_DEL_PREFIX, json));
        self.output.note(&format!("in namespace {}", self.connection.client.namespace()));
        Ok(Exit::Done)
    }

    /// Returns the API of object state with the fence and the lifetime, and the id of the object. Creates a missing
    /// object.
    async fn writable(&self) -> Outcome<(State, i64)> {
        stray::check_value(self.connection, self.object, self.key).await?;
        let (state, ObjectName { name, class }) =
            (self.fence.state(self.connection).await?, self.object);
        let id = self.connection.call(state.get_object_id(name, class)).await?;
        Ok((lasting(state, self.expire), id))
    }

    /// Prints the answer to a write. The JSON form also names the object and the key.
    fn answer(&self, text: &str, schema: &str, mut json: Value) {
        json["object"] = json!(self.object.to_string());
        json["key"] = json!(self.key);
        self.output.answer_verbatim(text, || with_schema(schema, json));
    }
}

/// Returns a view of `state` whose writes treat lifetimes in this way.
fn lasting(state: State, expire: Option<Expire>) -> State {
    match expire {
        Some(Expire::After(lifetime)) => state.with_expire(lifetime),
        Some(Expire::Keep) => state.with_expire_kept(),
        None => state,
    }
}

fn absent(object: &ObjectName, key: &str) -> Failure {
    Failure::new(Code::Absent, format!("{object} has no key {key}"))
}

async fn get(
    source: &Source,
    object: &ObjectName,
    key: &str,
    newline: Newline,
    output: Output,
) -> Outcome<Exit> {
    let (_, value) = source.by_name(object, |id| source.value(id, key)).await?;
    let value = value.ok_or_else(|| absent(object, key))?;
    newline.answer(output, &value.bytes, || {
        let mut row =
            shared(object).item(key, &value.bytes, value.mod_revision, value.remaining.map(millis));
        row["revision"] = json!(value.revision.to_string());
        with_schema(schema::STATE, row)
    });
    Ok(Exit::Done)
}

async fn list(source: &Source, object: &ObjectName, prefix: &str, output: Output) -> Outcome<Exit> {
    let (id, mut page) = source.by_name(object, |id| source.values(id, prefix, "")).await?;
    let header = &["KEY", "REVISION", "VALUE"];
    let mut list =
        LongList::new(output, (schema::STATE, "items"), header, Some(page.revision)).withheld();
    loop {
        for it in &page.items {
            list.push(
                || [it.name.clone(), it.mod_revision.to_string(), shown(&it.bytes)],
                || {
                    shared(object).item(
                        &it.name,
                        &it.bytes,
                        it.mod_revision,
                        it.remaining.map(millis),
                    )
                },
            );
        }
        let Some(last) = page.items.last().filter(|_| page.more) else { break };
        page = source.values(id, prefix, &last.name).await?;
    }
    list.finish();
    Ok(Exit::Done)
}

async fn list_objects(source: &Source, output: Output) -> Outcome<Exit> {
    let (mut page, header) = (source.objects(0).await?, &["OBJECT", "ID"]);
    let mut list =
        LongList::new(output, (schema::OBJECTS, "objects"), header, Some(page.revision)).withheld();
    loop {
        for it in &page.items {
            let name = ObjectName { class: it.class_name.clone(), name: it.name.clone() };
            list.push(|| [name.to_string(), it.id.to_string()], || shared(&name).listed(it.id));
        }
        let Some(last) = page.items.last().filter(|_| page.more) else { break };
        page = source.objects(last.id).await?;
    }
    list.finish();
    Ok(Exit::Done)
}

fn set_text(written: &Written) -> String {
    let revision = written.mod_revision;
    match (&written.value, written.written) {
        (_, true) => format!("written  revision {revision}"),
        (Some(value), false) => format!("lost  revision {revision}  {}", bytes_text(value)),
        (None, false) => "lost  the key has no value".to_owned(),
    }
}

fn create_text(created: &Created) -> String {
    let revision = created.mod_revision;
    match created.created {
        true => format!("created  revision {revision}"),
        false => format!("exists  revision {revision}  {}", bytes_text(&created.value)),
    }
}

fn shared(ObjectName { class, name }: &ObjectName) -> schema::state::Object<'_> {
    schema::state::Object { class, name }
}

#[cfg(test)]
mod tests {
    //! Tests of the exact output that scripts rely on.
    use super::*;

    #[test]
    fn create_says_who_won() {
        let created = |created, value: &[u8]| Created {
            created,
            value: value.to_vec(),
            mod_revision: 12,
            revision: 20,
        };
        assert_eq!(create_text(&created(true, b"1")), "created  revision 12");
        assert_eq!(create_text(&created(false, b"{\"a\": 1}")), "exists  revision 12  {\"a\": 1}");
    }

    #[test]
    fn set_says_what_stands() {
        let written = |written, value: Option<&[u8]>| Written {
            written,
            value: value.map(<[u8]>::to_vec),
            mod_revision: 12,
            revision: 20,
        };
        assert_eq!(set_text(&written(true, None)), "written  revision 12");
        assert_eq!(set_text(&written(false, Some(b"7"))), "lost  revision 12  7");
        assert_eq!(set_text(&written(false, None)), "lost  the key has no value");
    }

    #[test]
    fn an_item_keeps_the_text_of_its_value() {
        let object: ObjectName = "demo".parse().unwrap();
        assert_eq!(
            shared(&object).item("greeting", b"\"hello\"", 9_007_199_254_740_993, None).to_string(),
            "{\"class\":\"cli\",\"key\":\"greeting\",\"mod_revision\":\"9007199254740993\",\
             \"name\":\"demo\",\"object\":\"cli/demo\",\"value\":\"\\\"hello\\\"\"}"
        );
        assert_eq!(
            shared(&object).item("k", &[0xff], 1, None)["value"].to_string(),
            r#"{"base64":"/w=="}"#
        );
    }
}
