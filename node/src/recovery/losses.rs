//! Finds the data that a stopped node's directory has lost to damage.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use holdfast_machine::{Fault, State, objects};

use crate::serve::ServeError;
use crate::store::Hash;

/// Maximum number of lost objects that the `store-damaged` error lists. `--salvage` lists all of them.
const NAMED_MAX: usize = 10;

/// Data that can no longer be read from a data directory. Clients may have been told that this data was stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// The entries at the end of the log that cannot be applied, if there are any.
    pub entries: Option<LostEntries>,
    /// The stored objects whose bodies are damaged, by namespace and id.
    pub objects: Vec<LostObject>,
    /// The damaged bodies, including those of unfinished uploads.
    pub(super) bodies: BTreeSet<Hash>,
}

/// The first unreadable log entry and all later entries. The later ones cannot be applied without the unreadable one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostEntries {
    /// The index of the first lost entry.
    pub first: u64,
    /// The index of the last lost entry, if known.
    pub last: Option<u64>,
    /// What is damaged.
    pub cause: String,
}

/// A stored object with a damaged body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostObject {
    /// The object's namespace.
    pub namespace: String,
    /// The object's id.
    pub id: u64,
    /// The object's class.
    pub class_name: String,
    /// The damaged parts of the object's body.
    bodies: Vec<Hash>,
}

/// How to handle the damage found in a directory.
#[derive(Clone, Debug, Default)]
pub struct Salvage {
    /// Whether to continue without the lost data.
    allows_loss: bool,
    /// Intact bodies from other directories.
    pub(super) spares: BTreeMap<Hash, Arc<[u8]>>,
}

impl Salvage {
    /// Creates a `Salvage` that does not yet hold any replacement bodies from other data directories.
    pub fn new(allows_loss: bool) -> Salvage {
        Salvage { allows_loss, spares: BTreeMap::new() }
    }
}

impl Losses {
    /// Finds the losses by reading every body that the state refers to.
    pub(super) fn find(
        state: &State,
        entries: Option<LostEntries>,
        body: impl Fn(&Hash) -> io::Result<Arc<[u8]>>,
    ) -> io::Result<Losses> {
        let mut losses = Losses { entries, ..Losses::default() };
        for chunk in objects::chunks(state) {
            let hash = chunk.map_err(io::Error::other)?.0.0;
            match body(&hash) {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    losses.bodies.insert(hash);
                }
                Err(error) => return Err(error),
            }
        }
        if !losses.bodies.is_empty() {
            losses.objects = losses.remove_from(&mut state.clone()).map_err(io::Error::other)?;
        }
        Ok(losses)
    }

    /// Whether nothing is lost.
    pub fn is_empty(&self) -> bool {
        self.entries.is_none() && self.objects.is_empty()
    }

    /// Returns the losses that remain once `salvage` has supplied intact bodies from other data directories.
    ///
    /// # Errors
    /// `store-damaged` if anything is still lost and `salvage` does not allow losses. The error names `path`.
    pub fn accept(&self, path: &Path, salvage: &Salvage) -> Result<Losses, ServeError> {
        let (mut left, is_lost) = (self.clone(), |hash: &Hash| !salvage.spares.contains_key(hash));
        left.bodies.retain(is_lost);
        left.objects.retain(|object| object.bodies.iter().any(is_lost));
        if left.is_empty() || salvage.allows_loss {
            return Ok(left);
        }
        let mut lines: Vec<String> = left.entries.iter().map(ToString::to_string).collect();
        lines.extend(left.objects.iter().take(NAMED_MAX).map(ToString::to_string));
        if left.objects.len() > NAMED_MAX {
            lines.push(format!("and {} more", left.objects.len() - NAMED_MAX));
        }
        Err(ServeError::new(
            "store-damaged",
            format!("some data in {} is damaged", path.display()),
            lines.join("\n"),
            "use the directory of another node, or add --salvage to go on without this data",
        ))
    }

    /// Removes from `state` everything that needs a damaged body. Returns the removed objects.
    pub(super) fn remove_from(&self, state: &mut State) -> Result<Vec<LostObject>, Fault> {
        let lost = self.bodies.iter().copied().map(holdfast_machine::Hash).collect();
        let object = |(namespace, found): (String, objects::Found)| {
            let bodies = found.chunks.iter().map(|hash| hash.0);
            let bodies = bodies.filter(|hash| self.bodies.contains(hash)).collect();
            let objects::Record { id, class_name, .. } = found.record;
            LostObject { namespace, id, class_name, bodies }
        };
        Ok(state.remove_lost(&lost)?.into_iter().map(object).collect())
    }
}

impl fmt::Display for LostEntries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LostEntries { first, last, cause } = self;
        match last {
            Some(last) => write!(f, "log entries {first} to {last}: {cause}"),
            None => write!(f, "any log entries from {first} on: {cause}"),
        }
    }
}

impl fmt::Display for LostObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LostObject { namespace, id, class_name, .. } = self;
        write!(f, "stored object {id} of class {class_name:?} in namespace {namespace:?}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_a_limited_number_of_objects() {
        let (namespace, class_name) = ("a".to_owned(), "Job".to_owned());
        let object = LostObject { namespace, id: 7, class_name, bodies: vec![[1; 32]] };
        for count in [NAMED_MAX, NAMED_MAX + 1] {
            let losses = Losses { objects: vec![object.clone(); count], ..Losses::default() };
            let refusal = losses.accept(Path::new("/d"), &Salvage::default()).expect_err("lost");
            assert_eq!(refusal.cause().matches("stored object 7").count(), NAMED_MAX);
            assert_eq!(refusal.cause().ends_with("and 1 more"), count > NAMED_MAX);
        }
    }
}
