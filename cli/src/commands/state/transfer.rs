//! `holdfast state export` and `holdfast state import`: transfer all rows of a namespace, including their ids, as a
//! file of JSON lines.
//!
//! An import reads the whole file before it sends anything, so a damaged file changes nothing. The import then sends
//! the rows in idempotent batches, so an interrupted import can be resumed by running it again.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, BufReader, BufWriter};
use std::path::Path;

use holdfast_client::{Error, Reason, Row, State};
use holdfast_transport::secrets::sha256;
use serde_json::{Value, json};

use super::limits::Line;
use super::source::Source;
use crate::cluster::Connection;
use crate::files::export_file::{self, Counts, Head, Number, Reader, Writer};
use crate::files::input::Replay;
use crate::files::lines::{Bad, Lines};
use crate::files::{Destination, Input, Spool, value_file};
use crate::output::{Audience, Code, Exit, Failure, Outcome, Output};
use crate::words::ObjectName;

/// Maximum number of rows in one import call.
const ROWS_MAX: usize = 1000;
/// A batch is sent once its names and values total this many bytes, which is half of what the cluster allows.
const BYTES_MAX: usize = 1 << 20;
/// The hint for an import that ended early.
pub(super) const GO_ON: &str =
    "earlier lines may have been imported; run the command again to continue";

/// Writes all rows, or those of one object, to a file or to stdout.
pub(super) async fn export(
    source: &Source,
    object: Option<&ObjectName>,
    to: Option<&Path>,
    output: Output,
) -> Outcome<Exit> {
    let only = match object {
        Some(object) => Some(source.existing(object).await?),
        None => None,
    };
    let destination = Destination::open(to.unwrap_or(Path::new("-")))?;
    let draft = destination.begin()?;
    let failed = |error| destination.failed(&error);
    let (counts, head) = write(source, only, draft.file(), destination.audience(), failed).await?;
    check_same_cluster(&destination, &head.cluster_id)?;
    draft.finish()?;
    output.note(&format!("exported {counts} at revision {}", head.revision.0));
    Ok(Exit::Done)
}

