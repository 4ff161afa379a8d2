//! The export format: JSON lines. The first line names the source of the rows, and the last line counts the rows.
//!
//! The format is in docs/internals/formats.md. Invariants:
//! - 64-bit numbers are encoded as strings, and non-text values as base64, so that every JSON parser reads them
//!   exactly.
//! - The last line counts the rows and has a CRC-32 of all lines above it. The reader therefore detects a truncated or
//!   modified file, and reports the line. Changed line endings do not count as a modification
//!   ([`lines`](super::lines)).

use std::fmt;
use std::io::{self, BufRead, Write};
use std::str::FromStr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use holdfast_client::Row;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::lines::{Bad, Line as TextLine, Lines};
use crate::output::Audience;
use crate::words::millis;

/// The schema name in the first line.
pub(crate) const SCHEMA: &str = "holdfast.export/v1";

/// The first line of an export file, which says from which cluster, namespace and revision the rows were read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Head {
    /// The schema name, which is [`SCHEMA`].
    pub(crate) schema: String,
    pub(crate) cluster_id: String,
    pub(crate) namespace: String,
    /// The cluster revision at which the rows were read.
    pub(crate) revision: Number<u64>,
}

/// The cluster that a file is an export of, in any version of the format; `None` if it is not an export.
pub(crate) fn cluster_of(input: impl BufRead) -> Option<String> {
    let line = Lines::new(input).next().ok()??;
    let head: serde_json::Value = serde_json::from_str(&line.text).ok()?;
    let is_export = head["schema"].as_str()?.starts_with("holdfast.export/");
    head["cluster_id"].as_str().filter(|_| is_export).map(str::to_owned)
}

/// How many rows of each kind there are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Counts {
    masters: Number<u64>,
    changesources: Number<u64>,
    objects: Number<u64>,
    state: Number<u64>,
}

impl Counts {
    pub(crate) fn total(&self) -> u64 {
        self.masters.0 + self.changesources.0 + self.objects.0 + self.state.0
    }

    fn count(&mut self, row: &Row) {
        let kind = match row {
            Row::Master { .. } => &mut self.masters,
            Row::ChangeSource { .. } => &mut self.changesources,
            Row::Object { .. } => &mut self.objects,
            Row::Value { .. } | Row::ExpiringValue { .. } => &mut self.state,
        };
        kind.0 += 1;
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counts { masters, changesources, objects, state } = self;
        let [masters, changesources, objects, state] =
            [masters, changesources, objects, state].map(|count| count.0);
        write!(
            f,
            "{masters} masters, {changesources} change sources, {objects} objects, {state} values"
        )
    }
}

/// A line of an export file after the header: either a row, or the final line with the counts and the checksum.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase", deny_unknown_fields)]
enum Line {
    Master {
        id: Number<i64>,
        name: String,
        last_active_ms: Number<u64>,
    },
    ChangeSource {
        id: Number<i64>,
        name: String,
        group: Option<String>,
    },
    Object {
        id: Number<i64>,
        name: String,
        class: String,
    },
    State {
        object_id: Number<i64>,
        key: String,
        value: Bytes,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        remaining_ms: Option<Number<u64>>,
    },
    End {
        rows: Counts,
        crc32: String,
    },
}

/// A 64-bit number, encoded as a string.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Number<T>(pub(crate) T);

impl<T: fmt::Display> Serialize for Number<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de, T: FromStr> Deserialize<'de> for Number<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let number =
            text.parse().map_err(|_| D::Error::custom(format!("{text:?} is not a number")))?;
        Ok(Number(number))
    }
}

/// A stored value in JSON: a string if the bytes are text, or else a JSON object with the bytes in base64.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Bytes {
    Text(String),
    Base64(Base64),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Base64 {
    base64: String,
}

impl From<Vec<u8>> for Bytes {
    fn from(bytes: Vec<u8>) -> Bytes {
        String::from_utf8(bytes).map_or_else(
            |error| Bytes::Base64(Base64 { base64: BASE64.encode(error.as_bytes()) }),
            Bytes::Text,
        )
    }
}

