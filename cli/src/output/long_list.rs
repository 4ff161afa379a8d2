//! Prints a list that grows with the stored data, in the formats of [`Output::list`], with a bounded amount of memory.

use std::io;

use serde_json::{Value, json};

use super::withheld::Withheld;
use super::{Audience, Format, Output, Table, compact, pretty, with_schema, write};

/// Rows of a table that are aligned together. They take some tens of MiB at most.
const ROWS_MAX: usize = 10_000;
/// JSON is written in pieces of about this size, which is that of a pipe's buffer.
const JSON_BYTES_MAX: usize = 64 << 10;

/// A list with `N` columns that is being printed.
pub(crate) struct LongList<const N: usize> {
    output: Output,
    schema: &'static str,
    header: &'static [&'static str; N],
    /// A watch from the next revision reports every change that the list lacks.
    revision: Option<u64>,
    count: usize,
    rows: Vec<[String; N]>,
    json: String,
    /// What follows the last item with `-o json`.
    json_end: String,
    withheld: Option<Withheld>,
}

impl<const N: usize> LongList<N> {
    pub(crate) fn new(
        output: Output,
        (schema, member): (&'static str, &str),
        header: &'static [&'static str; N],
        revision: Option<u64>,
    ) -> Self {
        let (rows, json, json_end) = Default::default();
        let mut list = LongList {
            output,
            schema,
            header,
            revision,
            count: 0,
            rows,
            json,
            json_end,
            withheld: None,
        };
        if output.format == Format::Json {
            list.json = format!("{:#}\n", list.labelled(json!({ member: [] })));
            list.json_end = list.json.split_off(list.json.find(']').expect("it has an array"));
        }
        list
    }

    /// Prints nothing before [`LongList::finish`]. For a list whose pages are read at different revisions.
    pub(crate) fn withheld(self) -> Self {
        LongList { withheld: Some(Withheld::default()), ..self }
    }

    pub(crate) fn push(
        &mut self,
        cells: impl FnOnce() -> [String; N],
        json: impl FnOnce() -> Value,
    ) {
        if self.rows.len() == ROWS_MAX || self.json.len() >= JSON_BYTES_MAX {
            self.flush();
        }
        match self.output.format {
            Format::Text => self.rows.push(cells()),
            Format::Json => {
                let comma = if self.count == 0 { "" } else { "," };
                self.json += comma;
                self.json.extend(pretty(&json()).lines().flat_map(|line| ["\n    ", line]));
            }
            Format::Jsonl => self.json.extend([&compact(&self.labelled(json())), "\n"]),
        }
        self.count += 1;
    }

    pub(crate) fn finish(mut self) {
        if self.output.format == Format::Json && self.count > 0 {
            self.json += "\n  ";
        }
        self.json += &self.json_end;
        self.flush();
        if let Some(withheld) = self.withheld {
            withheld.print();
        }
        if let Some(revision) = self.revision {
            self.output.note(&format!("at revision {revision}"));
        }
    }

    fn labelled(&self, mut object: Value) -> Value {
        if let Some(revision) = self.revision {
            object["revision"] = json!(revision.to_string());
        }
        with_schema(self.schema, object)
    }

    fn flush(&mut self) {
        let text = if self.output.format == Format::Text {
            let text = Table::new(self.header, self.rows.drain(..)).text();
            let without_header = text.split_once('\n').filter(|_| self.count > ROWS_MAX);
            format!("{}\n", without_header.map_or(text.as_str(), |(_, rows)| rows))
        } else {
            Audience::of(&io::stdout()).json(std::mem::take(&mut self.json))
        };
        match self.withheld.take() {
            Some(withheld) => self.withheld = withheld.add(text.as_bytes()),
            None => write(text.as_bytes()),
        }
    }
}
