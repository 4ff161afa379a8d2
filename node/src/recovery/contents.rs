//! Reads objects and values from a backup, without a cluster and without writing anything.

use std::fs::File;
use std::path::{Path, PathBuf};

use holdfast_machine::changesources::{self, ChangeSource};
use holdfast_machine::masters::{self, Master};
use holdfast_machine::values::{self, Found, Listed, Object};
use holdfast_machine::{Fault, State, removal};

use super::file::{read_state, unreadable};
use crate::serve::ServeError;
use crate::store::backup::{Head, Reader, damaged};

/// One namespace of a checked backup, in memory. Its methods fail with `bad-backup` if a row cannot be decoded.
#[derive(Debug)]
pub struct Contents {
    /// Where and when the backup was taken.
    pub head: Head,
    /// The namespace that the methods read.
    pub namespace: String,
    state: State,
    name: PathBuf,
}

impl Contents {
    /// Reads `file` once, and checks all of it. Needs as much memory as a running node. Errors call the file `name`.
    ///
    /// # Errors
    /// `bad-backup`, `newer-format`, or `local-files` if the file cannot be read.
    pub fn read(file: File, name: &Path, namespace: String) -> Result<Contents, ServeError> {
        let failed = |error| unreadable(name, &error);
        let (head, mut reader) = Reader::open(file).map_err(failed)?;
        let state = read_state(&head, &mut reader).map_err(failed)?;
        reader.bodies(|_| Ok(())).map_err(failed)?;
        Ok(Contents { head, namespace, state, name: name.to_owned() })
    }

    /// Whether the backup was taken during the removal of the namespace, and so has only a part of it.
    pub fn is_being_removed(&self) -> bool {
        removal::is_underway(&self.state, &self.namespace)
    }

    /// The id of an object, if it exists.
    pub fn object_id(&self, name: &str, class_name: &str) -> Result<Option<i64>, ServeError> {
        self.checked(values::object_id(&self.state, &self.namespace, name, class_name))
    }

    /// One value, if it exists.
    pub fn value(&self, object: i64, name: &str) -> Result<Option<Found<'_>>, ServeError> {
        self.checked(values::get(&self.state, &self.namespace, object, name))
    }

    /// All objects, by id.
    pub fn objects(&self) -> Result<Vec<Object>, ServeError> {
        let mut all: Vec<Object> = Vec::new();
        loop {
            let after = all.last().map_or(0, |last| last.id);
            let page =
                self.checked(values::list_objects(&self.state, &self.namespace, after, 0))?;
            all.extend(page.items);
            if !page.more {
                return Ok(all);
            }
        }
    }

    /// All values of an object, by name.
    pub fn values(&self, object: i64) -> Result<Vec<Listed<'_>>, ServeError> {
        let mut all: Vec<Listed<'_>> = Vec::new();
        loop {
            let after = all.last().map_or("", |last| last.name.as_str());
            let page =
                self.checked(values::list(&self.state, &self.namespace, object, after, 0))?;
            let Some(page) = page else { return Ok(all) };
            all.extend(page.items);
            if !page.more {
                return Ok(all);
            }
        }
    }

    /// All masters, by id.
    pub fn masters(&self) -> Result<Vec<Master>, ServeError> {
        self.checked(masters::list(&self.state, &self.namespace))
    }

    /// All change sources, by id.
    pub fn change_sources(&self) -> Result<Vec<ChangeSource>, ServeError> {
        self.checked(changesources::list(&self.state, &self.namespace, None, None))
    }

    fn checked<T>(&self, read: Result<T, Fault>) -> Result<T, ServeError> {
        read.map_err(|fault| unreadable(&self.name, &damaged(fault)))
    }
}
