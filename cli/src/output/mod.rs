//! Prints answers and errors: text for people, JSON for scripts.
//!
//! Invariants:
//! - Stdout carries only the command's result. A closed pipe, as with `| head`, is not an error.
//! - A JSON answer is one object with a `schema`. With `-o jsonl` it is one line, and a list has one line per item.
//! - JavaScript and jq round 64-bit numbers, so these are JSON strings. Counts and milliseconds are JSON numbers.
//! - Bytes that are not text are `{"base64": …}`.
//!
//! Callers need not escape names. This module prints each string as one line, with control characters and newlines
//! escaped ([`escape`]). To print several lines, pass several strings.

pub(crate) mod codes;
mod errors;
pub(crate) mod escape;
pub(crate) mod interfaces;
mod line_buffer;
pub(crate) mod long_list;
mod progress;
pub(crate) mod remedy;
pub(crate) mod runbook;
pub(crate) mod shell;
pub(crate) mod sink;
pub(crate) mod stderr;
mod table;
mod withheld;

use std::ffi::OsString;
use std::io::{self, Write};
use std::process;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::ValueEnum;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{FsWord, fstatfs};
use serde::Serialize;
use serde_json::{Value, json};

pub(crate) use codes::{Code, Exit};
pub(crate) use errors::{Failure, Outcome};
pub(crate) use escape::{Audience, one_line};
pub(crate) use holdfast_report::schema::bytes as bytes_json;
pub(crate) use line_buffer::LineBuffer;
pub(crate) use progress::Progress;
pub(crate) use table::{Table, or_dash};

static IS_NODE: AtomicBool = AtomicBool::new(false);

/// The values of `--output`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object.
    Json,
    /// JSON on one line; lists and streams print one object per line.
    Jsonl,
}

impl Format {
    /// Looks for `--output` in the raw arguments, so that errors before or during parsing use the requested format.
    pub(crate) fn guess(words: &[OsString]) -> Self {
        let mut format = Self::Text;
        // An argument that is not UTF-8 cannot name a format.
        let mut words = words.iter().map(|word| word.to_str().unwrap_or_default()).peekable();
        while let Some(word) = words.next() {
            let value = match word {
                "-o" | "--output" => words.peek().copied().unwrap_or_default(),
                _ => word
                    .strip_prefix("--output=")
                    .or_else(|| word.strip_prefix("-o="))
                    .or_else(|| word.strip_prefix("-o"))
                    .unwrap_or_default(),
            };
            if let Ok(found) = Self::from_str(value, false) {
                format = found;
            }
        }
        format
    }
}

/// Prints the answers, notes and errors of one command.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Output {
    pub(crate) format: Format,
}

impl Output {
    /// Prints one answer: a line for people, or the object built by `json` for scripts.
    pub(crate) fn answer(self, line: &str, json: impl FnOnce() -> Value) {
        self.answer_lines([line], json);
    }

    /// Like [`Output::answer`], with several lines.
    pub(crate) fn answer_lines(
        self,
        lines: impl IntoIterator<Item = impl AsRef<str>>,
        json: impl FnOnce() -> Value,
    ) {
        print(&self.render(Audience::of(&io::stdout()), lines, json));
    }

    /// Like [`Output::answer_lines`], but prints to stderr. Use it when the command writes a file's content to stdout.
    pub(crate) fn answer_on_stderr(
        self,
        lines: impl IntoIterator<Item = impl AsRef<str>>,
        json: impl FnOnce() -> Value,
    ) {
        stderr::line(&self.render(Audience::of(&io::stderr()), lines, json));
    }

    /// Prints a result whose text form scripts may read. The text is escaped only if stdout is a terminal.
    pub(crate) fn answer_verbatim(self, text: impl AsRef<[u8]>, json: impl FnOnce() -> Value) {
        match self.format {
            Format::Text => self.bytes(&[text.as_ref(), b"\n"].concat()),
            Format::Json | Format::Jsonl => self.answer("", json),
        }
    }

