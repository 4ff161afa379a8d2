//! Reads the directories of older releases, and migrates them to format 4.
//!
//! | format | release | log | rows | bodies |
//! |---|---|---|---|---|
//! | 1 | 0.1.0 | `log`, checked by `pages` | `sled_rows` | a database in `state-<n>/bodies/` |
//! | 2 | 0.2.0 | as today | `row_files` | the same |
//! | 3 | 0.3.0, 0.4.0 | as today | `keyed_rows` | as today |
//!
//! Invariant: the migration first makes the new state and the new log complete and durable. Then one atomic write of
//! the file CURRENT switches to both. Until that write, the older release can still use the directory.

mod keyed_rows;
mod log;
mod pages;
mod row_files;
mod sled_rows;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use holdfast_machine::disk_space::{Footprint, SETTLED_TIMES, WRITTEN_TIMES};
use holdfast_machine::{State, objects};

use super::dir::layout::{FORMAT, Layout, LogFormat};
use super::state::bodies::{Bodies, Hash};
use super::state::building::{Building, leaving};
use super::state::damage;
use super::{DataDir, Row, StoreError, blocks};

/// Disk space that even an empty migration needs, for the initial files of the new database and log.
const ROOM_BYTES_MIN: u64 = 24 << 20;

/// The state as read from a directory in format 1 or 2.
#[derive(Default)]
struct Old {
    /// A removed row has the value `None`.
    rows: BTreeMap<Arc<[u8]>, Option<Arc<[u8]>>>,
    applied_index: u64,
    /// The small bodies of the last checkpoint. After a crash, these bodies may be missing from their database.
    bodies: BTreeMap<Hash, Arc<[u8]>>,
}

/// The last checkpoint of an older format, with the store of its bodies.
struct Source {
    /// In key order.
    rows: Vec<Row>,
    applied_index: u64,
    bodies: Bodies,
    /// See [`Old::bodies`].
    recent_bodies: BTreeMap<Hash, Arc<[u8]>>,
}

/// Migrates a directory, unless the directory has the current format. Blocks while reading and writing the whole state.
pub(super) fn migrate(dir: &DataDir) -> Result<(), StoreError> {
    if !dir.needs_migration() {
        return Ok(());
    }
    let Layout { log: log_format, generation, format } = dir.layout();
    if format < 3 {
        check_room(dir, copies_bytes(dir)?)?;
    }
    tracing::info!("migrating the data directory to format 4, which older releases cannot open");
    let path = dir.state_path(generation + 1);
    let (building, applied_index) =
        damage::loading(&dir.state_path(generation), || copy_state(dir, generation))?;
    if log_format == LogFormat::Sled {
        log::take_over(dir, applied_index)?;
    }
    drop(building.finish(applied_index).map_err(StoreError::io("write", &path))?);
    // Closing the new database has synced it once more.
    dir.fault().check().map_err(StoreError::io("close", &path))?;
    let log = if log_format == LogFormat::None { log_format } else { LogFormat::Files };
    dir.set_layout(|layout| *layout = Layout { log, generation: generation + 1, format: FORMAT })
        .map_err(StoreError::io("write CURRENT in", dir.path()))?;
    dir.remove_leftovers().map_err(StoreError::io("remove the old format from", dir.path()))
}

/// Verifies the digest of state database `number` and copies it to `number + 1`. Also returns the applied index.
fn copy_state(dir: &DataDir, number: u64) -> Result<(Building, u64), StoreError> {
    let (path, to) = (dir.state_path(number), dir.state_path(number + 1));
    let begin = || Building::begin(dir, number + 1, leaving(dir.clone(), 0));
    if number == 0 {
        return Ok((begin().map_err(StoreError::io("write", &to))?, 0));
    }
    let Source { rows, applied_index, bodies, recent_bodies } = read(dir, &path)?;
    let (named, footprint) =
        examine(&rows).map_err(|error| StoreError::Corrupt { path, cause: error.to_string() })?;
    check_room(dir, footprint.database)?;
    let copy = || {
        let mut building = begin()?;
        rows.iter().try_for_each(|(key, value)| building.put_row(key, value))?;
        named.iter().try_for_each(|hash| match recent_bodies.get(hash) {
            Some(bytes) => building.put_body(bytes).map(drop),
            None => building.copy_body(&bodies, hash, || bodies.read(hash)),
        })?;
        building.verify().map(|()| building)
    };
    Ok((copy().map_err(StoreError::io("write", &to))?, applied_index))
}