/// Refuses to replace another cluster's export, which may be all that is left of that cluster.
fn check_same_cluster(destination: &Destination, ours: &str) -> Outcome<()> {
    let (Some(path), name) = (destination.file(), destination.path()) else { return Ok(()) };
    let theirs = match File::open(path) {
        Ok(file) => export_file::cluster_of(BufReader::new(file)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(Failure::file("read", name, &error)),
    };
    let Some(theirs) = theirs.filter(|theirs| theirs != ours) else { return Ok(()) };
    let what = format!("{} is an export of another cluster", name.display());
    Err(Failure::new(Code::ForeignCluster, what)
        .cause(format!("it is from cluster {theirs}, and the new export is from cluster {ours}"))
        .help("name another file; or delete the file if nobody needs it"))
}

/// Writes all rows, or `only` those of one object. Returns their number, and the first line of the file.
///
/// Refuses a namespace that has no rows or is being removed, because its export would replace a good one.
pub(super) async fn write(
    source: &Source,
    only: Option<i64>,
    file: &File,
    audience: Audience,
    failed: impl Fn(io::Error) -> Failure + Copy,
) -> Outcome<(Counts, Head)> {
    let spool = file.try_clone().and_then(Spool::new).map_err(failed)?;
    let written = download(source, only, &spool, audience, failed).await;
    spool.finish().map_err(failed)?;
    written
}

async fn download(
    source: &Source,
    only: Option<i64>,
    spool: &Spool,
    audience: Audience,
    failed: impl Fn(io::Error) -> Failure + Copy,
) -> Outcome<(Counts, Head)> {
    let is_wanted = |row: &Row| match row {
        Row::Master { .. } | Row::ChangeSource { .. } => only.is_none(),
        Row::Object { id, .. }
        | Row::Value { object: id, .. }
        | Row::ExpiringValue { object: id, .. } => only.is_none_or(|it| it == *id),
    };
    let (head, mut rows) = source.rows().await?;
    let mut next = rows.next().await?;
    // Only now, because a removal can begin just before the rows are read.
    check_whole(source, next.as_ref().is_some_and(|first| !first.is_empty())).await?;
    let out = BufWriter::with_capacity(64 << 10, spool);
    let mut writer = Writer::begin(out, audience, &head).map_err(failed)?;
    while let Some(part) = next {
        for row in part.into_iter().filter(is_wanted) {
            writer.row(row).map_err(failed)?;
        }
        spool.pace().await;
        next = rows.next().await?;
    }
    let (_, counts) = writer.end().map_err(failed)?;
    Ok((counts, head))
}

async fn check_whole(source: &Source, has_rows: bool) -> Outcome<()> {
    let namespace = source.namespace();
    let (is_partial, help) = match source {
        Source::Cluster(connection) => {
            let found = connection.call(connection.client.cluster().namespace(namespace)).await?;
            // If the rows have gone since they were read, a removal has just ended.
            let is_partial = found.map_or(has_rows, |it| it.is_being_removed);
            (is_partial, "nothing was exported; holdfast namespace list shows what the cluster has")
        }
        Source::Backup(contents) => (
            contents.is_being_removed(),
            "nothing was exported; choose another namespace, or an older backup",
        ),
    };
    if is_partial {
        let what = format!("namespace {namespace} is being removed, so rows are missing");
        Err(Failure::new(Code::Refused, what).help(help).field("reason", Reason::BeingRemoved))
    } else if has_rows {
        Ok(())
    } else {
        let what = format!("namespace {namespace} has no state objects, masters or change sources");
        Err(Failure::new(Code::Absent, what).help(help))
    }
}

/// Opens a file to import. Returns its name in messages, the file, and whether it has handwritten values.
pub(super) fn open(from: &Path) -> Outcome<(String, Replay, bool)> {
    let input = Input::open(from)?;
    let (name, mut file) = (input.name.clone(), input.replayable()?);
    let by_hand = value_file::is_one(BufReader::new(&mut file));
    file.rewind().map_err(|error| Failure::file("read", from, &error))?;
    Ok((name, file, by_hand))
}

/// Imports all rows from a file or stdin.
pub(crate) async fn import(connection: &Connection, from: &Path, output: Output) -> Outcome<Exit> {
    let (name, file, by_hand) = open(from)?;
    if by_hand {
        return import_values(connection, file, &name, output).await;
    }
    let Imported { head, counts, written } = import_rows(connection, file, &name).await?;
    let Head { namespace, cluster_id, revision: Number(revision), .. } = &head;
    let origin =
        format!("from namespace {namespace} of cluster {cluster_id} at revision {revision}");
    output.answer_lines([imported_text(&counts, written), origin], || {
        import_json(counts.total(), written, json!(head))
    });
    Ok(Exit::Done)
}

/// Imports a file of values that a user wrote by hand, as opposed to an export. Creates any missing objects.
async fn import_values(
    connection: &Connection,
    mut file: Replay,
    name: &str,
    output: Output,
) -> Outcome<Exit> {
    let bad = |bad: Bad| mistyped(name, &bad);
    let mut check = Lines::new(BufReader::new(&mut file));
    // The first line of each key, and a hash of its value, because the values may not fit into memory.
    let mut first = HashMap::new();
    while let Some(value) = value_file::next(&mut check).map_err(bad)? {
        Line { file: name, number: value.line }.check_value(&value)?;
        let hash = sha256(value.json.as_bytes());
        let (earlier, its) = *first.entry((value.object, value.key)).or_insert((value.line, hash));
        if its != hash {
            return Err(bad(repeated_key(value.line, earlier)));
        }
    }
    drop(first);

    file.rewind().map_err(|error| Failure::file("read", Path::new(name), &error))?;
    let mut lines = Lines::new(BufReader::new(&mut file));
    let mut batches = Batches::new(connection, name);
    let mut ids: HashMap<ObjectName, i64> = HashMap::new();
    let mut values: u64 = 0;
    while let Some(value) = value_file::next(&mut lines).map_err(bad)? {
        let object = match ids.get(&value.object) {
            Some(id) => *id,
            None => {
                let ObjectName { name, class } = &value.object;
                let id = connection.call(batches.state.get_object_id(name, class)).await?;
                ids.insert(value.object, id);
                id
            }
        };
        let (key, bytes) = (value.key, value.json.into_bytes());
        batches.add(value.line, Row::Value { object, name: key, bytes }).await?;
        values += 1;
    }
    let written = batches.end().await?;
    let there = values - written;
    let text = format!("imported  {written} values, {there} were there already");
    output.answer(&text, || import_json(values, written, json!("values")));
    Ok(Exit::Done)
}

pub(super) struct Imported {
    pub(super) head: Head,
    pub(super) counts: Counts,
    /// How many rows were new.
    pub(super) written: u64,
}

/// Imports all rows of a file. Messages refer to the file as `name`.
pub(super) async fn import_rows(
    connection: &Connection,
    mut file: Replay,
    name: &str,
) -> Outcome<Imported> {
    let bad = |bad: Bad| damaged(name, &bad);
    let mut check = Reader::begin(BufReader::new(&mut file)).map_err(bad)?;
    // Damage comes first, because it may be why a row breaks a limit. Only the last line shows it.
    let mut within_limits = Ok(());
    while let Some((number, row)) = check.next().map_err(bad)? {
        within_limits = within_limits.and_then(|()| Line { file: name, number }.check_row(&row));
    }
    within_limits?;
    let (head, counts) = (check.head().clone(), *check.counts());

    file.rewind().map_err(|error| Failure::file("read", Path::new(name), &error))?;
    let mut rows = Reader::begin(BufReader::new(&mut file)).map_err(bad)?;
    let mut batches = Batches::new(connection, name);
    while let Some((line, row)) = rows.next().map_err(bad)? {
        batches.add(line, row).await?;
    }
    let written = batches.end().await?;
    Ok(Imported { head, counts, written })
}

pub(super) fn imported_text(counts: &Counts, written: u64) -> String {
    let there = counts.total() - written;
    format!("imported  {written} rows, {there} were there already ({counts})")
}

pub(super) fn import_json(rows: u64, written: u64, from: Value) -> Value {
    let (rows, written) = (rows.to_string(), written.to_string());
    json!({ "schema": "holdfast.import/v1", "rows": rows, "written": written, "from": from })
}

/// The fault of a line that gives the key of an `earlier` line another value.
pub(super) fn repeated_key(line: u64, earlier: u64) -> Bad {
    Bad { line, what: format!("line {earlier} has another value for this key") }
}

/// The error for a line of a handwritten file.
pub(super) fn mistyped(name: &str, bad: &Bad) -> Failure {
    damaged(name, bad).help("nothing was imported; correct that line")
}

pub(super) fn damaged(name: &str, bad: &Bad) -> Failure {
    let Bad { line, what } = bad;
    Failure::new(Code::BadExport, format!("line {line} of {name} cannot be used"))
        .cause(what)
        .help(
            "nothing was imported; export again, or restore the file. For values written by hand: holdfast help \
             state import",
        )
        .field("line", line)
}

/// Batches rows for import.
struct Batches<'a> {
    connection: &'a Connection,
    state: State,
    name: &'a str,
    /// The rows to send in the next import call. `lines` holds their line numbers in the file.
    rows: Vec<Row>,
    lines: Vec<u64>,
    bytes: usize,
    written: u64,
}