    /// Prints a list as a table, or as one JSON object with the rows under the key `member`. With `-o jsonl`, prints
    /// each row on its own line, with a `schema` field added.
    pub(crate) fn list(
        self,
        schema: &str,
        member: &str,
        table: &Table,
        rows: impl IntoIterator<Item = Value>,
    ) {
        match self.format {
            Format::Text => print(&table.text()),
            Format::Json => self.answer("", || {
                with_schema(schema, Value::from_iter([(member, Value::from_iter(rows))]))
            }),
            Format::Jsonl => {
                let mut lines = LineBuffer::new();
                rows.into_iter().for_each(|row| lines.json(&with_schema(schema, row)));
            }
        }
    }

    /// Prints stored bytes to stdout: escaped on a terminal, and unchanged otherwise.
    pub(crate) fn bytes(self, bytes: &[u8]) {
        write(&Audience::of(&io::stdout()).bytes(bytes));
    }

    /// Prints a remark on stderr, unless the format is JSON.
    pub(crate) fn note(self, line: &str) {
        self.note_styled(&one_line(&remedy::here(line)));
    }

    /// Like [`Output::note`], for trusted text with colours. Nothing is escaped.
    pub(crate) fn note_styled(self, text: &str) {
        if self.format == Format::Text {
            stderr::styled_line(text);
        }
    }

    /// Prints an error on stderr, as text or JSON according to `--output`.
    pub(crate) fn failure(self, failure: &Failure) {
        // Redact secrets: errors quote command-line arguments, and the user may have pasted a secret into one.
        let (hide, failure) =
            (holdfast_text::redact::redacted, failure.clone().with_help(remedy::here));
        if self.format == Format::Text {
            return self.note_styled(&hide(&failure.to_text()));
        }
        let json = self.render(Audience::of(&io::stderr()), [""], || failure.to_json());
        stderr::line(&hide(&json));
    }

    fn render(
        self,
        audience: Audience,
        lines: impl IntoIterator<Item = impl AsRef<str>>,
        json: impl FnOnce() -> Value,
    ) -> String {
        match self.format {
            Format::Text => {
                let lines: Vec<_> = lines.into_iter().map(|line| one_line(line.as_ref())).collect();
                lines.join("\n")
            }
            Format::Json => audience.json(pretty(&json())),
            Format::Jsonl => audience.json(compact(&json())),
        }
    }
}

/// Returns the bytes as text if they are UTF-8, or else a placeholder such as `<3 bytes that are not text>`.
pub(crate) fn bytes_text(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.to_owned(),
        Err(_) => format!("<{} bytes that are not text>", bytes.len()),
    }
}

/// Like [`bytes_text`], but replaces line breaks and tabs with spaces, which does not change the meaning of JSON.
pub(crate) fn bytes_line(bytes: &[u8]) -> String {
    str::from_utf8(bytes).map_or_else(|_| bytes_text(bytes), escape::with_blanks)
}

pub(crate) fn with_schema(schema: &str, mut object: Value) -> Value {
    object["schema"] = json!(schema);
    object
}

/// Marks this process as a node, which keeps running when its output cannot be written.
pub(crate) fn become_node() {
    IS_NODE.store(true, Ordering::Relaxed);
}

pub(crate) fn is_node() -> bool {
    IS_NODE.load(Ordering::Relaxed)
}

/// Prints one line to stdout, with control characters escaped.
pub(crate) fn print_line(line: &str) {
    print(&one_line(line));
}

/// Prints a JSON value on one line of stdout, for commands that keep printing, such as `watch`.
pub(crate) fn print_json(value: &Value) {
    print(&Audience::of(&io::stdout()).json(compact(value)));
}

/// Prints trusted text without escaping it. By default, colour codes are stripped unless stdout is a terminal.
pub(crate) fn print_styled(text: &str) {
    let mut stdout = anstream::stdout();
    leave_if_unwritten(writeln!(stdout, "{text}").and_then(|()| stdout.flush()));
}

