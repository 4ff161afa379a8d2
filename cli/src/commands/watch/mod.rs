//! `holdfast watch` and `holdfast state watch`: print one line for each change, until interrupted.
//!
//! Every change has a path: `state/CLASS/OBJECT/KEY`, `changesource/NAME`, `master/NAME`, `stm/KEY` or `object/ID`. A
//! watch shows the changes whose paths start with a prefix. The cluster's events identify objects by id, not by name.
//! So the cluster filters only by the path's first segment, and this module matches the rest.
//!
//! Changes to locks have the path `lock/NAME`. Scripts that read all changes may not expect such lines, so locks are
//! shown only if the prefix explicitly selects them.

mod names;

use clap::Args;
use holdfast_client::stm::Key;
use holdfast_client::{Change, Event, LockChange, WatchFilter, WatchOptions};
use serde_json::{Value, json};

use crate::cluster::{CallArgs, Connection};
use crate::output::{
    Code, Exit, Failure, Format, LineBuffer, Outcome, Output, bytes_json, bytes_line,
    leave_with_reader, with_schema,
};
use names::Names;

/// The path prefix of locks.
const LOCK: &str = "lock/";

#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    #[command(flatten)]
    pub(crate) call: CallArgs,
    /// Only paths with this prefix: state/CLASS/OBJECT/KEY, changesource/NAME, master/NAME, stm/KEY, object/ID or
    /// lock/NAME [default: everything except locks]
    pub(crate) prefix: Option<String>,
    /// Start at this revision instead of now
    #[arg(long, value_name = "N")]
    pub(crate) from_revision: Option<u64>,
}

/// Runs `holdfast watch`.
pub(crate) async fn run(args: &WatchArgs, output: Output) -> Outcome<Exit> {
    let connection = Connection::open(&args.call, output).await?;
    let prefix = args.prefix.as_deref().unwrap_or_default();
    watch(&connection, prefix, args.from_revision, output).await
}

/// Prints the changes whose paths begin with `prefix`.
pub(crate) async fn watch(
    connection: &Connection,
    prefix: &str,
    from_revision: Option<u64>,
    output: Output,
) -> Outcome<Exit> {
    if !prefix.is_empty() && is_about(prefix, LOCK) {
        return follow_locks(connection, prefix, from_revision, output).await;
    }
    let filters = filters(prefix);
    if filters.is_empty() {
        let what = format!("no path begins with {prefix}");
        return Err(Failure::new(Code::Usage, what).help(
            "paths are state/CLASS/OBJECT/KEY, changesource/NAME, master/NAME, stm/KEY, object/ID and lock/NAME",
        ));
    }
    let options = WatchOptions { from_revision, filters };
    follow(connection, options, spelt(prefix), |path| path.starts_with(prefix), output).await
}

/// Prints the changes that match the options and the path filter. `what` names the watched items in messages.
pub(crate) async fn follow(
    connection: &Connection,
    options: WatchOptions,
    what: &str,
    is_wanted: impl Fn(&str) -> bool,
    output: Output,
) -> Outcome<Exit> {
    leave_with_reader();
    let has_objects = options.filters.iter().any(|it| matches!(it, WatchFilter::State { .. }));
    let mut watch = connection.call(connection.client.watch(options)).await?;
    let mut names = match has_objects {
        true => Names::read(connection, watch.revision() + 1).await?,
        false => Names::default(),
    };
    output.note(&format!("watching {what} from revision {}", watch.revision() + 1));
    let mut lines = LineBuffer::new();
    loop {
        let change = connection.ok(lines.wait_for(watch.next()).await).await?;
        if !names.take_in(&change.event) {
            continue;
        }
        let path = path(&change.event, &names);
        if is_wanted(&path) {
            let Change { revision, event } = &change;
            print(&mut lines, output, *revision, &path, || text(event), || json(event));
        }
    }
}

/// Prints the grants and releases of the locks whose paths begin with `prefix`.
async fn follow_locks(
    connection: &Connection,
    prefix: &str,
    from_revision: Option<u64>,
    output: Output,
) -> Outcome<Exit> {
    leave_with_reader();
    let mut watch = connection.call(connection.client.locks().watch(None, from_revision)).await?;
    output.note(&format!("watching {prefix} from revision {}", watch.revision() + 1));
    let mut lines = LineBuffer::new();
    loop {
        let change = connection.ok(lines.wait_for(watch.next()).await).await?;
        let path = format!("{LOCK}{}", change.name);
        if path.starts_with(prefix) {
            let (text, json) = (|| lock_text(&change), || lock_json(&change));
            print(&mut lines, output, change.revision, &path, text, json);
        }
    }
}

/// Prints one change, as text or as JSON.
fn print(
    lines: &mut LineBuffer,
    output: Output,
    revision: u64,
    path: &str,
    text: impl FnOnce() -> String,
    json: impl FnOnce() -> Value,
) {
    match output.format {
        Format::Text => lines.text(&line(revision, path, &text())),
        // A watch prints one JSON object per line, with `--output json` as well as `jsonl`.
        Format::Json | Format::Jsonl => lines.json(&row(revision, path, json())),
    }
}

