//! The values of a mirrored object at one revision.

use std::sync::Arc;

use serde::de::DeserializeOwned;

use crate::api::state::json_object::{JsonError, decode};

/// A copy-on-write tree: a clone costs nothing, and a change copies only the path to its key.
pub(super) type Values = imbl::OrdMap<Arc<str>, Arc<[u8]>>;

/// The values of an object at one revision; see [`Mirror::snapshot`](crate::Mirror::snapshot). It never changes, and
/// clones are cheap.
#[derive(Debug, Clone, Default)]
pub struct Snapshot {
    pub(super) revision: u64,
    pub(super) values: Values,
}

impl Snapshot {
    /// The revision at which the object had these values.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns a value, or `None` if the key has none.
    ///
    /// # Errors
    /// [`JsonError::Decode`].
    pub fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, JsonError> {
        self.bytes(key).map(|bytes| decode(key, bytes)).transpose()
    }

    /// Returns a value as it was written, which need not be JSON.
    #[must_use]
    pub fn bytes(&self, key: &str) -> Option<&[u8]> {
        self.values.get(key).map(|bytes| &**bytes)
    }

    /// The keys, in order.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.values.keys().map(|key| &**key)
    }

    /// The keys in order, each with its value or with [`JsonError::Decode`].
    pub fn iter<T: DeserializeOwned>(&self) -> impl Iterator<Item = (&str, Result<T, JsonError>)> {
        self.values.iter().map(|(key, bytes)| (&**key, decode(key, bytes)))
    }

    /// The number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.values.len()
    }

    /// Whether there is no key. An object that does not exist has none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }
}
