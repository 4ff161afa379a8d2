//! Object state: the key/value pairs of named objects.
//!
//! Objects are identified by `(name, class)`. The cluster treats values as bytes, and `json_object` stores JSON in
//! them, as Buildbot and the command do. Each key records the revision that last wrote it.
//!
//! The cluster limits values to 1 MiB and names to 1 KiB. The transport would reject a very large value before a node
//! could answer with an error that names the limit. So the client checks the value size too.

pub(super) mod commit;
mod edit;
mod finite;
pub(super) mod json_object;
mod lifetime;
pub(super) mod listing;
mod prefix;
pub(super) mod transfer;
pub(super) mod turn_end;

use std::time::Duration;

use holdfast_proto::v1 as proto;
use holdfast_proto::v1::Reason;
use tonic::Code;

use self::turn_end::TurnEnd;
use super::fence::AnyFence;
use crate::base::{Cause, Deadline, Error, Header, grouped};
use crate::engine::{Client, numbered};

/// Longest value, in bytes (1 MiB).
const VALUE_BYTES_MAX: usize = 1 << 20;
/// How many times a failed compare-and-set is retried without a pause. After a caller's comparison fails, the leader
/// briefly reserves the next write of the value for that caller. So an immediate retry is likely to succeed.
pub(crate) const ROUNDS_AT_ONCE: u32 = 3;
/// Back-off unit of [`State::update`]. Pauses between retries are random. Their upper bound doubles from 8 to 64 units.
const UPDATE_PAUSE_FIRST: Duration = Duration::from_micros(500);

/// Object state of one namespace. See [`Client::state`](crate::Client::state).
#[derive(Debug, Clone)]
pub struct State {
    pub(crate) client: Client,
    pub(crate) turn_end: TurnEnd,
    pub(crate) expire: Option<Duration>,
    pub(crate) keeps_lifetime: bool,
}

/// A value and the revision that wrote it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Value {
    /// The bytes as they were written.
    pub bytes: Vec<u8>,
    /// The revision that wrote the value. [`State::set_if`] compares against this revision.
    pub mod_revision: u64,
    /// The revision at which the key was read.
    pub revision: u64,
    /// The time until the value expires; `None` if it has no [lifetime](State::with_expire).
    pub remaining: Option<Duration>,
}

/// The result of a write that overwrites a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Written {
    /// Whether the value was written. False if the key did not have the expected revision (`set_if`), or if a
    /// concurrent write of another session was applied first. In both cases this call changed nothing.
    pub written: bool,
    /// The current value, if `written` is false; `None` if the key does not exist.
    pub value: Option<Vec<u8>>,
    /// The revision of the current value; 0 if the key does not exist.
    pub mod_revision: u64,
    /// The cluster's revision when it processed this call, whether or not the value was written.
    pub revision: u64,
}

/// The result of a write that creates a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Created {
    /// Whether this call created the value. If several callers try to create it, this is true for exactly one of them.
    pub created: bool,
    /// The current value, written by this caller or another one.
    pub value: Vec<u8>,
    /// The revision that wrote the value.
    pub mod_revision: u64,
    /// The cluster's revision when it processed this call, whether or not the call created the value.
    pub revision: u64,
}

/// The result of a conditional delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deleted {
    /// Whether this call deleted a value.
    pub deleted: bool,
    /// The revision of the value that has stayed; 0 if the key has no value.
    pub mod_revision: u64,
}

impl Deleted {
    const ABSENT: Deleted = Deleted { deleted: false, mod_revision: 0 };
}

/// One key of an object, with its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateItem {
    /// The key's name.
    pub name: String,
    /// The bytes as they were written.
    pub bytes: Vec<u8>,
    /// The revision that wrote the value.
    pub mod_revision: u64,
    /// The time until the value expires; `None` if it has no [lifetime](State::with_expire).
    pub remaining: Option<Duration>,
}