fn line(revision: u64, path: &str, text: &str) -> String {
    format!("{revision}  {path}  {text}")
}

fn row(revision: u64, path: &str, mut event: Value) -> Value {
    event["revision"] = json!(revision.to_string());
    event["path"] = json!(path);
    with_schema("holdfast.watch/v1", event)
}

/// Returns whether `prefix` can match any path that starts with `kind`, such as `state/`.
fn is_about(prefix: &str, kind: &str) -> bool {
    kind.starts_with(prefix) || prefix.starts_with(kind)
}

fn spelt(prefix: &str) -> &str {
    if prefix.is_empty() { "everything" } else { prefix }
}

/// Returns the server-side watch filters: one for each kind of change whose paths `prefix` can match.
fn filters(prefix: &str) -> Vec<WatchFilter> {
    let state = WatchFilter::State { object: None, name_prefix: String::new() };
    let kinds = [
        ("state/", state),
        ("changesource/", WatchFilter::ChangeSource(None)),
        ("master/", WatchFilter::Master(None)),
        ("object/", WatchFilter::StoredObject(None)),
        ("stm/", WatchFilter::Variable(Vec::new())),
    ];
    kinds.into_iter().filter(|(kind, _)| is_about(prefix, kind)).map(|(_, filter)| filter).collect()
}

fn path(event: &Event, names: &Names) -> String {
    let object = |id: &i64| match names.get(*id) {
        Some(name) => name.to_string(),
        None => format!("#{id}"),
    };
    match event {
        Event::ObjectCreated { object: id, .. } => format!("state/{}", object(id)),
        Event::StatePut { object: id, name, .. }
        | Event::StateDeleted { object: id, name }
        | Event::CreatorChanged { object: id, name, .. } => {
            format!("state/{}/{name}", object(id))
        }
        Event::Master { name, .. } => format!("master/{name}"),
        Event::ChangeSource { name, .. } => format!("changesource/{name}"),
        Event::StoredObject { id, .. } => format!("object/{id}"),
        Event::Variable { key, .. } => format!("stm/{}", Key::from_bytes(key)),
    }
}

fn text(event: &Event) -> String {
    match event {
        Event::ObjectCreated { object, .. } => format!("created  id {object}"),
        Event::StatePut { value, .. } => format!("= {}", bytes_line(value)),
        Event::StateDeleted { .. } => "deleted".to_owned(),
        Event::CreatorChanged { token: Some(token), .. } => format!("being created  token {token}"),
        Event::CreatorChanged { token: None, .. } => "not being created".to_owned(),
        Event::Master { active: false, .. } => "inactive".to_owned(),
        Event::Master { lease, claims, .. } => {
            let lease = lease.map(|lease| format!("  lease {lease}")).unwrap_or_default();
            format!("active{lease}  owns {claims}")
        }
        Event::ChangeSource { owner, group, .. } => {
            let owner = owner.map_or("free".to_owned(), |(master, token)| {
                format!("owned by master {master}  fence {token}")
            });
            let group = group.as_ref().map(|group| format!("  group {group}"));
            owner + &group.unwrap_or_default()
        }
        Event::StoredObject { class_name, mod_revision: Some(revision), .. } => {
            format!("saved  class {class_name}  at {revision}")
        }
        Event::StoredObject { mod_revision: None, .. } => "removed".to_owned(),
        Event::Variable { version: Some(version), .. } => format!("version {version}"),
        Event::Variable { version: None, .. } => "deleted".to_owned(),
    }
}

fn json(event: &Event) -> Value {
    match event {
        Event::ObjectCreated { object, .. } => {
            json!({ "event": "object-created", "id": object.to_string() })
        }
        Event::StatePut { name, value, .. } => {
            json!({ "event": "put", "key": name, "value": bytes_json(value) })
        }
        Event::StateDeleted { name, .. } => json!({ "event": "deleted", "key": name }),
        Event::CreatorChanged { name, token, .. } => json!({
            "event": "creator",
            "key": name,
            "token": token.map(|token| token.to_string()),
        }),
        Event::Master { id, active, lease, claims, .. } => json!({
            "event": "master",
            "id": id.to_string(),
            "active": active,
            "lease": lease.map(|lease| lease.to_string()),
            "owns": claims,
        }),
        Event::ChangeSource { id, owner, group, .. } => json!({
            "event": "changesource",
            "id": id.to_string(),
            "master": owner.map(|(master, _)| master.to_string()),
            "fence": owner.map(|(_, token)| token.to_string()),
            "group": group,
        }),
        Event::StoredObject { id, class_name, mod_revision: Some(revision) } => json!({
            "event": "object-saved",
            "id": id.to_string(),
            "class": class_name,
            "mod_revision": revision.to_string(),
        }),
        Event::StoredObject { id, mod_revision: None, .. } => {
            json!({ "event": "object-removed", "id": id.to_string() })
        }
        Event::Variable { key, version } => json!({
            "event": "variable",
            "key": Key::from_bytes(key).to_string(),
            "version": version.map(|version| version.to_string()),
        }),
    }
}

