//! Defines `Failure`, the error that `holdfast` shows to the user, and formats it as text or JSON.
//!
//! Every error has up to three parts, and a code that `holdfast help CODE` explains offline:
//!
//! ```text
//! error[no-quorum]: the cluster cannot commit writes
//!   cause: 1 of 3 voters answers (n1); n2 unreachable 31 s, n3 unreachable 45 s
//!    help: bring back n2 or n3. Nothing is lost; stale reads work with --local.
//! ```
//!
//! Invariants:
//! - Errors go to stderr, as text or (with `-o json`) as one object of the schema `holdfast.error/v1`.
//! - The error code alone determines the exit code.
//! - Text output escapes control characters and newlines, so a message can safely include untrusted names.

use std::path::Path;
use std::{fmt, io};

use holdfast_node::ServeError;
use holdfast_report::schema;
use serde_json::{Value, json};
use tokio::task::JoinError;

use super::codes::Code;
use super::escape::one_line;

/// A user-facing error, printed as text or JSON.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    /// The error code, which names a section of the runbook and determines the exit code.
    pub(crate) code: Code,
    /// What failed. The text names the affected item and gives its value.
    pub(crate) what: String,
    /// The reason for the failure. Omitted if `what` already gives the reason.
    pub(crate) cause: Option<String>,
    /// What the user can do about the failure.
    pub(crate) help: Option<String>,
    /// Further lines of the cause and of the help.
    pub(crate) more: Box<More>,
    /// Extra key-value pairs that appear only in the error's JSON form, for scripts.
    pub(crate) fields: Vec<(&'static str, String)>,
}

/// The extra lines of cause and help that [`Failure::and_cause`] and [`Failure::and_help`] add.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct More {
    cause: Vec<String>,
    help: Vec<String>,
}

/// A result with a user-facing error.
pub(crate) type Outcome<T> = Result<T, Failure>;

impl Failure {
    /// Creates an error without a cause or help.
    pub(crate) fn new(code: Code, what: impl Into<String>) -> Self {
        let (what, more) = (what.into(), Box::default());
        Self { code, what, cause: None, help: None, more, fields: Vec::new() }
    }

    /// Adds the reason for the failure.
    pub(crate) fn cause(mut self, cause: impl Into<String>) -> Self {
        self.cause = Some(cause.into());
        self
    }

    /// Adds advice on what to do about the failure.
    pub(crate) fn help(mut self, help: impl Into<String>) -> Self {
        self.help = Some(help.into());
        self
    }

    /// Adds a line to the cause.
    pub(crate) fn and_cause(mut self, line: impl Into<String>) -> Self {
        if self.cause.is_none() {
            return self.cause(line);
        }
        self.more.cause.push(line.into());
        self
    }

    /// Adds a line to the help.
    pub(crate) fn and_help(mut self, line: impl Into<String>) -> Self {
        if self.help.is_none() {
            return self.help(line);
        }
        self.more.help.push(line.into());
        self
    }

    /// Rewrites each line of the help.
    pub(super) fn with_help(mut self, rewrite: impl Fn(&str) -> String) -> Self {
        self.help.iter_mut().chain(&mut self.more.help).for_each(|line| *line = rewrite(line));
        self
    }

    /// Adds a key and its value to the error's JSON form.
    pub(crate) fn field(mut self, name: &'static str, value: impl fmt::Display) -> Self {
        self.fields.push((name, value.to_string()));
        self
    }

    /// Builds the error for a failed operation on a local file or directory. `verb` is the operation, e.g. "create".
    pub(crate) fn file(verb: &str, path: &Path, error: &io::Error) -> Self {
        use io::ErrorKind::{
            BrokenPipe, IsADirectory, NotADirectory, NotFound, QuotaExceeded, StorageFull,
        };
        let help = if error.kind() == BrokenPipe {
            "the program that read it has ended, and what it got is incomplete"
        } else if [StorageFull, QuotaExceeded].contains(&error.kind()) {
            "free space on that disk, or choose another one"
        } else if [NotFound, NotADirectory].contains(&error.kind()) {
            "check the path: a file or directory in it does not exist"
        } else if error.kind() == IsADirectory {
            "name a file instead of a directory"
        } else {
            "make that place readable and writable for this user, or choose another one"
        };
        Self::new(Code::LocalFiles, format!("cannot {verb} {}", path.display()))
            .cause(holdfast_node::store::with_ownership(path, error))
            .help(help)
    }

    /// An internal error: something supposedly impossible happened.
    pub(crate) fn bug(what: impl Into<String>) -> Self {
        Self::new(Code::Bug, what).help("please report this with the command and what it printed")
    }

    /// Formats the message, cause and help as text with colour codes. Printing strips the colours if needed.
    pub(crate) fn to_text(&self) -> String {
        let red = anstyle::AnsiColor::Red.on_default().bold();
        let mut text = format!("{red}error[{}]{red:#}: {}", self.code.name(), one_line(&self.what));
        for (label, lines) in self.parts() {
            // Label only the first line of the cause or help, and indent the other lines to match.
            for (nth, line) in lines.into_iter().enumerate() {
                let label = if nth == 0 { format!("{label}:") } else { String::new() };
                text += &format!("\n{label:>8} {}", one_line(line));
            }
        }
        text
    }

