//! An object given by name, whose values are JSON.
//!
//! The handle keeps the object's id together with the cluster that issued it. It looks the name up again if the id is
//! refused.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_proto::v1 as proto;
use holdfast_proto::v1::Reason;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::Code;

use super::{Created, Deleted, State, Value, Written, finite};
use crate::base::{Error, locked};
use crate::engine::ClusterId;

/// How often one call looks the name up again. Each time takes another removal of the object, or another cluster.
const LOOKUPS_MAX: u32 = 3;

/// The values of one object, as JSON; see [`State::object`]. Clones are cheap.
///
/// Reads are linearizable, and create nothing. A write creates the object, also after it was
/// [removed](crate::Removal) or the cluster was replaced.
#[derive(Debug, Clone)]
pub struct JsonObject {
    pub(in crate::api) state: State,
    pub(in crate::api) name: Arc<str>,
    pub(in crate::api) class_name: Arc<str>,
    /// A std lock, held only to copy or replace the id.
    known: Arc<Mutex<Option<Id>>>,
}

/// A value with its revision and its remaining time; see [`JsonObject::get_item`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JsonItem<T> {
    /// The decoded value.
    pub value: T,
    /// The revision that wrote the value.
    pub mod_revision: u64,
    /// The time until the value expires; `None` if it has no [lifetime](State::with_expire).
    pub remaining: Option<Duration>,
}