impl<'a> Batches<'a> {
    fn new(connection: &'a Connection, name: &'a str) -> Batches<'a> {
        let state = connection.client.state();
        let (rows, lines) = (Vec::new(), Vec::new());
        Batches { connection, state, name, rows, lines, bytes: 0, written: 0 }
    }

    async fn add(&mut self, line: u64, row: Row) -> Outcome<()> {
        let bytes = row_bytes(&row);
        if self.rows.len() == ROWS_MAX || self.bytes + bytes > BYTES_MAX {
            self.send().await?;
        }
        self.bytes += bytes;
        self.rows.push(row);
        self.lines.push(line);
        Ok(())
    }

    async fn end(mut self) -> Outcome<u64> {
        self.send().await?;
        Ok(self.written)
    }

    async fn send(&mut self) -> Outcome<()> {
        if self.rows.is_empty() {
            return Ok(());
        }
        self.bytes = 0;
        let (rows, lines) = (std::mem::take(&mut self.rows), std::mem::take(&mut self.lines));
        match self.state.import(rows).await {
            Ok(written) => {
                self.written += written;
                Ok(())
            }
            Err(Error::Refused { reason, fields, .. })
                if reason == Reason::ImportConflict.as_str_name() =>
            {
                Err(self.conflict(&fields, &lines))
            }
            Err(error) => Err(self.place(self.connection.explain(&error).await, &lines)),
        }
    }

    /// The error for a row that conflicts with an existing row. The error names both rows.
    fn conflict(&self, fields: &BTreeMap<String, String>, lines: &[u64]) -> Failure {
        let field = |name: &str| fields.get(name).map_or("?", String::as_str);
        let nth = field("nth").parse().ok().and_then(|nth: usize| lines.get(nth));
        let line = nth.map_or("?".to_owned(), ToString::to_string);
        let what = format!("line {line} of {} contradicts what is in the cluster", self.name);
        Failure::new(Code::ImportConflict, what)
            .cause(format!("the file has {}, the cluster has {}", field("row"), field("found")))
            .help("import into an empty namespace (--namespace), or replace the cluster's values with those of a file (--overwrite)")
            .and_help("earlier lines may have been imported")
            .field("line", line)
    }

    /// Adds the affected line numbers to an error.
    fn place(&self, failure: Failure, lines: &[u64]) -> Failure {
        let place = match lines {
            [] => return failure,
            [only] => format!("line {only}"),
            [first, .., last] => format!("lines {first} to {last}"),
        };
        let what = format!("{place} of {}: {}", self.name, failure.what);
        Failure { what, ..failure }.and_help(GO_ON)
    }
}

/// Returns the number of bytes that the cluster counts for this row against the size limit of a batch.
fn row_bytes(row: &Row) -> usize {
    /// The fixed overhead per row.
    const ROW_BYTES: usize = 40;
    ROW_BYTES
        + match row {
            Row::Master { name, .. } => name.len(),
            Row::ChangeSource { name, group, .. } => {
                name.len() + group.as_ref().map_or(0, String::len)
            }
            Row::Object { name, class_name, .. } => name.len() + class_name.len(),
            Row::Value { name, bytes, .. } | Row::ExpiringValue { name, bytes, .. } => {
                name.len() + bytes.len()
            }
        }
}