impl Client {
    /// Returns the API for object state.
    #[must_use]
    pub fn state(&self) -> State {
        State {
            client: self.clone(),
            turn_end: TurnEnd::default(),
            expire: None,
            keeps_lifetime: false,
        }
    }
}

impl State {
    /// Returns a view whose writes are applied only while a claim or a lock is held. After that they are refused as
    /// `STALE_FENCE` or `LOCK_LOST`. The fence is one more, beside [those that the writes already have](Client#fences).
    #[must_use]
    pub fn with_fence(&self, fence: impl Into<AnyFence>) -> State {
        State { client: self.client.with_fence(fence), ..self.clone() }
    }

    /// Returns the id of an object, and creates the object if it does not exist. The same name and class
    /// have the same id until the object is [removed](crate::Removal).
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `NAME_EMPTY` or `NAME_TOO_LONG` if a name is not 1 to 1,024
    /// bytes long.
    #[doc(alias("getObjectId", "thdGetObjectId"))]
    pub async fn get_object_id(&self, name: &str, class_name: &str) -> Result<i64, Error> {
        let request = self.object_request(name, class_name, false);
        Ok(self.client.write(request).await?.object_id)
    }

    /// Returns the id of an object, or `None` if it does not exist. Linearizable; creates nothing.
    ///
    /// # Errors
    /// The common read errors (see `Client`).
    pub async fn find_object_id(&self, name: &str, class_name: &str) -> Result<Option<i64>, Error> {
        match self.client.read(self.object_request(name, class_name, true)).await {
            Ok(response) => Ok(Some(response.object_id)),
            Err(Error::Refused { code: Code::NotFound, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the value of a key, or `None` if it has none or the id was never issued. Linearizable.
    ///
    /// # Errors
    /// The common read errors (see `Client`). Refused as `UNKNOWN_OBJECT` if the object was [removed](crate::Removal):
    /// look its name up again, because the name may have a new object with this key.
    pub async fn get(&self, object: i64, name: &str) -> Result<Option<Value>, Error> {
        self.get_with(object, name, false).await
    }

    /// Like [`State::get`], but reads the answering node's local state, which may be out of date. Needs no quorum.
    ///
    /// # Errors
    /// The same errors as [`State::get`].
    pub async fn get_local(&self, object: i64, name: &str) -> Result<Option<Value>, Error> {
        self.get_with(object, name, true).await
    }

    /// Reads up to 256 keys of one object from a single consistent snapshot. Returns the values in the order of
    /// `names`, and omits missing keys. Linearizable.
    ///
    /// # Errors
    /// The common read errors (see `Client`). Refused if there are more than 256 names.
    pub async fn get_many(&self, object: i64, names: &[&str]) -> Result<Vec<StateItem>, Error> {
        let request = proto::GetStateManyRequest {
            read: self.client.read_options(),
            namespace: self.namespace(),
            object_id: object,
            names: names.iter().map(|&name| name.to_owned()).collect(),
        };
        let response = self.client.read(request).await?;
        Ok(response.items.into_iter().map(StateItem::from).collect())
    }

    /// Overwrites a value. Changes nothing if another session writes the value concurrently and its write is applied
    /// first. A write that was acknowledged before this call started does not count as concurrent.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `UNKNOWN_OBJECT` if the object does not exist, and as
    /// `VALUE_TOO_LARGE` above 1 MiB.
    pub async fn set(
        &self,
        object: i64,
        name: &str,
        bytes: impl Into<Vec<u8>>,
    ) -> Result<Written, Error> {
        self.send_set(self.set_request(object, name, bytes.into(), None)?).await
    }

    /// Overwrites a value only if the key's `mod_revision` equals `if_revision`; 0 means that the key must not exist.
    ///
    /// # Errors
    /// The same errors as [`State::set`].
    pub async fn set_if(
        &self,
        object: i64,
        name: &str,
        bytes: impl Into<Vec<u8>>,
        if_revision: u64,
    ) -> Result<Written, Error> {
        self.send_set(self.set_request(object, name, bytes.into(), Some(if_revision))?).await
    }

    /// Like [`State::set`], but takes effect only if the claim or lock named by `fence` is still held.
    ///
    /// # Errors
    /// The same errors as [`State::set`]. Refused as `STALE_FENCE` once the claim has ended, or as `LOCK_LOST` once the
    /// lock is lost.
    pub async fn set_fenced(
        &self,
        object: i64,
        name: &str,
        bytes: impl Into<Vec<u8>>,
        fence: impl Into<AnyFence>,
    ) -> Result<Written, Error> {
        self.with_fence(fence).set(object, name, bytes).await
    }

    /// Writes a value only if the key does not exist, and returns the current value.
    ///
    /// # Errors
    /// The same errors as [`State::set`].
    pub async fn create(
        &self,
        object: i64,
        name: &str,
        bytes: impl Into<Vec<u8>>,
    ) -> Result<Created, Error> {
        self.create_with(object, name, bytes.into(), None).await
    }

    /// Like [`State::create`], but takes effect only if the claim or lock named by `fence` is still held.
    ///
    /// # Errors
    /// The same errors as [`State::set_fenced`].
    pub async fn create_fenced(
        &self,
        object: i64,
        name: &str,
        bytes: impl Into<Vec<u8>>,
        fence: impl Into<AnyFence>,
    ) -> Result<Created, Error> {
        self.with_fence(fence).create(object, name, bytes).await
    }

    /// Returns the value of a key. If the key has no value, runs `create` and writes its result. If several callers run
    /// their `create` at the same time, all get the value that was written first.
    ///
    /// # Errors
    /// The same errors as [`State::set`].
    pub async fn atomic_create<B: Into<Vec<u8>>>(
        &self,
        object: i64,
        name: &str,
        create: impl FnOnce() -> B,
    ) -> Result<Created, Error> {
        match self.get(object, name).await? {
            Some(found) => Ok(Created::lost_to(found)),
            None => self.create(object, name, create()).await,
        }
    }

    /// Calls `change` with the current value (`None` if the key does not exist), and stores the result. `change` is
    /// called again after a concurrent write, so it should have no side effects. If this method returns `Ok`, only the
    /// last result of `change` was stored. Nothing is written if `change` returns the value unchanged.
    ///
    /// # Errors
    /// The same errors as [`State::set`]. Also [`Error::NotApplied`] if concurrent writes kept interfering until the
    /// time-out.
    pub async fn update<B: Into<Vec<u8>>>(
        &self,
        object: i64,
        name: &str,
        mut change: impl FnMut(Option<&[u8]>) -> B,
    ) -> Result<Written, Error> {
        let (deadline, seen) = (self.deadline(), self.get(object, name).await?);
        self.update_from(object, name, seen, deadline, |old| Ok(change(old).into())).await
    }

    /// The rounds of an update, which begin with the value `seen`.
    async fn update_from<E: From<Error>>(
        &self,
        object: i64,
        name: &str,
        seen: Option<Value>,
        deadline: Deadline,
        mut change: impl FnMut(Option<&[u8]>) -> Result<Vec<u8>, E>,
    ) -> Result<Written, E> {
        let mut seen = seen.map(|value| (value.bytes, value.mod_revision));
        for round in 0_u32.. {
            let (old, if_revision) = match &seen {
                Some((bytes, mod_revision)) => (Some(bytes.as_slice()), *mod_revision),
                None => (None, 0),
            };
            let new = change(old)?;
            let remaining = deadline.remaining();
            if remaining.is_zero() {
                break;
            }
            let state = State { client: self.client.with_timeout(remaining), ..self.clone() };
            let request = state.set_request(object, name, new, Some(if_revision))?;
            let written =
                state.send_set(proto::SetStateRequest { keep_lifetime: true, ..request }).await?;
            if written.written {
                return Ok(written);
            }
            seen = written.value.map(|value| (value, written.mod_revision));
            if round >= ROUNDS_AT_ONCE {
                let longest = UPDATE_PAUSE_FIRST * (1 << round.min(6));
                tokio::time::sleep(longest.mul_f64(rand::random_range(0.0..1.0))).await;
            }
        }
        let summary = format!("other writes kept changing {name:?}");
        let cause = Cause { summary, attempts: Vec::new() };
        Err(Error::NotApplied { cause, header: None }.into())
    }

    /// Deletes a value; returns whether it existed.
    ///
    /// # Errors
    /// The common write errors (see `Client`).
    pub async fn delete(&self, object: i64, name: &str) -> Result<bool, Error> {
        Ok(self.delete_with(object, name, None).await?.deleted)
    }

    /// Deletes a value only if its `mod_revision` equals `if_revision`.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `UPGRADE_PENDING` until all nodes support the condition.
    pub async fn delete_if(
        &self,
        object: i64,
        name: &str,
        if_revision: u64,
    ) -> Result<Deleted, Error> {
        self.delete_with(object, name, Some(if_revision)).await
    }

    /// Like [`State::delete`], but takes effect only if the claim or lock named by `fence` is still held.
    ///
    /// # Errors
    /// The common write errors (see `Client`). Refused as `STALE_FENCE` once the claim has ended, or as `LOCK_LOST`
    /// once the lock is lost.
    pub async fn delete_fenced(
        &self,
        object: i64,
        name: &str,
        fence: impl Into<AnyFence>,
    ) -> Result<bool, Error> {
        self.with_fence(fence).delete(object, name).await
    }

    fn deadline(&self) -> Deadline {
        Deadline::after(self.client.call_timeout())
    }

    fn namespace(&self) -> String {
        self.client.namespace().to_owned()
    }

    pub(in crate::api) fn object_request(
        &self,
        name: &str,
        class_name: &str,
        only_existing: bool,
    ) -> proto::GetObjectIdRequest {
        proto::GetObjectIdRequest {
            context: None,
            namespace: self.namespace(),
            name: name.to_owned(),
            class_name: class_name.to_owned(),
            only_existing,
            read: self.client.read_options(),
        }
    }

    async fn get_with(&self, object: i64, name: &str, local: bool) -> Result<Option<Value>, Error> {
        let request = proto::GetStateRequest {
            read: self.client.read_options().or(Some(proto::ReadOptions { local })),
            namespace: self.namespace(),
            object_id: object,
            name: name.to_owned(),
        };
        let response = self.client.read(request).await?;
        if response.is_object_gone {
            let namespace = self.client.namespace();
            return Err(Error::Refused {
                reason: Reason::UnknownObject.to_string(),
                code: Code::NotFound,
                message: format!(
                    "object {object} was removed, or is not of namespace {namespace}; look its name up again"
                ),
                fields: [("object_id".to_owned(), object.to_string())].into(),
                header: response.header.as_ref().map(|it| Box::new(Header::from(it))),
            });
        }
        Ok(response.found.then(|| Value {
            bytes: response.value,
            mod_revision: response.mod_revision,
            revision: response.header.map_or(0, |header| header.revision),
            remaining: response.remaining_ms.map(Duration::from_millis),
        }))
    }

    fn set_request(
        &self,
        object: i64,
        name: &str,
        bytes: Vec<u8>,
        if_revision: Option<u64>,
    ) -> Result<proto::SetStateRequest, Error> {
        check_size(&bytes)?;
        Ok(proto::SetStateRequest {
            namespace: self.namespace(),
            object_id: object,
            name: name.to_owned(),
            value: bytes,
            if_revision,
            expire_ms: self.expire_ms()?,
            keep_lifetime: self.keeps_lifetime,
            ..Default::default()
        })
    }

    async fn send_set(&self, request: proto::SetStateRequest) -> Result<Written, Error> {
        let response = self.client.write(request).await?;
        let has_other_value = !response.written && response.found;
        Ok(Written {
            written: response.written,
            value: has_other_value.then_some(response.value),
            mod_revision: response.mod_revision,
            revision: response.header.map_or(0, |header| header.revision),
        })
    }

    /// Creates a value. If given, `token` must prove that the caller still has the exclusive right to create it.
    pub(crate) async fn create_with(
        &self,
        object: i64,
        name: &str,
        bytes: Vec<u8>,
        token: Option<u64>,
    ) -> Result<Created, Error> {
        check_size(&bytes)?;
        let request = proto::CreateStateRequest {
            namespace: self.namespace(),
            object_id: object,
            name: name.to_owned(),
            value: bytes,
            token,
            expire_ms: self.expire_ms()?,
            ..Default::default()
        };
        loop {
            let proto::CreateStateResponse { header, created, value, mod_revision, is_gone } =
                self.client.write(request.clone()).await?;
            let revision = header.map_or(0, |header| header.revision);
            if created {
                return Ok(Created { created, value: request.value, mod_revision, revision });
            }
            if !value.is_empty() {
                return Ok(Created { created, value, mod_revision, revision });
            }
            if is_gone {
                continue;
            }
            // Either the winner is empty, or it is gone and a node of 0.13.0 has answered, which does not say so.
            let reader = State { client: self.client.with_linearizable_reads(), ..self.clone() };
            if let Some(found) = reader.get(object, name).await.map_err(Error::before_sending)? {
                return Ok(Created::lost_to(found));
            }
        }
    }

    async fn delete_with(
        &self,
        object: i64,
        name: &str,
        if_revision: Option<u64>,
    ) -> Result<Deleted, Error> {
        let request = proto::DeleteStateRequest {
            namespace: self.namespace(),
            object_id: object,
            name: name.to_owned(),
            if_revision,
            ..Default::default()
        };
        let response = self.client.write(request).await?;
        Ok(Deleted { deleted: response.deleted, mod_revision: response.mod_revision })
    }
}

impl Created {
    fn lost_to(Value { bytes: value, mod_revision, revision, .. }: Value) -> Created {
        Created { created: false, value, mod_revision, revision }
    }
}

impl From<proto::StateItem> for StateItem {
    fn from(item: proto::StateItem) -> StateItem {
        let proto::StateItem { name, value: bytes, mod_revision, remaining_ms } = item;
        StateItem { name, bytes, mod_revision, remaining: remaining_ms.map(Duration::from_millis) }
    }
}

fn check_size(bytes: &[u8]) -> Result<(), Error> {
    let actual = bytes.len();
    if actual <= VALUE_BYTES_MAX {
        return Ok(());
    }
    let message =
        format!("value is {} bytes; the limit is {}", grouped(actual), grouped(VALUE_BYTES_MAX));
    let fields = [("actual", &*actual.to_string()), ("allowed", &VALUE_BYTES_MAX.to_string())];
    Err(Error::refused(Reason::ValueTooLarge, Code::InvalidArgument, message, &fields))
}

numbered! {
    GetObjectIdRequest {}
    GetObjectIdResponse { object_id: Object }
    GetStateRequest { object_id: Object }
    GetStateResponse { mod_revision: Revision }
    GetStateManyRequest { object_id: Object }
    GetStateManyResponse { ; items }
    StateItem { mod_revision: Revision }
    SetStateRequest { object_id: Object }
    SetStateResponse { mod_revision: Revision }
    CreateStateRequest { object_id: Object }
    CreateStateResponse { mod_revision: Revision }
    AskToCreateRequest { object_id: Object }
    AskToCreateResponse {}
    KeepCreatingRequest { object_id: Object }
    KeepCreatingResponse {}
    AbandonCreatingRequest { object_id: Object }
    AbandonCreatingResponse {}
    DeleteStateRequest { object_id: Object, if_revision: Revision }
    DeleteStateResponse { mod_revision: Revision }
    EditStateRequest { object_id: Object }
    EditStateResponse { mod_revision: Revision }
    ListObjectsRequest { after_object_id: Object }
    ListObjectsResponse { ; objects }
    ObjectItem { object_id: Object }
    ListStateRequest { object_id: Object }
    ListStateResponse { ; items }
}