    /// The object that `-o json` prints on stderr.
    pub(crate) fn to_json(&self) -> Value {
        let [cause, help] =
            self.parts().map(|(_, lines)| (!lines.is_empty()).then(|| lines.join("\n")));
        let mut object = schema::error(self.code.name(), cause.as_deref(), help.as_deref());
        object["exit"] = json!(self.code.exit().number());
        object["what"] = json!(self.what);
        for (name, value) in &self.fields {
            object[*name] = json!(value);
        }
        object
    }

    /// Parses the last error that a Holdfast process printed as text, for example into a node's log. Returns `None` if
    /// there is no error with a known code.
    pub(crate) fn parse_last(text: &str) -> Option<Self> {
        // If the user forced coloured output, even a log file contains colour codes. Strip them.
        let text = anstream::adapter::strip_str(text).to_string();
        let lines: Vec<&str> = text.lines().collect();
        let start = lines.iter().rposition(|line| line.starts_with("error["))?;
        let (code, what) = lines[start].strip_prefix("error[")?.split_once("]: ")?;
        let mut failure = Self::new(Code::from_name(code)?, what);
        for line in &lines[start + 1..] {
            if let Some(cause) = line.strip_prefix("  cause: ") {
                failure.cause = Some(cause.into());
            } else if let Some(help) = line.strip_prefix("   help: ") {
                failure.help = Some(help.into());
            } else {
                break;
            }
        }
        Some(failure)
    }

    fn parts(&self) -> [(&'static str, Vec<&str>); 2] {
        [("cause", &self.cause, &self.more.cause), ("help", &self.help, &self.more.help)].map(
            |(label, first, more)| (label, first.iter().chain(more).map(String::as_str).collect()),
        )
    }
}

impl From<holdfast_node::config::Invalid> for Failure {
    fn from(invalid: holdfast_node::config::Invalid) -> Self {
        Failure::new(Code::BadConfig, invalid.to_string())
            .help("correct the flag, the variable or the line of the configuration file")
    }
}

impl From<ServeError> for Failure {
    fn from(error: ServeError) -> Failure {
        let code = Code::from_name(error.code()).unwrap_or(Code::Bug);
        let failure = Failure::new(code, error.what());
        let help = Some(error.help().to_owned()).filter(|help| !help.is_empty());
        Failure { help, ..error.cause().lines().fold(failure, Failure::and_cause) }
    }
}

impl From<JoinError> for Failure {
    fn from(error: JoinError) -> Failure {
        Failure::bug(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    //! Tests of errors as text and JSON, and of parsing them from a node's log.
    use super::*;

    fn no_quorum() -> Failure {
        Failure::new(Code::NoQuorum, "the cluster cannot commit writes")
            .cause("1 of 3 voters answers (n1); n2 unreachable 31 s, n3 unreachable 45 s")
            .help("bring back n2 or n3. Nothing is lost; stale reads work with --local.")
    }

    #[test]
    fn text_has_three_parts() {
        let plain = anstream::adapter::strip_str(&no_quorum().to_text()).to_string();
        assert_eq!(
            plain,
            "error[no-quorum]: the cluster cannot commit writes\n  cause: 1 of 3 voters answers \
             (n1); n2 unreachable 31 s, n3 unreachable 45 s\n   help: bring back n2 or n3. Nothing \
             is lost; stale reads work with --local."
        );
    }

    #[test]
    fn a_name_is_escaped_in_text_and_exact_in_json() {
        let name = "a\n\x1b[2J";
        let failure = Failure::new(Code::Absent, name).and_cause(name).and_cause("b").help(name);
        assert_eq!(
            failure.to_text().split_once(": ").unwrap().1,
            "a\\n\\u{1b}[2J\n  cause: a\\n\\u{1b}[2J\n         b\n   help: a\\n\\u{1b}[2J"
        );
        assert_eq!(failure.to_json()["cause"], "a\n\x1b[2J\nb");
    }

    #[test]
    fn json_has_a_schema_and_the_exit_code() {
        let text = serde_json::to_string(&no_quorum().field("voters", 3).to_json()).unwrap();
        assert_eq!(
            text,
            "{\"cause\":\"1 of 3 voters answers (n1); n2 unreachable 31 s, n3 unreachable 45 s\",\
             \"code\":\"no-quorum\",\"exit\":4,\"help\":\"bring back n2 or n3. Nothing is lost; \
             stale reads work with --local.\",\"schema\":\"holdfast.error/v1\",\"voters\":\"3\",\
             \"what\":\"the cluster cannot commit writes\"}"
        );
    }

    #[test]
    fn the_last_error_is_read_back_from_a_log() {
        let plain = anstream::adapter::strip_str(&no_quorum().to_text()).to_string();
        let log = format!("error[bug]: an older one\nsome line\n{plain}\n");
        assert_eq!(Failure::parse_last(&log), Some(no_quorum()));
        assert_eq!(Failure::parse_last("nothing here"), None);
        assert_eq!(Failure::parse_last("error[who-knows]: x"), None);
    }
}