/// Why a call of a [`JsonObject`] failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JsonError {
    /// A call to the cluster failed.
    #[error(transparent)]
    Call(#[from] Error),
    /// The value has no form in JSON, like NaN or a map whose keys are lists.
    #[error("the value for {key:?} cannot be written as JSON: {cause}")]
    Encode {
        /// The key of the value.
        key: String,
        /// What is wrong with it.
        cause: serde_json::Error,
    },
    /// The stored value is not JSON, or does not fit the type.
    #[error("the value of {key:?} is not JSON of the requested type: {cause}")]
    Decode {
        /// The key of the value.
        key: String,
        /// What is wrong with it.
        cause: serde_json::Error,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Id {
    object: i64,
    cluster: Option<ClusterId>,
}

impl State {
    /// Returns the object that the command calls `class_name/name`, with this view's fence and lifetime. Makes no call.
    #[must_use]
    pub fn object(&self, name: &str, class_name: &str) -> JsonObject {
        let (name, class_name) = (name.into(), class_name.into());
        JsonObject { state: self.clone(), name, class_name, known: Arc::default() }
    }
}

impl JsonObject {
    /// Returns a view whose writes give values a lifetime; see [`State::with_expire`].
    #[must_use]
    pub fn with_expire(&self, lifetime: Duration) -> JsonObject {
        JsonObject { state: self.state.with_expire(lifetime), ..self.clone() }
    }

    /// Returns a view whose writes leave lifetimes as they are; see [`State::with_expire_kept`].
    #[must_use]
    pub fn with_expire_kept(&self) -> JsonObject {
        JsonObject { state: self.state.with_expire_kept(), ..self.clone() }
    }

    /// Returns a value, or `None` if the key or the object does not exist. Null is a value: read it as an `Option`.
    ///
    /// # Errors
    /// [`JsonError::Decode`], and the errors of [`State::get`].
    #[doc(alias("getState", "thdGetState"))]
    pub async fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, JsonError> {
        Ok(self.get_item(key).await?.map(|item| item.value))
    }

    /// Like [`JsonObject::get`], but also returns the remaining time, and the revision that [`State::commit`] and
    /// [`JsonObject::delete_if`] compare.
    ///
    /// # Errors
    /// The errors of [`JsonObject::get`].
    pub async fn get_item<T: DeserializeOwned>(
        &self,
        key: &str,
    ) -> Result<Option<JsonItem<T>>, JsonError> {
        let Some((_, Value { bytes, mod_revision, remaining, .. })) = self.read(key).await? else {
            return Ok(None);
        };
        Ok(Some(JsonItem { value: decode(key, &bytes)?, mod_revision, remaining }))
    }

    /// Overwrites a value, unless a concurrent write comes first; see [`State::set`].
    ///
    /// # Errors
    /// [`JsonError::Encode`], and the errors of [`State::set`].
    #[doc(alias("setState", "thdSetState"))]
    pub async fn set<T>(&self, key: &str, value: &T) -> Result<Written, JsonError>
    where
        T: Serialize + ?Sized,
    {
        let bytes = &encode(key, value)?[..];
        Ok(self.write(|state, object| async move { state.set(object, key, bytes).await }).await?)
    }

    /// Writes a value only if the key has none, and says whether this call has created it.
    ///
    /// # Errors
    /// The errors of [`JsonObject::set`].
    pub async fn create<T>(&self, key: &str, value: &T) -> Result<Created, JsonError>
    where
        T: Serialize + ?Sized,
    {
        Ok(self.create_encoded(key, &encode(key, value)?).await?)
    }

    /// Returns a value. If there is none, first writes the result of `create`. Racing callers all get the same value.
    ///
    /// # Errors
    /// The errors of [`JsonObject::get`] and [`JsonObject::set`].
    #[doc(alias = "atomicCreateState")]
    pub async fn atomic_create<T: Serialize + DeserializeOwned>(
        &self,
        key: &str,
        create: impl FnOnce() -> T,
    ) -> Result<T, JsonError> {
        if let Some(found) = self.get(key).await? {
            return Ok(found);
        }
        let bytes = encode(key, &create())?;
        decode(key, &self.create_encoded(key, &bytes).await?.value)
    }

    /// Adds to an integer, and returns the sum; see [`State::add`].
    ///
    /// # Errors
    /// The errors of [`State::add`].
    pub async fn add(&self, key: &str, number: i64) -> Result<i64, Error> {
        self.write(|state, object| async move { state.add(object, key, number).await }).await
    }

    /// Stores and returns the result of `change`, which gets the current value. It runs again after a concurrent
    /// write, so it should have no side effects.
    ///
    /// # Errors
    /// The errors of [`JsonObject::get`], [`JsonObject::set`] and [`State::update`].
    pub async fn update<T: Serialize + DeserializeOwned>(
        &self,
        key: &str,
        mut change: impl FnMut(Option<T>) -> T,
    ) -> Result<T, JsonError> {
        let (deadline, mut lookups) = (self.state.deadline(), 0);
        loop {
            let (id, seen) = match self.read(key).await? {
                Some((id, value)) => (id, Some(value)),
                None => (self.find_or_create().await?, None),
            };
            let mut new = None;
            let change = |old: Option<&[u8]>| {
                let old = old.map(|old| decode(key, old)).transpose()?;
                encode(key, new.insert(change(old)))
            };
            match self.view(&id).update_from(id.object, key, seen, deadline, change).await {
                Err(JsonError::Call(error)) if self.forgets(&error, &mut lookups) => {}
                done => return done.map(|_| new.expect("a value was written")),
            }
        }
    }

    /// Deletes a value; returns whether it existed.
    ///
    /// # Errors
    /// The errors of [`State::delete`].
    pub async fn delete(&self, key: &str) -> Result<bool, Error> {
        Ok(self.delete_with(key, None).await?.deleted)
    }

    /// Deletes a value only if its `mod_revision` equals `if_revision`.
    ///
    /// # Errors
    /// The errors of [`State::delete_if`].
    pub async fn delete_if(&self, key: &str, if_revision: u64) -> Result<Deleted, Error> {
        self.delete_with(key, Some(if_revision)).await
    }

    /// Deletes the values whose keys begin with `prefix`, and returns their number; see [`State::delete_prefix`]. An
    /// object that does not exist has none.
    ///
    /// # Errors
    /// The other errors of [`State::delete_prefix`].
    pub async fn delete_prefix(&self, prefix: &str) -> Result<u64, Error> {
        if prefix.is_empty() {
            let message = "prefix is empty; it needs 1 to 1,024 bytes".to_owned();
            let fields = [("field", "prefix")];
            return Err(Error::refused(Reason::NameEmpty, Code::InvalidArgument, message, &fields));
        }
        let begin = |state: State, object| async move {
            state.begin_delete(object, prefix).await.map(Some)
        };
        match self.if_present(begin).await.map_err(Error::before_sending)? {
            Some((id, first)) => self.view(&id).finish_delete(id.object, prefix, first).await,
            None => Ok(0),
        }
    }

    async fn delete_with(&self, key: &str, if_revision: Option<u64>) -> Result<Deleted, Error> {
        let delete = |state: State, object| async move {
            let deleted = state.delete_with(object, key, if_revision).await?;
            if deleted != Deleted::ABSENT {
                return Ok(Some(deleted));
            }
            // Only a read tells whether the object is gone.
            state.get(object, key).await.map(|_| None)
        };
        let found = self.if_present(delete).await.map_err(Error::before_sending)?;
        Ok(found.map_or(Deleted::ABSENT, |(_, deleted)| deleted))
    }

    async fn create_encoded(&self, key: &str, bytes: &[u8]) -> Result<Created, Error> {
        self.write(|state, object| async move { state.create(object, key, bytes).await }).await
    }

    async fn read(&self, key: &str) -> Result<Option<(Id, Value)>, Error> {
        self.if_present(|state, object| async move { state.get(object, key).await }).await
    }

    /// Makes a call that may miss its key, unless the object does not exist.
    async fn if_present<T, F: Future<Output = Result<Option<T>, Error>>>(
        &self,
        call: impl Fn(State, i64) -> F,
    ) -> Result<Option<(Id, T)>, Error> {
        let mut lookups = 0;
        loop {
            let Some(id) = self.find().await? else { return Ok(None) };
            match call(self.view(&id), id.object).await {
                Err(error) if self.forgets(&error, &mut lookups) => {}
                done => return Ok(done?.map(|found| (id, found))),
            }
        }
    }

    async fn write<T, F: Future<Output = Result<T, Error>>>(
        &self,
        call: impl Fn(State, i64) -> F,
    ) -> Result<T, Error> {
        let mut lookups = 0;
        loop {
            let id = self.find_or_create().await?;
            match call(self.view(&id), id.object).await {
                Err(error) if self.forgets(&error, &mut lookups) => {}
                done => return done,
            }
        }
    }

    async fn find(&self) -> Result<Option<Id>, Error> {
        if let Some(id) = self.known() {
            return Ok(Some(id));
        }
        let request = self.state.object_request(&self.name, &self.class_name, true);
        match self.state.client.read(request).await {
            Err(Error::Refused { code: Code::NotFound, .. }) => Ok(None),
            found => Ok(Some(self.remember(found?))),
        }
    }

    async fn find_or_create(&self) -> Result<Id, Error> {
        if let Some(id) = self.known() {
            return Ok(id);
        }
        let request = self.state.object_request(&self.name, &self.class_name, false);
        Ok(self.remember(self.state.client.write(request).await?))
    }

    fn known(&self) -> Option<Id> {
        locked(&self.known).clone()
    }

    fn remember(&self, found: proto::GetObjectIdResponse) -> Id {
        let cluster = found.header.map(|header| header.cluster_id).filter(|id| !id.is_empty());
        let id = Id { object: found.object_id, cluster: cluster.map(ClusterId::from) };
        locked(&self.known).insert(id).clone()
    }

    /// Forgets the id if `error` refuses it. Returns whether to repeat the call.
    fn forgets(&self, error: &Error, lookups: &mut u32) -> bool {
        if !matches!(error.known_reason(), Some(Reason::UnknownObject | Reason::OtherCluster)) {
            return false;
        }
        *locked(&self.known) = None;
        *lookups += 1;
        *lookups <= LOOKUPS_MAX
    }

    fn view(&self, id: &Id) -> State {
        let client = self.state.client.bound_to(id.cluster.clone());
        State { client, ..self.state.clone() }
    }
}

pub(super) fn encode<T: Serialize + ?Sized>(key: &str, value: &T) -> Result<Vec<u8>, JsonError> {
    finite::to_json(value).map_err(|cause| JsonError::Encode { key: key.to_owned(), cause })
}

pub(in crate::api) fn decode<T: DeserializeOwned>(key: &str, bytes: &[u8]) -> Result<T, JsonError> {
    serde_json::from_slice(bytes).map_err(|cause| JsonError::Decode { key: key.to_owned(), cause })
}
