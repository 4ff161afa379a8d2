//! `holdfast state follow`: prints the values of an object in batches, each with the cursor to resume from.

use std::time::{Duration, Instant};

use holdfast_client::{Error, Reason};
use holdfast_report::schema::follow::Batch;

use super::source::Source;
use crate::cluster::Connection;
use crate::output::{Exit, Format, LineBuffer, Outcome, Output, bytes_line, leave_with_reader};
use crate::words::ObjectName;

/// How often an object that does not exist yet is looked up.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// How often `--progress` tells that it still does not exist.
const REPORT_EVERY: Duration = Duration::from_secs(3);
const START_AGAIN: &str = "follow without --after to get all present values again";
const MIRROR_STARTS_AGAIN: &str = "a mirror drops its copy, and follows without --after";
const RESUME: &str = "follow again with --after and the last cursor, which can outlast a restore";

/// Prints batches as text or as JSON.
pub(super) struct Printer {
    lines: LineBuffer,
    format: Format,
    reports_progress: bool,
    /// Whether a batch has said `caught_up` since the last gap.
    has_caught_up: bool,
}

pub(super) async fn run(
    connection: &Connection,
    object: &ObjectName,
    after: Option<&str>,
    mut printer: Printer,
) -> Outcome<Exit> {
    leave_with_reader();
    // Scripts read JSON from this command for days, and their logs should say why nothing arrives.
    let notes = Output { format: Format::Text };
    let id = found(connection, object, after, notes, &mut printer).await?;
    let cluster = connection.client.cluster_id();
    let follower = connection.client.state().follow(id, after);
    let mut follower = if printer.reports_progress { follower.with_progress() } else { follower };
    let error = loop {
        let outage = |error: &Error| notes.note(&format!("waiting for the cluster: {error}"));
        match printer.lines.wait_for(follower.next_reporting(outage)).await {
            Ok(batch) => printer.print(Batch {
                revision: batch.revision,
                cursor: Some(&batch.cursor),
                after_gap: batch.after_gap,
                caught_up: batch.caught_up,
                items: batch.values.iter().map(|(key, it)| (&key[..], it.as_deref())).collect(),
            }),
            Err(error) => break error,
        }
    };
    let failure = connection.explain(&error).await;
    let was_replaced = connection.client.cluster_id() != cluster;
    Err(match (error.known_reason(), &error) {
        (_, Error::Refused { fields, .. }) if let Some(restored) = fields.get("cursor") => {
            failure.help(format!("follow with --after {restored}; {MIRROR_STARTS_AGAIN}"))
        }
        (Some(Reason::OtherCluster), _) if was_replaced => failure.help(RESUME),
        (Some(Reason::OtherCluster | Reason::BadCursor), _) => failure.help(START_AGAIN),
        _ => failure,
    })
}

/// Returns the object's id. Waits for the cluster, and without a cursor also for the object.
async fn found(
    connection: &Connection,
    object: &ObjectName,
    after: Option<&str>,
    notes: Output,
    printer: &mut Printer,
) -> Outcome<i64> {
    let (state, mut was_down, mut report_due) = (connection.client.state(), None, Instant::now());
    loop {
        let (is_down, awaited) = match state.find_object_id(&object.name, &object.class).await {
            Ok(Some(id)) => return Ok(id),
            Ok(None) if after.is_some_and(|it| !it.replace('\u{feff}', "").trim().is_empty()) => {
                return Source::cluster(connection, false).existing(object).await;
            }
            Ok(None) => (false, format!("object {object}")),
            Err(error @ Error::Unavailable { .. }) => (true, format!("the cluster: {error}")),
            Err(error) => return Err(connection.explain(&error).await),
        };
        if was_down.replace(is_down) != Some(is_down) {
            notes.note(&format!("waiting for {awaited}"));
        }
        if printer.reports_progress && !is_down && Instant::now() >= report_due {
            let items = Vec::new();
            printer.print(Batch {
                revision: 0,
                cursor: None,
                after_gap: false,
                caught_up: true,
                items,
            });
            printer.lines.flush();
            report_due = Instant::now() + REPORT_EVERY;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

impl Printer {
    pub(super) fn new(output: Output, reports_progress: bool) -> Printer {
        let (lines, format) = (LineBuffer::new(), output.format);
        Printer { lines, format, reports_progress, has_caught_up: false }
    }

    fn print(&mut self, mut batch: Batch<'_>) {
        self.has_caught_up &= !batch.after_gap;
        batch.caught_up = batch.caught_up && !std::mem::replace(&mut self.has_caught_up, true);
        match self.format {
            Format::Text => self.print_text(&batch),
            // As in a watch, `-o json` prints one object per line too.
            Format::Json | Format::Jsonl => self.lines.json_text(batch.line()),
        }
    }

    fn print_text(&mut self, Batch { revision, cursor, after_gap, caught_up, items }: &Batch<'_>) {
        if *after_gap {
            self.lines.text("gap");
        }
        for (key, value) in items {
            self.lines.text(&match value {
                Some(value) => format!("{revision}  {key}  = {}", bytes_line(value)),
                None => format!("{revision}  {key}  deleted"),
            });
        }
        if *caught_up && self.reports_progress {
            self.lines.text("caught-up");
        }
        self.lines.text(&cursor.map_or("absent".to_owned(), |cursor| format!("cursor  {cursor}")));
    }
}