impl Line {
    fn of(row: Row) -> Line {
        let remaining_ms = row.remaining().map(|time| Number(millis(time)));
        match row {
            Row::Master { id, name, last_active_ms } => {
                Line::Master { id: Number(id), name, last_active_ms: Number(last_active_ms) }
            }
            Row::ChangeSource { id, name, group } => {
                Line::ChangeSource { id: Number(id), name, group }
            }
            Row::Object { id, name, class_name } => {
                Line::Object { id: Number(id), name, class: class_name }
            }
            Row::Value { object, name, bytes } | Row::ExpiringValue { object, name, bytes, .. } => {
                Line::State {
                    object_id: Number(object),
                    key: name,
                    value: bytes.into(),
                    remaining_ms,
                }
            }
        }
    }
}

/// Writes an export file row by row, keeping the counts and the checksum for its last line.
pub(crate) struct Writer<W> {
    out: W,
    audience: Audience,
    crc: crc32fast::Hasher,
    counts: Counts,
}

impl<W: Write> Writer<W> {
    /// Starts an export file by writing `head` as its first line.
    pub(crate) fn begin(out: W, audience: Audience, head: &Head) -> io::Result<Writer<W>> {
        let mut writer =
            Writer { out, audience, crc: crc32fast::Hasher::new(), counts: Counts::default() };
        writer.line(head)?;
        Ok(writer)
    }

    pub(crate) fn row(&mut self, row: Row) -> io::Result<()> {
        self.counts.count(&row);
        self.line(&Line::of(row))
    }

    /// Finishes the file. Returns the output and the row counts.
    pub(crate) fn end(mut self) -> io::Result<(W, Counts)> {
        let crc32 = format!("{:08x}", self.crc.clone().finalize());
        self.line(&Line::End { rows: self.counts, crc32 })?;
        self.out.flush()?;
        Ok((self.out, self.counts))
    }

    fn line(&mut self, line: &impl Serialize) -> io::Result<()> {
        let mut bytes = self.audience.json(serde_json::to_string(line)?).into_bytes();
        bytes.push(b'\n');
        self.crc.update(&bytes);
        self.out.write_all(&bytes)
    }
}

/// Reads an export file row by row. Its counts and checksum are verified only after the last row has been read.
#[derive(Debug)]
pub(crate) struct Reader<R> {
    lines: Lines<R>,
    head: Head,
    crc: crc32fast::Hasher,
    counts: Counts,
}

impl<R: BufRead> Reader<R> {
    /// Creates a reader, and parses the header in the file's first line.
    pub(crate) fn begin(input: R) -> Result<Reader<R>, Bad> {
        let mut lines = Lines::new(input);
        let line = lines.next()?.ok_or_else(|| lines.bad("the file is empty"))?;
        let head: Head = serde_json::from_str(&line.text).map_err(|error| {
            let Bad { line, what } = line.bad(&error);
            Bad { line, what: format!("it is not the first line of an export: {what}") }
        })?;
        if head.schema != SCHEMA {
            let what = format!("the schema is {:?}; this command reads {SCHEMA:?}", head.schema);
            return Err(lines.bad(what));
        }
        let mut reader =
            Reader { lines, head, crc: crc32fast::Hasher::new(), counts: Counts::default() };
        reader.add_to_crc(&line);
        Ok(reader)
    }

    pub(crate) fn head(&self) -> &Head {
        &self.head
    }

    /// How many rows have been read.
    pub(crate) fn counts(&self) -> &Counts {
        &self.counts
    }

    /// Returns the next row and its line number, or `None` at the end of a valid file.
    pub(crate) fn next(&mut self) -> Result<Option<(u64, Row)>, Bad> {
        let cut = "the file ends without its last line: it was cut short";
        let text = self.lines.next()?.ok_or_else(|| self.lines.bad(cut))?;
        let line = serde_json::from_str(&text.text).map_err(|error| text.bad(&error))?;
        let row = match line {
            Line::Master { id: Number(id), name, last_active_ms: Number(last_active_ms) } => {
                Row::Master { id, name, last_active_ms }
            }
            Line::ChangeSource { id: Number(id), name, group } => {
                Row::ChangeSource { id, name, group }
            }
            Line::Object { id: Number(id), name, class } => {
                Row::Object { id, name, class_name: class }
            }
            Line::State { object_id: Number(object), key: name, value, remaining_ms } => {
                let bytes = match value {
                    Bytes::Text(text) => text.into_bytes(),
                    Bytes::Base64(Base64 { base64 }) => BASE64.decode(base64).map_err(|error| {
                        self.lines.bad(format!("the value is not base64: {error}"))
                    })?,
                };
                Row::value(object, name, bytes, remaining_ms.map(|ms| Duration::from_millis(ms.0)))
            }
            Line::End { rows, crc32 } => return self.end(&rows, &crc32).map(|()| None),
        };
        self.add_to_crc(&text);
        self.counts.count(&row);
        Ok(Some((text.number, row)))
    }

