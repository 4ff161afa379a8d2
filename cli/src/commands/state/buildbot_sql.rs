//! `holdfast state import --from-buildbot-sql URL` and `holdfast state export --to-buildbot-sql URL`: copies rows from
//! and to a Buildbot master's SQL database.
//!
//! SQLAlchemy is installed wherever Buildbot is, so this command leaves the database access to our Python package. It
//! runs `python -m holdfast.buildbot.sql`, which converts between a database and an export file. Importing a database
//! therefore uses the same code and checks as importing a file.

use std::env;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Seek as _};
use std::path::{Path, PathBuf};
use std::process::{Output as Ended, Stdio};

use serde::Deserialize;
use serde_json::json;
use tokio::process::Command;

use super::source::Source;
use super::transfer::{self, Imported};
use crate::cluster::Connection;
use crate::files::export_file::{Head, Number};
use crate::files::input::Replay;
use crate::output::{Audience, Code, Exit, Failure, Outcome, Output, Progress};

/// The counts that the Python subprocess reports after writing to the database.
#[derive(Debug, Deserialize)]
struct Written {
    /// How many rows were missing from the database or had a different value in it.
    written: u64,
    /// Number of change sources that were exported without their group, because Buildbot has no groups.
    ungrouped: u64,
    /// Number of values that were exported without their lifetime. A package that omits it refuses such values.
    #[serde(default)]
    unexpiring: u64,
}

/// Copies all rows from the Buildbot database at `url` into the cluster.
pub(super) async fn import(connection: &Connection, url: &str, output: Output) -> Outcome<Exit> {
    let mut file = aside()?;
    let out = file.try_clone().map_err(|error| no_room(&error))?;
    let mut python = Python::new(&["read", url]);
    python.command.stdout(out);
    python.run(output, "reading the database").await?;
    file.rewind().map_err(|error| no_room(&error))?;
    let Imported { counts, written, .. } =
        transfer::import_rows(connection, Replay::of(file), "the Buildbot database").await?;
    let json = || transfer::import_json(counts.total(), written, json!("buildbot-sql"));
    output.answer(&transfer::imported_text(&counts, written), json);
    Ok(Exit::Done)
}

/// Copies all rows of the cluster's namespace into the Buildbot database at `url`.
pub(super) async fn export(
    source: &Source,
    url: &str,
    overwrite: bool,
    output: Output,
) -> Outcome<Exit> {
    let mut file = aside()?;
    if overwrite {
        output.note(&format!("from namespace {}", source.namespace()));
    }
    let (counts, Head { revision: Number(revision), .. }) =
        transfer::write(source, None, &file, Audience::Program, |error| no_room(&error)).await?;
    file.rewind().map_err(|error| no_room(&error))?;
    let overwrite: &[&str] = if overwrite { &["--overwrite"] } else { &[] };
    let mut python = Python::new(&[&["write", url], overwrite].concat());
    python.command.stdin(file);
    let ended = python.run(output, "writing the database").await?;
    let Written { written, ungrouped, unexpiring } = serde_json::from_slice(&ended.stdout)
        .map_err(|error| Failure::bug(format!("the package answered something else: {error}")))?;
    if ungrouped > 0 {
        output.note(&format!(
            "{ungrouped} change sources are in groups, which a Buildbot database cannot store"
        ));
    }
    if unexpiring > 0 {
        output.note(&format!(
            "{unexpiring} values have a lifetime, which a Buildbot database cannot store; they stay there until they are deleted"
        ));
    }
    let there = counts.total() - written;
    let wrote = format!("wrote  {written} rows, {there} were there already ({counts})");
    output.answer_lines([wrote, format!("as of revision {revision}")], || {
        json!({
            "schema": "holdfast.export.sql/v1",
            "rows": counts.total().to_string(),
            "written": written.to_string(),
            "ungrouped": ungrouped.to_string(),
            "unexpiring": unexpiring.to_string(),
            "revision": revision.to_string(),
        })
    });
    Ok(Exit::Done)
}

/// Creates an unnamed temporary file, through which rows pass between this process and the Python subprocess.
fn aside() -> Outcome<File> {
    tempfile::tempfile().map_err(|error| no_room(&error))
}

fn no_room(error: &io::Error) -> Failure {
    Failure::file("write", &env::temp_dir(), error)
}

/// One invocation of `python -m holdfast.buildbot.sql`.
struct Python {
    interpreter: OsString,
    command: Command,
}

impl Python {
    fn new(args: &[&str]) -> Python {
        let interpreter = interpreter(env::var_os("HOLDFAST_PYTHON"), env::current_exe());
        let mut command = Command::new(&interpreter);
        command.args(["-m", "holdfast.buildbot.sql"]).args(args);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Python { interpreter, command }
    }

    async fn run(mut self, output: Output, doing: &str) -> Outcome<Ended> {
        let waiting = Progress::start(output, doing);
        let spawned = self.command.kill_on_drop(true).spawn();
        let child = spawned.map_err(|error| self.missing(error.to_string()))?;
        let ended = child.wait_with_output().await;
        drop(waiting);
        let ended = ended.map_err(|error| self.missing(error.to_string()))?;
        if ended.status.success() {
            return Ok(ended);
        }
        let said = String::from_utf8_lossy(&ended.stderr);
        Err(Failure::parse_last(&said).unwrap_or_else(|| {
            let last = said.lines().rfind(|line| !line.trim().is_empty());
            self.missing(last.map_or_else(|| ended.status.to_string(), str::to_owned))
        }))
    }

    fn missing(&self, cause: String) -> Failure {
        let interpreter = Path::new(&self.interpreter).display();
        Failure::new(Code::NoPython, format!("{interpreter} cannot run the package holdfast"))
            .cause(cause)
            .help(
                "install it in Buildbot's environment (pip install ./python, in a checkout of \
                 Holdfast), and name that interpreter: HOLDFAST_PYTHON=/srv/buildbot/bin/python",
            )
    }
}

/// Picks the Python interpreter: `named` if given, else `python3` next to this binary, else `python3` from `PATH`.
fn interpreter(named: Option<OsString>, exe: io::Result<PathBuf>) -> OsString {
    if let Some(named) = named.filter(|named| !named.is_empty()) {
        return named;
    }
    let beside = exe.ok().map(|exe| exe.with_file_name("python3"));
    beside.filter(|python| python.is_file()).map_or("python3".into(), OsString::from)
}

#[cfg(test)]
mod tests {
    //! Tests of the choice of interpreter.
    use super::*;

    #[test]
    fn the_named_one_comes_first_then_the_one_beside_the_command() {
        let dir = tempfile::tempdir().unwrap();
        let exe = || Ok(dir.path().join("holdfast"));
        assert_eq!(interpreter(None, exe()), "python3");
        assert_eq!(interpreter(None, Err(io::ErrorKind::NotFound.into())), "python3");
        let beside = dir.path().join("python3");
        std::fs::write(&beside, "").unwrap();
        assert_eq!(interpreter(None, exe()), beside);
        assert_eq!(interpreter(Some("".into()), exe()), beside);
        assert_eq!(interpreter(Some("/p".into()), exe()), "/p");
    }
}