fn read(dir: &DataDir, path: &Path) -> Result<Source, StoreError> {
    if dir.layout().format == 3 {
        let bodies = Bodies::open(path, dir.fault().clone())?;
        let rows = keyed_rows::read(bodies.db()).map_err(StoreError::read(path))?;
        let applied_index =
            keyed_rows::applied_index(bodies.db()).map_err(StoreError::read(path))?;
        return Ok(Source { rows, applied_index, bodies, recent_bodies: BTreeMap::new() });
    }
    // The rows may exist both in sled and in row files. The second release migrated the rows first, then the log. If it
    // stopped in between, the first release may have run again and changed the rows in sled. So prefer the row files
    // only if the log was migrated too.
    let has_files = dir.layout().log == LogFormat::Files && row_files::are_in(path);
    let old = if sled_rows::are_in(path) && !has_files {
        sled_rows::read(path, dir.fault().clone())?
    } else {
        row_files::read(path)?
    };
    Ok(Source {
        rows: old.rows.into_iter().filter_map(|(key, value)| Some((key, value?))).collect(),
        applied_index: old.applied_index,
        bodies: Bodies::open(&path.join("bodies"), dir.fault().clone())?,
        recent_bodies: old.bodies,
    })
}

/// Verifies the digest. Returns the bodies that the rows name, and the space for the new generation.
fn examine(rows: &[Row]) -> io::Result<(Vec<Hash>, Footprint)> {
    let state =
        if rows.is_empty() { Ok(State::new()) } else { State::from_rows(rows.iter().cloned()) };
    let state = state.map_err(io::Error::other)?;
    let named = objects::chunks(&state).map(|chunk| Ok(chunk.map_err(io::Error::other)?.0.0));
    Ok((named.collect::<io::Result<_>>()?, Footprint::of(&state)))
}

/// Fails unless a copy of this size fits on the disk.
fn check_room(dir: &DataDir, bytes: u64) -> Result<(), StoreError> {
    let needed_bytes = ROOM_BYTES_MIN + bytes;
    let free_bytes = dir.free_bytes().map_err(StoreError::io("look at", dir.path()))?;
    if free_bytes < needed_bytes {
        return Err(StoreError::NoRoom { path: dir.path().to_owned(), needed_bytes, free_bytes });
    }
    Ok(())
}

/// The space for the copies of the state and the log of format 1 or 2, judged by file sizes alone.
fn copies_bytes(dir: &DataDir) -> Result<u64, StoreError> {
    let (state, log) = (dir.state_path(dir.layout().generation), dir.old_log_path());
    // Large bodies are hard-linked, not copied.
    let copies = [
        (state.join("base"), WRITTEN_TIMES),
        (state.join("changes"), WRITTEN_TIMES),
        (state.join("db"), SETTLED_TIMES),
        (state.join("bodies/db"), SETTLED_TIMES),
        (log.join("db"), 1),
        (log.join("large"), 1),
    ];
    let mut bytes = 0;
    for (path, times) in copies {
        bytes += times * disk_bytes(&path).map_err(StoreError::io("look at", &path))?;
    }
    Ok(bytes)
}

/// The disk space of a file, or of the files in a directory; 0 if the path does not exist.
fn disk_bytes(path: &Path) -> io::Result<u64> {
    match fs::metadata(path) {
        Ok(about) if about.is_dir() => {
            fs::read_dir(path)?.map(|entry| disk_bytes(&entry?.path())).sum()
        }
        Ok(about) => Ok(blocks::used_bytes(&about)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}