    fn end(&mut self, rows: &Counts, crc32: &str) -> Result<(), Bad> {
        let computed = format!("{:08x}", self.crc.clone().finalize());
        if *rows != self.counts {
            return Err(self
                .lines
                .bad(format!("it counts {rows}, but the file has {}", self.counts)));
        }
        if crc32 != computed {
            let what = format!(
                "its checksum is {crc32}, but the lines above have {computed}: one of them was \
                 changed"
            );
            return Err(self.lines.bad(what));
        }
        match self.lines.next()? {
            None => Ok(()),
            Some(_) => Err(self.lines.bad("it follows the end of the export")),
        }
    }

    /// Adds a line and an LF to the checksum. The export wrote LF, even if an editor has since changed the line ending.
    fn add_to_crc(&mut self, line: &TextLine) {
        self.crc.update(line.text.as_bytes());
        self.crc.update(b"\n");
    }
}

#[cfg(test)]
mod tests {
    //! Tests that files round-trip and that damage is detected.
    use super::*;

    fn head() -> Head {
        Head {
            schema: SCHEMA.to_owned(),
            cluster_id: "c".to_owned(),
            namespace: "default".to_owned(),
            revision: Number(u64::MAX),
        }
    }

    fn rows() -> Vec<Row> {
        let value = |name: &str, bytes: &[u8]| Row::Value {
            object: 1 << 53,
            name: name.to_owned(),
            bytes: bytes.to_vec(),
        };
        vec![
            Row::Master { id: 1, name: "a".to_owned(), last_active_ms: 1_700_000_000_000 },
            Row::ChangeSource { id: 2, name: "b".to_owned(), group: None },
            Row::ChangeSource { id: 3, name: "c".to_owned(), group: Some("g".to_owned()) },
            Row::Object { id: 1 << 53, name: "d".to_owned(), class_name: "e".to_owned() },
            value("text", "NaN \\ud800 \u{1f600}\n\0".as_bytes()),
            value("bytes", &[0xff, 0, 10]),
            value("empty", b""),
        ]
    }

    fn file() -> Vec<u8> {
        let mut writer = Writer::begin(Vec::new(), Audience::Program, &head()).unwrap();
        rows().into_iter().for_each(|row| writer.row(row).unwrap());
        writer.end().unwrap().0
    }

    fn read(bytes: &[u8]) -> Result<Vec<Row>, Bad> {
        let mut reader = Reader::begin(bytes)?;
        let mut rows = Vec::new();
        while let Some((_, row)) = reader.next()? {
            rows.push(row);
        }
        Ok(rows)
    }

    // guarantee: lossless-export
    #[test]
    fn what_is_written_is_read() {
        let file = file();
        assert_eq!(read(&file), Ok(rows()));
        let expected = r#"{"schema":"holdfast.export/v1","cluster_id":"c","namespace":"default","revision":"18446744073709551615"}
{"kind":"master","id":"1","name":"a","last_active_ms":"1700000000000"}
{"kind":"changesource","id":"2","name":"b","group":null}
{"kind":"changesource","id":"3","name":"c","group":"g"}
{"kind":"object","id":"9007199254740992","name":"d","class":"e"}
{"kind":"state","object_id":"9007199254740992","key":"text","value":"NaN \\ud800 😀\n\u0000"}
{"kind":"state","object_id":"9007199254740992","key":"bytes","value":{"base64":"/wAK"}}
{"kind":"state","object_id":"9007199254740992","key":"empty","value":""}
"#;
        let text = String::from_utf8(file).unwrap();
        let (rows, end) = text.split_at(expected.len());
        assert_eq!(rows, expected);
        let crc32 = crc32fast::hash(expected.as_bytes());
        let counts = r#"{"masters":"1","changesources":"2","objects":"1","state":"3"}"#;
        assert_eq!(
            end,
            format!("{{\"kind\":\"end\",\"rows\":{counts},\"crc32\":\"{crc32:08x}\"}}\n")
        );
    }

