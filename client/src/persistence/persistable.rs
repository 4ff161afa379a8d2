//! The trait for objects that can be stored, and a simple implementation.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use super::id::Id;
use crate::base::locked;

/// Why an object could not be encoded.
pub type EncodeError = Box<dyn std::error::Error + Send + Sync>;

/// An object that can be stored.
///
/// An object has a class, searchable metadata, a body of bytes, and references to other objects, called its *children*.
/// Each child is stored separately and only once, under its own id, even if many objects refer to it. Children may
/// refer back to their parents. A body contains no ids. The store preserves the order of the children, so a body can
/// refer to a child by its index instead.
///
/// A store reads an object only during a save: it calls `children` once, then `encode` once. The object must not change
/// between these two calls.
pub trait Persistable: Send + Sync {
    /// Returns the name of the object's class, which must be 1 to 1,024 bytes long.
    fn class_name(&self) -> &str;

    /// Searchable metadata, at most 8 KiB in total. Up to 64 entries are allowed, or 63 if the object has children.
    /// Names are 1 to 1,024 bytes long. Names that begin with `_` are reserved for the library.
    fn metadata(&self) -> BTreeMap<String, String> {
        BTreeMap::new()
    }

    /// The objects that this object refers to, in a fixed order.
    fn children(&self) -> Vec<Arc<dyn Persistable>> {
        Vec::new()
    }

    /// Encodes the object's body. The body's size, plus 8 bytes for each child, must not exceed 64 MiB.
    ///
    /// # Errors
    /// If the object cannot be encoded. The save then fails with this error, and nothing is stored.
    fn encode(&self) -> Result<Vec<u8>, EncodeError>;

    /// The cell that holds the object's id.
    fn identity(&self) -> &Identity;
}

/// Holds the id of an object. The object's first save assigns the id.
///
/// The object keeps its id even if the save fails or has an unknown outcome, so a retry creates no duplicate. A later
/// save assigns a new id only if another cluster has replaced the one that issued the old id.
#[derive(Debug, Default)]
pub struct Identity(
    // The mutex is held only to read or replace the id.
    Mutex<Option<Id>>,
);

impl Identity {
    /// Creates the identity of an object that was never saved.
    #[must_use]
    pub const fn new() -> Identity {
        Identity(Mutex::new(None))
    }

    /// Creates the identity of an object that is stored under this id.
    #[must_use]
    pub const fn of(id: Id) -> Identity {
        Identity(Mutex::new(Some(id)))
    }

    /// The object's id, if one has been assigned.
    #[must_use]
    #[doc(alias("persistent_id", "_id"))]
    pub fn get(&self) -> Option<Id> {
        *self.lock()
    }

    /// Assigns `id` and returns it. If the object already has an id, keeps and returns that id instead.
    pub(crate) fn settle(&self, id: Id) -> Id {
        *self.lock().get_or_insert(id)
    }

    /// Clears the id if it equals `id`.
    pub(crate) fn give_up(&self, id: Id) {
        self.lock().take_if(|present| *present == id);
    }

    fn lock(&self) -> MutexGuard<'_, Option<Id>> {
        locked(&self.0)
    }
}

/// A ready-made storable object. Its body is arbitrary bytes, and its children are other `Object`s.
#[derive(Debug)]
pub struct Object {
    /// The object's class.
    pub class_name: String,
    /// The object's searchable metadata.
    pub metadata: BTreeMap<String, String>,
    /// The object's body.
    pub body: Vec<u8>,
    /// The objects that this object refers to.
    pub children: Vec<Arc<Object>>,
    identity: Identity,
}

impl Object {
    /// Creates an object without metadata, children or id.
    #[must_use]
    pub fn new(class_name: impl Into<String>, body: impl Into<Vec<u8>>) -> Object {
        Object {
            class_name: class_name.into(),
            metadata: BTreeMap::new(),
            body: body.into(),
            children: Vec::new(),
            identity: Identity::new(),
        }
    }

    /// Sets the object's id, so that a save stores the object under `id`.
    #[must_use]
    pub fn with_id(mut self, id: Id) -> Object {
        self.identity = Identity::of(id);
        self
    }

    /// The object's id, if one has been assigned.
    #[must_use]
    pub fn id(&self) -> Option<Id> {
        self.identity.get()
    }
}

impl Drop for Object {
    /// Drops the descendants in a loop, because recursion over a long chain of children could overflow the stack.
    fn drop(&mut self) {
        let mut doomed = std::mem::take(&mut self.children);
        while let Some(child) = doomed.pop() {
            if let Some(mut last) = Arc::into_inner(child) {
                doomed.append(&mut last.children);
            }
        }
    }
}

impl Persistable for Object {
    fn class_name(&self) -> &str {
        &self.class_name
    }

    fn metadata(&self) -> BTreeMap<String, String> {
        self.metadata.clone()
    }

    fn children(&self) -> Vec<Arc<dyn Persistable>> {
        self.children.iter().map(|child| child.clone() as Arc<dyn Persistable>).collect()
    }

    fn encode(&self) -> Result<Vec<u8>, EncodeError> {
        Ok(self.body.clone())
    }

    fn identity(&self) -> &Identity {
        &self.identity
    }
}
