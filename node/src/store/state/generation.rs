//! One generation of the state. It consists of a sled database, which holds the rows (see `table`) and the small object
//! bodies, and of one file for each large body (see `bodies`).
//!
//! Invariant: each checkpoint is one atomic batch, so the database always holds the state at one applied log index.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use holdfast_machine::disk_space;

use super::bodies::Bodies;
use super::db::Changes;
use super::rows;
use super::table::{KEY_BYTES_MAX, Row, Table};
use crate::store::{DataDir, StoreError, reclaim};

pub(crate) struct Generation {
    pub(super) table: Table,
    /// The store of bodies. It owns the database, and is shared with readers.
    pub(crate) bodies: Arc<Bodies>,
    pub(crate) number: u64,
    /// The applied index of the last checkpoint.
    pub(crate) applied_index: u64,
}

impl Generation {
    /// Durably creates an empty generation.
    pub(crate) fn create(dir: &DataDir, number: u64) -> Result<Self, StoreError> {
        let bodies = Arc::new(Bodies::create(&dir.state_path(number), dir.fault().clone())?);
        Ok(Self { table: Table::default(), bodies, number, applied_index: 0 })
    }

    /// Opens a generation and reads its rows. Deletes the bodies marked for removal, since no reader exists yet.
    pub(crate) fn open(dir: &DataDir, number: u64) -> Result<(Self, Vec<Row>), StoreError> {
        let path = dir.state_path(number);
        let bodies = Arc::new(Bodies::open(&path, dir.fault().clone())?);
        let (table, applied_index, rows) =
            Table::read(bodies.db()).map_err(StoreError::read(&path))?;
        let free_bytes = dir.free_bytes().map_err(StoreError::io("look at", &path))?;
        bodies
            .remove_marked(free_bytes.saturating_sub(disk_space::STATE_LEAVES))
            .map_err(StoreError::read(&path))?;
        Ok((Self { table, bodies, number, applied_index }, rows))
    }

    /// Writes and syncs the rows that were added to the table, without a checkpoint. Only for an unfinished generation.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        let mut changes = Changes::default();
        self.table.stage(self.bodies.db(), &mut changes)?;
        self.bodies.db().write(changes)?;
        self.bodies.sync()
    }

    /// Writes the rows that were added to the table, `changes` and `applied_index` in one atomic and durable batch.
    pub(crate) fn commit(&mut self, mut changes: Changes, applied_index: u64) -> io::Result<()> {
        self.table.stage_checkpoint(self.bodies.db(), &mut changes, applied_index)?;
        self.bodies.sync_files()?;
        self.bodies.db().commit(changes)?;
        self.applied_index = applied_index;
        Ok(())
    }
}

pub(crate) fn check_row(key: &[u8], value_bytes: usize) -> Result<(), String> {
    if key.len() > KEY_BYTES_MAX {
        return Err(format!("key is {} bytes; the limit is {KEY_BYTES_MAX}", key.len()));
    }
    if value_bytes > rows::VALUE_BYTES_MAX {
        return Err(format!(
            "value is {value_bytes} bytes; the limit is {}",
            rows::VALUE_BYTES_MAX
        ));
    }
    Ok(())
}

/// Removes the directory of a generation that is closed.
pub(crate) fn discard(path: &Path) {
    // Without this handle, the removal frees the whole database at once.
    let mut database = File::options().write(true).open(path.join("db")).ok();
    let removed = fs::remove_dir_all(path).or_else(|_| {
        // NFS cannot remove a directory that has an open file.
        database = None;
        fs::remove_dir_all(path)
    });
    if let Err(error) = removed {
        tracing::warn!(path = %path.display(), %error, "cannot remove an old state; the next start removes it");
    } else if let Some(database) = database {
        reclaim::gradually(database, path);
    }
}
