//! The file CURRENT records which Raft log and which state database (generation) are in use.
//!
//! Invariant: a database is valid only once CURRENT names it. Any other database is unfinished or retired.

use std::path::Path;
use std::{fs, io};

use super::error::{DirError, bad, unwritable};
use super::record::{Record, RecordError};
use crate::store::sync;

/// The current format of CURRENT, dated 2026-12: the rows are packed into pages.
pub(crate) const FORMAT: u32 = 4;
/// The format version of CURRENT while the directory is empty. Every release can read it.
const FIRST_FORMAT: u32 = 1;
pub(super) const CURRENT: &str = "CURRENT";
pub(super) const LOG: &str = "raft-log";
pub(super) const OLD_LOG: &str = "log";
pub(super) const STATE_PREFIX: &str = "state-";
/// Temporary names of small files that are being written.
const UNFINISHED: [&str; 5] = ["IDENTITY.new", "TRUST.new", "CURRENT.new", "LIFE.new", "HEARD.new"];

/// The contents of CURRENT.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Layout {
    /// The kind of log that was created. Once a log has been created, a missing log is an error.
    pub(crate) log: LogFormat,
    /// The number of the state database in use, as in `state-<number>`; zero if no state database was created yet.
    pub(crate) generation: u64,
    /// The format of the stores. `legacy` migrates those below [`FORMAT`].
    pub(crate) format: u32,
}

/// The storage format of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogFormat {
    /// No log was created yet.
    None,
    /// A sled database, as created by the first release.
    Sled,
    /// Holdfast's own log files.
    Files,
}

impl LogFormat {
    const NAMES: [(Self, &str); 3] =
        [(Self::None, "no"), (Self::Sled, "yes"), (Self::Files, "files")];

    /// The name used in CURRENT.
    fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(format, _)| *format == self).expect("all are listed").1
    }

    fn parse(name: &str) -> Option<Self> {
        Self::NAMES.iter().find(|(_, known)| *known == name).map(|(format, _)| *format)
    }
}

impl Layout {
    /// Whether neither a log nor a state has been created.
    pub(super) fn is_empty(self) -> bool {
        self.log == LogFormat::None && self.generation == 0
    }
}

pub(super) fn read(file: &Path) -> Result<Option<Layout>, DirError> {
    let Some(record) = Record::read_up_to(file, "current", FORMAT)? else { return Ok(None) };
    let parse = || -> Result<Layout, RecordError> {
        let log = LogFormat::parse(record.text("log")?).ok_or(RecordError::Field("log"))?;
        let layout = Layout { log, generation: record.number("state")?, format: FORMAT };
        Ok(if layout.is_empty() { layout } else { Layout { format: record.version, ..layout } })
    };
    parse().map(Some).map_err(bad(file))
}

pub(super) fn write(path: &Path, layout: Layout) -> io::Result<()> {
    let format = if layout.is_empty() { FIRST_FORMAT } else { layout.format };
    let fields = [("log", layout.log.name().to_owned()), ("state", layout.generation.to_string())];
    Record::new(format, &fields).write(&path.join(CURRENT), "current")
}

/// Turns an empty directory into a data directory.
pub(super) fn create(path: &Path, has_identity: bool) -> Result<Layout, DirError> {
    if has_identity {
        let file = path.join(CURRENT);
        return Err(DirError::BadIdentity { file, cause: "it is missing".to_owned() });
    }
    for name in names(path).map_err(unwritable(path, "list the directory"))? {
        if is_database(&name) {
            // Recognise a sled database by its `conf` file.
            let is_database = |path: &Path| path.join("conf").is_file();
            let found = path.join(&name);
            let is_ours = name == LOG || is_database(&found) || is_database(&found.join("bodies"));
            let path = path.to_owned();
            return Err(match is_ours {
                true => DirError::NoIdentity { path, name },
                false => DirError::Foreign { path, name },
            });
        }
    }
    let layout = Layout { log: LogFormat::None, generation: 0, format: FORMAT };
    write(path, layout).map_err(unwritable(path, "write CURRENT"))?;
    Ok(layout)
}

/// Removes the leftovers of a crash: databases that CURRENT does not name, and files that were not renamed yet.
pub(super) fn remove_leftovers(path: &Path, layout: Layout) -> io::Result<()> {
    for name in names(path)? {
        let is_log = (name == LOG && layout.log != LogFormat::Files)
            || (name == OLD_LOG && layout.log != LogFormat::Sled);
        let is_state = generation(&name).is_some_and(|found| found != layout.generation);
        if is_log || is_state || name == "raft-log.new" || name.starts_with(".sync-proof-") {
            tracing::info!(name, "removing data that is no longer in use");
            fs::remove_dir_all(path.join(name))?;
        } else if UNFINISHED.contains(&name.as_str()) {
            fs::remove_file(path.join(name))?;
        }
    }
    sync::dir(path)
}

pub(super) fn names(path: &Path) -> io::Result<Vec<String>> {
    let entries = fs::read_dir(path)?.collect::<io::Result<Vec<_>>>()?;
    Ok(entries.iter().filter_map(|entry| entry.file_name().into_string().ok()).collect())
}

/// Whether this is the name of a node's log or state directory.
pub(super) fn is_database(name: &str) -> bool {
    name == LOG || name == OLD_LOG || generation(name).is_some()
}

/// The number in `state-<number>`, if `name` is exactly that.
fn generation(name: &str) -> Option<u64> {
    let generation = name.strip_prefix(STATE_PREFIX)?.parse().ok()?;
    (name == format!("{STATE_PREFIX}{generation}")).then_some(generation)
}