/// Makes the process exit with 0 as soon as the reader of stdout has gone. A command that waits for news would
/// otherwise keep its pipeline alive until its next line.
///
/// Only for unnamed pipes and sockets. A named pipe can get another reader before the next line.
pub(crate) fn leave_with_reader() {
    /// The file systems of unnamed pipes and of sockets: `PIPEFS_MAGIC` and `SOCKFS_MAGIC` in statfs(2).
    const UNNAMED: [FsWord; 2] = [0x5049_5045, 0x534f_434b];
    let stdout = io::stdout();
    if !fstatfs(&stdout).is_ok_and(|found| UNNAMED.contains(&found.f_type)) {
        return;
    }
    let wait = move || {
        // Without requested events, only an error or a hang-up ends the wait.
        let mut polled = [PollFd::new(&stdout, PollFlags::empty())];
        let waited = rustix::io::retry_on_intr(|| poll(&mut polled, None));
        if waited.is_ok() && polled[0].revents().intersects(PollFlags::ERR | PollFlags::HUP) {
            process::exit(0);
        }
    };
    if let Err(error) = std::thread::Builder::new().name("reader".into()).spawn(wait) {
        stderr::line(&format!("warning: a closed pipe is noticed only at the next line: {error}"));
    }
}

/// JSON on one line. `Display` gives the same text, but much more slowly.
fn compact(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("all keys are strings")
}

fn pretty(value: &Value) -> String {
    serde_json::to_string_pretty(value).expect("all keys are strings")
}

fn print(escaped: &str) {
    write(format!("{escaped}\n").as_bytes());
}

fn write(bytes: &[u8]) {
    let mut stdout = io::stdout().lock();
    leave_if_unwritten(stdout.write_all(bytes).and_then(|()| stdout.flush()));
}

/// Exits if writing to stdout failed. If the cause is a closed pipe (`| head`), prints no error. A process that runs a
/// node does not exit, and logs a warning instead.
fn leave_if_unwritten(written: io::Result<()>) {
    let Err(error) = written else { return };
    if is_node() {
        return tracing::warn!("cannot write to standard output: {error}");
    }
    if error.kind() == io::ErrorKind::BrokenPipe {
        process::exit(0);
    }
    let failure = Failure::file("write", "stdout".as_ref(), &error)
        .help("the command was carried out, but its answer is incomplete");
    Output { format: Format::guess(&Vec::from_iter(std::env::args_os())) }.failure(&failure);
    process::exit(failure.code.exit().number().into());
}

#[cfg(test)]
mod tests {
    //! Tests of the answer formats that scripts rely on.
    use super::*;

    #[test]
    fn bytes_that_are_not_text_are_base64() {
        assert_eq!(bytes_json(b"\"hello\"").to_string(), r#""\"hello\"""#);
        assert_eq!(bytes_json(&[0xff, 0x00, 0x10]).to_string(), r#"{"base64":"/wAQ"}"#);
        assert_eq!(bytes_text(&[0xff]), "<1 bytes that are not text>");
    }

    #[test]
    fn the_format_is_guessed_from_raw_arguments() {
        let words = |text: &str| text.split(' ').map(OsString::from).collect::<Vec<_>>();
        assert_eq!(Format::guess(&words("holdfast ps -o json --bogus")), Format::Json);
        assert_eq!(Format::guess(&words("holdfast -ojsonl bogus")), Format::Jsonl);
        assert_eq!(Format::guess(&words("holdfast --output=json")), Format::Json);
        assert_eq!(Format::guess(&words("holdfast up --name json")), Format::Text);
    }

    #[test]
    fn a_name_cannot_add_a_line_and_json_changes_only_on_a_terminal() {
        let name = "a\n\x7f\u{9b}";
        let render =
            |format, audience| Output { format }.render(audience, [name, "b"], || json!(name));
        assert_eq!(render(Format::Text, Audience::Program), "a\\n\\u{7f}\\u{9b}\nb");
        assert_eq!(render(Format::Json, Audience::Program), "\"a\\n\x7f\u{9b}\"");
        assert_eq!(render(Format::Jsonl, Audience::Terminal), r#""a\n\u007f\u009b""#);
    }

    #[test]
    fn a_row_of_jsonl_names_its_schema() {
        let row = with_schema("holdfast.members/v1", json!({ "node": "n1" }));
        assert_eq!(row.to_string(), r#"{"node":"n1","schema":"holdfast.members/v1"}"#);
    }
}