    // guarantee: lossless-export
    #[test]
    fn a_lifetime_is_one_more_member() {
        let row =
            Row::value(1, "k".to_owned(), b"true".to_vec(), Some(Duration::from_millis(29_500)));
        let mut writer = Writer::begin(Vec::new(), Audience::Program, &head()).unwrap();
        writer.row(row.clone()).unwrap();
        let file = String::from_utf8(writer.end().unwrap().0).unwrap();
        let line =
            r#"{"kind":"state","object_id":"1","key":"k","value":"true","remaining_ms":"29500"}"#;
        assert_eq!(file.lines().nth(1), Some(line));
        assert_eq!(read(file.as_bytes()), Ok(vec![row]));
    }

    // guarantee: lossless-export, checked-input
    #[test]
    fn a_file_cut_anywhere_is_refused_at_its_last_line() {
        let file = file();
        // Truncate the file at every position. The final newline is optional, so always cut off more than that.
        for len in 0..file.len() - 1 {
            let lines = file[..len].iter().filter(|byte| **byte == b'\n').count() as u64;
            let bad = read(&file[..len]).unwrap_err();
            // A line that lacks only its newline is complete, so the error names the next line.
            let missed = lines + 1 + u64::from(file[len] == b'\n');
            assert_eq!(bad.line, missed, "{len}: {bad:?}");
            assert!(len == 0 || bad.what.contains("cut short"), "{len}: {bad:?}");
        }
    }

    #[test]
    fn a_file_that_went_through_an_editor_is_read() {
        let file = String::from_utf8(file()).unwrap();
        for changed in [
            file.replace('\n', "\r\n"),
            file.replace('\n', "\r"),
            file.trim_end().to_owned(),
            file.replace('\n', "\n\n"),
            format!("\u{feff}{file}\r\n\r\n"),
            format!("\n{file}"),
        ] {
            assert_eq!(read(changed.as_bytes()), Ok(rows()), "{changed:?}");
        }
    }

    // guarantee: lossless-export, checked-input
    #[test]
    fn a_file_with_any_byte_changed_is_refused() {
        let file = file();
        for place in 0..file.len() {
            for flip in [0x01, 0x20, 0x80] {
                let mut changed = file.clone();
                changed[place] ^= flip;
                assert!(read(&changed).is_err(), "byte {place} ^ {flip:x}");
            }
        }
    }

    // guarantee: lossless-export, checked-input
    #[test]
    fn errors_name_the_line() {
        let text = String::from_utf8(file()).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        let bad = |lines: &[&str]| read(format!("{}\n", lines.join("\n")).as_bytes()).unwrap_err();
        let without = |nth: usize| {
            let mut lines = lines.clone();
            lines.remove(nth);
            lines
        };
        assert_eq!(bad(&without(0)).line, 1);
        let counted = bad(&without(2));
        assert_eq!(counted.line, 8);
        assert!(counted.what.contains("2 change sources"), "{}", counted.what);
        let swapped = bad(&[&lines[..1], &[lines[2], lines[1]], &lines[3..]].concat());
        assert_eq!(swapped.line, 9);
        assert!(swapped.what.contains("checksum"), "{}", swapped.what);
        let more = bad(&[&lines[..], &lines[1..2]].concat());
        assert_eq!((more.line, more.what.as_str()), (10, "it follows the end of the export"));
        let odd = bad(&[lines[0], r#"{"kind":"object","id":5,"name":"d","class":"e"}"#]);
        assert_eq!(odd.line, 2);
        let later = bad(&[&lines[0].replace("/v1", "/v2")]);
        assert!(later.what.contains("holdfast.export/v2"), "{}", later.what);
    }

    // guarantee: bounded-resources
    #[test]
    fn a_line_without_end_takes_no_memory() {
        let endless = io::BufReader::new(io::repeat(b'x'));
        let bad = Reader::begin(endless).unwrap_err();
        assert_eq!((bad.line, bad.what.as_str()), (1, "it is longer than 8388608 bytes"));
    }
}
