//! Object store errors.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use super::id::Id;
use crate::base::{Applied, grouped};

/// Why a call of a store failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A load error: the store has no object with this id.
    #[error("load error: {store} has no object {id}{}", of_parent(*.parent))]
    Load {
        /// The id of the missing object.
        id: Id,
        /// The object that refers to the missing object; `None` if the caller asked for this id.
        parent: Option<Id>,
        /// The store.
        store: String,
    },
    /// The store could not be reached within the time-out. This error never means that an object does not exist.
    #[error("store unavailable: {store} did not answer within {:.1} s: {reason}", .waited.as_secs_f64())]
    Unavailable {
        /// The store, with its hosts.
        store: String,
        /// How long the call waited.
        waited: Duration,
        /// What happened at each host.
        reason: String,
        /// Whether a write may have been applied. Saving the same objects again is safe, because the objects keep their
        /// ids.
        applied: Applied,
        /// The underlying client error, if the store is on a cluster.
        source: Option<Box<crate::Error>>,
    },
    /// A stream of ids or records was interrupted, and could not resume because the store had changed. The items
    /// returned so far are correct for their revision. Start a new listing to get all items.
    #[error(
        "the listing of {store} broke off after {handed_out} {}, and the store has changed since; list \
         again: {source}",
        if *.handed_out == 1 { "object" } else { "objects" }
    )]
    BrokenOff {
        /// The store.
        store: String,
        /// The number of objects returned so far.
        handed_out: u64,
        /// Why the stream broke off.
        source: Box<crate::Error>,
    },
    /// This kind of store does not support the operation.
    #[error("{store} does not support {operation}")]
    NotImplemented {
        /// The operation.
        operation: &'static str,
        /// The store.
        store: String,
    },
    /// No store is registered for the scheme of a URI.
    #[error("unknown scheme {scheme:?} in {uri:?}; known schemes: {}", .known.join(", "))]
    UnknownScheme {
        /// The scheme.
        scheme: String,
        /// The URI.
        uri: String,
        /// The schemes that are registered.
        known: Vec<String>,
    },
    /// The URI does not name a store.
    #[error("{uri:?} does not name a store: {reason}")]
    BadUri {
        /// The URI.
        uri: String,
        /// What is wrong with the URI, and what is allowed.
        reason: String,
    },
    /// A size or count exceeds its limit (`what` says which); nothing was sent or written.
    #[error("{what} {}; the limit is {}", grouped(.actual), grouped(.allowed))]
    TooLarge {
        /// Describes what is too large. The error message starts with this text and continues with the size.
        what: String,
        /// The actual size.
        actual: u64,
        /// The limit.
        allowed: u64,
    },
    /// The object cannot be stored; nothing was sent or written.
    #[error("cannot store an object of class {class_name:?}: {reason}")]
    Unstorable {
        /// The object's class.
        class_name: String,
        /// Why the object cannot be stored.
        reason: String,
    },
    /// An object to be saved has an id that this store never issued.
    #[error("{store} never issued id {id}")]
    UnissuedId {
        /// The id.
        id: Id,
        /// The store.
        store: String,
    },
    /// Objects refer to each other in a cycle, which is not supported here.
    #[error("object {id} refers to itself through its children")]
    Cycle {
        /// One of the objects in the cycle.
        id: Id,
    },
    /// A load failed because other callers kept changing the objects that it was reading.
    #[error(
        "the objects below {id} changed during each of {tries} attempts to load them; load it again"
    )]
    Unsteady {
        /// The root of the tree.
        id: Id,
        /// The number of attempts.
        tries: u32,
    },
    /// A stored object or file is damaged.
    #[error("{what} is damaged: {reason}")]
    Damaged {
        /// The object or file.
        what: String,
        /// A description of the damage.
        reason: String,
    },
    /// A file system operation failed.
    #[error("{act} {}: {source}", .path.display())]
    Io {
        /// The file operation that failed, as a verb for the error message.
        act: &'static str,
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The cluster refused the call; nothing changed.
    #[error("{store}: {source}")]
    Refused {
        /// The store.
        store: String,
        /// The refusal.
        source: Box<crate::Error>,
    },
}

impl Error {
    /// Whether this is a load error, which means that the requested object or a referenced object does not exist.
    #[must_use]
    pub fn is_load_error(&self) -> bool {
        matches!(self, Error::Load { .. })
    }

    /// Returns the underlying client error if this error came from a call to the cluster.
    #[must_use]
    pub fn of_call(&self) -> Option<&crate::Error> {
        match self {
            Error::Unavailable { source, .. } => source.as_deref(),
            Error::BrokenOff { source, .. } | Error::Refused { source, .. } => Some(source),
            Error::Load { .. }
            | Error::NotImplemented { .. }
            | Error::UnknownScheme { .. }
            | Error::BadUri { .. }
            | Error::TooLarge { .. }
            | Error::Unstorable { .. }
            | Error::UnissuedId { .. }
            | Error::Cycle { .. }
            | Error::Unsteady { .. }
            | Error::Damaged { .. }
            | Error::Io { .. } => None,
        }
    }

    /// Whether the store could not be reached.
    #[must_use]
    pub fn is_unavailable(&self) -> bool {
        matches!(self, Error::Unavailable { .. })
    }
}

fn of_parent(parent: Option<Id>) -> String {
    parent.map_or(String::new(), |parent| format!(", which {parent} refers to"))
}
