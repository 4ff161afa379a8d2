//! The interface of all stores.

use std::collections::BTreeMap;
use std::fmt;

use futures::TryStreamExt as _;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt as _};

use super::error::Error;
use super::id::Id;
use super::persistable::Persistable;
use super::tree::Tree;

/// Conditions that an object must meet to appear in a listing. [`Filter::default`] matches every object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filter {
    /// Selects only objects of this class; `None` matches any class.
    pub class_name: Option<String>,
    /// Selects objects whose metadata contains all of these entries. At most 64 entries are allowed.
    pub metadata: BTreeMap<String, String>,
}

impl Filter {
    pub(super) fn passes(&self, class_name: &str, metadata: &BTreeMap<String, String>) -> bool {
        let is_of_class = self.class_name.as_deref().is_none_or(|wanted| wanted == class_name);
        is_of_class && self.metadata.iter().all(|(name, value)| metadata.get(name) == Some(value))
    }
}

/// An object in a listing, without its body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// The object's id.
    pub id: Id,
    /// The object's class.
    pub class_name: String,
    /// The object's searchable metadata.
    pub metadata: BTreeMap<String, String>,
    /// The size of the object's body in bytes, including 8 bytes for each child.
    pub body_bytes: u64,
}

/// A store of objects. All calls need a tokio runtime.
///
/// If the future of a save, replace or remove is dropped, the operation may or may not be applied. Repeating the
/// operation is safe.
pub trait Store: fmt::Debug + Send + Sync {
    /// The store's URI, which identifies the store in messages.
    fn name(&self) -> String;

    /// Atomically saves `object` and all objects that it refers to, and returns the id of `object`. Each object that
    /// has no id gets one, and keeps it even if the save fails. Each object that has an id replaces its stored version.
    ///
    /// # Errors
    /// [`Error::TooLarge`] or [`Error::Unstorable`] if an object is rejected; nothing is then sent or written.
    /// [`Error::UnissuedId`] if an object's id comes from another store. [`Error::Unavailable`].
    fn save<'a>(&'a self, object: &'a dyn Persistable) -> BoxFuture<'a, Result<Id, Error>>;

    /// Like [`Store::save`], but stores `object` under `id`. Does not change the id held in `object.identity()`.
    ///
    /// # Errors
    /// The same errors as [`Store::save`].
    fn replace<'a>(
        &'a self,
        id: Id,
        object: &'a dyn Persistable,
    ) -> BoxFuture<'a, Result<(), Error>>;

    /// Loads an object and all objects that it refers to, from one consistent snapshot of the store.
    ///
    /// # Errors
    /// [`Error::Load`] if one of the objects does not exist; [`Error::Damaged`]; [`Error::Unavailable`].
    fn load(&self, id: Id) -> BoxFuture<'_, Result<Tree, Error>>;

    /// Removes an object, but not the objects that it refers to. Succeeds if the object does not exist, so the call can
    /// be repeated. The object's id is not reused.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    fn remove(&self, id: Id) -> BoxFuture<'_, Result<(), Error>>;

    /// Returns the ids of all objects that match a filter, in ascending order, from one snapshot of the store.
    ///
    /// # Errors
    /// [`Error::NotImplemented`] if this kind of store does not support listing; [`Error::Unavailable`].
    fn list<'a>(&'a self, filter: &'a Filter) -> BoxFuture<'a, Result<Vec<Id>, Error>> {
        Box::pin(self.ids(filter.clone()).try_collect())
    }

    /// Like [`Store::list`], but returns a stream. Use it if the whole list would not fit in memory.
    ///
    /// # Errors
    /// The stream ends after its first error, which can be any error of [`Store::list`]. The stream fails with
    /// [`Error::BrokenOff`] if it was interrupted and the store has changed since the listing began.
    fn ids(&self, filter: Filter) -> BoxStream<'_, Result<Id, Error>> {
        let _unused = filter;
        cannot(self.name(), "list")
    }

    /// Like [`Store::ids`], but also returns each object's class, metadata and size.
    fn records(&self, filter: Filter) -> BoxStream<'_, Result<Listed, Error>> {
        let _unused = filter;
        cannot(self.name(), "list")
    }

    /// Clears the store's cache of earlier loads.
    fn invalidate_cache(&self) {}

    /// Releases resources that a child process must not share. Call this method before the program forks. Forking
    /// without this call is also safe, because ids, connections and sessions are never used in two processes.
    fn pre_fork(&self) {}

    /// Call this method after a fork, in both the parent and the child.
    fn post_fork(&self) {}
}

fn cannot<T: Send + 'static>(
    store: String,
    operation: &'static str,
) -> BoxStream<'static, Result<T, Error>> {
    stream::once(async move { Err(Error::NotImplemented { operation, store }) }).boxed()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[derive(Debug)]
    struct Bare;

    impl Store for Bare {
        fn name(&self) -> String {
            "bare://".to_owned()
        }
        fn save<'a>(&'a self, _: &'a dyn Persistable) -> BoxFuture<'a, Result<Id, Error>> {
            Box::pin(async { Ok(Id::LOWEST) })
        }
        fn replace<'a>(
            &'a self,
            _: Id,
            _: &'a dyn Persistable,
        ) -> BoxFuture<'a, Result<(), Error>> {
            Box::pin(async { Ok(()) })
        }
        fn load(&self, id: Id) -> BoxFuture<'_, Result<Tree, Error>> {
            Box::pin(async move { Err(Error::Load { id, parent: None, store: self.name() }) })
        }
        fn remove(&self, _: Id) -> BoxFuture<'_, Result<(), Error>> {
            Box::pin(async { Ok(()) })
        }
    }

    // guarantee: store-operations
    #[tokio::test]
    async fn list_of_the_base_is_not_implemented() {
        let error = Bare.list(&Filter::default()).await.expect_err("it cannot list");
        assert_eq!(error.to_string(), "bare:// does not support list");
        let mut records = Bare.records(Filter::default());
        assert_matches!(records.next().await, Some(Err(Error::NotImplemented { .. })));
    }
}