fn lock_text(LockChange { slot, holder, .. }: &LockChange) -> String {
    match holder {
        Some((lease, token)) => format!("slot {slot}  held by lease {lease}  fence {token}"),
        None => format!("slot {slot}  free"),
    }
}

fn lock_json(LockChange { name, slot, holder, .. }: &LockChange) -> Value {
    json!({
        "event": "lock",
        "lock": name,
        "slot_number": slot,
        "lease": holder.map(|(lease, _)| lease.to_string()),
        "fence": holder.map(|(_, token)| token.to_string()),
    })
}

#[cfg(test)]
mod tests {
    //! Tests of the text and JSON output.

    use super::*;
    use crate::output::one_line;

    fn names() -> Names {
        let mut names = Names::default();
        names.take_in(&Event::ObjectCreated {
            object: 1,
            name: "demo".into(),
            class_name: "cli".into(),
        });
        names
    }

    fn lines(event: Event) -> (String, String) {
        let path = path(&event, &names());
        let shown = one_line(&line(12, &path, &text(&event)));
        (shown, row(12, &path, json(&event)).to_string())
    }

    #[test]
    fn changes_are_spelt_for_people_and_scripts() {
        let name = || "greeting".to_owned();
        let put = Event::StatePut { object: 1, name: name(), value: b"\"hello\"".to_vec() };
        let (text, json) = lines(put);
        assert_eq!(text, "12  state/cli/demo/greeting  = \"hello\"");
        assert_eq!(
            json,
            "{\"event\":\"put\",\"key\":\"greeting\",\"path\":\"state/cli/demo/greeting\",\
             \"revision\":\"12\",\"schema\":\"holdfast.watch/v1\",\"value\":\"\\\"hello\\\"\"}"
        );
        let pretty =
            Event::StatePut { object: 1, name: "a\nb".to_owned(), value: b"[\n1]".to_vec() };
        assert_eq!(lines(pretty).0, "12  state/cli/demo/a\\nb  = [ 1]");
        let deleted = Event::StateDeleted { object: 7, name: name() };
        assert_eq!(lines(deleted).0, "12  state/#7/greeting  deleted");
        let source = |owner, group: Option<&str>| {
            let (name, group) = ("git-main".to_owned(), group.map(str::to_owned));
            Event::ChangeSource { id: 3, name, owner, group }
        };
        let creator = |token| Event::CreatorChanged { object: 1, name: name(), token };
        assert_eq!(
            lines(creator(Some(9))).0,
            "12  state/cli/demo/greeting  being created  token 9"
        );
        assert_eq!(lines(creator(None)).0, "12  state/cli/demo/greeting  not being created");
        assert_eq!(
            lines(source(Some((2, 11)), None)).0,
            "12  changesource/git-main  owned by master 2  fence 11"
        );
        assert_eq!(lines(source(None, None)).0, "12  changesource/git-main  free");
        let (text, json) = lines(source(None, Some("project")));
        assert_eq!(text, "12  changesource/git-main  free  group project");
        assert!(json.contains("\"group\":\"project\""), "{json}");
        let (lease, claims) = (Some(5), 14);
        let master = |active| Event::Master { id: 2, name: name(), active, lease, claims };
        assert_eq!(lines(master(true)).0, "12  master/greeting  active  lease 5  owns 14");
        assert_eq!(lines(master(false)).0, "12  master/greeting  inactive");
        let object = |mod_revision| {
            let (id, class_name) = (1_000_000_000_000_007, "Job".to_owned());
            Event::StoredObject { id, class_name, mod_revision }
        };
        let (text, json) = lines(object(Some(11)));
        assert_eq!(text, "12  object/1000000000000007  saved  class Job  at 11");
        assert!(json.contains("\"mod_revision\":\"11\""), "{json}");
        assert_eq!(lines(object(None)).0, "12  object/1000000000000007  removed");
        let key = Key::new(("account", 7)).expect("a short key");
        let variable = |version| Event::Variable { key: key.as_bytes().to_vec(), version };
        let (text, json) = lines(variable(Some(3)));
        assert_eq!(text, "12  stm/('account', 7)  version 3");
        assert!(json.contains("\"key\":\"('account', 7)\""), "{json}");
        assert_eq!(lines(variable(None)).0, "12  stm/('account', 7)  deleted");
    }

    #[test]
    fn cluster_is_asked_for_what_the_prefix_can_be_about() {
        let prefixes =
            ["", "s", "state/", "state/cli/demo/k", "master/a", "m", "stm/x", "object/1", "x"];
        let counts = prefixes.map(|prefix| filters(prefix).len());
        assert_eq!(counts, [5, 2, 1, 1, 1, 1, 1, 1, 0]);
    }
}
